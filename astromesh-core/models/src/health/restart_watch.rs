//! Notices the restart of an Ollama that has no model in memory.
//!
//! Ollama restarts between two health checks, and its API shows nothing of that. But the restart closes a connection that is open then.

use crate::endpoint::client::ProviderClient;
use crate::endpoint::{CHECK_TIMEOUT, Endpoint, MAX_LIST_BYTES};
use hyper::Uri;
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
    /// A proxy that serves one connection at a time is not watched, because all its clients would wait.
    answers_beside: OnceCell<bool>,
}

impl RestartWatch {
    /// Opens the connection to the `address` of the `server`. If that fails, the next health check finds out why.
    pub(crate) async fn begin(&self, client: &ProviderClient, server: &Endpoint, address: &Uri) {
        if self.answers_beside.get() == Some(&false) {
            return;
        }
        let Ok(Some(connection)) = timeout(CHECK_TIMEOUT, client.connect(address)).await else {
            return;
        };
        let answers = || async {
            let question = server.question("/api/version", None);
            let answer = client.ask(question, MAX_LIST_BYTES, TRIAL_TIMEOUT).await;
            answer.is_some()
        };
        if *self.answers_beside.get_or_init(answers).await {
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
