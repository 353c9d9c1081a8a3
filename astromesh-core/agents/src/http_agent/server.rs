//! The server of an agent: its address, its health check, and what checks and runs have found out about it.

use crate::http_agent::server_replicas::{self, Replicas};
use astromesh_core::config::agent::HealthCheck;
use astromesh_core::http::{
    Body, HttpError, Pool, PoolSettings, Reach, chain, empty, read_bounded,
};
use futures_util::future::join_all;
use hyper::header::{HOST, HeaderValue};
use hyper::http::uri::{PathAndQuery, Scheme};
use hyper::{Request, Response, StatusCode, Uri};
use maia::{Label, Url};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A server that handles one request at a time does not answer checks during a run. After this time without any response, it
/// counts as hung.
const MAX_BUSY_TIME: Duration = Duration::from_secs(60);

/// How long the start of the node, a reload or a run waits for a check.
pub(crate) const CHECK_WAIT: Duration = Duration::from_millis(2_500);

/// The response to a check is read up to this length, so that its connection can be used again.
const MAX_PROBE_BYTES: usize = 64 * 1_024;

/// The server of one agent.
#[derive(Debug)]
pub(crate) struct Server {
    client: Pool,
    /// Host and port.
    pub(crate) address: Url,
    /// The header `Host`, for requests to the address of a replica.
    host: HeaderValue,
    pub(crate) replicas: Replicas,
    /// The URI of the requests for runs: a path, or the whole URL if its scheme is `https`.
    pub(crate) path: Uri,
    /// The same for health checks.
    pub(crate) checked_path: Uri,
    pub(crate) health: HealthCheck,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The result of the last check, or of a later run that could not connect. `None` before the first check.
    result: Option<Result<(), Unhealthy>>,
    /// When the server last responded to a check or a run.
    responded_at: Instant,
}

/// Why a server gets no runs.
#[derive(Clone, Debug)]
pub(crate) enum Unhealthy {
    /// Its first check has no result yet.
    Starting,
    /// No connection could be opened, for this reason.
    Unreachable(String),
    /// It accepts connections, and failed its check for this reason.
    CheckFailed(String),
}

impl Server {
    /// The server that gets runs at `uri`. `client` is for servers without HTTPS.
    pub(crate) fn new(uri: &Uri, health: HealthCheck, client: Pool) -> Result<Self, String> {
        let authority = uri
            .authority()
            .ok_or_else(|| format!("{uri}: expected a URL with a host"))?;
        let is_https = uri.scheme() == Some(&Scheme::HTTPS);
        let port = authority
            .port_u16()
            .unwrap_or(if is_https { 443 } else { 80 });
        let address = Url::new(&format!("http://{}:{port}", authority.host()));
        let target = |path: &str| match is_https {
            true => format!("https://{authority}{path}").parse::<Uri>(),
            false => path.parse(),
        };
        let query = uri.query().map(|query| format!("?{query}"));
        let path = format!("{}{}", uri.path(), query.unwrap_or_default());
        let checked_path = health.path.as_ref().map_or(&*path, PathAndQuery::as_str);
        Ok(Self {
            // Only a node that calls such a server loads the certificates of its machine.
            client: match is_https {
                true => Pool::new(PoolSettings {
                    with_tls: true,
                    ..PoolSettings::new(Reach::Anywhere)
                }),
                false => client,
            },
            address: address.map_err(|error| format!("{uri}: {error}"))?,
            host: authority
                .as_str()
                .parse()
                .map_err(|error| format!("{uri}: {error}"))?,
            replicas: Replicas::default(),
            path: target(&path).map_err(|error| format!("{uri}: {error}"))?,
            checked_path: target(checked_path).map_err(|error| format!("{uri}: {error}"))?,
            health,
            state: Mutex::new(State {
                result: None,
                responded_at: Instant::now(),
            }),
        })
    }

    /// The URL that gets the runs.
    pub(crate) fn url(&self) -> String {
        match self.path.scheme() {
            Some(_) => self.path.to_string(),
            None => format!("{}{}", self.address, self.path),
        }
    }

