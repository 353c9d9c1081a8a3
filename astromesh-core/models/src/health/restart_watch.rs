//! Notices the restart of an Ollama that has no model in memory.
//!
//! Ollama restarts between two health checks, and its API shows nothing of that. But the restart closes a connection that is open then.

use crate::endpoint::CHECK_TIMEOUT;
use crate::endpoint::client::ProviderClient;
use hyper::Uri;
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::net::TcpStream;
use tokio::time::timeout;

/// An unused connection, from the end of one health check to the beginning of the next. A proxy that serves one connection at a time
/// would not answer a check beside it.
#[derive(Debug, Default)]
pub(crate) struct RestartWatch(Mutex<Option<TcpStream>>);

impl RestartWatch {
    /// Opens the connection. If that fails, the next health check finds out why.
    pub(crate) async fn begin(&self, client: &ProviderClient, server: &Uri) {
        if let Ok(Some(connection)) = timeout(CHECK_TIMEOUT, client.connect(server)).await {
            // It stays non-blocking, and wakes nobody.
            *self.0.lock() = connection.into_std().ok();
        }
    }

    /// Closes the connection. Returns whether the server has done that before.
    pub(crate) fn end(&self) -> bool {
        let Some(connection) = self.0.lock().take() else {
            return false;
        };
        match connection.peek(&mut [0]) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }
}
