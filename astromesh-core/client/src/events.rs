//! The events of a mesh, while they happen.
//!
//! If the connection breaks, the subscription connects again and sends the id of the last event. The daemon continues after this event, or
//! sends a `reset` if it no longer has the next one.

use crate::client::DaemonClient;
use crate::error::ClientError;
use astromesh_core::api::MeshEvent;
use astromesh_core::http::Stream;
use astromesh_core::streams::sse::{Parser, SseEvent};
use astromesh_core::text::one_line;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause before the next attempt to connect.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// How long a connection may be silent before it is closed. The daemon sends at least a comment every 15 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// A subscription to the events of a mesh.
#[derive(Debug)]
pub struct Subscription<'a> {
    daemon: &'a DaemonClient,
    /// `None` after the connection has ended.
    connection: Option<(Stream, Parser)>,
    /// Events that have arrived and were not returned yet.
    pending: VecDeque<SseEvent>,
    last_id: Option<String>,
}

/// What a subscription reports.
#[derive(Debug)]
pub enum Update {
    /// An event, and its JSON as the daemon wrote it.
    Event(Box<MeshEvent>, String),
    /// The connection has ended, for this reason. The next call connects again.
    Disconnected(String),
    /// There is a connection again.
    Reconnected,
}

impl<'a> Subscription<'a> {
    /// Connects to the daemon.
    ///
    /// # Errors
    /// If this first connection fails. It is not retried.
    pub async fn open(daemon: &'a DaemonClient) -> Result<Self, ClientError> {
        let stream = daemon.follow(None).await?;
        Ok(Self {
            daemon,
            connection: Some((stream, Parser::default())),
            pending: VecDeque::new(),
            last_id: None,
        })
    }

    /// Waits for the next update.
    ///
    /// # Errors
    /// If the daemon sends something else than events, or rejects a new connection.
    pub async fn next(&mut self) -> Result<Update, ClientError> {
        let (daemon, url) = (self.daemon, self.daemon.url());
        let why = loop {
            if let Some(message) = self.pending.pop_front() {
                let event = daemon.read(message.data.as_bytes())?;
                self.last_id = message.id;
                return Ok(Update::Event(event, message.data));
            }
            let Some((stream, parser)) = &mut self.connection else {
                return self.reconnect().await;
            };
            let bytes = match timeout(IDLE_TIMEOUT, stream.next()).await {
                Ok(Ok(Some(bytes))) => bytes,
                Ok(Ok(None)) => break format!("{url} ended the stream"),
                Ok(Err(error)) => break one_line(&error.to_string()),
                Err(_) => break format!("{url} sent nothing for {}s", IDLE_TIMEOUT.as_secs()),
            };
            let messages = parser.take(&bytes);
            let messages =
                messages.map_err(|_| daemon.unexpected_response("expected server-sent events"))?;
            self.pending.extend(messages);
        };
        self.connection = None;
        Ok(Update::Disconnected(why))
    }

    async fn reconnect(&mut self) -> Result<Update, ClientError> {
        loop {
            sleep(RECONNECT_DELAY).await;
            match self.daemon.follow(self.last_id.as_deref()).await {
                Ok(stream) => {
                    self.connection = Some((stream, Parser::default()));
                    return Ok(Update::Reconnected);
                }
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error),
            }
        }
    }
}
