//! Sends a request to a server, until its answer begins or is known not to come.

use crate::endpoint::client::ProviderClient;
use crate::endpoint::hold::{Incomplete, hold};
use crate::endpoint::properties::without_folders;
use crate::health::give_up::HasOtherServer;
use crate::health::record::Cause;
use crate::health::replicas::end_run;
use crate::health::verdict::{CallResult, Retry, Verdict};
use crate::names::NameMatch;
use crate::provider::Provider;
use crate::provider::answer_body::AnswerBody;
use crate::provider::open_request::OpenRequest;
use crate::provider::rest_of_answer::RestSender;
use crate::request::Wanted;
use crate::slots::Slot;
use crate::{ApiFormat, ModelRequest};
use astromesh_core::api::SERVER_ERROR_HEADER;
use astromesh_core::http::response::{Response, retry_after};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_telemetry::usage::ModelUse;
use futures_util::future::FutureExt;
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue};
use maia::selector::{Prompt, RequestGuard};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After such a time in a queue, there is less time left for the answer.
const LONG_WAIT: Duration = Duration::from_millis(100);

/// Why a provider has not answered a request.
pub(crate) struct NoAnswer {
    pub(crate) retry: Retry,
    /// For the client, if all servers refuse the request.
    pub(crate) response: Response,
    /// A text that continues after the name of the provider.
    pub(crate) reason: String,
    /// Whether the server failed after it had accepted the request, which may be the reason.
    pub(crate) may_be_at_fault: bool,
}

impl NoAnswer {
    fn without_response(retry: Retry, reason: String) -> Self {
        Self {
            retry,
            response: Response::default(),
            reason,
            may_be_at_fault: false,
        }
    }

    /// There are too many requests, until `after` this time. Nothing was run.
    pub(crate) fn too_many(api: ModelApi, message: &str, after: Duration) -> Self {
        let mut response = ApiFormat::of(api).error(StatusCode::TOO_MANY_REQUESTS, message);
        retry_after(&mut response, after);
        Self {
            retry: Retry::NextOrDeliver,
            response,
            reason: String::new(),
            may_be_at_fault: false,
        }
    }
}

/// What a request has added to the prompts of a server. Requests with the same beginning follow it at once, and not only after its answer.
/// Without an answer it is removed again, so that a server that fails or hangs draws no further requests.
struct NewPrefixes<'a> {
    provider: &'a Provider,
    prefixes: &'a [u64],
}

impl<'a> NewPrefixes<'a> {
    fn insert(provider: &'a Provider, prompt: &'a Prompt) -> Self {
        let slots = provider.slot_weight().count;
        let prefixes = provider.prompts.lock().insert(prompt.prefixes(), slots);
        Self { provider, prefixes }
    }

    fn keep(mut self) {
        self.prefixes = &[];
    }
}

impl Drop for NewPrefixes<'_> {
    fn drop(&mut self) {
        self.provider.prompts.lock().remove(self.prefixes);
    }
}

/// A request that is to run on a server.
pub(crate) struct Claim {
    /// `None` if it needs no slot.
    pub(crate) slot: Option<Slot>,
    /// How long it has waited for slots on this node.
    pub(crate) queued: Duration,
    /// Whether its prompt is hashed and remembered.
    pub(crate) remembers_prompt: bool,
    /// Whether another server has failed it, so that it may be at fault itself.
    pub(crate) has_failed_elsewhere: bool,
    pub(crate) in_flight: RequestGuard,
    pub(crate) has_other_server: HasOtherServer,
}

/// What another server must fit to finish the answer to a request of `client`. `None` if none could.
fn wanted_for_rest(request: &ModelRequest, client: &ClientName) -> Option<Wanted> {
    // A batch asks again from the beginning.
    if client.is_batch() && !request.has_acting_tools {
        return Some(request.wanted());
    }
    if !request.is_stream || request.continuation_obstacle.is_some() {
        return None;
    }
    Some(Wanted {
        continues: true,
        ..request.wanted()
    })
}

