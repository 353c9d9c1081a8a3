//! HTTP/2: the requests of one runtime to a member share a connection. If that is full,
//! another one is opened.

use super::Loan;
use super::failure::{describe, invalid, not_connected, unsent};
use crate::runtimes::tokio::network::transport::HttpTransport;
use crate::runtimes::tokio::outbound::breaker::{Breakable, Breaker};
use crate::runtimes::tokio::outbound::send_error::Cause;
use crate::runtimes::tokio::replay_body::AttemptBody;
use crate::values::address::Url;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::sync::OnceCell;

/// A connection that has received nothing for this long is tested. Otherwise all requests would keep using one that the network has dropped.
const PING_AFTER: Duration = Duration::from_secs(10);

/// The most calls on one connection. Servers should allow at least so many (RFC 9113, section
/// 6.5.2). A call beyond the limit of its server would wait for a stream that may never end.
const MAX_CALLS: usize = 100;

/// How much of a response may arrive before the caller reads it.
const STREAM_WINDOW_BYTES: u32 = 2 * 1_024 * 1_024;

/// The largest window of HTTP/2. Unread responses cannot fill it, so they do not stop other calls.
const CONNECTION_WINDOW_BYTES: u32 = u32::MAX / 2;

/// A connection that is open or is being opened. All requests that wait for it get the same result.
/// The pool has one reference, and each call has one.
pub(super) type Slot = Arc<SharedConnection>;

#[derive(Debug)]
pub(super) struct SharedConnection {
    runtime: runtime::Id,
    connection: OnceCell<io::Result<Connection>>,
}

#[derive(Debug, Default)]
pub(super) struct Connections(Mutex<BTreeMap<Url, Vec<Slot>>>);

#[derive(Debug)]
struct Connection {
    sender: SendRequest<AttemptBody>,
    authority: Authority,
    breaker: Breaker,
}

impl Connections {
    pub(super) async fn send(
        &self,
        transport: &HttpTransport,
        to: &Url,
        mut request: Request<AttemptBody>,
        is_sent: &AtomicBool,
    ) -> Result<(Response<Incoming>, Loan), Cause> {
        loop {
            let slot = self.slot(to);
            let is_reused = slot.connection.initialized();
            let connection = match slot.connection.get() {
                Some(connection) => connection,
                None => Box::pin(slot.connection.get_or_init(|| connect(transport, to))).await,
            };
            let connection = connection.as_ref().map_err(|it| not_connected(it))?;
            let mut uri = std::mem::take(request.uri_mut()).into_parts();
            (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(connection.authority.clone()));
            uri.path_and_query
                .get_or_insert_with(|| PathAndQuery::from_static("/"));
            *request.uri_mut() = Uri::from_parts(uri).map_err(invalid)?;
            let mut sender = connection.sender.clone();
            is_sent.store(true, Ordering::Relaxed);
            match sender.try_send_request(request).await {
                Ok(response) => {
                    let loan = Loan {
                        breaker: connection.breaker.clone(),
                        _slot: Some(slot),
                    };
                    return Ok((response, loan));
                }
                Err(error) => request = unsent(error, is_reused)?,
            }
            is_sent.store(false, Ordering::Relaxed);
        }
    }

    /// The oldest connection of this runtime to `to` that has room for a call, or a new one.
    fn slot(&self, to: &Url) -> Slot {
        let runtime = Handle::current().id();
        let mut members = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(slots) = members.get_mut(to) {
            let has_room = |slot: &&Slot| {
                slot.runtime == runtime && calls(slot) < MAX_CALLS && is_usable(slot)
            };
            if let Some(slot) = slots.iter().find(has_room).cloned() {
                // Near the limit, a spare connection would be closed and opened again and again.
                if calls(&slot) <= MAX_CALLS / 2 {
                    slots.retain(|other| other.runtime != runtime || calls(other) > 0);
                }
                return slot;
            }
        }
        members.retain(|_, slots| {
            slots.retain(is_usable);
            !slots.is_empty()
        });
        let slot = Arc::new(SharedConnection {
            runtime,
            connection: OnceCell::new(),
        });
        members
            .entry(to.clone())
            .or_default()
            .push(Arc::clone(&slot));
        slot
    }
}

fn calls(slot: &Slot) -> usize {
    Arc::strong_count(slot) - 1
}

fn is_usable(slot: &Slot) -> bool {
    match slot.connection.get() {
        Some(connection) => connection.as_ref().is_ok_and(|it| !it.sender.is_closed()),
        // A request is opening it.
        None => calls(slot) > 0,
    }
}

async fn connect(transport: &HttpTransport, to: &Url) -> io::Result<Connection> {
    let authority = to.as_str().trim_start_matches("http://").parse();
    let authority = authority.map_err(io::Error::other)?;
    let stream = transport.connect(to).await.map_err(|it| describe(&*it))?;
    let (stream, breaker) = Breakable::new(stream);
    let mut http = Builder::new(TokioExecutor::new());
    http.timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(PING_AFTER);
    let (sender, connection) = http.handshake(stream).await.map_err(|it| describe(&it))?;
    // Its errors reach the requests.
    tokio::spawn(connection);
    Ok(Connection {
        sender,
        authority,
        breaker,
    })
}
