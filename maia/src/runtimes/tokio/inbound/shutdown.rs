//! Serves until a signal, and then shuts down gracefully.

use super::signal::shutdown_signal;
use crate::runtimes::tokio::Mesh;
use crate::runtimes::tokio::jobs::LeftBehind;
use crate::runtimes::tokio::network::body::BoxError;
use crate::values::identity::Command;
use hyper::body::{Body, Bytes, Incoming};
use hyper::{Request, Response};
use std::pin::Pin;
use std::time::Duration;
use std::{fmt, io};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tower_service::Service;

/// With the 20 s for jobs and the time for leaving, a shutdown stays within the 30 s that Kubernetes gives a pod. Without jobs, it stays
/// within the 10 s of `docker stop`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// Requests that still wait for a slot are rejected this long before their connections close. Their senders then know that they have not run.
const CLOSING_NOTICE: Duration = Duration::from_secs(1);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A server that shuts down gracefully at a signal. Made by [`Mesh::serve_until_signal`]. Await it, or spawn its `into_future()`.
#[must_use = "the server runs when this is awaited"]
pub struct GracefulServer {
    mesh: Mesh,
    serving: BoxFuture<()>,
    signal: BoxFuture<io::Result<()>>,
    response_timeout: Duration,
}

/// How a graceful shutdown went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shutdown {
    /// Whether all responses were finished in [time](GracefulServer::response_timeout). If not, their connections were closed. Any client can
    /// cause that, so it is no error.
    pub has_finished_responses: bool,
    /// Whether a member that stays has each job and result. If not, all members have stopped and all
    /// jobs are done, so it is no error. The results then survive only in the folders of the members.
    pub has_handed_over: bool,
}

/// Why [`Mesh::serve_until_signal`] has failed.
#[derive(Debug)]
#[non_exhaustive]
pub enum ServeError {
    /// No member that stays has a copy of a job that is not done, or the members that stay could not
    /// copy a result. The shutdown is complete otherwise.
    Handover(io::Error),
    /// The system does not let the process handle signals. The member has shut down gracefully at once.
    Signal(io::Error),
    /// The node or its listener has stopped before a signal, for example because a rule of your own has panicked.
    Stopped,
}

impl Mesh {
    /// Serves the mesh and `service` as [`Mesh::serve_with`] does, until Ctrl+C or SIGTERM. Then it shuts down in this order:
    ///
    /// 1. The member drains, so the other members send it no new requests, and it stops leading.
    /// 2. It refuses new [jobs](Self::jobs), and hands its jobs over, which takes up to 20 s. It still serves requests meanwhile.
    /// 3. It leaves the mesh, and closes its port. Requests in the queue of its [limit](Self::limit) move to other members.
    /// 4. It waits up to 8 s for its last responses.
    ///
    /// If your program calls [`Mesh::leave`] before a signal, the last step follows, too.
    /// ```
    /// # use hyper::{Request, Response, body::Incoming};
    /// # use maia::tokio::{Mesh, ServeError};
    /// # async fn run<S>(mesh: Mesh, listener: tokio::net::TcpListener, routes: S) -> Result<(), ServeError>
    /// # where S: tower_service::Service<Request<Incoming>, Response = Response<String>, Error = hyper::Error, Future: Send> + Clone + Send + 'static {
    /// mesh.serve_until_signal(listener, routes).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ServeError::Handover`] if work is at risk, because no member that stays has a copy of it. Keep the folder of the jobs then.
    pub fn serve_until_signal<S, B>(&self, listener: TcpListener, service: S) -> GracefulServer
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        GracefulServer {
            mesh: self.clone(),
            serving: Box::pin(self.serve_with(listener, service)),
            signal: Box::pin(shutdown_signal()),
            response_timeout: RESPONSE_TIMEOUT,
        }
    }

    /// Drains this member, and waits until the node has done that.
    async fn drain(&self) {
        self.node().tell(Command::Drain);
        let mut views = self.0.views.clone();
        let has_drained = |(): &()| self.me().is_draining() || self.node().view().left;
        drop(views.wait_for(has_drained).await);
    }

    fn reject_queued_requests(&self) {
        self.0.is_closing.send_replace(true);
    }

    async fn until_left(&self) {
        drop(self.0.has_left.subscribe().wait_for(|left| *left).await);
    }
}

impl GracefulServer {
    /// Shuts down when `signal` ends, and leaves Ctrl+C and SIGTERM to your program.
    pub fn signal(mut self, signal: impl Future<Output = ()> + Send + 'static) -> Self {
        self.signal = Box::pin(async {
            signal.await;
            Ok(())
        });
        self
    }

    /// Sets how long the last responses may take after the member has left. Defaults to 8 s. If you raise it, also give the process more time
    /// to stop.
    pub fn response_timeout(mut self, timeout: Duration) -> Self {
        self.response_timeout = timeout;
        self
    }

    async fn run(mut self) -> Result<Shutdown, ServeError> {
        let mesh = &self.mesh;
        let signal = tokio::select! {
            // The handlers of the signals exist before the first request is answered.
            biased;
            signal = self.signal => signal,
            () = mesh.until_left() => Ok(()),
            () = &mut self.serving => return Err(ServeError::Stopped),
        };
        let leave = async {
            mesh.drain().await;
            mesh.leave().await;
            mesh.0.jobs.hand_over().await
        };
        let too_late = async {
            mesh.until_left().await;
            let notice = CLOSING_NOTICE.min(self.response_timeout / 2);
            sleep(self.response_timeout - notice).await;
            mesh.reject_queued_requests();
            sleep(notice).await;
        };
        // The other members fetch the jobs through the server, so it runs during the handover.
        let finish = async {
            tokio::select! {
                biased;
                () = self.serving => true,
                () = too_late => false,
            }
        };
        let (left_behind, has_finished_responses) = tokio::join!(leave, finish);
        LeftBehind::check(left_behind.at_risk).map_err(ServeError::Handover)?;
        signal.map_err(ServeError::Signal)?;
        Ok(Shutdown {
            has_finished_responses,
            has_handed_over: left_behind.jobs == 0,
        })
    }
}

impl IntoFuture for GracefulServer {
    type Output = Result<Shutdown, ServeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl fmt::Debug for GracefulServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GracefulServer")
            .field("response_timeout", &self.response_timeout)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handover(cause) => write!(f, "the handover has failed: {cause}"),
            Self::Signal(cause) => write!(f, "cannot wait for Ctrl+C and SIGTERM: {cause}"),
            Self::Stopped => f.write_str("the node or its listener has stopped before a signal"),
        }
    }
}

impl std::error::Error for ServeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Handover(cause) | Self::Signal(cause) => Some(cause),
            Self::Stopped => None,
        }
    }
}
