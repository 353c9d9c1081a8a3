//! What clients and other nodes want of the models. It is read here, because only the body names the model.

mod implied;

use crate::formats::names;
use crate::formats::request::model_field::with_model;
use crate::formats::request::multipart_form::Form;
use crate::service::call::implied::KnownServers;
use crate::{ApiFormat, InvalidRequest, ModelRequest, Models};
use astromesh_core::api::{HOPS_HEADER, Model, ModelList, PROVIDER_HEADER, ServiceKind};
use astromesh_core::config::settings::Service;
use astromesh_core::http::Body;
use astromesh_core::http::body_limit::{UploadTimeout, Uploader};
use astromesh_core::http::keep_alive::StreamFormat;
use astromesh_core::http::response::{Response, json};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::row::Stream;
use astromesh_core::model_api::{ModelApi, SentText};
use astromesh_core::text::excerpt;
use astromesh_core::text::text_file::plain_json;
use astromesh_router::{RequestOrigin, RunLedger, assign_request_id};
use astromesh_telemetry::requests::Recorder;
use hyper::body::Bytes;
use hyper::header::{CONTENT_LENGTH, HeaderValue, UPGRADE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// Longer bodies are read on a thread of their own, because they take more than about half a millisecond.
const LONG_BODY: usize = 512 * 1_024;

/// How long a large body waits for memory. Proxies and other nodes give up a connection that accepts no data for 60 s.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(30);

/// The path of the list of models.
const MODELS_PATH: &str = "/v1/models";

/// What a client or another node wants of the models.
#[derive(Debug)]
pub enum ModelsRequest {
    /// The answer of a model.
    Call(Box<ModelCall>),
    /// The list, or a part of it.
    List(Box<ListRequest>),
}

/// Who sends a request for models.
#[derive(Clone, Debug)]
pub struct Sender {
    /// Where the request comes from.
    pub origin: RequestOrigin,
    /// Its address. `None` for this node itself.
    pub address: Option<HeaderValue>,
    /// Whether it is a program on this machine, which may use all servers here.
    pub is_local: bool,
    /// Whether it may run agents. Without that, it does not see them among the models.
    pub may_run_agents: bool,
    /// Whether it is a batch or a background request. It can wait, so it wakes no machine and gets no keep-alive events.
    pub is_background: bool,
    /// Whether another server may continue a stream that breaks off.
    pub may_continue: bool,
}

/// A request to a model, until its answer is complete.
#[derive(Debug)]
pub struct ModelCall {
    pub(crate) models: Arc<Models>,
    /// Who sends it.
    pub sender: Sender,
    /// The client that the request counts for, in queues and in the usage.
    pub client: ClientName,
    /// Its header.
    pub head: Parts,
    /// What it asks.
    pub request: ModelRequest,
    /// The signs of life that the client gets until the answer begins. `None`: it only waits.
    pub keep_alive: Option<StreamFormat>,
    /// The beginning of the answer, if the client has it from a node that is gone.
    pub(crate) sent: Option<SentText>,
    /// Limits its runs.
    pub(crate) ledger: RunLedger,
}

/// A request for the list of models, or for one of them.
#[derive(Debug)]
pub struct ListRequest {
    /// Who sends it.
    pub sender: Sender,
    /// Its header.
    pub head: Parts,
    format: ApiFormat,
}

/// A copy of a body with a change. The original keeps its share of `limits.all_bodies_bytes`.
struct ChangedBody {
    bytes: Bytes,
    _original: Bytes,
}

impl AsRef<[u8]> for ChangedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Models {
    /// Reads a request of a client or another node.
    ///
    /// # Errors
    /// It has its response already.
    pub async fn read(
        self: &Arc<Self>,
        sender: Sender,
        request: Request<Body>,
    ) -> Result<ModelsRequest, Response> {
        let path = request.uri().path();
        let api = ModelApi::at(path);
        let format = ApiFormat::at(path, request.headers());
        if !self.has(Service::Api) && !sender.origin.is_node() {
            let message = format!("there is nothing at {}", excerpt(path));
            return Err(format.error(StatusCode::NOT_FOUND, &message));
        }
        let Some(api) = api else {
            let method = request.method();
            if let Some(response) = Box::pin(self.answer_ollama(&sender, method, path)).await {
                return Err(response);
            }
            if !matches!(*method, Method::GET | Method::HEAD) {
                return Err(format.method_not_allowed(method, "GET, HEAD"));
            }
            let (head, _) = request.into_parts();
            let wanted = ListRequest {
                sender,
                head,
                format,
            };
            return Ok(ModelsRequest::List(Box::new(wanted)));
        };
        if offers_websocket(request.headers()) {
            return Err(format.no_websocket(path));
        }
        let method = &api.row().method;
        if request.method() != method {
            return Err(format.method_not_allowed(request.method(), method.as_str()));
        }
        let call = self.read_call(sender, api, request).await?;
        Ok(ModelsRequest::Call(Box::new(call)))
    }

    /// Reads the body of a request to a model. An error is the response.
    pub(crate) async fn read_call(
        self: &Arc<Self>,
        sender: Sender,
        api: ModelApi,
        request: Request<Body>,
    ) -> Result<ModelCall, Response> {
        let format = ApiFormat::of(api);
        let (mut head, body) = request.into_parts();
        let is_node = sender.origin.is_node();
        let timeout = match is_node {
            true => UploadTimeout::Node,
            false => UploadTimeout::Client(self.context.settings.limits.body_timeout),
        };
        let client = ClientName::of_request(&head.headers);
        let uploader = Uploader {
            client: client.clone(),
            max_wait: MEMORY_TIMEOUT,
        };
        let body = self
            .context
            .bodies
            .try_read(body, self.body_limit(), timeout, Some(uploader))
            .await;
        let body = body.map_err(|refusal| {
            let response = refusal.told_by(|status, detail| format.error(status, detail));
            self.reject(response)
        })?;
        let body = plain_json(body);
        let mut request = read_request(api, head.uri.query(), &head.headers, body.clone()).await;
        let is_model_missing = request.as_ref().is_err_and(|error| error.is_model_missing);
        if !is_node && (is_model_missing || api.for_other_servers().is_some()) {
            request = Box::pin(self.add_implied(&sender, api, &head, &body, request)).await;
        }
        let mut request = request.map_err(|error| {
            self.reject(format.invalid_request(error.field, &error.to_string()))
        })?;
        if request.api != api || is_model_missing {
            // The query was a part of a valid URL, so only its length can be wrong.
            head.uri = request.path_and_query().parse().map_err(|_| {
                self.reject(format.error(StatusCode::URI_TOO_LONG, "the URL is too long"))
            })?;
        }
        if is_node {
            request.read_node_headers(&head.headers);
        }
        assign_request_id(&mut head.headers);
        if let Some(recorder) = head.extensions.get::<Recorder>() {
            recorder.set_target(ServiceKind::Model, &request.model);
        }
        // The body may have come in chunks.
        head.headers.remove(CONTENT_LENGTH);
        let keep_alive = match api.row().stream {
            // Between nodes, a status means that a server has answered.
            _ if !request.is_stream || !self.context.settings.api.keep_alive || is_node => None,
            _ if sender.is_background || !api.row().keep_alive => None,
            Stream::Events => Some(StreamFormat::COMMENTS),
            Stream::Responses => Some(StreamFormat::RESPONSES),
            Stream::Messages => Some(StreamFormat::ANTHROPIC),
            Stream::Lines | Stream::None => None,
        };
        let ledger = if is_forwarded(&head.headers) {
            RunLedger::read(&head.headers)
        } else {
            // A batch brings its own.
            head.extensions.remove().unwrap_or_default()
        };
        Ok(ModelCall {
            models: Arc::clone(self),
            sender,
            client,
            head,
            request,
            keep_alive,
            sent: None,
            ledger,
        })
    }

    /// Completes what was `read` of a request by what its client has left unsaid.
    async fn add_implied(
        &self,
        sender: &Sender,
        api: ModelApi,
        head: &Parts,
        body: &Bytes,
        read: Result<ModelRequest, InvalidRequest>,
    ) -> Result<ModelRequest, InvalidRequest> {
        let headers = &head.headers;
        let provider = headers
            .get(PROVIDER_HEADER)
            .and_then(|name| name.to_str().ok());
        let servers = KnownServers::of(self, sender.origin, sender.is_local, provider).await;
        let request = match read {
            Err(error) if error.is_model_missing => {
                let model = servers
                    .only_model(api)
                    .map_err(|reason| InvalidRequest { reason, ..error })?;
                let (query, named) = with_model(
                    api,
                    Form::of(headers).as_ref(),
                    head.uri.query(),
                    body,
                    &model,
                );
                let named = Bytes::from_owner(ChangedBody {
                    bytes: named,
                    _original: body.clone(),
                });
                read_request(api, query.as_deref(), headers, named).await?
            }
            read => read?,
        };
        match api.for_other_servers() {
            Some(api) if !servers.are_llama_cpp(&request) => {
                read_request(api, request.query.as_deref(), headers, request.body).await
            }
            _ => Ok(request),
        }
    }
}

impl ModelCall {
    /// Its record. Requests of agents and of batches have none.
    pub(crate) fn recorder(&self) -> Option<&Recorder> {
        self.head.extensions.get()
    }
}

impl ListRequest {
    /// Whether the list is not for a node, which may be one of another mesh and asks for models only.
    pub fn is_for_people(&self) -> bool {
        !is_forwarded(&self.head.headers)
    }

    /// The name in its path, if it asks for one model.
    pub fn model(&self) -> Option<Cow<'_, str>> {
        let rest = self.head.uri.path().strip_prefix(MODELS_PATH)?;
        Some(percent_decode_str(rest.strip_prefix('/')?).decode_utf8_lossy())
    }

    /// Returns the part of `list` that is wanted.
    pub fn response(&self, list: &ModelList) -> Response {
        let Some(id) = self.model() else {
            return json(StatusCode::OK, list);
        };
        match names::find_same(&list.data, &id) {
            // Clients compare the name with their own.
            Some(model) => json(
                StatusCode::OK,
                &Model {
                    id: id.into_owned(),
                    ..model.clone()
                },
            ),
            None => {
                let known = list.data.iter().map(|model| model.id.as_str());
                let known: Vec<_> = known.collect();
                self.format.model_not_found(&id, None, &[], &known)
            }
        }
    }
}

