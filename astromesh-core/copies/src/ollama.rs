//! The calls of an Ollama server that change which models it has.

use crate::progress::{Lines, Refusal};
use astromesh_core::api::{PullProgress, is_same_model};
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::{Body, full, read_bounded};
use astromesh_core::json_tree;
use astromesh_models::ManagedServer;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// How long the server may take to answer what it does at once. A copy or a deletion reads the manifests of all models.
const TIMEOUT: Duration = Duration::from_secs(30);

const MAX_ANSWER_BYTES: usize = 4 * 1_024 * 1_024;

/// An Ollama server of this node.
#[derive(Clone, Debug)]
pub(crate) struct Ollama {
    pub(crate) server: ManagedServer,
    client: OutboundClient,
}

/// A model that the server has.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct StoredModel {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) size: u64,
    /// The SHA-256 of its manifest, in hexadecimal digits.
    #[serde(default)]
    pub(crate) digest: String,
}

impl Ollama {
    pub(crate) fn new(server: ManagedServer, client: OutboundClient) -> Self {
        Self { server, client }
    }

    /// All models of the server.
    ///
    /// # Errors
    /// If it does not say it.
    pub(crate) async fn models(&self) -> Result<Vec<StoredModel>, Refusal> {
        self.list("/api/tags").await
    }

    /// The models in memory.
    ///
    /// # Errors
    /// If the server does not say it.
    pub(crate) async fn loaded(&self) -> Result<Vec<StoredModel>, Refusal> {
        self.list("/api/ps").await
    }

    async fn list(&self, path: &str) -> Result<Vec<StoredModel>, Refusal> {
        #[derive(Deserialize)]
        struct List {
            #[serde(default)]
            models: Option<Vec<StoredModel>>,
        }
        let answer = self.call(Method::GET, path, None).await?;
        let list: Result<List, _> = json_tree::parse(&answer);
        let list = list.map_err(|error| self.failed(&format!("sent no list: {error}")))?;
        Ok(list.models.unwrap_or_default())
    }

    /// The model with this name, if the server has it now.
    ///
    /// # Errors
    /// If it does not say it.
    pub(crate) async fn model(&self, name: &str) -> Result<Option<StoredModel>, Refusal> {
        let mut stored = self.models().await?.into_iter();
        Ok(stored.find(|it| is_same_model(&it.name, name)))
    }

    /// Sends a request for a change that is done at once, and returns the answer.
    ///
    /// # Errors
    /// If it is not done.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Vec<u8>, Refusal> {
        let answer = async {
            let response = self.send(request(method, path, body)).await?;
            let (head, body) = response.into_parts();
            let body = read_bounded(body, MAX_ANSWER_BYTES).await;
            let body = body.map_err(|error| self.failed(&format!("broke off: {error}")))?;
            match head.status.is_success() {
                true => Ok(body.into()),
                false => {
                    let reason = self.failed(&error_text(&body, head.status.as_str()));
                    Err(Refusal::new(head.status, reason))
                }
            }
        };
        let answer = timeout(TIMEOUT, answer).await;
        answer.unwrap_or_else(|_| {
            Err(self
                .failed(&format!("did not answer within {TIMEOUT:?}"))
                .into())
        })
    }

    /// Begins a change that takes long. Dropping the lines ends it.
    ///
    /// # Errors
    /// If it does not begin.
    pub(crate) async fn begin(&self, path: &str, body: &Value) -> Result<ServerLines, String> {
        let response = self.send(request(Method::POST, path, Some(body))).await?;
        let (status, mut lines) = (response.status(), Lines::new(response.into_body()));
        if !status.is_success() {
            let line = lines.next().await.ok().flatten();
            let reason = line.and_then(|line| line.error);
            return Err(self.failed(&reason.unwrap_or_else(|| format!("answered {status}"))));
        }
        Ok(ServerLines {
            lines,
            server: self.clone(),
        })
    }

    /// Whether the server has a layer.
    ///
    /// # Errors
    /// If it does not say it.
    pub(crate) async fn has_layer(&self, digest: &str) -> Result<bool, String> {
        let sent = self.send(request(Method::HEAD, &format!("/api/blobs/{digest}"), None));
        let answer = timeout(TIMEOUT, sent).await;
        let late = |_| Err(self.failed(&format!("did not answer within {TIMEOUT:?}")));
        Ok(answer.unwrap_or_else(late)?.status().is_success())
    }

    /// Stores a layer, which the server checks when all of it has arrived.
    ///
    /// # Errors
    /// If the layer is another one, or cannot be stored.
    pub(crate) async fn store_layer(&self, digest: &str, layer: Body) -> Result<(), String> {
        let mut request = request(Method::POST, &format!("/api/blobs/{digest}"), None);
        *request.body_mut() = layer;
        let response = self.send(request).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let body = read_bounded(response.into_body(), MAX_ANSWER_BYTES).await;
        Err(self.failed(&error_text(&body.unwrap_or_default(), status.as_str())))
    }

    /// Sends a request whose URI is a path.
    ///
    /// # Errors
    /// If there is no answer.
    pub(crate) async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, String> {
        self.server.address(&mut request);
        let response = self.client.send(request).await;
        response.map_err(|error| self.failed(&format!("does not answer: {error}")))
    }

    /// Names the server in a message about it.
    fn failed(&self, reason: &str) -> String {
        format!("{}: {reason}", self.server.name())
    }
}

/// The lines by which a server says how far a change is.
#[derive(Debug)]
pub(crate) struct ServerLines {
    lines: Lines,
    server: Ollama,
}

impl ServerLines {
    /// Returns the next line, and `None` after the last one, which says `success`.
    ///
    /// # Errors
    /// If the change has failed. The server says so in a line with any status. (ollama/ollama, `server/routes.go`, `streamResponse`)
    pub(crate) async fn next(&mut self) -> Result<Option<PullProgress>, String> {
        let next = self.lines.next().await;
        let line = next.map_err(|reason| self.server.failed(&reason))?;
        match line {
            None => Err(self.server.failed("broke off")),
            Some(PullProgress {
                error: Some(error), ..
            }) => Err(self.server.failed(&error)),
            Some(line) if line.status == "success" => Ok(None),
            line => Ok(line),
        }
    }
}

fn request(method: Method, path: &str, body: Option<&Value>) -> Request<Body> {
    let body = body.map_or_else(String::new, Value::to_string);
    let mut request = Request::new(full(body));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().expect("a plain path");
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(CONTENT_TYPE, json);
    request
}

/// The message in the body of an error.
pub(crate) fn error_text(body: &[u8], otherwise: &str) -> String {
    let value = json_tree::outline(body).unwrap_or_default();
    let places = ["/error/message", "/error", "/detail"];
    let text = places
        .iter()
        .find_map(|place| value.pointer(place)?.as_str());
    text.unwrap_or(otherwise).to_owned()
}

/// The body of a request for one model.
pub(crate) fn model(name: &str) -> Value {
    json!({ "model": name })
}