impl Provider {
    /// The answer to a request that has waited for a slot too long.
    pub(crate) fn too_busy(&self, api: ModelApi, retry_after: Duration) -> NoAnswer {
        let message = format!(
            "provider {} has too many requests, and had no time for this one: try again later",
            self.name()
        );
        NoAnswer::too_many(api, &message, retry_after)
    }

    /// Sends a request of a client with these headers, and returns the response for the client.
    pub(crate) async fn send(
        self: &Arc<Self>,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
        model_use: &mut ModelUse,
        mut claim: Claim,
    ) -> Result<Response, NoAnswer> {
        let slot = match claim.slot.take() {
            Some(Slot { places, permit }) => {
                let running = permit.running();
                model_use.begin(move |took, tokens| places.answered(running, took, tokens));
                Some(permit)
            }
            None => {
                model_use.begin(|_, _| ());
                None
            }
        };
        let now = Instant::now();
        let late = (claim.queued >= LONG_WAIT).then(|| client.after(claim.queued));
        let client = late.as_ref().unwrap_or(client);
        let (asked, rest) = (
            request.wanted(),
            wanted_for_rest(request, &model_use.client),
        );
        let (may_run_twice, has_other_server) =
            (!request.has_acting_tools, &claim.has_other_server);
        let can_move = || may_run_twice && has_other_server(self.name(), &asked);
        let fit = self.fit(&asked, now);
        let is_listed = fit.is_some_and(|fit| fit.name != NameMatch::Unlisted);
        let try_id = request.try_id();
        let run = self
            .health
            .logs
            .begin_run(&self.catalog.server.load(), &request.model);
        let renamed;
        let request = match self.endpoint.settings.aliases.get(&request.model) {
            Some(name) => {
                renamed = request.renamed(name);
                &renamed
            }
            None => request,
        };
        if !self.endpoint.offers(request.api) || asked.is_unreadable_for(self.catalog.product()) {
            return Err(NoAnswer::without_response(
                Retry::NextWithApi,
                String::new(),
            ));
        }
        let wanted = Arc::new(request.wanted());
        if let Some(reason) = self
            .health
            .stall(&wanted, || has_other_server(self.name(), &asked))
        {
            return Err(NoAnswer::without_response(Retry::Next, reason));
        }
        if let Some((cause, left)) = self.health.record.exclusion(&wanted, now) {
            return Err(self.excluded(request.api, cause, left));
        }
        let has_failed = self.health.record.begin(&wanted, now);
        let must_load = fit.is_some_and(|fit| fit.warm_up > 0);
        if must_load {
            self.catalog
                .states
                .begin_loading(&self.catalog.id_of(&wanted.model), wanted.window);
            self.catalog.update_description();
        }
        let may_wait = must_load || self.may_queue(&wanted.model);
        let mut open = OpenRequest {
            prefill: None,
            provider: Arc::clone(self),
            progress: self.stalls.follow_progress(request, &wanted, must_load),
            wanted,
            rest,
            has_other_server: Arc::clone(has_other_server),
            changes: client.changes.clone(),
            try_id,
            start: self.health.busy.begin(now),
            is_over: false,
        };
        let mut remembered = None;
        if claim.remembers_prompt
            && let Some(prompt) = request.any_prompt()
        {
            let new = NewPrefixes::insert(self, prompt);
            let cached = (prompt.prefixes().len() - new.prefixes.len()) * Prompt::BLOCK_BYTES;
            let uncached = prompt.bytes() - cached;
            open.prefill = Some(self.prefills.begin(request, cached, uncached, may_wait));
            remembered = Some(new);
        }
        let answer = tokio::select! {
            biased;
            answer = self.exchange(client, request, headers) => answer,
            // The request itself may be the reason, as if it had crashed the server.
            reason = self.health.wait_for_stall(&open.wanted, can_move) => Err((CallResult::Broken, reason)),
        };
        let (result, response, reason) = match answer {
            Ok(response) if let Some(&Incomplete(sign)) = response.extensions().get() => {
                let mut response = self.endpoint.success(response);
                response
                    .headers_mut()
                    .insert(SERVER_ERROR_HEADER, HeaderValue::from_static("true"));
                (
                    CallResult::Incomplete,
                    response,
                    format!("has not finished its answer: {sign}"),
                )
            }
            Ok(response) if response.status().is_success() => {
                self.counters.count("answered");
                remembered.into_iter().for_each(NewPrefixes::keep);
                self.record_loaded(client, &open.wanted, must_load);
                let mut response = self.endpoint.success(response);
                if request.continues.is_some() {
                    self.rest_sender().describe_rest(&mut response);
                }
                if let Some(run) = run {
                    response = run.attach(response);
                }
                return Ok(AnswerBody::around(
                    response,
                    request.text_answer(),
                    client,
                    open,
                    claim.in_flight,
                    slot,
                ));
            }
            Ok(response) => self.endpoint.read_error(client, response).boxed().await,
            Err((result, reason)) => (result, Response::default(), reason),
        };
        let mut verdict = Verdict::of(&result, request, is_listed, now.elapsed());
        if verdict.may_be_bad_request(&result) {
            // A bad request goes to each server, and must not pause them all.
            let pause = verdict.pause.filter(|_| !claim.has_failed_elsewhere);
            verdict.pause = pause.map(|pause| self.health.record.after_error(pause));
        }
        self.counters.count(verdict.outcome);
        end_run(run, headers, &result, &verdict, &reason);
        open.failed(&verdict, &reason);
        let retry = match verdict.retry {
            Retry::Deliver => return Ok(response),
            // Each attempt takes as long as an answer, and the model itself may end in this way.
            _ if matches!(result, CallResult::Incomplete) && claim.has_failed_elsewhere => {
                return Ok(response);
            }
            // The server is the reason.
            Retry::OneMore if has_failed => Retry::Next,
            retry => retry,
        };
        let may_be_at_fault = matches!(
            result,
            CallResult::Broken
                | CallResult::Aborted
                | CallResult::Incomplete
                | CallResult::Answer(StatusCode::INTERNAL_SERVER_ERROR, ..)
        );
        Err(NoAnswer {
            retry,
            response,
            reason,
            may_be_at_fault,
        })
    }

