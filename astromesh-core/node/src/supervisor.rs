//! [`Supervisor`]: decides when a node stops, and why.
//!
//! It outlives the restarts of a node, and listens for signals while the node starts, runs and stops. So no signal is lost. A node whose
//! task has panicked would go on without replication or health checks, and nobody would notice. So the supervisor stops that node too, and
//! the service manager can start a new one.

use crate::tasks::TaskFailure;
use crate::{Daemon, StartError};
use astromesh_core::config::settings::Settings;
use futures_util::FutureExt;
use std::future::pending;
use std::pin::pin;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd";

/// Runs the nodes of a process, one after the other.
#[derive(Debug)]
pub struct Supervisor {
    signals: UnboundedReceiver<&'static str>,
    /// Whether a signal has asked for a graceful shutdown.
    is_stopping: bool,
}

/// Why a node has shut down gracefully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// A signal has stopped it.
    Signal,
    /// It has got a mesh or lost it, and is to start again with the settings that are valid now.
    Restart,
}

/// Why a node has not started, or has not ended as it should.
#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    /// It could not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// One of its tasks has failed. The node has finished its requests, as far as it could.
    #[error(transparent)]
    Task(#[from] TaskFailure),
    /// A second signal has cut the graceful shutdown short.
    #[error("{0} again: stopping at once")]
    SecondSignal(&'static str),
}

impl Supervisor {
    /// Returns a supervisor, and the sender for the names of the signals that stop the process.
    pub fn new() -> (Self, UnboundedSender<&'static str>) {
        let (sender, signals) = unbounded_channel();
        let supervisor = Self {
            signals,
            is_stopping: false,
        };
        (supervisor, sender)
    }

    /// Starts a node, and returns when it has shut down. `on_start` runs beside the node, until that begins to stop.
    ///
    /// # Errors
    /// If the node cannot start, one of its tasks fails, or a second signal arrives. Nothing is left running.
    pub async fn run(
        &mut self,
        settings: Settings,
        on_start: impl AsyncFnOnce(&Daemon),
    ) -> Result<Shutdown, SupervisorError> {
        let daemon = self.finish(Daemon::start(settings)).await??;
        let failure = daemon.failure();
        if !self.is_stopping {
            self.wait_for_reason_to_stop(&daemon, on_start).await;
        }
        self.finish(daemon.stop()).await?;
        if let Some(failure) = failure.now_or_never() {
            return Err(failure.into());
        }
        if self.is_stopping {
            log::info!(target: LOG, "stopped");
            Ok(Shutdown::Signal)
        } else {
            Ok(Shutdown::Restart)
        }
    }

    async fn wait_for_reason_to_stop(
        &mut self,
        daemon: &Daemon,
        on_start: impl AsyncFnOnce(&Daemon),
    ) {
        let beside = async {
            on_start(daemon).await;
            pending::<()>().await;
        };
        tokio::select! {
            Some(name) = self.signals.recv() => self.begin_to_stop(name),
            failure = daemon.failure() => log::error!(target: LOG, "{failure}; the node stops"),
            () = daemon.needs_restart() => {
                log::info!(target: LOG, "this node has got a mesh or lost it, and starts again");
            }
            () = beside => (),
        }
    }

    /// Awaits a start or a stop. The first signal lets it finish, and the second one does not.
    async fn finish<T>(&mut self, step: impl Future<Output = T>) -> Result<T, SupervisorError> {
        let mut step = pin!(step);
        loop {
            tokio::select! {
                biased;
                Some(name) = self.signals.recv() => {
                    if self.is_stopping {
                        return Err(SupervisorError::SecondSignal(name));
                    }
                    self.begin_to_stop(name);
                }
                result = &mut step => return Ok(result),
            }
        }
    }

    fn begin_to_stop(&mut self, signal: &str) {
        self.is_stopping = true;
        log::info!(target: LOG, "{signal}: finishing the requests in flight; a second signal stops at once");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_mesh::Phase;
    use std::sync::Arc;
    use tokio::task::yield_now;

    /// Runs a node that restarts while it has a request in flight. The signals arrive while it waits for that request.
    async fn restart(signals: &'static [&'static str]) -> Result<Shutdown, SupervisorError> {
        let (mut supervisor, sender) = Supervisor::new();
        let on_start = async |daemon: &Daemon| {
            let app = Arc::clone(&daemon.app);
            let request = app.context.local_load.begin();
            app.restart.notify_one();
            tokio::spawn(async move {
                while app.context.lifecycle.phase() == Phase::Running {
                    yield_now().await;
                }
                for signal in signals {
                    sender.send(signal).expect("the supervisor listens");
                }
                drop(request);
            });
        };
        supervisor.run(Daemon::settings(&[]), on_start).await
    }

    #[tokio::test]
    async fn a_signal_during_a_restart_stops_the_process() {
        assert_eq!(restart(&[]).await.ok(), Some(Shutdown::Restart));
        assert_eq!(restart(&["SIGTERM"]).await.ok(), Some(Shutdown::Signal));
    }

    #[tokio::test]
    async fn a_second_signal_during_a_restart_ends_it_at_once() {
        let error = restart(&["SIGTERM", "SIGINT"]).await;
        let error = error.expect_err("it is cut short");
        assert_eq!(error.to_string(), "SIGINT again: stopping at once");
    }

    #[tokio::test]
    async fn a_signal_during_the_start_stops_the_node() {
        let (mut supervisor, signals) = Supervisor::new();
        signals.send("SIGTERM").expect("the supervisor listens");
        let on_start = async |_: &Daemon| panic!("the node must not say that it is ready");
        let shutdown = supervisor.run(Daemon::settings(&[]), on_start).await;
        assert_eq!(shutdown.ok(), Some(Shutdown::Signal));
    }

    #[tokio::test]
    async fn a_task_that_panics_ends_the_node_gracefully() {
        let (mut supervisor, _signals) = Supervisor::new();
        let mut app = None;
        let on_start = async |daemon: &Daemon| {
            app = Some(Arc::clone(&daemon.app));
            daemon.tasks.spawn("that ends", async {});
            let index = 7;
            let panicking = async move { panic!("no entry {index}") };
            daemon.tasks.spawn("of a test", panicking);
        };
        let error = supervisor.run(Daemon::settings(&[]), on_start).await;
        let message = error.expect_err("a task has failed").to_string();
        let expected = "the task \"of a test\" has panicked: no entry 7; this is a bug";
        assert!(message.starts_with(expected), "{message}");
        let phase = app.expect("it has started").context.lifecycle.phase();
        assert_eq!(phase, Phase::Left);
    }

    #[tokio::test]
    async fn the_end_of_the_membership_protocol_ends_the_node() {
        let (mut supervisor, _signals) = Supervisor::new();
        let on_start = async |daemon: &Daemon| {
            let mesh = daemon.app.mesh.as_ref().expect("it has a mesh");
            mesh.node.shutdown();
        };
        let error = supervisor.run(Daemon::settings(&[]), on_start).await;
        let message = error.expect_err("a task has failed").to_string();
        assert!(message.contains("membership"), "{message}");
    }
}
