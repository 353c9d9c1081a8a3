//! Notices the restart of an Ollama that has no model in memory.
//!
//! Ollama restarts between two health checks, and its API shows nothing of that. But the restart closes a connection that is open then.

use crate::endpoint::client::ProviderClient;
use crate::endpoint::{CHECK_TIMEOUT, Endpoint};
use hyper::Uri;
use hyper::header::{SERVER, VIA};
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

/// How long the server gets to show that it answers beside the connection. A proxy that does not is blocked for this time, once.
const TRIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// An unused connection, from the end of one health check to the beginning of the next.
#[derive(Debug, Default)]
pub(crate) struct RestartWatch {
    connection: Mutex<Option<TcpStream>>,
    /// A proxy is not watched: the connection would occupy one of its workers, and outlast a restart of Ollama.
    is_proxy: OnceCell<bool>,
}

impl RestartWatch {
    /// Opens the connection to the `address` of the `server`. If that fails, the next health check finds out why.
    pub(crate) async fn begin(&self, client: &ProviderClient, server: &Endpoint, address: &Uri) {
        if self.is_proxy.get() == Some(&true) {
            return;
        }
        let Ok(Some(connection)) = timeout(CHECK_TIMEOUT, client.connect(address)).await else {
            return;
        };
        let is_proxy = self.is_proxy.get_or_init(|| is_proxy(client, server));
        if !*is_proxy.await {
            // It stays non-blocking, and wakes nobody.
            *self.connection.lock() = connection.into_std().ok();
        }
    }

    /// Closes the connection. Returns whether the server has done that before.
    pub(crate) fn end(&self) -> bool {
        let Some(connection) = self.connection.lock().take() else {
            return false;
        };
        match connection.peek(&mut [0]) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }
}

/// Ollama answers beside an open connection, and does not name itself in a header.
async fn is_proxy(client: &ProviderClient, server: &Endpoint) -> bool {
    let answer = client.send(server.question("/api/version", None), true);
    let Ok(Ok(response)) = timeout(TRIAL_TIMEOUT, answer).await else {
        return true;
    };
    response.headers().contains_key(SERVER) || response.headers().contains_key(VIA)
}