    /// Sends the request. A response has the status that its body stands for, as far as that can be known before it is passed on.
    async fn exchange(
        &self,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
    ) -> Result<Response, (CallResult, String)> {
        if let Some(tokens) = request.continues {
            return self
                .rest_sender()
                .exchange_rest(client, request, headers, tokens)
                .boxed()
                .await;
        }
        let mut response = self.endpoint.exchange(client, request, headers).await?;
        let wants_whole_text = request.api.text().is_some() && !request.is_stream;
        // Some servers answer with the status 200 that they lack an extension.
        if wants_whole_text || request.api.row().is_extension {
            response = hold(
                response,
                TextAnswer::of(request.api),
                self.catalog.product(),
            )
            .await?;
        }
        if request.api == ModelApi::Props {
            response = without_folders(response).boxed().await?;
        }
        Ok(response)
    }

    fn rest_sender(&self) -> RestSender<'_> {
        RestSender {
            endpoint: &self.endpoint,
            text_so_far: self.catalog.product().text_so_far,
        }
    }

    /// The model has answered, so it is in memory.
    fn record_loaded(&self, client: &ProviderClient, wanted: &Wanted, must_load: bool) {
        let (model, window) = (&self.catalog.id_of(&wanted.model), &wanted.window);
        if must_load && self.catalog.states.is_loading() || self.catalog.states.must_load(model) {
            self.catalog.states.finish_loading(model, *window);
            self.catalog.update_description();
            // Requests that wait elsewhere can use this server now.
            client.changes.notify();
        }
    }

    /// The answer in place of a server that wants no requests for the time that is `left`.
    fn excluded(&self, api: ModelApi, cause: Cause, left: Duration) -> NoAnswer {
        if cause == Cause::RateLimited {
            let message = format!("the rate limit of provider {} is reached", self.name());
            return NoAnswer::too_many(api, &message, left);
        }
        let seconds = left.as_secs() + 1;
        let reason = format!("accepts no requests for another {seconds} s");
        NoAnswer::without_response(Retry::Next, reason)
    }
}
