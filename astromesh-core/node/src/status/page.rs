//! `GET /`: the state of the mesh as a web page.
//!
//! It needs nothing but this response, and shows everything without JavaScript. With it, the page loads itself again after
//! each event, and can run agents. The template escapes all texts. If it did not, the browser would still run none of them:
//! the policy names its one script by the hash.

use crate::api::batches;
use crate::api::call::{Call, HandlerResult};
use crate::status::{health, recent_load, servers, usage};
use askama::Template;
use askama::filters::{Escaper, Html};
use astromesh_core::api::{
    self, AgentList, AgentStatus, MemberStatus, MeshEvent, ServerList, SystemStatus, UsageRow,
};
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use astromesh_core::mesh_summary::{self, Problem};
use astromesh_core::text::printable;
use astromesh_mesh::events::unix_seconds;
use astromesh_models::ECHO;
use data_encoding::BASE64;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use ring::digest::{SHA256, digest};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

/// With more members, each gets a tile, and a row only when it is chosen.
const MAX_ROWS: usize = 12;

/// How many nodes of an agent or servers of a model are named.
const MAX_NAMES: usize = 6;

/// How many lines the table of clients has. `astromeshctl usage` has the others.
const MAX_CLIENTS: usize = 20;

/// How many events are shown.
const EVENTS: usize = 20;

/// How long the page waits for the lists of other nodes. Slow ones are in the next response.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

const STYLE: &str = include_str!("../../templates/page.css");
const SCRIPT: &str = include_str!("../../templates/page.js");

/// What a browser allows the page.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let hash = |text: &str| BASE64.encode(digest(&SHA256, text.as_bytes()).as_ref());
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        hash(STYLE),
        hash(SCRIPT)
    );
    HeaderValue::try_from(policy).expect("it is ASCII")
});

/// Escapes each text in the template.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Text;

impl Escaper for Text {
    fn write_escaped_str<W: fmt::Write>(&self, page: W, text: &str) -> fmt::Result {
        Html.write_escaped_str(page, &printable(text))
    }
}

#[derive(Template)]
#[template(path = "page.html")]
struct Page {
    style: &'static str,
    script: &'static str,
    status: SystemStatus,
    tally: String,
    problems: Vec<Problem>,
    /// The worst first.
    members: Vec<MemberStatus>,
    /// The most requests that a member has in flight.
    busiest: u32,
    /// The roles of the members, if there are so many that each gets only a tile.
    roles: BTreeSet<String>,
    /// The requests of the last minute, and how many of them failed.
    last_minute: (u64, u64),
    agents: AgentList,
    /// The lines of the load of each agent, on all nodes together.
    agent_lines: BTreeMap<String, String>,
    /// The servers of each model, in one line, and the line of their load.
    models: Vec<(String, (String, String))>,
    /// Who has used how much today, and which nodes do not say it.
    usage: Vec<UsageRow>,
    usage_gaps: Vec<String>,
    /// The latest first.
    events: Vec<MeshEvent>,
    now: f64,
}

/// The lines of the load of all agents and models.
fn lines(servers: &ServerList) -> [BTreeMap<String, String>; 2] {
    let (mut agents, mut models) = (BTreeMap::new(), BTreeMap::new());
    for node in &servers.nodes {
        for agent in &node.agents {
            add(
                agents.entry(agent.name.clone()).or_default(),
                &agent.recent_requests,
            );
        }
        for server in &node.models {
            for model in &server.models {
                add(
                    models.entry(model.id.clone()).or_default(),
                    &server.recent_requests,
                );
            }
        }
    }
    let line = |(name, samples): (String, Vec<u32>)| (name, recent_load::line(&samples));
    [agents, models].map(|all| all.into_iter().map(line).collect())
}

/// Adds `samples` to `sum`. The last samples of both are from the same time.
fn add(sum: &mut Vec<u32>, samples: &[u32]) {
    let missing = samples.len().saturating_sub(sum.len());
    sum.splice(..0, std::iter::repeat_n(0, missing));
    for (sum, sample) in sum.iter_mut().rev().zip(samples.iter().rev()) {
        *sum = sum.saturating_add(*sample);
    }
}

/// The number of nodes that have an agent, and of its requests, if they are too many to be named.
fn many_nodes(agent: &AgentStatus) -> Option<String> {
    let running = agent.nodes.iter().filter_map(|node| node.active_requests);
    let running: u32 = running.sum();
    let number = agent.nodes.len();
    (number > MAX_NAMES).then(|| format!("{number} nodes ({running} running)"))
}

/// Answers the request.
pub(crate) async fn show(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let providers = app
        .models
        .providers_for(call.client.is_local(call.headers()));
    let mut agents = app.agents.list(call.headers()).await;
    // What the node has for tests comes last.
    agents.agents.sort_by_key(|agent| agent.name == ECHO);
    for agent in &mut agents.agents {
        let nodes = &mut agent.nodes;
        nodes.sort_by_cached_key(|node| mesh_summary::by_number(&node.name));
    }
    let servers = ServerList {
        nodes: servers::all(app, &providers, LIST_TIMEOUT).await,
    };
    let usage = usage::all(app, 1, LIST_TIMEOUT).await;
    let [agent_lines, model_lines] = lines(&servers);
    let models = servers.by_model().into_iter().map(|(model, servers)| {
        let servers: Vec<String> = match servers.len() {
            many if many > MAX_NAMES => vec![format!("{many} servers")],
            _ => servers.iter().map(ToString::to_string).collect(),
        };
        let line = model_lines.get(model).cloned().unwrap_or_default();
        (model.to_owned(), (servers.join(", "), line))
    });
    let mut models: Vec<_> = models.collect();
    models.sort_by_key(|(model, _)| model == ECHO);
    let mut status = health::system_status(app, &providers);
    status.batches = batches::running(app).await;
    if let Some(mesh) = &mut status.mesh {
        app.recent_load.add_to_members(mesh);
        servers::add_queues(app, mesh);
    }
    let mesh = status.mesh.as_ref();
    let mut members = mesh.map(|mesh| mesh.members.clone()).unwrap_or_default();
    members.sort_by_cached_key(mesh_summary::order);
    let roles = members.iter().map(mesh_summary::role).map(str::to_owned);
    let page = Page {
        style: STYLE,
        script: SCRIPT,
        tally: mesh.map_or_else(|| "The mesh is off".to_owned(), mesh_summary::tally),
        problems: mesh.map(mesh_summary::problems).unwrap_or_default(),
        busiest: members
            .iter()
            .fold(1, |most, member| most.max(member.active_requests)),
        roles: match members.len() > MAX_ROWS {
            true => roles.collect(),
            false => BTreeSet::new(),
        },
        last_minute: app.recent_load.last_minute(),
        members,
        agents,
        agent_lines,
        models,
        usage: usage.totals().into_iter().take(MAX_CLIENTS).collect(),
        usage_gaps: usage.gaps().collect(),
        events: app
            .mesh
            .as_ref()
            .map(|mesh| mesh.events.last(EVENTS))
            .unwrap_or_default(),
        now: unix_seconds(),
        status,
    };
    let html = page
        .render()
        .expect("the template only formats text and numbers");
    let mut response = Response::new(full(html));
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, POLICY.clone());
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
