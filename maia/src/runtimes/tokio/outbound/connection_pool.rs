//! The connections for the requests of a program.
//!
//! The pool of hyper-util takes about as much processor time for a request as choosing a member, the timeout and the retries together.
//! This one only looks the member up, and so pays for them.

mod failure;
#[cfg(feature = "http2")]
mod http2;

#[cfg(feature = "tonic")]
pub(crate) use failure::StreamReset;

use super::breaker::{Breakable, Breaker};
use super::send_error::Cause;
use crate::runtimes::tokio::network::transport::HttpTransport;
use crate::runtimes::tokio::replay_body::AttemptBody;
use crate::values::address::Url;
use failure::{invalid, not_connected, unsent};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri, Version};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::time::Instant;

/// Connections to members. Each runs on the runtime of the request that has opened it, and serves
/// only requests of that runtime: it may end, or stand still, while other runtimes go on.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    /// Opens connections, and says which addresses may be called.
    transport: HttpTransport,
    idle: Arc<Mutex<IdleConnections>>,
    #[cfg(feature = "http2")]
    http2: http2::Connections,
}

#[derive(Debug)]
struct IdleConnections {
    /// Each with the time at which it became idle, the newest last.
    by_member: BTreeMap<Url, Vec<(Instant, Connection)>>,
    timeout: Duration,
    /// When expired connections were last closed. That happens with a request; without any, the servers close them.
    swept: Instant,
}

/// A connection with HTTP/1.1.
#[derive(Debug)]
struct Connection {
    sender: http1::SendRequest<AttemptBody>,
    runtime: runtime::Id,
    host: HeaderValue,
    breaker: Breaker,
}

/// The use of a connection by one response.
#[derive(Debug)]
pub(crate) struct Loan {
    pub(crate) breaker: Breaker,
    /// Counts the call on a connection with HTTP/2.
    #[cfg(feature = "http2")]
    _slot: Option<http2::Slot>,
}

impl ConnectionPool {
    pub(crate) fn new(transport: HttpTransport) -> Self {
        let idle = IdleConnections {
            by_member: BTreeMap::new(),
            timeout: transport.idle_timeout(),
            swept: Instant::now(),
        };
        Self {
            transport,
            idle: Arc::new(Mutex::new(idle)),
            #[cfg(feature = "http2")]
            http2: http2::Connections::default(),
        }
    }

    /// Sends `request` to `to`. Of its URI, path and query are used. A header `Host` stays. The response comes with the means to break
    /// its connection. `is_sent` is true while a connection has the request, for a caller that gives up.
    pub(crate) async fn send(
        &self,
        to: &Url,
        mut request: Request<AttemptBody>,
        is_sent: &AtomicBool,
    ) -> Result<(Response<Incoming>, Loan), Cause> {
        match request.version() {
            Version::HTTP_10 | Version::HTTP_11 => {}
            #[cfg(feature = "http2")]
            Version::HTTP_2 => {
                return self.http2.send(&self.transport, to, request, is_sent).await;
            }
            version => {
                return Err(invalid(format!(
                    "the request has the version {version:?}; use HTTP/1.1, or HTTP/2 with the feature `http2` of maia"
                )));
            }
        }
        if request.uri().authority().is_some() {
            let path = request.uri().path_and_query().cloned();
            *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
        }
        loop {
            let idle = lock(&self.idle).take(to);
            let is_reused = idle.is_some();
            let mut connection = match idle {
                Some(connection) => connection,
                // Most requests need no new connection, and none of the memory for this.
                None => Box::pin(self.connect(to)).await?,
            };
            let host = request.headers_mut().try_entry(HOST).map_err(invalid)?;
            host.or_try_insert(connection.host.clone())
                .map_err(invalid)?;
            is_sent.store(true, Ordering::Relaxed);
            match connection.sender.try_send_request(request).await {
                Ok(response) => {
                    let loan = Loan {
                        breaker: connection.breaker.clone(),
                        #[cfg(feature = "http2")]
                        _slot: None,
                    };
                    self.keep(to, connection);
                    return Ok((response, loan));
                }
                Err(error) => request = unsent(error, is_reused)?,
            }
            is_sent.store(false, Ordering::Relaxed);
        }
    }

    async fn connect(&self, to: &Url) -> Result<Connection, Cause> {
        let host = to.as_str().trim_start_matches("http://");
        let host = HeaderValue::from_str(host).map_err(invalid)?;
        let stream = self
            .transport
            .connect(to)
            .await
            .map_err(|it| not_connected(&*it))?;
        let (stream, breaker) = Breakable::new(stream);
        let (sender, connection) = http1::handshake(stream)
            .await
            .map_err(|it| not_connected(&it))?;
        // Its errors reach the request.
        tokio::spawn(connection.with_upgrades());
        Ok(Connection {
            sender,
            runtime: Handle::current().id(),
            host,
            breaker,
        })
    }

    /// Keeps a connection for the next request, once the bodies of this one have ended.
    fn keep(&self, to: &Url, mut connection: Connection) {
        if connection.sender.is_ready() {
            return lock(&self.idle).put(to, connection);
        }
        let (idle, to) = (Arc::downgrade(&self.idle), to.clone());
        tokio::spawn(async move {
            if let (Ok(()), Some(idle)) = (connection.sender.ready().await, idle.upgrade()) {
                lock(&idle).put(&to, connection);
            }
        });
    }
}

impl IdleConnections {
    fn take(&mut self, to: &Url) -> Option<Connection> {
        let (now, timeout) = (Instant::now(), self.timeout);
        let is_usable = |(since, connection): &(Instant, Connection)| {
            now < *since + timeout && !connection.sender.is_closed()
        };
        if now >= self.swept + timeout {
            self.swept = now;
            self.by_member.retain(|_, connections| {
                connections.retain(is_usable);
                !connections.is_empty()
            });
        }
        let connections = self.by_member.get_mut(to)?;
        let runtime = Handle::current().id();
        let newest = connections
            .iter()
            .rposition(|idle| idle.1.runtime == runtime && is_usable(idle));
        let Some(newest) = newest else {
            // Each new runtime comes here, so the connections of ended ones do not pile up.
            connections.retain(is_usable);
            return None;
        };
        Some(connections.remove(newest).1)
    }

    fn put(&mut self, to: &Url, connection: Connection) {
        let connections = self.by_member.entry(to.clone()).or_default();
        connections.push((Instant::now(), connection));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    fn new_runtime() -> runtime::Runtime {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime")
    }

    #[test]
    fn the_idle_connections_of_ended_runtimes_do_not_pile_up() {
        let server = new_runtime();
        let listener = server.block_on(TcpListener::bind("127.0.0.1:0"));
        let listener = listener.expect("a free port");
        let to = Url::from(listener.local_addr().expect("it is bound"));
        let pool = ConnectionPool::new(HttpTransport::new([to.clone()], Arc::default()));
        for _ in 0..10 {
            new_runtime().block_on(async {
                assert!(lock(&pool.idle).take(&to).is_none());
                let connection = pool.connect(&to).await.expect("it listens");
                lock(&pool.idle).put(&to, connection);
            });
        }
        assert_eq!(lock(&pool.idle).by_member[&to].len(), 1);
    }
}
