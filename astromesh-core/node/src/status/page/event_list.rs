//! A list of the events of the mesh, the latest first.

use super::address::View;
use super::state_label::Tone;
use crate::app::App;
use askama::Template;
use astromesh_core::api::{EventSeverity, MeshEvent, ServiceKind};
use astromesh_core::text::words::age;
use astromesh_mesh::events::unix_seconds;

#[derive(Template)]
#[template(path = "event_list.html")]
pub(super) struct EventList {
    rows: Vec<Row>,
}

struct Row {
    age: String,
    tone: Tone,
    node: String,
    node_href: String,
    message: String,
    /// The link to its agent or model. Empty if it is about none.
    service_href: String,
}

impl EventList {
    /// The last `count` events that are wanted. A node without a mesh has none.
    pub(super) fn new(app: &App, count: usize, is_wanted: impl Fn(&MeshEvent) -> bool) -> Self {
        let events = app.mesh.as_ref();
        let events = events.map(|mesh| mesh.events.last(count, is_wanted));
        let now = unix_seconds();
        let rows = events.into_iter().flatten().map(|event| {
            let agent = event.agent.map(|it| View::Service(ServiceKind::Agent, it));
            let model = event.model.map(|it| View::Service(ServiceKind::Model, it));
            Row {
                age: age(now - event.at),
                tone: tone(event.kind.severity()),
                node_href: View::Node(event.name.clone()).href(),
                node: event.name,
                message: event.message,
                service_href: agent.or(model).map(|it| it.href()).unwrap_or_default(),
            }
        });
        Self {
            rows: rows.collect(),
        }
    }
}

fn tone(severity: EventSeverity) -> Tone {
    match severity {
        EventSeverity::Error => Tone::Bad,
        EventSeverity::Warning => Tone::Warning,
        EventSeverity::Good => Tone::Good,
        EventSeverity::Neutral => Tone::Neutral,
    }
}
