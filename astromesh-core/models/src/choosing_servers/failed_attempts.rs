//! The attempts of a request at the providers of this node that have not answered, and what its client gets if none does.

use crate::formats::names::ECHO;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::health::breaker::event::{Event, Fault};
use crate::health::verdict::NextStep;
use crate::sending::Provider;
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind, ServerReply};
use crate::{ApiFormat, ModelRequest};
use astromesh_core::api::{PROVIDER_HEADER, SERVER_ERROR_HEADER};
use astromesh_core::http::full;
use astromesh_core::http::response::{Response, header_text};
use astromesh_core::model_api::ModelApi;
use astromesh_core::text::excerpt;
use astromesh_router::Rejection;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use maia::selector::Changes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// When clients may retry if all providers of a model fail.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Why the earlier attempts at other providers have failed. It is an extension of the response.
#[derive(Clone, Debug)]
pub(crate) struct RetryCauses(pub(crate) Vec<String>);

/// The failed attempts of one request, in their order.
#[derive(Default)]
pub(crate) struct FailedAttempts {
    all: Vec<FailedAttempt>,
}

/// A provider that has not answered.
pub(crate) struct FailedAttempt {
    pub(crate) provider: Arc<Provider>,
    /// With [`NextStep::Deliver`], the provider keeps refusing such requests, and a second one is to show which of them is at fault.
    pub(crate) next: NextStep,
    pub(crate) no_answer: NoAnswer,
}