    /// Why the agent is unavailable, if it is.
    pub(crate) fn error(&self) -> Option<String> {
        let reason = match self.unhealthy()? {
            Unhealthy::Starting => "its first health check has no result yet".to_owned(),
            Unhealthy::Unreachable(reason) | Unhealthy::CheckFailed(reason) => reason,
        };
        Some(format!(
            "its server at {} does not answer: {reason}",
            self.url()
        ))
    }

    /// Whether a check has had a result.
    pub(crate) fn is_checked(&self) -> bool {
        self.state.lock().result.is_some()
    }

    /// Returns why the server must not get a run now. A server that has never answered a check, or could not be reached, is checked
    /// first: it may have started in the meantime.
    pub(crate) async fn check_before_run(&self) -> Result<(), Unhealthy> {
        match self.unhealthy() {
            None => Ok(()),
            Some(failed @ Unhealthy::CheckFailed(_)) => Err(failed),
            Some(last) => {
                // Few runs need it, and it needs much room.
                let checked =
                    Box::pin(timeout(CHECK_WAIT, self.check_once(&self.address, false))).await;
                checked.map_or(Err(last), |result| result.unwrap_or(Ok(())))
            }
        }
    }

    /// Checks the server, which `is_busy` if it is running agents. A failed check is repeated once. Returns `None` if the check says
    /// nothing.
    pub(crate) async fn check(&self, is_busy: impl Fn() -> bool) -> Option<Result<(), Unhealthy>> {
        // A certificate is for the name, so a server with HTTPS is only called by it.
        if self.path.scheme().is_none() {
            let found = timeout(self.health.timeout, server_replicas::resolve(&self.address)).await;
            // The replicas outlast a failure of the name server.
            let found = found.ok().and_then(Result::ok);
            let replicas = found.unwrap_or_else(|| self.replicas.addresses());
            if self.check_replicas(replicas, &is_busy).await {
                return Some(Ok(()));
            }
        }
        self.check_at(&self.address, &is_busy).await
    }

    /// Sends a run of this session to its replica, and to the next one if it cannot connect. `request` makes the request for each attempt.
    pub(crate) async fn send(
        &self,
        session: &str,
        request: impl Fn() -> Request<Body>,
    ) -> Result<Response<Body>, HttpError> {
        while let Some(replica) = self.replicas.choose(session) {
            match self.send_to(&replica, request()).await {
                Err(HttpError::NotSent(cause)) if !cause.is_shortage() => {
                    self.replicas.remove(&replica);
                }
                result => return result,
            }
        }
        self.send_to(&self.address, request()).await
    }

