//! `GET /v1/mesh/targets`: the nodes that Prometheus should read. A dead one stays in the list as long as `mesh status` names it, so that
//! its alert lasts too.

use crate::api::call::{Call, HandlerResult};
use crate::status::services;
use astromesh_core::api::{MemberState, MeshStatus, TargetGroup, TargetLabels};
use astromesh_core::config::settings::Service;
use astromesh_core::http::response::json;
use hyper::StatusCode;
use std::collections::BTreeSet;

/// Lists the members, or this node alone if it has no mesh.
pub(crate) async fn list(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let groups = match &app.mesh {
        Some(mesh) => of_mesh(&services::members(app, mesh)),
        None => vec![group(
            app.url().as_str(),
            app.name(),
            app.settings.role.as_str(),
        )],
    };
    Ok(json(StatusCode::OK, &groups))
}

fn of_mesh(mesh: &MeshStatus) -> Vec<TargetGroup> {
    let (mut alive, mut dead) = (Vec::new(), Vec::new());
    for member in &mesh.members {
        // Programs that embed the library have no role, and a drained node withdraws its services.
        let has_metrics = member.draining
            || member
                .services
                .contains(&Service::Observability.to_string());
        let Some(role) = &member.role else { continue };
        match member.status {
            MemberState::Alive | MemberState::Suspect if has_metrics => {
                alive.push(group(&member.url, &member.name, role));
            }
            MemberState::Dead => dead.push(group(&member.url, &member.name, role)),
            _ => {}
        }
    }
    for node in mesh
        .departed
        .iter()
        .filter(|node| node.status == MemberState::Dead)
    {
        dead.extend(
            node.role
                .as_ref()
                .map(|role| group(&node.url, &node.name, role)),
        );
    }
    // A new node may have the address of a dead one.
    let mut addresses = BTreeSet::new();
    alive
        .into_iter()
        .chain(dead)
        .filter(|group| addresses.insert(group.targets.clone()))
        .collect()
}

fn group(url: &str, name: &str, role: &str) -> TargetGroup {
    TargetGroup {
        targets: [url.trim_start_matches("http://").to_owned()],
        labels: TargetLabels {
            node_name: name.to_owned(),
            node_role: role.to_owned(),
        },
    }
}
