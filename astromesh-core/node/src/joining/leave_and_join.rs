//! Leaves the mesh without losing a request, and joins it again.

use crate::api::batches;
use crate::api::call::{Call, HandlerResult, parse};
use crate::app::App;
use crate::wait_log::logged;
use astromesh_core::http::response::{Response, error_response, json};
use astromesh_core::report::mesh_summary::left_hint;
use astromesh_mesh::{Membership, Phase};
use astromesh_models::HaltCause;
use hyper::StatusCode;
use maia::view::{Member, Status};
use maia::{Command, Invalid};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the requests in flight may take to finish if the node leaves without stopping: `astromeshctl mesh leave` waits for it.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

/// The node goes on when no other one has forwarded a request for so long. Static gateways and 0.40 nodes cannot confirm that they have stopped.
pub(crate) const QUIET: Duration = Duration::from_millis(250);

/// The only copy of a batch waits for a slow member during this fraction of `stop_timeout`. With the default, that is no longer than the
/// wait for the confirmation of a silent member, so the node still ends before Docker kills it.
const LAST_COPIES_DIVISOR: u32 = 15;

/// What the node waits for while it hands its batches over.
const BATCHES: &str = "the running requests of batches, and for other machines to copy the batches";

/// Leaves the mesh, and returns when the other nodes know. Requests in flight may go on until `deadline`. This goes on if the
/// caller gives up. Returns `None` if the mesh is off or stopped.
pub(crate) async fn leave(app: &Arc<App>, deadline: Instant) -> Option<()> {
    let app = Arc::clone(app);
    let leaving =
        tokio::spawn(async move { drain_and_leave(&app, deadline, Departure::Shutdown).await });
    leaving.await.unwrap_or(None)
}

