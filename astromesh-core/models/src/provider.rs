//! One model server: how requests are sent to it, and what becomes of its answers. What these mean is in `verdict.rs`.
//!
//! The provider's key is sent to the provider only, and is removed from what it says.

mod capacity;
pub(crate) mod client;
mod header_allowlist;
pub(crate) mod prefill;
pub(crate) mod status;
pub(crate) mod trace_names;

use crate::catalog::model_list::KnownModels;
use crate::catalog::model_states::ModelStates;
use crate::catalog::names::NameMatch;
use crate::health::busy_watch::BusyWatch;
use crate::health::record::{Cause, NewPause, ServerHistory};
use crate::health::replicas::ModelLogs;
use crate::health::verdict::{self, Ending, ErrorWords};
use crate::provider::client::ProviderClient;
use crate::provider::header_allowlist::{request_headers, response_headers};
use crate::provider::prefill::Prefills;
use crate::request::{ModelRequest, Wanted};
use crate::routing::fit::{REPLACING, ServerFit};
use crate::slots::Slots;
use crate::stall::StallDetector;
use arc_swap::ArcSwap;
use astromesh_core::api::ModelServer;
use astromesh_core::config::settings::{self, ProviderKind};
use astromesh_core::counters::NamedCounters;
use astromesh_core::http::response::{Response, disable_buffering, is_event_stream};
use astromesh_core::http::{Body, full, read_bounded};
use astromesh_core::model_api::ModelApi;
use astromesh_core::text::secret_filter::SecretFilter;
use hyper::body::Bytes;
use hyper::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT,
};
use hyper::{Method, Request, StatusCode, Uri};
use maia::selector::PromptCache;
use parking_lot::Mutex;
use secrecy::ExposeSecret;
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

const MAX_ERROR_BYTES: usize = 256 * 1_024;

/// How much of a provider's error message our own messages quote.
const MAX_QUOTED_CHARS: usize = 200;

/// A provider and its state.
#[derive(Debug)]
pub(crate) struct Provider {
    /// Without `parallel`, which can change: the slots have that.
    pub(crate) settings: settings::ProviderSettings,
    /// The key and the other secrets that the provider gets.
    pub(crate) secrets: SecretFilter,
    /// Its health.
    pub(crate) history: ServerHistory,
    /// Watches whether its engine makes progress.
    pub(crate) stalls: StallDetector,
    /// Whether it knows the option for the tokens of streams. Empty until an answer says it.
    pub(crate) knows_usage_option: OnceLock<bool>,
    /// The requests that it runs, and those that wait for it.
    pub(crate) slots: Arc<Slots>,
    /// The prompts that it has got.
    pub(crate) prompts: Mutex<PromptCache>,
    pub(crate) prefills: Arc<Prefills>,
    /// What it has, by the settings and its last lists.
    pub(crate) server: ArcSwap<ModelServer>,
    pub(crate) known_models: KnownModels,
    pub(crate) states: ModelStates,
    /// Notified when an Ollama server has said which models are in its memory.
    pub(crate) loaded_changed: Notify,
    /// Held while its list is requested.
    pub(crate) refreshing: tokio::sync::Mutex<()>,
    /// Whether the server has a private address, once its name has been resolved.
    pub(crate) is_private: OnceLock<bool>,
    /// Whether the server has answered a health check during a request. A later check without an answer is then a failure.
    pub(crate) busy: BusyWatch,
    pub(crate) counters: Arc<NamedCounters>,
    pub(crate) logs: ModelLogs,
}

impl Provider {
    pub(crate) fn new(mut settings: settings::ProviderSettings) -> Self {
        let slots = Arc::new(Slots::new(settings.parallel.take()));
        let key = settings.key.iter().map(ExposeSecret::expose_secret);
        let headers = settings.headers.values();
        let headers = headers.filter_map(|value| value.to_str().ok());
        let provider = Self {
            secrets: SecretFilter::new(key.chain(headers)),
            slots,
            prompts: Mutex::default(),
            prefills: Arc::default(),
            knows_usage_option: OnceLock::new(),
            settings,
            history: ServerHistory::default(),
            stalls: StallDetector::default(),
            server: ArcSwap::default(),
            known_models: KnownModels::default(),
            states: ModelStates::default(),
            loaded_changed: Notify::new(),
            refreshing: tokio::sync::Mutex::default(),
            is_private: OnceLock::new(),
            busy: BusyWatch::default(),
            counters: Arc::default(),
            logs: ModelLogs::default(),
        };
        provider.update_description();
        provider
    }