impl FailedAttempts {
    pub(crate) fn add(&mut self, attempt: FailedAttempt) {
        self.all.push(attempt);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn with(&self, next: NextStep) -> impl Iterator<Item = &FailedAttempt> {
        self.all.iter().filter(move |attempt| attempt.next == next)
    }

    /// The attempts at which the provider has failed, in contrast to a refusal.
    fn failed(&self) -> impl Iterator<Item = &FailedAttempt> {
        let attempts = self.all.iter();
        attempts.filter(|it| matches!(it.next, NextStep::Next | NextStep::Limited))
    }

    /// Whether a server has answered 500, or has broken off.
    pub(crate) fn has_server_error(&self) -> bool {
        self.failed()
            .any(|attempt| attempt.no_answer.may_be_caused_by_request())
    }

    /// The refusal that a second provider is to confirm, and the provider that has sent it.
    pub(crate) fn suspect_refusal(&self) -> Option<(&Provider, &ServerReply)> {
        let attempt = self.with(NextStep::Deliver).next()?;
        Some((&attempt.provider, attempt.no_answer.reply()?))
    }

    /// Records that the provider `name` has answered. That counts against providers that failed the same request, or keep refusing such requests.
    /// A single refusal teaches nothing: servers use the same words for a missing ability and for a mistake in the request.
    pub(crate) fn answered_by(
        &self,
        name: &str,
        request: &ModelRequest,
        wanted: &Wanted,
        changes: &Changes,
    ) {
        for FailedAttempt { provider, .. } in self.failed() {
            let wanted = provider.endpoint.own_request(wanted);
            provider
                .health
                .observe(Event::AnsweredElsewhere(&wanted), changes);
        }
        if let Some((provider, refusal)) = self.suspect_refusal() {
            let (kind, status) = (request.kind(), refusal.status);
            let event = Event::Failed {
                wanted: &provider.endpoint.own_request(wanted),
                fault: Fault::WrongRefusals,
                reason: &format!(
                    "is ejected for {kind}: it refuses requests that {name} answers (HTTP {status})"
                ),
                suspicion: None,
            };
            provider.health.observe(event, changes);
        }
    }

    /// Records that a fallback that works is held back. Its answer would have counted against each provider that has failed, so this
    /// counts against those whose failure the request cannot have caused.
    pub(crate) fn passed_on(&self, wanted: &Wanted, changes: &Changes) {
        let own_faults = self
            .failed()
            .filter(|it| !it.no_answer.may_be_caused_by_request());
        for FailedAttempt { provider, .. } in own_faults {
            let wanted = provider.endpoint.own_request(wanted);
            provider.health.observe(Event::PassedOn(&wanted), changes);
        }
    }

    /// Each provider that has failed, with its reason.
    fn failures(&self) -> Vec<String> {
        self.failed()
            .map(|it| format!("{} {}", it.provider.name(), it.no_answer.reason))
            .collect()
    }

    /// Adds to the response of a provider why the earlier ones did not answer.
    pub(crate) fn add_causes(&self, response: &mut Response) {
        let refused = self
            .all
            .iter()
            .filter(|it| matches!(it.next, NextStep::Deliver | NextStep::NextOrDeliver));
        // The words of a refusal may quote the request.
        let refusals = refused.map(|it| format!("{} answered {}", it.provider.name(), it.status()));
        let causes = self.failures().into_iter().chain(refusals);
        let causes: Vec<_> = causes
            .map(|cause| format!("provider {}", excerpt(&cause)))
            .collect();
        if !causes.is_empty() {
            response.extensions_mut().insert(RetryCauses(causes));
        }
    }

    /// The error of the first provider, if each one has said that its account may spend no more. A retry would get the same. Other errors
    /// of an account stay hidden, because the client would blame its own token.
    pub(crate) fn lack_of_credit(&self) -> Option<Rejection> {
        // A provider without the API says nothing about the request.
        let mut attempts = self
            .all
            .iter()
            .filter(|it| it.next != NextStep::NextWithApi);
        let first = attempts.clone().next()?;
        let lacks_credit = |reply: &ServerReply| reply.error().lacks_credit();
        attempts
            .all(|attempt| attempt.no_answer.reply().is_some_and(lacks_credit))
            .then(|| first.rejection())
    }

    /// Why this `node` has not run the request. `is_echo` says whether that is for the built-in model, which lacks its API.
    pub(crate) fn rejection(&self, node: &str, request: &ModelRequest, is_echo: bool) -> Rejection {
        let mut refusals = self.with(NextStep::NextOrDeliver);
        if let Some(limited) = refusals.find(|it| it.status() == StatusCode::TOO_MANY_REQUESTS) {
            return limited.rejection();
        }
        let failures = self.failures().into_iter();
        let failures: Vec<_> = failures.map(|it| format!("{node}/{it}")).collect();
        if !failures.is_empty() {
            return self.rejection_for_failures(request, &failures.join("; "));
        }
        let refusal = self.with(NextStep::NextOrDeliver).next();
        if let Some(refusal) = refusal.filter(|it| it.status() == StatusCode::NOT_IMPLEMENTED) {
            return refusal.rejection();
        }
        if let Some(message) = self.missing_api(request, is_echo) {
            return Rejection::new(StatusCode::BAD_REQUEST, message);
        }
        match refusal {
            Some(refusal) => refusal.rejection(),
            None => Rejection::new(
                StatusCode::NOT_FOUND,
                format!("no provider has a model {:?}", excerpt(&request.model)),
            ),
        }
    }

    fn rejection_for_failures(&self, request: &ModelRequest, reasons: &str) -> Rejection {
        let mut rejection = match self.failed().find(|it| it.no_answer.is_for_client()) {
            Some(server_error) => server_error.rejection(),
            None => {
                let missing = match request.model.as_str() {
                    "" => format!("answers {}", request.api.path()),
                    model => format!("has model {:?}", excerpt(model)),
                };
                let message = format!("No available provider {missing} ({reasons})");
                Rejection::new(StatusCode::SERVICE_UNAVAILABLE, message)
                    .with_retry_after(RETRY_AFTER)
            }
        };
        if self.has_server_error() {
            rejection
                .headers
                .insert(SERVER_ERROR_HEADER, HeaderValue::from_static("true"));
        }
        rejection
    }

    /// The message if providers have the model, and do not speak the API of the request.
    fn missing_api(&self, request: &ModelRequest, is_echo: bool) -> Option<String> {
        let (wanted, now) = (request.wanted(), Instant::now());
        // llama.cpp, for example, takes any name, and has no such model.
        let has_model = |provider: &&Arc<Provider>| {
            provider
                .rank(&wanted, now)
                .is_some_and(|rank| rank.name != NameMatch::Unlisted)
        };
        let providers: Vec<_> = self
            .with(NextStep::NextWithApi)
            .map(|it| &it.provider)
            .filter(has_model)
            .collect();
        let names: Vec<_> = providers
            .iter()
            .map(|it| it.name())
            .chain(is_echo.then_some(ECHO))
            .collect();
        if names.is_empty() {
            return None;
        }
        let way_out = if request.api.is_ollama()
            && providers.iter().any(|it| it.catalog.is_unnamed_ollama())
        {
            "; an Ollama server needs \"type: ollama\" in its settings for it"
        } else if request.api == ModelApi::Tokenize {
            " in this form: llama.cpp reads the field \"content\", and vLLM \"prompt\" or \"messages\""
        } else {
            ""
        };
        Some(format!(
            "model {:?} is not available by {}: its providers ({}) do not offer that API{way_out}",
            excerpt(&request.model),
            request.api.path(),
            names.join(", ")
        ))
    }
}

impl FailedAttempt {
    pub(crate) fn new(provider: &Arc<Provider>, next: NextStep, no_answer: NoAnswer) -> Self {
        Self {
            provider: Arc::clone(provider),
            next,
            no_answer,
        }
    }

