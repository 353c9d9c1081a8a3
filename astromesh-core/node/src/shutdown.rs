//! Graceful shutdown: the node saves its state, drains its requests, hands its batches over, leaves the mesh, closes its connections and
//! saves its state again.
//!
//! All steps share one deadline, `limits.stop_timeout` after the start of the shutdown.

use crate::app::App;
use crate::joining::{leave_and_join, machine};
use crate::status::usage;
use crate::wait_log::logged;
use astromesh_mesh::{OwnFolder, Phase};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::daemon";

/// The most time that is reserved for telling the other nodes that this one leaves.
const LEAVING: Duration = Duration::from_secs(5);

/// How long connections stay open after this node has left, for requests that are on their way.
const LINGER: Duration = Duration::from_secs(1);

/// How long the node waits for its disk after the deadline. Skipping this step would lose acknowledged sessions.
const SAVING: Duration = Duration::from_secs(10);

/// The task that accepts and serves connections.
pub(crate) struct Listener {
    /// Tells it to end.
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) has_closed: oneshot::Receiver<()>,
}

/// Does everything that needs the background tasks.
pub(crate) async fn shut_down(app: &Arc<App>, listener: &mut Listener) {
    let deadline = Instant::now() + app.settings.limits.stop_timeout;
    app.context.lifecycle.stop();
    if let Some(mesh) = &app.mesh {
        // One may have fallen asleep just now.
        machine::remember(app, mesh, &mesh.view());
    }
    // The process may be killed during any wait. A slow disk must not delay the drain, so this runs beside it.
    let save_now = async {
        tokio::join!(app.agents.save_session_file(), usage::save(app));
        pending::<()>().await;
    };
    let drain = async {
        if app.context.lifecycle.phase() != Phase::Left {
            drain_and_leave(app, deadline).await;
        }
        app.context.lifecycle.close_queues();
        close_connections(app, listener, deadline).await;
    };
    tokio::select! {
        biased;
        () = save_now => (),
        () = drain => (),
    }
    tokio::join!(save_state(app, deadline), app.agents.close_tool_sessions());
}

async fn drain_and_leave(app: &Arc<App>, deadline: Instant) {
    let drained_by = deadline - LEAVING.min(app.settings.limits.stop_timeout / 5);
    app.context.lifecycle.enter(Phase::Draining);
    let left = async {
        if app.mesh.is_some() {
            leave_and_join::leave(app, drained_by).await;
        } else {
            // No other machine takes its batches, but the next process must not count this stop as a crash.
            leave_and_join::finish_work(app, drained_by).await;
        }
    };
    if timeout_at(deadline, left).await.is_err() {
        log::warn!(target: LOG, "this node could not leave the mesh in time");
    }
}

async fn close_connections(app: &App, listener: &mut Listener, deadline: Instant) {
    if let Some(mesh) = &app.mesh {
        mesh.events.close();
    }
    let linger = Instant::now() + LINGER;
    while app.server.connections() > 0 && Instant::now() < linger.min(deadline) {
        sleep(Duration::from_millis(10)).await;
    }
    listener.closing.send_replace(true);
    let deadline = deadline.max(Instant::now() + LINGER);
    let closed = timeout_at(deadline, &mut listener.has_closed);
    let open = || format!("{} open connections", app.server.connections());
    if logged(closed, open).await.is_err() {
        let open = app.server.connections();
        log::warn!(target: LOG, "closing {open} connections that did not end in time");
    }
}

async fn save_state(app: &App, deadline: Instant) {
    let saved = async {
        tokio::join!(
            app.agents.close_session_file(),
            usage::save(app),
            app.context.folder.flush()
        );
    };
    let deadline = deadline.max(Instant::now() + SAVING);
    if logged(timeout_at(deadline, saved), || "the disk".to_owned())
        .await
        .is_err()
    {
        log::error!(target: LOG, "the disk has not stored the last sessions and usage in time; raise spec.limits.stop_timeout");
    }
    if let Some(traces) = &app.context.traces {
        traces.shutdown().await;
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
