//! The views of one node, one agent or one model: its facts, its replicas, their last errors, and its events.

use super::address::{View, requests_href};
use super::event_list::EventList;
use super::problem_list::ProblemList;
use super::requests::SLOW_MS;
use super::service_table::{Row, ServiceTable};
use super::snapshot::{Node, Snapshot};
use crate::app::App;
use askama::Template;
use astromesh_core::api::{
    EventKind, MeshEvent, ReplicaHealth, RequestFilter, ServiceHealth, ServiceKind, grouped,
    is_same_model, size,
};
use astromesh_core::report::mesh_summary::Problem;
use astromesh_core::text::words::age;
use astromesh_mesh::events::unix_seconds;
use std::cmp::Reverse;

/// How many errors and how many events are shown.
const MAX_ROWS: usize = 20;

#[derive(Template)]
#[template(path = "node.html")]
struct NodeView<'a> {
    node: &'a Node,
    problems: ProblemList,
    facts: Vec<(&'static str, String)>,
    history: History,
}

#[derive(Template)]
#[template(path = "service.html")]
struct ServiceView {
    list: View,
    service: Row,
    description: String,
    /// The links to all its requests, and to the slow ones.
    requests_href: String,
    slow_href: String,
    history: History,
}

/// What both views end with.
#[derive(Template)]
#[template(path = "history.html")]
struct History {
    replicas: ServiceTable,
    errors: Vec<ErrorRow>,
    /// `None` without a mesh.
    events: Option<EventList>,
}

struct ErrorRow {
    age: String,
    /// The name of the replica, and the link to it.
    name: String,
    href: String,
    count: String,
    message: String,
    /// The link to the failed requests of the replica.
    failed_href: String,
}

#[derive(Template)]
#[template(path = "missing.html")]
struct Missing<'a> {
    name: &'a str,
    list: View,
}

/// `None` if no node has the name or the id `who`.
pub(super) fn node(app: &App, snapshot: &Snapshot, who: &str) -> Option<String> {
    let node = snapshot.node(who)?;
    let (mut replicas, mut has_cache) = (Vec::new(), false);
    for service in &snapshot.health.services {
        let href = View::Service(service.kind, service.name.clone()).href();
        for replica in service.replicas.iter().filter(|it| node.has(it)) {
            let mut row = Row::of_replica(&service.name, replica, &service.name, href.clone());
            row.remark = match service.kind {
                ServiceKind::Agent => "agent".to_owned(),
                ServiceKind::Model => format!("model on {}", replica.provider),
            };
            has_cache |= service.kind == ServiceKind::Model;
            replicas.push((replica, row));
        }
    }
    replicas.sort_by_key(|(_, row)| row.state.tone);
    let is_its_own = |it: &Problem| it.node_id.as_ref() == Some(&node.id);
    // The name finds the events from before a restart too.
    let is_its_event = |event: &MeshEvent| event.name == node.name;
    let view = NodeView {
        node,
        problems: ProblemList::new(snapshot, is_its_own),
        facts: facts(snapshot, node),
        history: History::new(app, "Agent or model", has_cache, replicas, is_its_event),
    };
    Some(view.to_string())
}

/// `None` if there is no such agent or model.
pub(super) fn service(
    app: &App,
    snapshot: &Snapshot,
    kind: ServiceKind,
    name: &str,
) -> Option<String> {
    let is_variant =
        |it: &&ServiceHealth| kind == ServiceKind::Model && is_same_model(&it.name, name);
    let service = snapshot.health.service(kind, name);
    let service = service.or_else(|| snapshot.health.of_kind(kind).find(is_variant))?;
    let replicas = service.replicas.iter().map(|replica| {
        let row = Row::of_replica(
            &service.name,
            replica,
            &replica.node,
            snapshot.href_of(replica),
        );
        (replica, row)
    });
    let is_its_event = |event: &MeshEvent| {
        let is_there = |replica: &ReplicaHealth| {
            let is_of_server = |provider: &String| *provider == replica.provider;
            replica.node == event.name && event.provider.as_ref().is_none_or(is_of_server)
        };
        match (&event.agent, &event.model) {
            (Some(agent), _) => kind == ServiceKind::Agent && *agent == service.name,
            (_, Some(model)) => kind == ServiceKind::Model && *model == service.name,
            // What happens to a node or a model server concerns all its replicas.
            _ => event.kind != EventKind::Leader && service.replicas.iter().any(is_there),
        }
    };
    let has_cache = kind == ServiceKind::Model;
    let its_requests = RequestFilter {
        name: Some(service.name.clone()),
        ..RequestFilter::default()
    };
    let view = ServiceView {
        requests_href: requests_href(&its_requests),
        slow_href: requests_href(&RequestFilter {
            min_ms: SLOW_MS,
            ..its_requests
        }),
        list: View::Services(kind),
        service: Row::of_service(service),
        description: description(snapshot, service),
        history: History::new(app, "Node", has_cache, replicas.collect(), is_its_event),
    };
    Some(view.to_string())
}