    /// The provider for the settings with its name after a reload. The same server keeps its slots, or it would get the requests of two
    /// limits at once.
    pub(crate) fn reloaded(self: &Arc<Self>, settings: &settings::ProviderSettings) -> Arc<Self> {
        if settings.base_url != self.settings.base_url {
            return Arc::new(Self::new(settings.clone()));
        }
        self.slots.set_parallel(self.queue(), settings.parallel);
        let others = settings::ProviderSettings {
            parallel: None,
            ..settings.clone()
        };
        if others == self.settings {
            return Arc::clone(self);
        }
        Arc::new(Self {
            slots: Arc::clone(&self.slots),
            is_private: self.is_private.clone(),
            ..Self::new(others)
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.settings.name.as_str()
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.settings.base_url.starts_with("https:")
    }

    /// The name by which the server knows `model`.
    pub(crate) fn own_name<'a>(&'a self, model: &'a str) -> &'a str {
        self.settings.aliases.get(model).map_or(model, |name| name)
    }

    /// Whether the provider speaks `api`, by the settings.
    pub(crate) fn offers(&self, api: ModelApi) -> bool {
        self.settings.apis.contains(&api)
    }

    /// The request as the server's history knows it: by the server's own name of the model.
    pub(crate) fn own_request<'a>(&self, wanted: &'a Wanted) -> Cow<'a, Wanted> {
        match self.settings.aliases.get(&wanted.model) {
            Some(name) => Cow::Owned(Wanted {
                model: name.clone(),
                ..wanted.clone()
            }),
            None => Cow::Borrowed(wanted),
        }
    }

    /// The next requests for this model go to other servers until this one is answered, because the server has to load the model again.
    /// Returns `false` if that is so already.
    pub(crate) fn begin_alone(&self, wanted: &Wanted) -> bool {
        let wanted = self.own_request(wanted);
        self.history.begin_alone(&wanted, Instant::now())
    }

    /// The rest of a pause that a request should wait out, which may wait for the time `limit`.
    pub(crate) fn short_pause(&self, wanted: &Wanted, limit: Duration) -> Option<Duration> {
        let left = self
            .history
            .short_pause(&self.own_request(wanted), Instant::now());
        left.filter(|left| *left < limit)
    }

    /// The same if the server itself has asked for the pause. Only then does it hold for a new request that finds a free slot.
    pub(crate) fn short_exclusion(&self, wanted: &Wanted, limit: Duration) -> Option<Duration> {
        self.history
            .exclusion(&self.own_request(wanted), Instant::now())?;
        self.short_pause(wanted, limit)
    }

    /// Whether such requests have failed here and not worked since.
    pub(crate) fn is_in_doubt(&self, wanted: &Wanted) -> bool {
        self.history.is_in_doubt(&self.own_request(wanted))
    }

    /// The server has refused a request that another one has answered.
    pub(crate) fn lacks_ability(&self, wanted: &Wanted) {
        let wanted = self.own_request(wanted);
        self.history.lacks_ability(&wanted, Instant::now());
    }

    /// The server has refused such a request. Returns how many it has refused in a row.
    pub(crate) fn count_refusal(&self, wanted: &Wanted) -> u32 {
        self.history
            .count_refusal(&self.own_request(wanted), Instant::now())
    }

    /// The server keeps refusing such requests, and the provider `other` has answered the last one, which got this `status` here.
    pub(crate) fn eject(&self, request: &ModelRequest, status: StatusCode, other: &str) {
        let wanted = request.wanted();
        let pause = NewPause::of_api(&self.own_request(&wanted), Cause::Refusal, verdict::FAILURE);
        let kind = request.kind();
        let reason = format!(
            "is ejected for {kind}: it refuses requests that {other} answers (HTTP {status})"
        );
        self.pause(pause, reason);
    }

    /// Waits until the server has removed the model of a request from its memory.
    pub(crate) async fn wait_until_unloaded(&self, wanted: &Wanted) {
        loop {
            self.loaded_changed.notified().await;
            let fit = self.fit(wanted, Instant::now());
            if fit.is_some_and(|fit| fit.warm_up > 0) {
                return;
            }
        }
    }

    /// How well the provider fits a request. `None` if it lacks the model, or may not be asked.
    pub(crate) fn fit(&self, wanted: &Wanted, now: Instant) -> Option<ServerFit> {
        let server = self.server.load();
        let fit = ServerFit::of(&server, wanted)?;
        if fit.name == NameMatch::Unlisted && self.is_new() {
            // Its first list will say whether it has the model.
            return None;
        }
        let wanted = self.own_request(wanted);
        // A service of others has room for all its models.
        let is_private = self.is_private.get() == Some(&true);
        let is_silent = is_private && fit.swap > 0 && !self.states.is_known();
        Some(ServerFit {
            pause: fit.pause.max(self.history.state(&wanted, now)),
            swap: match is_private && fit.swap > 0 {
                true => self.history.swap(&wanted.model),
                false => 0,
            },
            warm_up: match is_silent && self.history.must_load(&wanted.model) {
                true => REPLACING,
                false => fit.warm_up,
            },
            ..fit
        })
    }

    /// Reads a response that is no success. Returns how the request ended, the response for the client if nobody answers better, and a
    /// text that continues after the name of the provider.
    pub(crate) async fn read_error(
        &self,
        client: &ProviderClient,
        response: Response,
    ) -> (Ending, Response, String) {
        let status = response.status();
        let (head, body) = response.into_parts();
        let body = timeout(client.idle_timeout, self.error_body(body)).await;
        let body = body.ok().flatten();
        let wait = verdict::retry_after(&head.headers);
        let ending = match &body {
            Some(body) => Ending::Answer(status, body.clone(), wait),
            None => Ending::Broken,
        };
        let body = body.unwrap_or_default();
        let reason = self.describe_error(status, &error_message(&body));
        let mut response = Response::new(full(body));
        *response.status_mut() = status;
        *response.headers_mut() = response_headers(&head.headers, &self.secrets);
        (ending, response, reason)
    }

