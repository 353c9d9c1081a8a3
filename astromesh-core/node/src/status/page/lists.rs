//! The views with all nodes, all agents, all models, or all events.

use super::address::{Filter, View};
use super::event_list::EventList;
use super::node_table::NodeTable;
use super::service_table::ServiceTable;
use super::snapshot::Snapshot;
use crate::app::App;
use askama::Template;
use astromesh_core::api::{MeshEvent, ServiceKind};
use astromesh_core::text::words::count;

/// How many events are shown. The filter finds older ones.
const MAX_EVENTS: usize = 200;

#[derive(Template)]
#[template(path = "list.html")]
struct List<'a> {
    view: View,
    summary: String,
    filter: &'a Filter,
    /// HTML.
    rows: String,
}

pub(super) fn nodes(snapshot: &Snapshot, filter: &Filter) -> String {
    let nodes = snapshot.nodes.iter();
    let nodes: Vec<_> = nodes.filter(|node| filter.matches(node.texts())).collect();
    let list = List {
        view: View::Nodes,
        summary: summary(nodes.len(), snapshot.nodes.len(), "node"),
        filter,
        rows: NodeTable { nodes }.to_string(),
    };
    list.to_string()
}

pub(super) fn services(snapshot: &Snapshot, kind: ServiceKind, filter: &Filter) -> String {
    let table = ServiceTable::of_kind(snapshot, kind, filter);
    let all = snapshot.health.of_kind(kind).count();
    let summary = summary(table.rows.len(), all, kind.name());
    let list = List {
        view: View::Services(kind),
        summary: format!("{summary}, with the requests of the last ten minutes"),
        filter,
        rows: table.to_string(),
    };
    list.to_string()
}

pub(super) fn events(app: &App, filter: &Filter) -> String {
    let events = EventList::new(app, MAX_EVENTS, |event| filter.matches(event_texts(event)));
    let list = List {
        view: View::Events,
        summary: "The latest changes in the mesh, as this node has seen them".to_owned(),
        filter,
        rows: events.to_string(),
    };
    list.to_string()
}

/// The texts in which the filter searches.
pub(super) fn event_texts(event: &MeshEvent) -> [&str; 3] {
    [&event.name, event.kind.as_str(), &event.message]
}

fn summary(shown: usize, all: usize, noun: &str) -> String {
    match shown == all {
        true => count(all as u64, noun),
        false => format!("{shown} of {}", count(all as u64, noun)),
    }
}
