//! The error that a client gets if no model server answers its request.

use crate::health::verdict::Retry;
use crate::names::NameMatch;
use crate::provider::Provider;
use crate::provider::send::NoAnswer;
use crate::request::Wanted;
use crate::{ApiFormat, ModelRequest};
use astromesh_core::api::{BROKEN_HEADER, PROVIDER_HEADER, SERVER_ERROR_HEADER};
use astromesh_core::http::response::{Response, forbid_retry, header_text};
use astromesh_core::model_api::ModelApi;
use astromesh_core::text::excerpt;
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// When clients may retry if all providers of a model fail.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How many servers one request may break, before it counts as the reason.
const MAX_BROKEN: u32 = 2;

/// Why the earlier attempts at other providers have failed. It is an extension of the response.
#[derive(Clone, Debug)]
pub(crate) struct RetryCauses(pub(crate) Vec<String>);

/// Why no provider answered.
#[derive(Default)]
pub(crate) struct Obstacles {
    failures: Vec<String>,
    /// Why providers refused the request, for the log.
    refusals: Vec<String>,
    /// The first response of a provider that refused the request. One whose rate limit is reached is preferred.
    refusal: Option<Response>,
    /// The first incomplete answer of a provider, or its 500 with a message.
    server_error: Option<Response>,
    /// A provider that keeps refusing such requests, and its response to this one.
    doubted_refusal: Option<(Arc<Provider>, Response)>,
    /// The providers whose model may lack an ability that the request needs.
    unable: Vec<Arc<Provider>>,
    /// The names of providers that have the model and do not speak the API.
    without_api: Vec<String>,
    /// Whether one of them is an Ollama, and its settings do not say so.
    has_unnamed_ollama: bool,
    /// How many servers broke off when they got the request, on all nodes.
    broken: u32,
    /// Whether a server has answered 500, or has broken off for other requests as well.
    pub(super) has_server_error: bool,
}

impl Obstacles {
    /// Those of a request with these headers.
    pub(crate) fn new(headers: &HeaderMap) -> Self {
        Self {
            broken: broken_servers(headers),
            ..Self::default()
        }
    }

    pub(crate) fn add_failure(&mut self, failure: String) {
        self.failures.push(failure);
    }

    /// The provider has the model, and does not speak the API of the request.
    pub(crate) fn lacks_api(&mut self, provider: &str) {
        self.without_api.push(provider.to_owned());
    }

    /// Adds why a provider did not answer. Returns the response if no other one should get the request.
    pub(crate) fn add(
        &mut self,
        request: &ModelRequest,
        provider: &Arc<Provider>,
        answer: NoAnswer,
    ) -> Option<Response> {
        let (name, reason) = (provider.name(), answer.reason);
        match answer.retry {
            Retry::NextWithApi => {
                let fit = provider.fit(&request.wanted(), Instant::now());
                // llama.cpp, for example, takes any name, and has no such model.
                if fit.is_some_and(|fit| fit.name != NameMatch::Unlisted) {
                    self.lacks_api(name);
                    self.has_unnamed_ollama |= provider.catalog.is_unnamed_ollama();
                }
            }
            Retry::Deliver | Retry::NextOrDeliver => {
                let response = answer.response;
                // The words of the error may quote the request.
                self.refusals
                    .push(format!("{name} answered {}", response.status()));
                if may_lack_ability(request, response.status()) {
                    self.unable.push(Arc::clone(provider));
                }
                if self.refusal.is_none() || is_rate_limited(&response) && !self.is_rate_limited() {
                    self.refusal = Some(with_provider(name, response));
                }
            }
            Retry::NextOrError => {
                self.add_failure(format!("{name} {reason}"));
                self.has_server_error = true;
                self.server_error
                    .get_or_insert_with(|| with_provider(name, answer.response));
            }
            Retry::Next => {
                self.has_server_error |= answer.may_be_at_fault;
                self.add_failure(format!("{name} {reason}"));
            }
            Retry::OneMore => {
                self.broken = self.broken.saturating_add(1);
                self.add_failure(format!("{name} {reason}"));
                if self.broken >= MAX_BROKEN {
                    let message = format!(
                        "{} model servers broke off when they got this request, which may be the reason: {name} {reason}",
                        self.broken
                    );
                    return Some(final_error(request, StatusCode::BAD_GATEWAY, &message));
                }
            }
            Retry::Late | Retry::Acted => {
                let (status, more) = match answer.retry {
                    Retry::Late => (StatusCode::GATEWAY_TIMEOUT, ""),
                    _ => (
                        StatusCode::BAD_GATEWAY,
                        "; tools of the request may have acted",
                    ),
                };
                let message = format!("provider {name} {reason}{more}");
                let response = final_error(request, status, &message);
                return Some(with_provider(name, response));
            }
        }
        None
    }

