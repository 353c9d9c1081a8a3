//! Connections to nodes that have been idle for a while.
//!
//! A firewall or a VPN may have forgotten such a *stale* connection, and tells neither side. A request on it would wait for a minute, and
//! nobody could say whether it has run. So the connection must answer a health check first. That takes one round trip, like the new
//! connection that a plain proxy opens, and saves the handshake of TLS.

use super::{
    LATE_HANDSHAKE, MAX_HEALTH_BYTES, Pool, PooledConnection, ServerKey, health_request, host,
};
use crate::http::body::{Body, empty, full, read_bounded};
use crate::http::connect::ConnectError;
use crate::http::connection::HttpError;
use hyper::Response;
use hyper::http::request::Parts;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// After this idle time a connection is stale. A router needs longer to restart, and a busy gateway never gets there.
pub(super) const AFTER: Duration = Duration::from_secs(1);

/// How an exchange on a stale connection has ended.
enum Tried<T> {
    Answered(T),
    /// This connection has opened first.
    Replaced(PooledConnection),
}

impl Pool {
    pub(super) fn take_stale(&self, server: &ServerKey) -> Option<PooledConnection> {
        if !self.0.has_nodes {
            return None;
        }
        self.take_idle(server, self.0.idle_timeout)
    }

    /// Returns a stale connection that has answered a health check, or a new one.
    pub(super) async fn check_or_connect(
        &self,
        server: ServerKey,
    ) -> Result<PooledConnection, ConnectError> {
        if let Some(fresh) = self.take_fresh(&server) {
            return Ok(fresh);
        }
        let Some(stale) = self.take_stale(&server) else {
            return self.connect(server, false).await;
        };
        match self.try_stale(server, stale.checked()).await? {
            Tried::Answered(connection) | Tried::Replaced(connection) => Ok(connection),
        }
    }

    /// Sends a call that its node answers at once, and that may run twice. It serves as the check itself, and so loses no time.
    pub(super) async fn send_short_call(
        &self,
        stale: PooledConnection,
        head: &Parts,
        body: Body,
    ) -> Result<Response<Body>, HttpError> {
        let body = read_bounded(body, usize::MAX).await;
        let body = body.map_err(|error| HttpError::Request(error.into()))?;
        let server = stale.server.clone();
        let send = |connection| self.send_on(connection, &server.0, head, full(body.clone()));
        let tried = self.try_stale(server.clone(), async { send(stale).await.ok() });
        match tried.await.map_err(HttpError::NotSent)? {
            Tried::Answered(response) => Ok(response),
            Tried::Replaced(connection) => send(connection).await,
        }
    }

    /// Waits for an `exchange` on a stale connection. If it fails or is late, a new connection opens beside it.
    async fn try_stale<T>(
        &self,
        server: ServerKey,
        exchange: impl Future<Output = Option<T>>,
    ) -> Result<Tried<T>, ConnectError> {
        let mut exchange = pin!(exchange);
        let head_start = self.link(&server.0).round_trip() + LATE_HANDSHAKE;
        match timeout(head_start, &mut exchange).await {
            Ok(Some(answer)) => return Ok(Tried::Answered(answer)),
            Ok(None) => return self.connect(server, false).await.map(Tried::Replaced),
            Err(_) => {}
        }
        tokio::select! {
            biased;
            Some(answer) = exchange => Ok(Tried::Answered(answer)),
            connected = self.connect(server.clone(), false) => {
                let connection = connected?;
                // The others are older still.
                if let Some(idle) = self.0.idle().connections.get_mut(&server) {
                    idle.retain(|(since, _)| since.elapsed() < AFTER);
                }
                Ok(Tried::Replaced(connection))
            }
        }
    }
}

impl PooledConnection {
    /// Returns the connection if it has answered a health check with any status, and stays open.
    pub(super) async fn checked(mut self) -> Option<Self> {
        let mut connection = self.connection.take()?;
        connection.is_new = false;
        connection.begin(&health_request(), empty(), host(&self.server));
        connection.response().await.ok()?;
        let mut left = MAX_HEALTH_BYTES;
        while let Some(data) = poll_fn(|context| connection.poll_data(context)).await {
            left = left.checked_sub(data.ok()?.len())?;
        }
        if !connection.is_idle() {
            return None;
        }
        self.connection = Some(connection);
        Some(self)
    }
}
