//! Sends the answers of a channel to its callback, signed like the messages that the channel accepts.

use super::signature;
use crate::json_request;
use astromesh_core::api::ChannelAnswer;
use astromesh_core::config::settings;
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::{ConnectError, HttpError, chain};
use hyper::body::Bytes;
use hyper::{StatusCode, Uri};
use maia::Url;
use secrecy::SecretString;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pauses between attempts. There is one more attempt than pauses.
const PAUSES: [Duration; 4] = [
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
    Duration::from_secs(8),
];

/// The time that one attempt may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The URL that gets the answers of a channel.
#[derive(Debug)]
pub(crate) struct Callback {
    url: Uri,
    client: OutboundClient,
    secret: SecretString,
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
        }
    }

    /// Sends an answer, up to five times within a minute. Fails if the callback does not accept it.
    pub(crate) async fn send(&self, answer: &ChannelAnswer) -> Result<(), String> {
        let body = serde_json::to_vec(answer);
        let body = Bytes::from(body.expect("text keys and finite numbers always make JSON"));
        let mut pauses = PAUSES.iter();
        loop {
            let (reason, may_retry) = match timeout(TIMEOUT, self.send_once(body.clone())).await {
                Ok(Ok(status)) if status.is_success() => return Ok(()),
                Ok(Ok(status)) => (
                    format!("the callback answered {status}"),
                    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
                ),
                Ok(Err(error)) => (
                    chain(&error),
                    !matches!(error, HttpError::NotSent(ConnectError::Forbidden { .. })),
                ),
                Err(_) => (
                    format!("the callback did not answer within {TIMEOUT:?}"),
                    true,
                ),
            };
            match pauses.next().filter(|_| may_retry) {
                Some(pause) => sleep(*pause).await,
                None => return Err(reason),
            }
        }
    }

    async fn send_once(&self, body: Bytes) -> Result<StatusCode, HttpError> {
        let mut request = json_request(body.clone());
        *request.uri_mut() = self.url.clone();
        signature::sign(&self.secret, request.headers_mut(), &body);
        Ok(self.client.send(request).await?.status())
    }
}
