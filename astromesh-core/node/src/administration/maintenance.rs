//! Calls that change this node. Only administrators may send them: members if there is a key, otherwise programs on its machine.

use crate::api::call::{Call, HandlerResult};
use crate::joining::leave_and_join;
use crate::power::free_machine::free_machine;
use astromesh_core::api::{DrainRequest, Drained, ForgetRequest, Forgotten, LogLevel};
use astromesh_core::http::response::{Response, error_response, json, mesh_off, unavailable};
use astromesh_mesh::Membership;
use astromesh_telemetry::logging;
use hyper::StatusCode;
use maia::view::{Member, Status};
use maia::{Command, Invalid, NodeId};
use std::time::Duration;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::administration";

/// `POST /v1/mesh/drain`: the node stays a member and accepts no requests, or accepts them again.
pub(crate) async fn drain(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let mesh = app.mesh.as_ref().ok_or_else(mesh_off)?;
    let DrainRequest {
        node_id,
        drain,
        reason,
        now,
        persist,
    } = call.read_from_administrator().await?;
    if node_id != "self" && node_id != app.context.node.id.as_str() {
        let view = mesh.view();
        let member = node_id.parse().ok().and_then(|id| view.member(&id));
        let name = member.map_or(node_id.as_str(), |member| member.name().as_str());
        let detail = format!(
            "{name} is another node: to change it from here, the mesh needs a key (ASTROMESH_KEY); run astromeshctl mesh drain or undrain on its own machine"
        );
        return Err(error_response(StatusCode::FORBIDDEN, detail));
    }
    let failed = |what: &str, cause: String| {
        error_response(
            StatusCode::INSUFFICIENT_STORAGE,
            format!("{} {what}: {cause}", app.name()),
        )
    };
    if !drain && !now {
        let removed = app.stored_drain.remove().await;
        removed.map_err(|cause| failed("stays drained", cause))?;
    }
    leave_and_join::set_drained(app, mesh, drain.then_some(&*reason)).await?;
    if drain && persist {
        let stored = app.stored_drain.write(&reason).await;
        stored.map_err(|cause| failed("is drained, but a restart may end that", cause))?;
    }
    if drain && now {
        free_machine(app, &reason).await;
    }
    let persist = app.stored_drain.exists();
    let drained = Drained {
        name: app.name().to_owned(),
        drain: drain || persist,
        persist,
        active_requests: app.context.local_load.from_here(),
    };
    Ok(json(StatusCode::OK, &drained))
}

/// `POST /v1/system/log-level`
pub(crate) async fn set_log_level(call: Call<'_>) -> HandlerResult {
    let LogLevel { level, .. } = call.read_from_administrator().await?;
    let previous = logging::set_levels(&level).map_err(wrong)?;
    log::info!(target: LOG, "the log level is {level} now; it was {previous}");
    let previous = Some(previous);
    Ok(json(StatusCode::OK, &LogLevel { level, previous }))
}

/// `POST /v1/mesh/forget`: removes a dead member from the member list of this node, before `forget_after` has passed. The other
/// nodes learn that by gossip, stop listing it, and do not call its address again. That also holds for a node that left or died within the last day.
pub(crate) async fn remove_member(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let mesh = app.mesh.as_ref().ok_or_else(mesh_off)?;
    let ForgetRequest { node_id } = call.read_from_administrator().await?;
    // A node remembers the agents and models of a member for longer than it lists that member.
    for list in app.router.queries.forget_lists(&node_id) {
        mesh.forget_address(&list.url);
        mesh.add_forgotten(&list.node_id, &list.servers.node);
    }
    // Scripts repeat the call on each node. The status no longer has the id of a forgotten node, so its name is accepted too.
    let forgotten = mesh.find_forgotten(&node_id);
    let node_id = forgotten.as_ref().map_or(node_id, |it| it.node_id.clone());
    let id = &NodeId::new(&node_id).map_err(wrong)?;
    let Some(member) = find(mesh, id) else {
        if let Some(name) = mesh.forget_departed(id) {
            log::info!(target: LOG, "{name} ({id}) was forgotten on request");
            return Ok(json(StatusCode::OK, &Forgotten { node_id, name }));
        }
        if let Some(forgotten) = forgotten {
            return Ok(json(StatusCode::OK, &forgotten));
        }
        let detail = format!("node_id: there is no member {id} here");
        return Err(error_response(StatusCode::NOT_FOUND, detail));
    };
    // A node that was drained, or fell asleep, is listed as such as soon as it is silent.
    let is_listed = || mesh.departed_nodes().iter().any(|it| it.node_id == node_id);
    if member.status != Status::Dead && is_listed() {
        let name = member.name();
        let detail = format!(
            "{name} was still running a moment ago; try again in {} s, when its dead_timeout has passed",
            mesh.config.dead_timeout.as_secs()
        );
        return Err(error_response(StatusCode::CONFLICT, detail));
    }
    if member.status != Status::Dead {
        return Err(not_dead(&member));
    }
    mesh.node.tell(Command::Forget(id.clone()));
    if !mesh.wait_for_commands().await {
        return Err(unavailable("this node is stopping", Duration::from_secs(1)));
    }
    if let Some(member) = find(mesh, id) {
        // A heartbeat arrived before the command.
        return Err(not_dead(&member));
    }
    mesh.forget_departed(id);
    app.router.queries.forget_lists(&node_id);
    let name = member.name().to_string();
    mesh.add_forgotten(&node_id, &name);
    log::info!(target: LOG, "{name} ({id}) was removed from the member list on request");
    Ok(json(StatusCode::OK, &Forgotten { node_id, name }))
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes a value")]
fn wrong(invalid: Invalid) -> Response {
    error_response(StatusCode::BAD_REQUEST, invalid.to_string())
}

/// Returns the member `id`. Unverified nodes are not members.
fn find(mesh: &Membership, id: &NodeId) -> Option<Member> {
    let view = mesh.view();
    let member = view.member(id).cloned();
    member.filter(|member| member.confirmed || member.is_local)
}

fn not_dead(member: &Member) -> Response {
    let (name, status, url) = (member.name(), member.status, member.url());
    let detail = format!(
        "{name} is {status}, but only dead members can be removed; to take it out of the mesh, run astromeshctl mesh leave --url {url} on its machine"
    );
    error_response(StatusCode::CONFLICT, detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Daemon;
    use astromesh_core::http::full;
    use astromesh_server::ClientAddr;
    use hyper::{Method, Request};
    use std::net::SocketAddr;

    #[tokio::test]
    async fn another_host_is_refused_before_it_is_read() {
        let daemon = Daemon::alone().await;
        let local: SocketAddr = "10.0.0.1:8000".parse().expect("an address");
        for (peer, status) in [
            ("10.0.0.9:4711", StatusCode::FORBIDDEN),
            ("10.0.0.1:4711", StatusCode::BAD_REQUEST),
            ("127.0.0.1:4711", StatusCode::BAD_REQUEST),
        ] {
            let peer = peer.parse().expect("an address");
            let mut request = Request::new(full("rubbish"));
            *request.method_mut() = Method::POST;
            let call = Call {
                app: &daemon.app,
                client: &ClientAddr::new(peer, local),
                may_run_agents: true,
                name: String::new(),
                request,
            };
            let refusal = remove_member(call).await.expect_err("it is refused");
            assert_eq!(refusal.status(), status, "{peer}");
        }
    }
}
