//! Graceful shutdown: the node drains its requests, hands its batches over, leaves the mesh, closes its connections and saves its state.

use crate::api::batches;
use crate::app::App;
use crate::joining::{leave_and_join, machine};
use crate::status::usage;
use astromesh_mesh::OwnFolder;
use astromesh_router::Phase;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::daemon";

/// The most time that is reserved for telling the other nodes that this one leaves.
const LEAVING: Duration = Duration::from_secs(5);

/// How long connections stay open after this node has left, for requests that are on their way.
const LINGER: Duration = Duration::from_secs(1);

/// Does everything that needs the background tasks, within `limits.stop_timeout`. `closing` tells the task in `server` to end.
pub(crate) async fn shut_down(
    app: &Arc<App>,
    server: &mut JoinSet<()>,
    closing: &watch::Sender<bool>,
) {
    let deadline = Instant::now() + app.settings.limits.stop_timeout;
    app.router.lifecycle.stop();
    if let Some(mesh) = &app.mesh {
        // One may have fallen asleep just now.
        machine::remember(app, mesh, &mesh.view());
    }
    if app.router.lifecycle.phase() != Phase::Left {
        drain(app, deadline).await;
    }
    if let Some(mesh) = &app.mesh {
        mesh.events.close();
    }
    let linger = Instant::now() + LINGER;
    while app.server.connections() > 0 && Instant::now() < linger.min(deadline) {
        sleep(Duration::from_millis(10)).await;
    }
    closing.send_replace(true);
    let deadline = deadline.max(Instant::now() + LINGER);
    if timeout_at(deadline, server.join_next()).await.is_err() {
        let open = app.server.connections();
        log::warn!(target: LOG, "closing {open} connections that did not end in time");
    }
    usage::save(app).await;
    app.agents.close_session_file().await;
    if let Some(traces) = &app.router.traces {
        traces.shutdown().await;
    }
}

/// Finishes the requests in flight and leaves the mesh.
async fn drain(app: &Arc<App>, deadline: Instant) {
    let left = deadline.saturating_duration_since(Instant::now());
    let limit = left - LEAVING.min(left / 5);
    app.router.lifecycle.enter(Phase::Draining);
    let drained = async {
        if app.mesh.is_some() {
            leave_and_join::leave(app, limit).await;
        } else {
            // No other machine takes them, but the next process must not count this stop as a crash.
            let limit = batches::hand_over(app, limit).await;
            leave_and_join::finish_requests(app, Duration::ZERO, limit).await;
        }
    };
    if timeout_at(deadline, drained).await.is_err() {
        log::warn!(target: LOG, "this node could not leave the mesh in time");
    }
}

/// Makes the node's folder forget the mesh if its key was revoked. The tasks must have ended, because they write to the folder.
pub(crate) fn forget_lost_mesh(app: &App) {
    if app.has_lost_mesh.load(Ordering::Relaxed)
        && let Some(folder) = OwnFolder::of(&app.settings.environment)
        && let Err(error) = folder.leave_mesh()
    {
        log::error!(target: LOG, "cannot store that this node has lost its mesh: {error}");
    }
}
