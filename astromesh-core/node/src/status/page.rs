//! `GET /`: the dashboard. The query chooses the view, so all views have the access rule of one route.
//!
//! A view needs nothing but its response, and shows everything without JavaScript. With it, the page loads itself again after
//! each event, filters while the user types, and can run agents. The templates escape all texts. If they did not, the browser would still
//! run none of them: the policy names its one script by the hash.
//!
//! `snapshot` reads the state once. `overview`, `lists`, `details` and `requests` arrange it from the parts in the other files, each of which has the
//! template of the same name.

mod address;
mod chart;
mod details;
mod event_list;
mod lists;
mod mesh_map;
mod node_table;
mod overview;
mod problem_list;
mod requests;
mod service_table;
mod snapshot;
mod state_label;

use crate::api::call::{Call, HandlerResult};
use crate::status::requests::may_read;
use address::{Address, View};
use askama::Template;
use askama::filters::{Escaper, Html};
use astromesh_core::api::ServiceKind;
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use astromesh_core::text::printable;
use data_encoding::BASE64;
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use ring::digest::{SHA256, digest};
use snapshot::Snapshot;
use state_label::Tone;
use std::fmt;
use std::sync::LazyLock;

const STYLE: &str = include_str!("../../templates/page.css");
const SCRIPT: &str = concat!(
    include_str!("../../templates/live.js"),
    include_str!("../../templates/ask.js")
);

/// What a browser allows the page.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let hash = |text: &str| BASE64.encode(digest(&SHA256, text.as_bytes()).as_ref());
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'self'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        hash(STYLE),
        hash(SCRIPT)
    );
    HeaderValue::try_from(policy).expect("it is ASCII")
});

/// Escapes each text in the templates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Text;

impl Escaper for Text {
    fn write_escaped_str<W: fmt::Write>(&self, page: W, text: &str) -> fmt::Result {
        Html.write_escaped_str(page, &printable(text))
    }
}

/// What all views have around their content.
#[derive(Template)]
#[template(path = "page.html")]
struct Page<'a> {
    style: &'static str,
    script: &'static str,
    title: &'a str,
    snapshot: &'a Snapshot,
    address: &'a Address,
    tabs: Vec<Tab>,
    /// HTML.
    content: String,
}

/// A link in the navigation.
struct Tab {
    name: &'static str,
    href: String,
    is_current: bool,
    /// How many of its nodes or services have a problem, and how bad the worst is.
    problems: usize,
    tone: Tone,
}

/// Answers the request.
pub(crate) async fn show(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let address = Address::parse(call.request.uri().query().unwrap_or_default());
    let is_local = call.is_local();
    let snapshot = Snapshot::take(app, &app.models.providers_for(is_local)).await;
    let (view, filter) = (&address.view, &address.filter);
    let content = match view {
        View::Overview => Some(overview::render(app, &snapshot, filter).await),
        View::Nodes => Some(lists::nodes(&snapshot, filter)),
        View::Services(kind) => Some(lists::services(&snapshot, *kind, filter)),
        View::Events => Some(lists::events(app, filter)),
        View::Requests | View::Request(_) if !may_read(&call) => Some(requests::closed(app)),
        View::Requests => Some(requests::list(app, &address).await),
        View::Request(id) => requests::one(app, id).await,
        View::Node(who) => details::node(app, &snapshot, who),
        View::Service(kind, name) => details::service(app, &snapshot, *kind, name),
    };
    let status = match content {
        Some(_) => StatusCode::OK,
        None => StatusCode::NOT_FOUND,
    };
    let page = Page {
        style: STYLE,
        script: SCRIPT,
        title: view.title(),
        snapshot: &snapshot,
        address: &address,
        tabs: tabs(&snapshot, view),
        content: content.unwrap_or_else(|| details::missing(view)),
    };
    let mut response = Response::new(full(page.to_string()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, POLICY.clone());
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn tabs(snapshot: &Snapshot, current: &View) -> Vec<Tab> {
    let tab = |name, view: View, tones: Vec<Tone>| {
        let problems = tones.into_iter().filter(|tone| tone.is_problem());
        Tab {
            name,
            href: view.href(),
            is_current: view == current.list(),
            tone: problems.clone().min().unwrap_or(Tone::Good),
            problems: problems.count(),
        }
    };
    let nodes = snapshot.nodes.iter().map(|node| node.status.tone);
    let services = |name, kind| {
        let states = snapshot.health.of_kind(kind).map(|it| Tone::of(it.state));
        tab(name, View::Services(kind), states.collect())
    };
    let mut tabs = vec![
        tab("Overview", View::Overview, Vec::new()),
        tab("Nodes", View::Nodes, nodes.collect()),
        services("Agents", ServiceKind::Agent),
        services("Models", ServiceKind::Model),
        tab("Requests", View::Requests, Vec::new()),
    ];
    if snapshot.status.mesh.is_some() {
        tabs.push(tab("Events", View::Events, Vec::new()));
    }
    tabs
}
