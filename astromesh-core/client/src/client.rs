//! Requests to a daemon. Errors become a [`ClientError`] that says what to do.

use crate::daemon_url::DaemonUrl;
use crate::error::ClientError;
use astromesh_core::api::{CLIENT_HEADER, EXPLAIN_HEADER, SystemStatus};
use astromesh_core::http::tls::Authorities;
use astromesh_core::http::{Answer, Body, CallError, Client, Stream, empty, full};
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_core::streams::sse::{Parser, SseEvent};
use astromesh_core::text::{excerpt, one_line};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};
use maia::Url;
use maia::tokio::Tls;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{self, Instant};

/// How often `--wait` requests the status.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of one such request.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a file with 200 MB may take until two machines have it.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The error message of nodes without a mesh. Retries do not help, unlike after another 503.
const MESH_OFF: &str = "Mesh not enabled on this node";

/// How nodes begin their advice to a client without a token.
const HEADER_ADVICE: &str = "; send it as Authorization";

/// The name and version of this program, for the daemon.
const CLIENT: HeaderValue =
    HeaderValue::from_static(concat!("astromeshctl/", env!("CARGO_PKG_VERSION")));

/// A daemon, and the deadline for all requests to it.
#[derive(Debug)]
pub struct DaemonClient {
    url: DaemonUrl,
    timeout: Duration,
    deadline: Instant,
    hint: &'static str,
    /// Whether requests ask for the header that explains the choice of a node.
    explains: bool,
    credentials: Credentials,
    /// Has the connection of a client that polls. Otherwise each request opens its own, which cannot be stale.
    polling: Option<Client>,
}

/// How this program authenticates itself if the mesh has a key, and how it verifies the daemon.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The key, which gives this program the rights of a member.
    pub key: Option<Tls>,
    /// The file or the variable with that key, for errors.
    pub key_source: String,
    /// The value of `Authorization` with a client token.
    pub token: Option<HeaderValue>,
    /// The authorities for HTTPS, if not those of the machine.
    pub authorities: Option<Authorities>,
}

/// A response with any status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// Its headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Vec<u8>,
}

/// The response to a request for a stream.
#[derive(Debug)]
pub enum QueryResponse {
    /// The headers and the stream.
    Events(HeaderMap, Box<EventStream>),
    /// An error, or the response of a server that does not stream.
    Whole(Response),
}

/// Server-sent events, which are read while they arrive.
#[derive(Debug)]
pub struct EventStream {
    stream: Stream,
    parser: Parser,
    /// The longest silence.
    timeout: Duration,
    url: DaemonUrl,
}

/// The response of `GET /v1/system/status`.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusResponse {
    /// The parsed body.
    pub status: SystemStatus,
    /// The original body.
    pub json: String,
}

impl DaemonClient {
    /// Makes a client for the daemon at `url`. `timeout` is the timeout of all its requests together.
    pub fn new(url: DaemonUrl, timeout: Duration, credentials: Credentials) -> Self {
        Self {
            url,
            timeout,
            deadline: Instant::now() + timeout,
            explains: false,
            hint: "--timeout sets a longer time",
            credentials,
            polling: None,
        }
    }

    /// Sets the advice that is printed after a timeout.
    pub fn with_timeout_hint(self, hint: &'static str) -> Self {
        Self { hint, ..self }
    }

    /// The same daemon, which explains its choices of nodes.
    pub fn with_explanations(self, explains: bool) -> Self {
        Self { explains, ..self }
    }

    /// Returns a client for another node of the mesh, with the time that is left as its timeout.
    pub(crate) fn other_node(&self, url: Url) -> Self {
        let url = self.url.of_member(url);
        Self::new(url, self.time_left(), self.credentials.clone())
    }

    /// The same daemon, with a timeout of its own that is not longer than the time left.
    pub(crate) fn within(&self, timeout: Duration) -> Self {
        let timeout = timeout.min(self.time_left());
        Self::new(self.url.clone(), timeout, self.credentials.clone())
    }

    /// The same daemon with a new deadline.
    pub fn with_new_deadline(&self) -> Self {
        Self {
            polling: self.polling.clone(),
            ..Self::new(self.url.clone(), self.timeout, self.credentials.clone())
        }
    }

    /// The same daemon, for requests that are repeated after a failure. They share one connection, and each has the whole timeout.
    pub(crate) fn for_polling(&self) -> Self {
        Self {
            polling: Some(self.http_client(self.timeout)),
            ..self.with_new_deadline()
        }
    }

    /// Returns the URL of the daemon.
    pub fn url(&self) -> &DaemonUrl {
        &self.url
    }

