//! `GET /v1/mesh/health`: the health of all agents and models, by the lists of their nodes.

use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use crate::status::servers::{self, LIST_TIMEOUT};
use astromesh_core::api::{AgentServer, MeshHealth, MeshStatus, NodeServers};
use astromesh_core::http::response::json;
use astromesh_core::report::health;
use astromesh_mesh::{Membership, Phase};
use hyper::StatusCode;
use std::collections::BTreeSet;

/// Responds to the request.
pub(crate) async fn list(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let is_local = call.is_local();
    let nodes = servers::all(app, &app.models.providers_for(is_local), LIST_TIMEOUT).await;
    let mesh = app.mesh.as_ref().map(|mesh| members(app, mesh));
    Ok(json(StatusCode::OK, &assess(app, nodes, mesh.as_ref())))
}

/// The mesh as this node sees it, without what the lists of servers say about all nodes together.
pub(crate) fn members(app: &App, mesh: &Membership) -> MeshStatus {
    let is_draining = app.context.lifecycle.phase() == Phase::Draining;
    mesh.status(is_draining, |id| {
        (
            app.router.ejections.routing_status(id),
            servers::troubles(app, id),
        )
    })
}

/// Returns the health of the services in the lists of these `nodes`.
pub(crate) fn assess(
    app: &App,
    mut nodes: Vec<NodeServers>,
    mesh: Option<&MeshStatus>,
) -> MeshHealth {
    // A program that embeds the library has no list, and names its agents only in its record.
    let listed: BTreeSet<String> = nodes.iter().map(|node| node.node_id.clone()).collect();
    let members = mesh.into_iter().flat_map(|mesh| &mesh.members);
    for member in members.filter(|member| !listed.contains(&member.node_id)) {
        let agents = member.agents.iter().map(|name| AgentServer {
            name: name.clone(),
            ..AgentServer::default()
        });
        nodes.push(NodeServers {
            node_id: member.node_id.clone(),
            node: member.name.clone(),
            agents: agents.collect(),
            ..NodeServers::default()
        });
    }
    let others = app.router.inventory.others();
    let removed: Vec<&NodeServers> = others.removed().map(|list| &**list).collect();
    health::assess(&nodes, &removed, mesh)
}