/// Says that the node or the service of `view` does not exist.
pub(super) fn missing(view: &View) -> String {
    let (name, list) = (view.title(), view.list());
    Missing { name, list }.to_string()
}

impl History {
    fn new(
        app: &App,
        subject: &'static str,
        has_cache: bool,
        replicas: Vec<(&ReplicaHealth, Row)>,
        is_its_event: impl Fn(&MeshEvent) -> bool,
    ) -> Self {
        let errors = replicas.iter();
        let errors =
            errors.flat_map(|(it, row)| it.last_errors.iter().map(move |error| (error, row)));
        let mut errors: Vec<_> = errors.collect();
        errors.sort_by_key(|(error, _)| Reverse(error.at));
        let now = unix_seconds();
        let errors = errors.into_iter().take(MAX_ROWS);
        let errors = errors.map(|(error, row)| ErrorRow {
            age: age(now - error.at as f64),
            name: row.name.clone(),
            href: row.href.clone(),
            count: grouped(error.count),
            message: error.message.clone(),
            failed_href: row.failed_href.clone(),
        });
        let has_events = app.mesh.is_some();
        Self {
            errors: errors.collect(),
            events: has_events.then(|| EventList::new(app, MAX_ROWS, is_its_event)),
            replicas: ServiceTable {
                subject,
                has_services: false,
                has_cache,
                rows: replicas.into_iter().map(|(_, row)| row).collect(),
            },
        }
    }
}

/// What is known of a node, each fact with its name.
fn facts(snapshot: &Snapshot, node: &Node) -> Vec<(&'static str, String)> {
    let mut facts = vec![
        ("Address", node.url.clone()),
        ("Role", node.role.clone()),
        ("Version", node.version.clone()),
    ];
    let mut members = snapshot.status.mesh.iter().flat_map(|mesh| &mesh.members);
    if let Some(member) = members.find(|member| member.node_id == node.id) {
        facts.push(("Services", member.services.join(", ")));
        if !member.here {
            let heartbeat = format!("{} ago", age(member.silent_seconds));
            facts.push(("Last heartbeat", heartbeat));
            let forwarded = grouped(member.forwarded_requests.into());
            facts.push(("In flight from this node", forwarded));
        }
    }
    if node.is_here {
        facts.push(("Up for", age(snapshot.status.node.uptime_seconds)));
        for provider in &snapshot.status.providers {
            let mut text = format!("{} at {}", provider.name, provider.url);
            if let Some(port) = provider.found_on_port {
                text = format!("{} found on port {port}", provider.name);
            }
            if let Some(trouble) = &provider.trouble {
                text += &format!("; last failure: {trouble}");
            }
            facts.push(("Model server", text));
        }
    } else {
        let lists = snapshot
            .servers
            .iter()
            .filter(|list| list.node_id == node.id);
        for server in lists.flat_map(|list| &list.models) {
            let Some(url) = &server.url else { continue };
            let trouble = server
                .trouble
                .as_ref()
                .map(|trouble| format!("; last failure: {trouble}"));
            facts.push((
                "Model server",
                format!("{} at {url}{}", server.name, trouble.unwrap_or_default()),
            ));
        }
    }
    facts.push(("Id", node.id.clone()));
    facts.retain(|(_, value)| !value.is_empty());
    facts
}

/// What the file of an agent says about it, or a server about its model.
fn description(snapshot: &Snapshot, service: &ServiceHealth) -> String {
    let nodes = snapshot.servers.iter();
    if service.kind == ServiceKind::Agent {
        let agents = nodes.flat_map(|node| &node.agents);
        let mut same = agents.filter(|agent| agent.name == service.name);
        return (same.find_map(|agent| agent.description.clone())).unwrap_or_default();
    }
    let servers = nodes.flat_map(|node| &node.models);
    let mut models = servers.flat_map(|server| &server.models);
    let Some(model) = models.find(|model| model.id == service.name) else {
        return String::new();
    };
    let bytes = model.size.filter(|bytes| *bytes > 0);
    let bytes = bytes.map(|bytes| size(bytes).to_string());
    let window = model.window();
    let window = window.map(|tokens| format!("context of {} tokens", grouped(tokens)));
    let abilities = model.abilities().map(str::to_owned);
    let parts: Vec<_> = bytes.into_iter().chain(window).chain(abilities).collect();
    parts.join(", ")
}