    /// Returns the timeout of all requests together.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the time until the deadline.
    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Requests the state of the node and its mesh.
    ///
    /// # Errors
    /// If there is no response, or it is not the expected one.
    pub async fn status(&self) -> Result<StatusResponse, ClientError> {
        self.status_within(self.time_left()).await
    }

    /// As [`DaemonClient::status`], with a shorter timeout.
    ///
    /// # Errors
    /// As [`DaemonClient::status`].
    pub(crate) async fn status_within(
        &self,
        timeout: Duration,
    ) -> Result<StatusResponse, ClientError> {
        let answer = self
            .ask(Method::GET, "/v1/system/status", None, timeout)
            .await?;
        let json = self.text(&self.success(answer)?)?;
        let status = self.read(json.as_bytes())?;
        Ok(StatusResponse { status, json })
    }

    /// Sends `GET path`.
    ///
    /// # Errors
    /// If there is no response.
    pub(crate) async fn get(&self, path: &str) -> Result<Response, ClientError> {
        self.ask(Method::GET, path, None, self.time_left()).await
    }

    /// Sends `DELETE path`.
    ///
    /// # Errors
    /// If there is no response.
    pub(crate) async fn delete(&self, path: &str) -> Result<Response, ClientError> {
        self.ask(Method::DELETE, path, None, self.time_left()).await
    }

    /// Sends `POST path` with a JSON body.
    ///
    /// # Errors
    /// If there is no response.
    pub(crate) async fn post(&self, path: &str, body: Vec<u8>) -> Result<Response, ClientError> {
        self.ask(Method::POST, path, Some(body), self.time_left())
            .await
    }

    /// Sends a file for batches in a form, as `POST path`.
    ///
    /// # Errors
    /// If there is no response.
    pub(crate) async fn upload(&self, path: &str, file: &str) -> Result<Response, ClientError> {
        // A line of JSON cannot begin like this.
        let mark = "--end-of-part";
        let disposition = "Content-Disposition: form-data; name=";
        let form = format!(
            "{mark}\r\n{disposition}\"purpose\"\r\n\r\nbatch\r\n\
             {mark}\r\n{disposition}\"file\"; filename=\"requests.jsonl\"\r\n\r\n{file}\r\n{mark}--\r\n"
        );
        let mut request = self.request(Method::POST, path, Some(form.into_bytes()))?;
        let kind = HeaderValue::from_static("multipart/form-data; boundary=end-of-part");
        request.headers_mut().insert(CONTENT_TYPE, kind);
        self.send(request, UPLOAD_TIMEOUT).await
    }

    /// Sends `GET path`, and returns a body of any length.
    ///
    /// # Errors
    /// If the answer is an error, breaks off, or pauses for longer than the timeout.
    pub(crate) async fn download(&self, path: &str) -> Result<Vec<u8>, ClientError> {
        let request = self.request(Method::GET, path, None)?;
        let client = self.http_client(self.timeout);
        let failure = |error| self.failure(error, self.timeout);
        let stream = client.open_request(self.url.address(), request).await;
        let mut stream = stream.map_err(failure)?;
        let mut body = Vec::new();
        loop {
            let after = self.timeout;
            let part = time::timeout(after, stream.next())
                .await
                .unwrap_or_else(|_| {
                    let url = self.url.address().clone();
                    Err(CallError::TimedOut { url, after })
                });
            match part.map_err(failure)? {
                Some(part) => body.extend_from_slice(&part),
                None => break,
            }
        }
        self.success(Response {
            status: stream.status().as_u16(),
            headers: stream.headers().clone(),
            body,
        })
    }

    /// Sends `POST path` with a JSON body that asks for a stream. The timeout is the longest silence, not the time for the whole
    /// response.
    ///
    /// # Errors
    /// If the response does not begin within the timeout.
    pub(crate) async fn post_for_stream(
        &self,
        path: &str,
        body: Vec<u8>,
    ) -> Result<QueryResponse, ClientError> {
        let stream = self.open(path, body).await?;
        if stream.status() == 200 && stream.is_of_type("text/event-stream") {
            let headers = stream.headers().clone();
            let events = EventStream {
                stream,
                parser: Parser::default(),
                timeout: self.timeout,
                url: self.url.clone(),
            };
            return Ok(QueryResponse::Events(headers, Box::new(events)));
        }
        Ok(QueryResponse::Whole(self.whole(stream).await?))
    }

    /// Sends `POST path` with a JSON body, and returns the response while it arrives. It may have any status. The timeout is for its
    /// beginning.
    ///
    /// # Errors
    /// If the response does not begin within the timeout.
    pub(crate) async fn open(&self, path: &str, body: Vec<u8>) -> Result<Stream, ClientError> {
        self.open_within(path, body, self.timeout).await
    }