/// Whether the sender is a node, which may be a static peer. A false claim harms only its sender.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(HOPS_HEADER)
}

/// Whether the client wants to continue with a WebSocket. Other offers can be ignored (RFC 9110, section 7.8), such as that of
/// HTTP/2, which Java's client adds to each first request.
fn offers_websocket(headers: &HeaderMap) -> bool {
    let offers = headers.get_all(UPGRADE).iter();
    let offers = offers.filter_map(|offers| offers.to_str().ok());
    let mut protocols = offers.flat_map(|offers| offers.split(','));
    protocols.any(|protocol| protocol.trim().eq_ignore_ascii_case("websocket"))
}

/// Reads a request. A long one would delay the others on this thread.
async fn read_request(
    api: ModelApi,
    query: Option<&str>,
    headers: &HeaderMap,
    body: Bytes,
) -> Result<ModelRequest, InvalidRequest> {
    if body.len() < LONG_BODY {
        return ModelRequest::read(api, query, headers, body);
    }
    let (query, headers) = (query.map(str::to_owned), headers.clone());
    let reading = spawn_blocking(move || {
        let request = ModelRequest::read(api, query.as_deref(), &headers, body);
        request.inspect(|request| _ = request.prompt())
    });
    reading.await.expect("reading a request does not panic")
}
