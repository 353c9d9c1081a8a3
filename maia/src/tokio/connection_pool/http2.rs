//! HTTP/2: one connection to each member, which all requests share.

use super::failure::{describe, invalid, not_connected, unsent};
use crate::address::Url;
use crate::tokio::breaker::{Breakable, Breaker};
use crate::tokio::replay_body::AttemptBody;
use crate::tokio::send_error::Cause;
use crate::tokio::transport::HttpTransport;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;

/// A connection that has received nothing for this long is tested. Otherwise all requests would keep using one that the network has dropped.
const PING_AFTER: Duration = Duration::from_secs(10);

/// A connection that is open or is being opened. All requests that wait for it get the same result.
type Slot = Arc<OnceCell<io::Result<Connection>>>;

#[derive(Debug, Default)]
pub(super) struct Connections(Mutex<BTreeMap<Url, Slot>>);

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
    ) -> Result<(Response<Incoming>, Breaker), Cause> {
        loop {
            let slot = self.slot(to);
            let is_reused = slot.initialized();
            let connection = match slot.get() {
                Some(connection) => connection,
                None => Box::pin(slot.get_or_init(|| connect(transport, to))).await,
            };
            let connection = connection.as_ref().map_err(|it| not_connected(it))?;
            let mut uri = std::mem::take(request.uri_mut()).into_parts();
            (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(connection.authority.clone()));
            uri.path_and_query
                .get_or_insert_with(|| PathAndQuery::from_static("/"));
            *request.uri_mut() = Uri::from_parts(uri).map_err(invalid)?;
            let mut sender = connection.sender.clone();
            match sender.try_send_request(request).await {
                Ok(response) => return Ok((response, connection.breaker.clone())),
                Err(error) => request = unsent(error, is_reused)?,
            }
        }
    }

    fn slot(&self, to: &Url) -> Slot {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(slot) = slots.get(to).filter(|slot| is_usable(slot)) {
            return Arc::clone(slot);
        }
        slots.retain(|_, slot| is_usable(slot));
        Arc::clone(slots.entry(to.clone()).or_default())
    }
}

fn is_usable(slot: &Slot) -> bool {
    match slot.get() {
        Some(connection) => connection.as_ref().is_ok_and(|it| !it.sender.is_closed()),
        // A request is opening it.
        None => Arc::strong_count(slot) > 1,
    }
}

async fn connect(transport: &HttpTransport, to: &Url) -> io::Result<Connection> {
    let authority = to.as_str().trim_start_matches("http://").parse();
    let authority = authority.map_err(io::Error::other)?;
    let stream = transport.connect(to).await.map_err(|it| describe(&*it))?;
    let (stream, breaker) = Breakable::new(stream);
    let mut http = Builder::new(TokioExecutor::new());
    http.timer(TokioTimer::new())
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