    /// Such requests go elsewhere first. Logs when the provider begins to fail.
    pub(crate) fn pause(&self, pause: NewPause, reason: String) {
        let text = reason.clone();
        if self.history.pause(pause, reason, Instant::now()) {
            log::warn!("provider {} {text}", self.name());
        }
    }

    /// The provider answers such requests. Logs when it has recovered.
    pub(crate) fn answered(&self, wanted: &Wanted) {
        if self.history.answered(wanted, Instant::now()) {
            log::info!("provider {} answers again", self.name());
        }
    }

    pub(crate) fn request(&self, request: &ModelRequest, headers: &HeaderMap) -> Request<Bytes> {
        let mut forwarded = Request::new(request.body.clone());
        *forwarded.method_mut() = match request.api.only_reads() {
            true => Method::GET,
            false => Method::POST,
        };
        *forwarded.uri_mut() = self.uri(request.api.path(), request.query.as_deref());
        *forwarded.headers_mut() = request_headers(headers);
        let content_type = match &request.form {
            Some(form) => form.content_type.clone(),
            None => HeaderValue::from_static("application/json"),
        };
        forwarded.headers_mut().insert(CONTENT_TYPE, content_type);
        self.authorize(Some(request.api), forwarded.headers_mut());
        forwarded
    }

    /// The URL of a path that begins with `/v1`. The base URL of an OpenAI server includes that part.
    pub(crate) fn uri(&self, path: &str, query: Option<&str>) -> Uri {
        let base = match self.settings.kind.has_version_in_url() {
            true => self.settings.base_url.as_str(),
            false => &format!("{}/v1", self.settings.base_url),
        };
        let (base, path) = match path.strip_prefix("/v1") {
            Some(path) => (base, path),
            None => (self.settings.base_url.trim_end_matches("/v1"), path),
        };
        let query = query.map_or_else(String::new, |query| format!("?{query}"));
        let uri = format!("{base}{path}{query}").parse();
        uri.expect("a checked URL with a plain path and the query of another URL")
    }

    /// Adds the headers of this node: its key above all. `api` is `None` for the list of models.
    pub(crate) fn authorize(&self, api: Option<ModelApi>, headers: &mut HeaderMap) {
        let agent = HeaderValue::from_static(concat!("astromesh/", env!("CARGO_PKG_VERSION")));
        headers.insert(USER_AGENT, agent);
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        // Anthropic's own endpoint for Chat Completions takes a key as OpenAI does.
        let is_anthropic =
            self.settings.kind == ProviderKind::Anthropic && api.is_none_or(ModelApi::is_anthropic);
        if is_anthropic {
            let version = HeaderName::from_static("anthropic-version");
            headers
                .entry(version)
                .or_insert(HeaderValue::from_static("2023-06-01"));
        }
        headers.extend(self.settings.headers.clone());
        let Some(key) = &self.settings.key else {
            return;
        };
        let key = key.expose_secret();
        let (name, text) = match is_anthropic {
            true => (HeaderName::from_static("x-api-key"), key.to_owned()),
            false => (AUTHORIZATION, format!("Bearer {key}")),
        };
        let mut value = HeaderValue::from_str(&text).expect("a checked key is visible ASCII");
        value.set_sensitive(true);
        headers.insert(name, value);
    }

    /// A success, whose body passes unread.
    pub(crate) fn success(&self, mut response: Response) -> Response {
        let mut headers = response_headers(response.headers(), &self.secrets);
        if is_event_stream(&headers) {
            disable_buffering(&mut headers);
        }
        *response.headers_mut() = headers;
        response
    }

    /// Why a response with this status is the fault of the provider or of this node's settings.
    pub(crate) fn describe_error(&self, status: StatusCode, message: &str) -> String {
        match status.as_u16() {
            401 | 403 if self.settings.key.is_none() => {
                format!("wants a key, and this node has none for it ({status})")
            }
            // With words, a 403 may be about the request.
            403 if !message.is_empty() => format!("answered {status}: {message}"),
            401 | 403 => format!("refuses this node's key ({status})"),
            300..=399 => format!("answered {status}; redirects are not followed"),
            _ if message.is_empty() => format!("answered {status}"),
            _ => format!("answered {status}: {message}"),
        }
    }

    /// The body of an error, without the key; `None` if it is too long or breaks off.
    pub(crate) async fn error_body(&self, body: Body) -> Option<Bytes> {
        let body = read_bounded(body, MAX_ERROR_BYTES).await.ok()?;
        Some(self.secrets.remove(body))
    }
}

/// The message in the body of an error, on one line and shortened.
pub(crate) fn error_message(body: &[u8]) -> String {
    let message = ErrorWords::read(body).message;
    let text = match message.is_empty() {
        true => String::from_utf8_lossy(body),
        false => message.into(),
    };
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
