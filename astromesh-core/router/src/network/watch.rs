//! Finds out whether the process of a member has ended, by a request that the member keeps open.

use crate::network::Network;
use astromesh_core::http::response::Response;
use astromesh_core::http::{BoxError, ConnectError, HttpError, ReadError, full, read_bounded};
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use maia::view::Member;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How soon after the end of the connection the address must refuse a new one. Later, a firewall may be the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The system closes the sockets of a process one by one, so its listener may still take a connection.
const PAUSE: Duration = Duration::from_millis(20);

const MAX_ANSWER_BYTES: usize = 64;

/// How an open request has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum WatchEnd {
    /// The member has completed its response, with this body.
    Answered(Bytes),
    /// The connection was closed in order, so it has delivered all that the member wrote. Then the address refused a new one, or
    /// another process answered there.
    ProcessEnded,
    /// The member may still run. Proxies send resets too, and so does a machine after a power failure.
    Unknown,
}

impl Network {
    /// Sends a request whose short response the member keeps open, and waits for its end. The caller limits the time.
    pub async fn watch(&self, member: &Member, mut request: Request<Bytes>) -> WatchEnd {
        let (id, url) = (member.id(), member.url());
        if self
            .address_request(id, 1, request.headers_mut())
            .await
            .is_err()
        {
            return WatchEnd::Unknown;
        }
        let send = || self.connections(url).send(url, request.clone().map(full));
        let body = match send().await {
            Ok(response) if response.status() == StatusCode::OK => response.into_body(),
            _ => return WatchEnd::Unknown,
        };
        match read_bounded(body, MAX_ANSWER_BYTES).await {
            Ok(body) => return WatchEnd::Answered(body),
            Err(ReadError::Broken(error)) if is_closed_in_order(&error) => {}
            Err(_) => return WatchEnd::Unknown,
        }
        let has_ended = async {
            loop {
                match shows_end(send().await) {
                    Some(has_ended) => return has_ended,
                    None => sleep(PAUSE).await,
                }
            }
        };
        match timeout(self.link(member).extend(REFUSAL_TIMEOUT), has_ended).await {
            Ok(true) => WatchEnd::ProcessEnded,
            Ok(false) | Err(_) => WatchEnd::Unknown,
        }
    }
}

fn is_closed_in_order(error: &BoxError) -> bool {
    matches!(error.downcast_ref(), Some(HttpError::Broken(error)) if error.kind() == ErrorKind::UnexpectedEof)
}

/// Whether the outcome of a request shows that its recipient is no longer at the address. `None` if it shows nothing.
fn shows_end(outcome: Result<Response, HttpError>) -> Option<bool> {
    match outcome {
        Ok(response) => Some(response.status() == StatusCode::MISDIRECTED_REQUEST),
        Err(HttpError::NotSent(ConnectError::Refused { .. })) => Some(true),
        Err(_) => None,
    }
}