    /// Keeps the `response` of a provider that has refused many such requests in a row. A second provider then shows whether the request or
    /// the first one is at fault.
    pub(crate) fn doubt_refusal(&mut self, provider: &Arc<Provider>, response: Response) {
        let name = provider.name();
        self.refusals
            .push(format!("{name} answered {}", response.status()));
        self.doubted_refusal = Some((Arc::clone(provider), with_provider(name, response)));
    }

    pub(crate) fn has_doubted_refusal(&self) -> bool {
        self.doubted_refusal.is_some()
    }

    /// That response, if no second provider has answered.
    pub(crate) fn take_doubted_refusal(&mut self) -> Option<Response> {
        self.doubted_refusal.take().map(|(_, response)| response)
    }

    /// Records that the provider `name` has answered. Providers that refused the same request are paused for requests of its kind.
    pub(crate) fn answered_by(&self, name: &str, request: &ModelRequest, wanted: &Wanted) {
        self.unable
            .iter()
            .for_each(|it| it.health.lacks_ability(wanted));
        if let Some((provider, response)) = &self.doubted_refusal {
            provider.health.eject(request, response.status(), name);
        }
    }

    /// Adds to the response of a provider why the earlier ones did not answer.
    pub(crate) fn add_causes(&self, response: &mut Response) {
        let causes = self.failures.iter().chain(&self.refusals);
        let causes: Vec<_> = causes
            .map(|cause| format!("provider {}", excerpt(cause)))
            .collect();
        if !causes.is_empty() {
            response.extensions_mut().insert(RetryCauses(causes));
        }
    }

    fn is_rate_limited(&self) -> bool {
        self.refusal.as_ref().is_some_and(is_rate_limited)
    }

    /// The response if no provider has answered.
    pub(crate) fn into_response(
        mut self,
        request: &ModelRequest,
        known: impl Fn() -> BTreeSet<String>,
    ) -> Response {
        let (format, model) = (ApiFormat::of(request.api), &request.model);
        if let Some(response) = self.refusal.take_if(|response| is_rate_limited(response)) {
            return response;
        }
        if !self.failures.is_empty() {
            let reasons = self.failures.join("; ");
            let missing = match model.is_empty() {
                true => format!("answers {}", request.api.path()),
                false => format!("has model {model:?}"),
            };
            let message = format!("No available provider {missing} ({reasons})");
            let mut response = self
                .server_error
                .unwrap_or_else(|| format.unavailable(&message, RETRY_AFTER));
            if self.broken > 0 {
                let broken = HeaderValue::from(self.broken);
                response.headers_mut().insert(BROKEN_HEADER, broken);
            }
            if self.has_server_error {
                let headers = response.headers_mut();
                headers.insert(SERVER_ERROR_HEADER, HeaderValue::from_static("true"));
            }
            return response;
        }
        if let Some(response) = self
            .refusal
            .take_if(|it| it.status() == StatusCode::NOT_IMPLEMENTED)
        {
            return response;
        }
        if !self.without_api.is_empty() {
            let way_out = match request.api.is_ollama() && self.has_unnamed_ollama {
                true => "; an Ollama server needs \"type: ollama\" in its settings for it",
                false if request.api == ModelApi::Tokenize => {
                    " in this form: llama.cpp reads the field \"content\", and vLLM \"prompt\" or \"messages\""
                }
                false => "",
            };
            let message = format!(
                "model {model:?} is not available by {}: its providers ({}) do not offer that API{way_out}",
                request.api.path(),
                self.without_api.join(", ")
            );
            return format.invalid_request("", &message);
        }
        self.refusal.unwrap_or_else(|| request.not_found(&known()))
    }
}

/// How many servers have broken off before, on other nodes.
fn broken_servers(headers: &HeaderMap) -> u32 {
    let broken = headers.get(BROKEN_HEADER);
    let broken = broken.and_then(|broken| broken.to_str().ok()?.parse().ok());
    broken.unwrap_or(0)
}

/// An error after which nobody should send the request again. It says nothing about the health of this node.
fn final_error(request: &ModelRequest, status: StatusCode, message: &str) -> Response {
    let mut response = ApiFormat::of(request.api).error(status, message);
    forbid_retry(&mut response);
    let headers = response.headers_mut();
    headers.insert(BROKEN_HEADER, HeaderValue::from(MAX_BROKEN));
    response
}

/// Whether a refusal with this status can mean that the model lacks an ability.
pub(crate) fn may_lack_ability(request: &ModelRequest, status: StatusCode) -> bool {
    !request.needs.is_empty() && matches!(status.as_u16(), 400 | 415 | 422 | 500 | 501)
}

fn is_rate_limited(response: &Response) -> bool {
    response.status() == StatusCode::TOO_MANY_REQUESTS
}

/// `response` with the name of the provider that gave it.
pub(crate) fn with_provider(provider: &str, mut response: Response) -> Response {
    response
        .headers_mut()
        .insert(PROVIDER_HEADER, header_text(provider));
    response
}
