//! Sends requests to providers, with timeouts.

use crate::Halt;
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind};
use crate::server::endpoint::own_mesh::OwnMesh;
use astromesh_core::config::settings::HttpLimits;
use astromesh_core::http::local_address::LocalAddress;
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::{Body, HttpError, SplicedBytes, chain, read_bounded};
use astromesh_core::identity::client_name::ClientName;
use hyper::body::Bytes;
use hyper::{Request, Response, StatusCode, Uri};
use maia::selector::{Changes, WaitingList};
use maia::tokio::SystemClock;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A request for a whole answer does not wait during this last fraction of its timeout. SDKs give up after the same 600 s as the default,
/// so in a long queue each answer would begin just before its client leaves. A larger reserve would refuse requests that wait nine minutes.
const ANSWER_RESERVE_DIVISOR: u32 = 15;

/// Sends requests to providers. Clones share their connections.
#[derive(Clone, Debug)]
pub(crate) struct ProviderClient {
    outbound: OutboundClient,
    /// For the head of a response.
    pub(crate) first_byte_timeout: Duration,
    /// For each pause in its body.
    pub(crate) idle_timeout: Duration,
    /// Whether this node runs models now.
    pub(crate) halt: Halt,
    /// Is told when other servers may be able to run the waiting requests.
    pub(crate) changes: Changes,
    /// Where requests wait for the servers of this node.
    pub(crate) waiting: WaitingList<()>,
    pub(crate) own_mesh: OwnMesh,
    #[cfg(test)]
    pub(crate) simulated: Option<std::sync::Arc<dyn SimulatedNetwork>>,
}

/// Answers in place of the network.
#[cfg(test)]
pub(crate) trait SimulatedNetwork: std::fmt::Debug + Send + Sync {
    fn answer(
        &self,
        request: Request<Bytes>,
    ) -> futures_util::future::BoxFuture<'_, Result<Response<Body>, HttpError>>;
}

impl ProviderClient {
    /// The certificates that this machine trusts are only loaded if `with_tls` is set.
    pub(crate) fn new(limits: &HttpLimits, with_tls: bool, halt: Halt, changes: Changes) -> Self {
        Self {
            outbound: OutboundClient::anywhere(with_tls),
            first_byte_timeout: limits.inference_first_byte_timeout,
            idle_timeout: limits.inference_idle_timeout,
            halt,
            waiting: WaitingList::following(&changes, usize::MAX, SystemClock::start()),
            changes,
            own_mesh: OwnMesh::default(),
            #[cfg(test)]
            simulated: None,
        }
    }

    /// The same client for a node of this mesh.
    pub(crate) fn in_mesh(self, own_mesh: OwnMesh) -> Self {
        Self { own_mesh, ..self }
    }

    /// How much longer a request of `client` may wait for a slot, after it has `waited` so long.
    pub(crate) fn queue_timeout(
        &self,
        client: &ClientName,
        is_stream: bool,
        waited: Duration,
    ) -> Duration {
        let left = self.first_byte_timeout.saturating_sub(waited);
        if client.is_batch() {
            // A batch asks again, so its request need not begin when its gateway has little time left for the answer.
            left / 2
        } else if is_stream {
            // Each event renews the timeout of its client.
            left
        } else {
            left.saturating_sub(self.first_byte_timeout / ANSWER_RESERVE_DIVISOR)
        }
    }

    /// The status and the body of the answer to a question of this node itself; `None` if there is none within `limit`.
    pub(crate) async fn ask(
        &self,
        question: Request<Bytes>,
        max_bytes: usize,
        limit: Duration,
    ) -> Option<(StatusCode, Bytes)> {
        let answer = async {
            let response = self.send(question, true).await.ok()?;
            let status = response.status();
            let body = read_bounded(response.into_body(), max_bytes).await;
            Some((status, body.ok()?))
        };
        timeout(limit, answer).await.ok()?
    }

    /// Whether the server at this URI accepts a connection.
    pub(crate) async fn can_connect(&self, uri: &Uri) -> bool {
        #[cfg(test)]
        if let Some(network) = &self.simulated {
            let request = Request::get(uri.clone()).body(Bytes::new());
            return network.answer(request.expect("a URI")).await.is_ok();
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let usual_port = if uri.scheme_str() == Some("https") {
            443
        } else {
            80
        };
        let address = (host, uri.port_u16().unwrap_or(usual_port));
        TcpStream::connect(address).await.is_ok()
    }

    /// Sends a request with an absolute URI and returns once the head of the response has arrived. Dropping the future or
    /// an unfinished body closes the connection, which tells the provider to stop. An extension of the response has the address of this machine
    /// that it uses.
    pub(crate) async fn send(
        &self,
        request: Request<impl Into<SplicedBytes>>,
        may_run_twice: bool,
    ) -> Result<Response<Body>, NoAnswer> {
        let mut request: Request<SplicedBytes> = request.map(Into::into);
        let local = LocalAddress::default();
        request.extensions_mut().insert(local.clone());
        let response = async {
            #[cfg(test)]
            if let Some(network) = &self.simulated {
                return network.answer(request.map(|body| body.to_bytes())).await;
            }
            match may_run_twice {
                true => self.outbound.send_idempotent(request).await,
                false => {
                    self.outbound
                        .send(request.map(SplicedBytes::into_body))
                        .await
                }
            }
        };
        match timeout(self.first_byte_timeout, response).await {
            Ok(Ok(mut response)) => {
                response.extensions_mut().insert(local);
                Ok(response)
            }
            Ok(Err(HttpError::NotSent(cause))) => {
                let mut reason = format!("cannot be reached: {}", cause.reason());
                if cause.has_unknown_authority() {
                    reason += "; if it is self-signed or from your own authority, add it to those of the system, or name it in SSL_CERT_FILE";
                }
                Err(NoAnswer::new(NoAnswerKind::NotSent, reason))
            }
            Ok(Err(error)) => {
                let reason = format!("did not answer: {}", chain(&error));
                Err(NoAnswer::new(NoAnswerKind::Broken, reason))
            }
            Err(_) => {
                let limit = self.first_byte_timeout;
                let reason = format!(
                    "did not begin to answer within {limit:?} (spec.limits.inference_first_byte_timeout)"
                );
                Err(NoAnswer::new(NoAnswerKind::Late, reason))
            }
        }
    }
}