    /// As [`DaemonClient::open`], with another timeout.
    pub(crate) async fn open_within(
        &self,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Stream, ClientError> {
        let request = self.request(Method::POST, path, Some(body))?;
        let client = self.http_client(timeout);
        let stream = client.open_request(self.url.address(), request).await;
        stream.map_err(|error| self.failure(error, timeout))
    }

    /// Reads the rest of a response that is no stream.
    ///
    /// # Errors
    /// If it does not arrive within the timeout.
    pub(crate) async fn whole(&self, stream: Stream) -> Result<Response, ClientError> {
        let answer = stream.whole().await;
        let answer = answer.map_err(|error| self.failure(error, self.timeout))?;
        Ok(answer.into())
    }

    /// Opens the event stream of the mesh, after the event `last_event_id` if there is one.
    ///
    /// # Errors
    /// If the response does not begin within the timeout, or is an error.
    pub(crate) async fn follow(&self, last_event_id: Option<&str>) -> Result<Stream, ClientError> {
        let mut request = self.request(Method::GET, "/v1/mesh/events", None)?;
        let headers = request.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static("text/event-stream"));
        let id = last_event_id.and_then(|id| HeaderValue::from_str(id).ok());
        if let Some(id) = id {
            headers.insert("last-event-id", id);
        }
        let client = self.http_client(self.timeout);
        let failure = |error| self.failure(error, self.timeout);
        let stream = client.open_request(self.url.address(), request).await;
        let stream = stream.map_err(failure)?;
        if stream.status() != 200 {
            let answer = stream.whole().await.map_err(failure)?;
            self.success(answer.into())?;
        } else if stream.is_of_type("text/event-stream") {
            return Ok(stream);
        }
        Err(self.unexpected_response("expected server-sent events"))
    }

    /// Returns the body of a successful response.
    ///
    /// # Errors
    /// The message of the daemon, if the response is an error.
    pub fn success(&self, answer: Response) -> Result<Vec<u8>, ClientError> {
        let url = || self.url.clone();
        match answer.status {
            200 => Ok(answer.body),
            status @ 400..=599 => Err(match message(&answer.body) {
                detail if status == 503 && detail == MESH_OFF => {
                    ClientError::MeshOff { url: url() }
                }
                detail => ClientError::Refused {
                    url: url(),
                    status,
                    detail: self.with_own_advice(detail),
                },
            }),
            other => Err(self.unexpected_response(&format!("status {other}"))),
        }
    }

    /// Replaces the advice to send a header, which a user of this program cannot follow.
    fn with_own_advice(&self, detail: String) -> String {
        let Some((start, _)) = detail.split_once(HEADER_ADVICE) else {
            return detail;
        };
        let mut advice = format!("{start}; set ASTROMESH_TOKEN to it");
        if !self.url.is_https() {
            advice += ", or ASTROMESH_KEY_FILE to the file with the key";
        }
        advice
    }