/// As [`leave`], on the request of an operator: the node and the members no longer call each other. After a shutdown, they do.
pub(crate) async fn leave_for_good(app: &Arc<App>) -> Option<()> {
    let (app, deadline) = (Arc::clone(app), Instant::now() + DRAIN_TIMEOUT);
    let leaving =
        tokio::spawn(async move { drain_and_leave(&app, deadline, Departure::ForGood).await });
    leaving.await.unwrap_or(None)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Departure {
    Shutdown,
    ForGood,
}

async fn drain_and_leave(app: &App, deadline: Instant, departure: Departure) -> Option<()> {
    let (mesh, lifecycle) = (app.mesh.as_ref()?, &app.context.lifecycle);
    let copied_by =
        deadline.min(Instant::now() + app.settings.limits.stop_timeout / LAST_COPIES_DIVISOR);
    let _guard = app.membership_change.lock().await;
    if lifecycle.phase() != Phase::Left {
        lifecycle.enter(Phase::Draining);
        mesh.node.tell(Command::Drain);
        // The questions go out while the work ends, so that the two waits do not add up.
        let confirmations = app.router.drain.ask_for_drain_confirmations(QUIET);
        finish_work(app, deadline).await;
        let copies = || "a member that stays to confirm its copies of the batches".to_owned();
        logged(batches::wait_for_last_copies(app, copied_by), copies).await;
        // A member that never confirms must not take the time that the handover of batches and sessions needs.
        let limit = mesh.config.failure_timeout.min(time_until(deadline) / 2);
        let members = || {
            let names = confirmations.awaited_names().unwrap_or_default();
            format!("{names} to confirm that no more requests will come")
        };
        logged(confirmations.wait(limit), members).await;
        logged(close_connections(app, time_until(deadline)), || {
            requests_in_flight(app)
        })
        .await;
        logged(batches::close(app, time_until(deadline)), || {
            BATCHES.to_owned()
        })
        .await;
        let sessions = || "other nodes to copy the sessions".to_owned();
        let left_behind = logged(app.agents.hand_over_sessions(), sessions).await;
        warn_of_sessions(app, mesh, left_behind);
    }
    if departure == Departure::ForGood {
        mesh.node.tell(Command::Decommission);
    }
    logged(mesh.node.leave(), || {
        "the members to learn that this node leaves".to_owned()
    })
    .await;
    if mesh.node.has_ended() {
        return None;
    }
    lifecycle.enter(Phase::Left);
    if departure == Departure::ForGood {
        let keys = app.context.node.tls.as_ref().map(|tls| tls.keys());
        mesh.leave_members_behind(keys.as_ref()).await;
    }
    Some(())
}

/// If the mesh goes on without these sessions, their clients may get answers without a history, and no error. If all nodes stop, nobody
/// expects a copy.
fn warn_of_sessions(app: &App, mesh: &Membership, left_behind: usize) {
    let is_staying = |member: &Member| {
        let is_living = matches!(member.status, Status::Alive | Status::Suspect);
        is_living && !member.is_local && !member.is_draining()
    };
    if left_behind == 0 || !mesh.view().members.iter().any(is_staying) {
        return;
    }
    let advice = if app.agents.stores_sessions() {
        "they remain in the folder of this node: keep it, in a container on a volume"
    } else {
        "they end with this process: give the node a folder that it can write"
    };
    log::warn!(
        "sessions that no other node with the service agents has taken: {left_behind}; {advice}"
    );
}

/// `POST /v1/mesh/confirm-drain`
pub(crate) async fn confirm_drain(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let question = parse(&call.read_from_member().await?)?;
    Ok(json(
        StatusCode::OK,
        &app.router.drain.confirm_drain(&question),
    ))
}

/// Hands the batches over, and then waits for the requests in flight.
pub(crate) async fn finish_work(app: &App, deadline: Instant) {
    if app.context.lifecycle.is_stopping() {
        app.agents.channels.begin_stop(deadline).await;
    }
    app.agents.run_waiting_messages();
    logged(batches::hand_over(app, time_until(deadline)), || {
        BATCHES.to_owned()
    })
    .await;
    let has_others = app.view().is_some_and(|view| view.members.len() > 1);
    let quiet = if has_others { QUIET } else { Duration::ZERO };
    finish_requests(app, quiet, time_until(deadline)).await;
}

fn requests_in_flight(app: &App) -> String {
    match app.context.loads.total() {
        0 => "the last requests of other nodes and of chat services".to_owned(),
        1 => "1 request in flight".to_owned(),
        count => format!("{count} requests in flight"),
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Closes the connections that clients keep in their pools, while this node can still answer a request that is on its way. After it has left,
/// it would reject their next requests; a new connection leads them to another node.
async fn close_connections(app: &App, limit: Duration) {
    if app.server.connections() == 0 || limit.is_zero() {
        return;
    }
    app.server.close_open_connections().await;
    let limit = limit.max(2 * QUIET);
    app.router
        .drain
        .wait_until_idle(QUIET, limit, || true)
        .await;
}

/// Stops accepting requests for this reason, or accepts them again if there is none. The node stays a member.
///
/// # Errors
/// The response.
pub(crate) async fn set_drained(
    app: &App,
    mesh: &Membership,
    reason: Option<&str>,
) -> Result<(), Response> {
    let lifecycle = &app.context.lifecycle;
    let _guard = app.membership_change.lock().await;
    if lifecycle.phase() == Phase::Left {
        let detail = left_hint("this node", app.url().as_str());
        return Err(error_response(StatusCode::CONFLICT, detail));
    }
    if let Some(reason) = reason {
        let wrong = |invalid: Invalid| error_response(StatusCode::BAD_REQUEST, invalid.to_string());
        mesh.drain(reason).map_err(wrong)?;
        lifecycle.enter(Phase::Draining);
    } else {
        accept_requests(app, mesh);
        app.models.halt.end(HaltCause::Sleep);
        app.models.halt.end(HaltCause::Use);
    }
    mesh.wait_for_commands().await;
    Ok(())
}

/// Ends a drain, unless it is stored in the folder.
fn accept_requests(app: &App, mesh: &Membership) {
    if app.stored_drain.resume(&app.context) {
        return;
    }
    mesh.undrain();
    app.context.lifecycle.enter(Phase::Running);
}

/// Waits until all requests have finished, no other node has forwarded one for `quiet`, and a load balancer had the time to notice that
/// this node is no longer ready.
pub(crate) async fn finish_requests(app: &App, quiet: Duration, limit: Duration) {
    let delay = match app.context.lifecycle.is_behind_balancer() {
        true => app.settings.limits.stop_delay,
        false => Duration::ZERO,
    };
    let start = Instant::now();
    let is_idle = || app.agents.channels.is_idle() && start.elapsed() >= delay;
    let awaited = || match start.elapsed() < delay {
        true => format!("the load balancer to notice, for {delay:?} in all (limits.stop_delay)"),
        false => requests_in_flight(app),
    };
    logged(
        app.router.drain.wait_until_idle(quiet, limit, is_idle),
        awaited,
    )
    .await;
}

/// Joins the mesh again. `asked` has the node answer the request to do so.
pub(crate) async fn rejoin(
    app: &App,
    asked: impl Future<Output = Option<hyper::Response<Vec<u8>>>>,
) -> Option<hyper::Response<Vec<u8>>> {
    let _guard = app.membership_change.lock().await;
    let response = asked.await?;
    if response.status().is_success() && app.context.lifecycle.phase() == Phase::Left {
        let mesh = app.mesh.as_ref()?;
        accept_requests(app, mesh);
        mesh.return_to_members();
    }
    Some(response)
}
