//! Sends the answers of a channel to its callback, signed like the messages that the channel accepts.

use super::signature;
use crate::json_request;
use astromesh_core::config::settings;
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::{HttpError, chain};
use hyper::body::Bytes;
use hyper::{StatusCode, Uri};
use maia::Url;
use parking_lot::Mutex;
use secrecy::SecretString;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The time that one attempt may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How many answers are sent at once. After an outage, thousands may wait.
const MAX_AT_ONCE: usize = 64;

/// An attempt that has failed.
#[derive(Debug)]
pub(crate) struct NotDelivered {
    pub(crate) reason: String,
    pub(crate) failure: Failure,
}

/// What a failed attempt says about the callback.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Failure {
    /// It takes no answer at all now.
    Down,
    /// A proxy or a tunnel says this while the program behind it is off, and some programs do if one answer fails.
    BadGateway,
    /// It does not take this answer.
    Rejected,
    /// It may be either, and it may have passed the answer on.
    Unclear,
}

/// The URL that gets the answers of a channel.
#[derive(Debug)]
pub(crate) struct Callback {
    url: Uri,
    client: OutboundClient,
    secret: SecretString,
    attempts: Semaphore,
    last_success: Mutex<Option<Instant>>,
}

impl Callback {
    pub(crate) fn new(callback: &settings::CallbackSettings, secret: &SecretString) -> Self {
        let is_https = callback.url.scheme_str() == Some("https");
        let default_port = if is_https { 443 } else { 80 };
        let port = callback.url.port_u16().unwrap_or(default_port);
        let host = callback.url.host().unwrap_or_default();
        // The operator wrote the URL, so its host is allowed even if it is not on the list.
        let allowed = match Url::new(&format!("http://{host}:{port}")) {
            Ok(url) => callback.allow.clone().with(&url),
            Err(_) => callback.allow.clone(),
        };
        Self {
            url: callback.url.clone(),
            client: OutboundClient::within(allowed),
            secret: secret.clone(),
            attempts: Semaphore::new(MAX_AT_ONCE),
            last_success: Mutex::default(),
        }
    }

    /// Whether it has accepted an answer after this time.
    pub(crate) fn has_accepted_since(&self, time: Instant) -> bool {
        *self.last_success.lock() > Some(time)
    }

    /// Sends an answer once.
    pub(crate) async fn send(&self, answer: Bytes) -> Result<(), NotDelivered> {
        let _permit = self.attempts.acquire().await;
        let (reason, failure) = match timeout(TIMEOUT, self.post(answer)).await {
            Ok(Ok(status)) => {
                let failure = match status.as_u16() {
                    200..300 => {
                        *self.last_success.lock() = Some(Instant::now());
                        return Ok(());
                    }
                    429 | 503 => Failure::Down,
                    502 => Failure::BadGateway,
                    404 | 408 | 500.. => Failure::Unclear,
                    _ => Failure::Rejected,
                };
                (format!("the callback answered {status}"), failure)
            }
            Ok(Err(error @ HttpError::NotSent(_))) => (chain(&error), Failure::Down),
            Ok(Err(error)) => (chain(&error), Failure::Unclear),
            Err(_) => (
                format!("the callback did not answer within {TIMEOUT:?}"),
                Failure::Unclear,
            ),
        };
        Err(NotDelivered { reason, failure })
    }

    async fn post(&self, body: Bytes) -> Result<StatusCode, HttpError> {
        let mut request = json_request(body.clone());
        *request.uri_mut() = self.url.clone();
        signature::sign(&self.secret, request.headers_mut(), &body);
        Ok(self.client.send(request).await?.status())
    }
}
