//! `GET /v1/mesh/usage`: who has used how much of the models.

use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use astromesh_core::api::{HOPS_HEADER, NodeUsage, UsageList};
use astromesh_core::config::settings::Service;
use astromesh_core::http::response::{error_response, json};
use astromesh_core::text::words::by_number;
use astromesh_models::ECHO;
use astromesh_router::AskedNodes;
use astromesh_telemetry::usage::MAX_DAYS;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use maia::View;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How often the file is replaced.
const INTERVAL: Duration = Duration::from_secs(60);

/// How long people wait for other nodes.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The longest list of one node.
const MAX_BYTES: usize = 16 * 1_024 * 1_024;

/// Answers another node with what was used on this one, and everybody else with that of all.
pub(crate) async fn report(call: Call<'_>) -> HandlerResult {
    let query = call.request.uri().query().unwrap_or("days=1");
    let days = query
        .strip_prefix("days=")
        .and_then(|days| days.parse().ok());
    let Some(days) = days.filter(|days| (1..=MAX_DAYS).contains(days)) else {
        let detail = format!("expected ?days=1 to {MAX_DAYS}");
        return Err(error_response(StatusCode::BAD_REQUEST, detail));
    };
    let list = match call.headers().contains_key(HOPS_HEADER) {
        true => UsageList {
            nodes: vec![own(call.app, days)],
        },
        false => all(call.app, days, TIMEOUT).await,
    };
    Ok(json(StatusCode::OK, &list))
}

/// What was used on all nodes. Waits for the others, but at most for `limit`.
pub(crate) async fn all(app: &App, days: u32, limit: Duration) -> UsageList {
    let path = format!("/v1/mesh/usage?days={days}");
    let request = Request::get(path).body(Bytes::new());
    let request = request.expect("a path and a number");
    let others = app.router.queries.ask_nodes::<UsageList>(
        AskedNodes::WithModels,
        &request,
        MAX_BYTES,
        limit,
    );
    let others = others.await.into_iter().map(|(node, answer)| {
        let usage = answer.map(|list| list.nodes.into_iter().next().unwrap_or_default());
        let usage = usage.unwrap_or_else(|reason| NodeUsage {
            trouble: Some(reason.to_owned()),
            ..NodeUsage::default()
        });
        NodeUsage { node, ..usage }
    });
    let own = app.has(Service::Inference).then(|| own(app, days));
    let mut nodes: Vec<_> = others.chain(own).collect();
    let machines = app.context.node.machine_clients(app.view().as_deref());
    for row in nodes.iter_mut().flat_map(|node| &mut node.rows) {
        row.client = machines
            .present_name(&row.client.as_str().into(), None)
            .to_string();
    }
    let absent = absent_nodes(app, days).into_iter();
    nodes.extend(absent.map(|node| NodeUsage {
        node,
        trouble: Some("is not in the mesh".to_owned()),
        ..NodeUsage::default()
    }));
    nodes.sort_by_cached_key(|usage| by_number(&usage.node));
    UsageList { nodes }
}

/// The nodes that served models in the mesh on these days and are not in it any more.
pub(crate) fn absent_nodes(app: &App, days: u32) -> Vec<String> {
    let Some(view) = app.view() else {
        return Vec::new();
    };
    remember_nodes(app, &view);
    let members: BTreeSet<&str> = view.members.iter().map(|it| it.name().as_str()).collect();
    let mut names = app.models.usage.recent_nodes(days);
    names.retain(|name| !members.contains(name.as_str()));
    names
}

/// Remembers which other nodes serve models. Each node also has `echo`, which is none.
fn remember_nodes(app: &App, view: &View) {
    let others = app.router.inventory.others();
    let lists = others.lists();
    let lists = lists.map(|(id, list, _)| (list, view.member(id).is_some()));
    let removed = others.removed().map(|list| (list, false));
    for (list, is_in_mesh) in lists.chain(removed) {
        if list.models.iter().any(|server| server.name != ECHO) {
            app.models.usage.remember_node(&list.node, is_in_mesh);
        }
    }
}

fn own(app: &App, days: u32) -> NodeUsage {
    NodeUsage {
        node: app.name().to_owned(),
        ..app.models.usage.read(days)
    }
}

/// Keeps the file up to date. Runs until it is dropped.
pub(crate) async fn keep(app: Arc<App>) {
    loop {
        app.context.node.ticker.tick(INTERVAL).await;
        save(&app).await;
    }
}

/// Replaces the file.
pub(crate) async fn save(app: &App) {
    if let Some(view) = app.view() {
        remember_nodes(app, &view);
    }
    app.usage_file.save().await;
}
