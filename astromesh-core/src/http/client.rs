//! A simple client for the API of a daemon, for the command line and the tests. One timeout covers the whole exchange.

use super::body::{Body, chain, empty, full, read_bounded};
use super::connect::{ConnectError, Reach};
use super::connection::HttpError;
use super::pool::{Pool, PoolSettings};
use super::tls::Authorities;
use crate::api::Trouble;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::http::uri::{Authority, Scheme};
use hyper::{Method, Request, Response, StatusCode, Uri};
use maia::Url;
use maia::tokio::Tls;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::timeout;

/// The most bytes of a response body that are read.
pub(super) const ANSWER_BYTES: usize = 64 * 1_024 * 1_024;

/// Sends requests to daemons. It does not follow redirects and does not retry.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Pool,
    pub(super) timeout: Duration,
    by_https: bool,
}

/// A complete response with any status.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Vec<u8>,
}

/// Why there is no usable response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// There is no connection. Nothing was sent.
    #[error(transparent)]
    NotReachable(ConnectError),
    /// The connection broke. The daemon may have run the request.
    #[error("the connection to {url} broke: {reason}")]
    Broken {
        /// The daemon.
        url: Url,
        /// The cause.
        reason: String,
    },
    /// There was no complete response within the timeout.
    #[error("{url} did not answer within {after:?}")]
    TimedOut {
        /// The daemon.
        url: Url,
        /// The timeout.
        after: Duration,
    },
    /// The status of the response is not 2xx.
    #[error("{url} answered {status}: {detail}")]
    Status {
        /// The daemon.
        url: Url,
        /// The status.
        status: StatusCode,
        /// The error message in the body.
        detail: String,
    },
    /// The body of the response is not the expected JSON.
    #[error("unexpected response from {url}{path}: {reason}")]
    Unusable {
        /// The daemon.
        url: Url,
        /// The path of the request.
        path: String,
        /// The cause.
        reason: String,
    },
}

impl Client {
    /// Makes a client. `timeout` is the time for a request, from connecting to the last byte of the response.
    pub fn new(timeout: Duration) -> Self {
        Self::with_key(timeout, None)
    }

    /// As [`Client::new`], for a daemon that has a mesh key. With the key, this client has the rights of a member.
    pub fn with_key(timeout: Duration, key: Option<Tls>) -> Self {
        let settings = PoolSettings {
            connect_timeout: timeout,
            key,
            ..PoolSettings::new(Reach::Anywhere)
        };
        Self {
            pool: Pool::new(settings),
            timeout,
            by_https: false,
        }
    }

    /// As [`Client::new`], but it calls each daemon by HTTPS. It trusts these `authorities`, or else those of this machine.
    pub fn by_https(timeout: Duration, authorities: Option<Authorities>) -> Self {
        let settings = PoolSettings {
            connect_timeout: timeout,
            with_tls: true,
            authorities,
            ..PoolSettings::new(Reach::Anywhere)
        };
        Self {
            pool: Pool::new(settings),
            timeout,
            by_https: true,
        }
    }

    /// Sends a request whose URI is a path, and returns when the headers of the response have arrived.
    pub(super) async fn begin(
        &self,
        url: &Url,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, HttpError> {
        if self.by_https {
            // The pool reads only the scheme and the path. It takes the server from `url`.
            let mut uri = request.uri().clone().into_parts();
            uri.scheme = Some(Scheme::HTTPS);
            uri.authority = Some(Authority::from_static("node"));
            *request.uri_mut() = Uri::from_parts(uri).expect("it has a path");
        }
        self.pool.send(url, request).await
    }

    /// Sends `GET path` and reads the JSON of the response.
    ///
    /// # Errors
    /// If there is no response, its status is not 2xx, or its body is not the expected JSON.
    pub async fn get<A: DeserializeOwned>(&self, url: &Url, path: &str) -> Result<A, CallError> {
        let answer = self.send(url, Method::GET, path, None).await?;
        answer.read(url, path)
    }

    /// Sends `POST path` with `body` as JSON, and reads the JSON of the response.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn post<A: DeserializeOwned>(
        &self,
        url: &Url,
        path: &str,
        body: &impl Serialize,
    ) -> Result<A, CallError> {
        let unusable = |error: serde_json::Error| CallError::Unusable {
            url: url.clone(),
            path: path.to_owned(),
            reason: format!("cannot write the request as JSON: {error}"),
        };
        let body = serde_json::to_vec(body).map_err(unusable)?;
        let answer = self.send(url, Method::POST, path, Some(body)).await?;
        answer.read(url, path)
    }

    /// Sends a request with the content type JSON, and returns the response with any status.
    ///
    /// # Errors
    /// If there is no complete response within the timeout.
    pub async fn send(
        &self,
        url: &Url,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Answer, CallError> {
        let uri: Uri = path.parse().map_err(|error| CallError::Unusable {
            url: url.clone(),
            path: path.to_owned(),
            reason: format!("invalid path: {error}"),
        })?;
        let mut request = Request::new(body.map_or_else(empty, full));
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().insert(CONTENT_TYPE, json);
        self.send_request(url, request).await
    }

    /// Sends a request whose URI is a path, and returns the response with any status.
    ///
    /// # Errors
    /// If there is no complete response within the timeout.
    pub async fn send_request(
        &self,
        url: &Url,
        request: Request<Body>,
    ) -> Result<Answer, CallError> {
        let whole = async {
            let response = self
                .begin(url, request)
                .await
                .map_err(|error| call_error(url, error))?;
            let (head, body) = response.into_parts();
            let body = read_bounded(body, ANSWER_BYTES).await;
            let body = body.map_err(|error| CallError::Broken {
                url: url.clone(),
                reason: chain(&error),
            })?;
            Ok(Answer {
                status: head.status,
                headers: head.headers,
                body: body.into(),
            })
        };
        timeout(self.timeout, whole).await.unwrap_or_else(|_| {
            Err(CallError::TimedOut {
                url: url.clone(),
                after: self.timeout,
            })
        })
    }
}

impl Answer {
    /// Reads the body as JSON.
    ///
    /// # Errors
    /// If it is not the expected JSON.
    pub fn json<A: DeserializeOwned>(&self) -> Result<A, serde_json::Error> {
        serde_json::from_slice(&self.body)
    }

    /// Returns the message of an error response, else the first 200 characters of the body.
    pub fn detail(&self) -> String {
        match self.json::<Trouble>() {
            Ok(trouble) => trouble.detail,
            Err(_) => String::from_utf8_lossy(&self.body)
                .chars()
                .take(200)
                .collect(),
        }
    }

    fn read<A: DeserializeOwned>(&self, url: &Url, path: &str) -> Result<A, CallError> {
        if !self.status.is_success() {
            return Err(CallError::Status {
                url: url.clone(),
                status: self.status,
                detail: self.detail(),
            });
        }
        self.json().map_err(|error| CallError::Unusable {
            url: url.clone(),
            path: path.to_owned(),
            reason: error.to_string(),
        })
    }
}

pub(super) fn call_error(url: &Url, error: HttpError) -> CallError {
    let url = url.clone();
    match error {
        HttpError::NotSent(ConnectError::TimedOut { after, .. }) => {
            CallError::TimedOut { url, after }
        }
        HttpError::NotSent(cause) => CallError::NotReachable(cause),
        other => CallError::Broken {
            url,
            reason: chain(&other),
        },
    }
}
