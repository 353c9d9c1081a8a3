//! Responses without an end, such as the event stream of a daemon.

use super::body::{Body, chain, empty, read_bounded};
use super::client::{ANSWER_BYTES, Answer, CallError, Client, call_error};
use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap};
use hyper::{Request, StatusCode, Uri};
use maia::Url;
use tokio::time::timeout;

/// A response whose body is read while it arrives.
#[derive(Debug)]
pub struct Stream {
    status: StatusCode,
    headers: HeaderMap,
    body: Body,
    /// Keeps the connection open.
    client: Client,
    url: Url,
}

impl Client {
    /// Sends `GET path` with these headers, and returns when the headers of the response have arrived. It may have any
    /// status.
    ///
    /// # Errors
    /// If they do not arrive within the timeout of the client.
    pub async fn open(
        &self,
        url: &Url,
        path: &'static str,
        headers: HeaderMap,
    ) -> Result<Stream, CallError> {
        let mut request = Request::new(empty());
        *request.uri_mut() = Uri::from_static(path);
        *request.headers_mut() = headers;
        self.open_request(url, request).await
    }

    /// Sends a request whose URI is a path, and returns when the headers of the response have arrived. It may have any status.
    ///
    /// # Errors
    /// If they do not arrive within the timeout of the client.
    pub async fn open_request(
        &self,
        url: &Url,
        request: Request<Body>,
    ) -> Result<Stream, CallError> {
        let response = timeout(self.timeout, self.begin(url, request)).await;
        let (head, body) = match response {
            Ok(response) => response
                .map_err(|error| call_error(url, error))?
                .into_parts(),
            Err(_) => {
                return Err(CallError::TimedOut {
                    url: url.clone(),
                    after: self.timeout,
                });
            }
        };
        Ok(Stream {
            status: head.status,
            headers: head.headers,
            body,
            client: self.clone(),
            url: url.clone(),
        })
    }
}

impl Stream {
    /// Returns the status of the response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the headers of the response.
    pub fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// Whether the `Content-Type` is `media_type`.
    pub fn is_of_type(&self, media_type: &str) -> bool {
        let content_type = self.headers.get(CONTENT_TYPE);
        content_type.is_some_and(|value| value.as_bytes().starts_with(media_type.as_bytes()))
    }

    /// Returns the next bytes, or `None` at the end. There is no timeout: set one around the call.
    ///
    /// # Errors
    /// If the connection breaks.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| CallError::Broken {
                url: self.url.clone(),
                reason: chain(&*error),
            })?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Reads the rest of the body. For responses that are no streams, such as errors.
    ///
    /// # Errors
    /// If the body is longer than 64 MiB, does not arrive within the timeout of the client, or ends early.
    pub async fn whole(self) -> Result<Answer, CallError> {
        let read = timeout(self.client.timeout, read_bounded(self.body, ANSWER_BYTES));
        match read.await {
            Ok(Ok(body)) => Ok(Answer {
                status: self.status,
                headers: self.headers,
                body: body.into(),
            }),
            Ok(Err(error)) => Err(CallError::Broken {
                url: self.url,
                reason: chain(&error),
            }),
            Err(_) => Err(CallError::TimedOut {
                url: self.url,
                after: self.client.timeout,
            }),
        }
    }
}