    /// What the client gets if no other server may get its request.
    pub(crate) fn final_response(&self, node: &str, request: &ModelRequest) -> Response {
        let (name, reason) = (self.provider.name(), &self.no_answer.reason);
        let error = |status, more: &str| {
            ApiFormat::of(request.api)
                .error(status, &format!("provider {node}/{name} {reason}{more}"))
        };
        let mut response = match (self.next, self.no_answer.reply()) {
            (NextStep::Late, _) => error(StatusCode::GATEWAY_TIMEOUT, ""),
            (NextStep::Acted, _) => error(
                StatusCode::BAD_GATEWAY,
                "; tools of the request may have acted",
            ),
            (_, Some(reply)) => reply.to_response(),
            (_, None) => error(
                StatusCode::BAD_GATEWAY,
                "; another model server has failed with this request too, which may be the reason",
            ),
        };
        if self.no_answer.may_be_caused_by_request() {
            let headers = response.headers_mut();
            headers.insert(SERVER_ERROR_HEADER, HeaderValue::from_static("true"));
        }
        with_provider(name, response)
    }

    /// The status of a refusal. Without a reply of the server, this node has held the request back.
    fn status(&self) -> StatusCode {
        self.no_answer
            .reply()
            .map_or(StatusCode::TOO_MANY_REQUESTS, |reply| reply.status)
    }

    /// The refusal or the error of this provider, as the client would get it.
    fn rejection(&self) -> Rejection {
        let mut rejection = match self.no_answer.reply() {
            Some(reply) => Rejection::new(reply.status, reply.error().message)
                .with_content(reply.headers.clone(), full(reply.body.clone())),
            None => Rejection::new(self.status(), self.no_answer.reason.clone()),
        };
        if let NoAnswerKind::TooManyRequests(wait) = self.no_answer.kind {
            rejection = rejection.with_retry_after(wait);
        }
        rejection
            .headers
            .insert(PROVIDER_HEADER, header_text(self.provider.name()));
        rejection
    }
}

/// `response` with the name of the provider that gave it.
pub(crate) fn with_provider(provider: &str, mut response: Response) -> Response {
    response
        .headers_mut()
        .insert(PROVIDER_HEADER, header_text(provider));
    response
}