    /// Parses the JSON of a body.
    ///
    /// # Errors
    /// If it is not the expected JSON.
    pub fn read<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(body)
            .map_err(|error| self.unexpected_response(&format!("{error} in {}", shown(body))))
    }

    /// Converts a body to text.
    ///
    /// # Errors
    /// If it is not UTF-8.
    pub fn text(&self, body: &[u8]) -> Result<String, ClientError> {
        let text = std::str::from_utf8(body);
        text.map(str::to_owned)
            .map_err(|_| self.unexpected_response("its body is not UTF-8"))
    }

    /// Makes the error for an unexpected response.
    pub fn unexpected_response(&self, why: &str) -> ClientError {
        ClientError::UnexpectedResponse {
            url: self.url.clone(),
            why: one_line(why),
        }
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Request<Body>, ClientError> {
        let mut request = Request::builder()
            .method(method)
            .uri(self.url.target(path))
            .header(CONTENT_TYPE, "application/json")
            .header(CLIENT_HEADER, CLIENT)
            .body(body.map_or_else(empty, full))
            .map_err(|error| self.unexpected_response(&format!("{path} is not a path: {error}")))?;
        if self.explains {
            let wanted = HeaderValue::from_static("true");
            request.headers_mut().insert(EXPLAIN_HEADER, wanted);
        }
        request.headers_mut().extend(self.authorization());
        Ok(request)
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Response, ClientError> {
        self.send(self.request(method, path, body)?, timeout).await
    }

    async fn send(
        &self,
        request: Request<Body>,
        timeout: Duration,
    ) -> Result<Response, ClientError> {
        let client = self.polling.clone();
        let client = client.unwrap_or_else(|| self.http_client(timeout));
        let answer = client.send_request(self.url.address(), request).await;
        let answer = answer.map_err(|error| self.failure(error, timeout))?;
        Ok(answer.into())
    }

    fn http_client(&self, timeout: Duration) -> Client {
        match self.url.is_https() {
            true => Client::by_https(timeout, self.credentials.authorities.clone()),
            false => Client::with_key(timeout, self.credentials.key.clone()),
        }
    }

    /// The header with the client token, if there is one.
    fn authorization(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let token = self.credentials.token.iter();
        token.map(|token| (AUTHORIZATION, token.clone()))
    }

    pub(crate) fn failure(&self, error: CallError, timeout: Duration) -> ClientError {
        let url = self.url.clone();
        let elapsed = self.timeout.saturating_sub(self.time_left());
        match error {
            CallError::NotReachable(cause) if url.is_https() && cause.is_untrusted() => {
                let why = one_line(&cause.reason());
                ClientError::Untrusted { url, why }
            }
            CallError::NotReachable(cause) if cause.is_unverified() => ClientError::WrongKey {
                url,
                why: one_line(&cause.reason()),
                key_source: one_line(&self.credentials.key_source).into(),
            },
            CallError::NotReachable(cause) => ClientError::Unreachable {
                url,
                why: one_line(&cause.reason()),
            },
            // A connection has its own limit, which --timeout does not raise.
            CallError::TimedOut { .. } if elapsed < timeout && !self.time_left().is_zero() => {
                ClientError::TimedOut {
                    url,
                    after: Duration::from_secs(elapsed.as_secs()),
                    hint: "the connection was not established: check that the node runs, and that no firewall drops its packets",
                }
            }
            CallError::TimedOut { .. } => ClientError::TimedOut {
                url,
                // Users know the value of --timeout, not the part that was left for this request.
                after: if self.time_left().is_zero() {
                    self.timeout
                } else {
                    timeout
                },
                hint: self.hint,
            },
            CallError::Broken { reason, .. } => ClientError::Broken {
                url,
                why: excerpt(&reason),
            },
            other => self.unexpected_response(&other.to_string()),
        }
    }
}

impl EventStream {
    /// Returns the URL of the daemon.
    pub fn url(&self) -> &DaemonUrl {
        &self.url
    }

    /// Returns the last event of a stream that has ended, if that lacks its line breaks.
    pub(crate) fn finish(&mut self) -> Vec<SseEvent> {
        self.parser.take(b"\n\n").unwrap_or_default()
    }

    /// Returns the next events, or `None` at the end. Comments are signs of life: they make no event, but end the silence.
    ///
    /// # Errors
    /// If the connection breaks, is silent for too long, or sends something else.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<SseEvent>>, ClientError> {
        let Self { timeout, url, .. } = self;
        let incomplete = ClientError::StreamInterrupted;
        let bytes = match time::timeout(*timeout, self.stream.next()).await {
            Ok(Ok(Some(bytes))) => bytes,
            Ok(Ok(None)) => return Ok(None),
            Ok(Err(_)) => return Err(incomplete(format!("the connection to {url} broke"))),
            Err(_) => {
                let seconds = timeout.as_secs_f64();
                let why = format!("{url} sent nothing for {seconds}s; --timeout waits longer");
                return Err(incomplete(why));
            }
        };
        let events = self.parser.take(&bytes);
        events
            .map(Some)
            .map_err(|error| ClientError::UnexpectedResponse {
                url: url.clone(),
                why: error.to_string(),
            })
    }
}

impl From<Answer> for Response {
    fn from(answer: Answer) -> Self {
        Self {
            status: answer.status.as_u16(),
            headers: answer.headers,
            body: answer.body,
        }
    }
}

/// Returns the message of an error response.
fn message(body: &[u8]) -> String {
    shown(error_reason(body).as_bytes())
}

/// Returns the message if this is an error, in an escaped line.
pub(crate) fn error_in(value: &Value) -> Option<String> {
    // Ours is `detail`. Servers of agents and models use one of the others.
    const PLACES: [&str; 3] = ["/detail", "/error/message", "/error"];
    let mut texts = PLACES
        .iter()
        .filter_map(|place| value.pointer(place)?.as_str());
    texts.next().map(excerpt)
}

fn shown(body: &[u8]) -> String {
    match excerpt(&String::from_utf8_lossy(body)) {
        empty if empty.is_empty() => "an empty body".to_owned(),
        text => text,
    }
}