    async fn send_to(
        &self,
        address: &Url,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, HttpError> {
        if *address != self.address {
            request.headers_mut().insert(HOST, self.host.clone());
        }
        self.client.send(address, request).await
    }

    /// Keeps the healthy ones of these replicas. Returns whether one has passed its check now.
    async fn check_replicas(&self, replicas: Vec<Url>, is_busy: &impl Fn() -> bool) -> bool {
        let results = join_all(replicas.iter().map(|at| self.check_at(at, is_busy))).await;
        let passed = results
            .iter()
            .map(|result| result.as_ref().map(Result::is_ok));
        self.replicas
            .update(replicas.into_iter().zip(passed), MAX_BUSY_TIME);
        results.iter().flatten().any(Result::is_ok)
    }

    async fn check_at(
        &self,
        address: &Url,
        is_busy: &impl Fn() -> bool,
    ) -> Option<Result<(), Unhealthy>> {
        match self.check_once(address, is_busy()).await {
            Some(Err(_)) => self.check_once(address, is_busy()).await,
            result => result,
        }
    }

    /// The server has responded to a run.
    pub(crate) fn responded(&self) {
        self.state.lock().responded_at = Instant::now();
    }

    /// Records the result of a check or a run. Returns whether the agent `name` has become available or unavailable.
    pub(crate) fn record(&self, name: &Label, result: Result<(), Unhealthy>) -> bool {
        let is_available = result.is_ok();
        if is_available {
            self.responded();
        }
        let before = self.state.lock().result.replace(result);
        if is_available == before.is_none_or(|before| before.is_ok()) {
            return false;
        }
        match self.error() {
            Some(error) => log::warn!("agent {name} is unavailable: {error}"),
            None => log::info!("agent {name} is available again"),
        }
        true
    }

    fn unhealthy(&self) -> Option<Unhealthy> {
        self.state.lock().result.clone()?.err()
    }

    async fn check_once(&self, address: &Url, is_busy: bool) -> Option<Result<(), Unhealthy>> {
        let is_hung = || self.state.lock().responded_at.elapsed() >= MAX_BUSY_TIME;
        let limit = self.health.timeout;
        let reason = match timeout(limit, self.request_health(address)).await {
            Ok(Ok(status)) if self.is_healthy(status) => return Some(Ok(())),
            Ok(Ok(status)) => format!("status {}", status.as_u16()),
            Ok(Err(HttpError::NotSent(cause))) if cause.is_shortage() => return None,
            Ok(Err(HttpError::NotSent(cause))) => {
                return Some(Err(Unhealthy::Unreachable(chain(&cause))));
            }
            Ok(Err(error)) => chain(&error),
            Err(_) if is_busy && !is_hung() => return None,
            Err(_) => format!("no answer within {limit:?} (spec.http.health_timeout)"),
        };
        Some(Err(Unhealthy::CheckFailed(reason)))
    }

    async fn request_health(&self, address: &Url) -> Result<StatusCode, HttpError> {
        let mut request = Request::new(empty());
        *request.uri_mut() = self.checked_path.clone();
        let response = self.send_to(address, request).await?;
        let status = response.status();
        drop(read_bounded(response.into_body(), MAX_PROBE_BYTES).await);
        Ok(status)
    }

    fn is_healthy(&self, status: StatusCode) -> bool {
        match self.health.path {
            Some(_) => status.is_success(),
            // A proxy says with these that the server behind it is down.
            None => !matches!(status.as_u16(), 502..=504),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    /// Starts a replica that responds to requests for the host `coder:9000` with this status and its own URL.
    async fn replica(status: u16) -> (Url, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it listens"));
        let response = format!(
            "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{url}",
            url.len()
        );
        let serve = async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.expect("a request"));
                }
                assert!(String::from_utf8_lossy(&request).contains("host: coder:9000\r\n"));
                stream
                    .write_all(response.as_bytes())
                    .await
                    .expect("the client waits");
            }
        };
        (Url::new(&url).expect("a URL"), tokio::spawn(serve))
    }

    #[tokio::test]
    async fn runs_are_spread_over_the_replicas_that_are_healthy_and_accept_connections() {
        let (first, second, failing) = (replica(200).await, replica(200).await, replica(503).await);
        let health = HealthCheck {
            timeout: Duration::from_secs(600),
            ..HealthCheck::default()
        };
        let client = Pool::new(PoolSettings::new(Reach::Anywhere));
        let server =
            Server::new(&Uri::from_static("http://coder:9000/run"), health, client).expect("valid");
        let replicas = vec![first.0.clone(), second.0.clone(), failing.0];
        assert!(server.check_replicas(replicas, &|| false).await);
        let answering = async || {
            let mut urls = BTreeSet::new();
            for session in 0..40 {
                let response = server
                    .send(&session.to_string(), || Request::new(empty()))
                    .await;
                let body = read_bounded(response.expect("a response").into_body(), 100).await;
                urls.insert(body.expect("a short body"));
            }
            Vec::from_iter(urls)
        };
        let mut healthy = [first.0.as_str(), second.0.as_str()];
        healthy.sort_unstable();
        assert_eq!(answering().await, healthy);
        first.1.abort();
        first.1.await.expect_err("it was cancelled");
        assert_eq!(answering().await, [second.0.as_str()]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_never_answers_is_unavailable_even_during_runs() {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let address = listener.as_ref().expect("a free port").local_addr();
        let uri = format!("http://{}/run", address.expect("it listens"));
        let client = Pool::new(PoolSettings::new(Reach::Anywhere));
        let server = Server::new(&uri.parse().expect("a URL"), HealthCheck::default(), client);
        let server = server.expect("valid");
        assert!(server.check(|| true).await.is_none(), "it is busy");
        tokio::time::advance(MAX_BUSY_TIME).await;
        assert!(
            server
                .check(|| true)
                .await
                .is_some_and(|result| result.is_err())
        );
    }
}
