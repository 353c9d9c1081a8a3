//! Sends a request to a server, until its answer begins or is known not to come, and records what that says about the server.

use crate::ModelRequest;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::formats::request::continuation::MIN_PROGRESS;
use crate::health::breaker::event::Event;
use crate::health::breaker::queries::Exclusion;
use crate::health::give_up::{GivenUp, HasOtherServer, Phase, Successor, Waiting};
use crate::health::replicas::end_run;
use crate::health::verdict::{CallFacts, CallOutcome, NextStep, Verdict};
use crate::sending::Provider;
use crate::sending::answer_body::AnswerBody;
use crate::sending::breakdown_probe::BreakdownProbe;
use crate::sending::open_request::OpenRequest;
use crate::sending::prompts::SentPrompt;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind};
use crate::server::slots::Slot;
use astromesh_core::http::response::Response;
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::model_servers::Queue;
use astromesh_core::model_api::row::Work;
use astromesh_core::model_api::server_error::{ErrorSubject, Excess};
use astromesh_telemetry::usage::ModelUse;
use hyper::header::HeaderMap;
use maia::selector::RequestGuard;
use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use tokio::time::Instant;

/// A request that is to run on a server.
pub(crate) struct Claim<'a> {
    /// `None` if it needs no slot. After a failure it is here again: a slot that is free before the
    /// gateway knows of the failure would draw the next waiting request.
    pub(crate) slot: &'a mut Option<Slot>,
    /// Whether its prompt is hashed and remembered.
    pub(crate) remembers_prompt: bool,
    /// Whether a paid service of this node gets the requests for the model if this server is broken.
    pub(crate) has_paid_fallback: bool,
    pub(crate) in_flight: RequestGuard,
    pub(crate) has_other_server: HasOtherServer,
    /// The same without the providers that have had this request.
    pub(crate) has_untried_server: &'a (dyn Fn(Successor) -> bool + Sync),
    /// Whether a crash of this server would end the request.
    pub(crate) is_last_run: bool,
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

/// Lets the slots learn from the answer to `request`, when that has ended.
fn learn_from_answer(model_use: &mut ModelUse, request: &ModelRequest, slot: &Slot) {
    let places = Arc::clone(&slot.places);
    let running = slot.permit.running();
    let prompt_bytes = slot.context.as_ref().map(|_| request.prompt_bytes());
    model_use.on_answer(move |took, tokens| {
        places.answered(running, took, tokens.completion);
        if let Some(bytes) = prompt_bytes {
            places
                .context
                .record_tokens(bytes, tokens.prompt, tokens.completion);
        }
    });
}

impl Provider {
    /// Sends a request of a client with these headers, and returns the response for the client.
    ///
    /// # Errors
    /// What is to happen to the request, and why the server has not answered.
    pub(crate) async fn send(
        self: &Arc<Self>,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
        model_use: &mut ModelUse,
        claim: Claim<'_>,
    ) -> Result<Response, (NextStep, NoAnswer)> {
        model_use.begin();
        let now = Instant::now();
        // Other servers know the model by the client's name.
        let (asked, rest) = (
            request.wanted(),
            wanted_for_rest(request, &model_use.client),
        );
        let has_other_server = || (claim.has_other_server)(&asked, Successor::Any);
        let rank = self.rank(&asked, now);
        let is_listed = rank.is_some_and(|rank| rank.name != NameMatch::Unlisted);
        let must_load = rank.is_some_and(|rank| rank.warm_up > 0);
        let try_id = request.try_id();
        let run = self
            .health
            .logs
            .begin_run(&self.catalog.server.load(), &request.model);

        let request = &*self.with_own_name(request);
        let wanted = Arc::new(request.wanted());
        let is_repeated_by_node = request.is_failover() || model_use.client.is_batch();
        if let Some(no_answer) = self.exclusion(&wanted, is_repeated_by_node, has_other_server, now)
        {
            return Err((
                Verdict::of(&no_answer.kind, request, CallFacts::default()).next,
                no_answer,
            ));
        }
        self.health.observe(Event::Sent(&wanted), &client.changes);
        if request.has_num_ctx {
            let model = self.catalog.id_of(&request.model);
            self.catalog.states.begin_num_ctx(&model, now);
        }
        if must_load {
            self.record_loading(&wanted);
        }
        let may_wait = must_load || self.may_queue(&wanted.model);
        let can_probe =
            claim.has_paid_fallback && request.api.text().is_some() && self.stalls.may_be_probed();
        let mut open = OpenRequest {
            prefill: None,
            provider: Arc::clone(self),
            progress: self.stalls.follow_progress(request, &wanted, must_load),
            wanted,
            rest,
            has_other_server: Arc::clone(&claim.has_other_server),
            changes: client.changes.clone(),
            try_id,
            is_failover: request.is_failover(),
            probe: can_probe.then(|| BreakdownProbe {
                client: client.clone(),
                runner_fields: request.runner_fields.clone(),
            }),
            events_of_last_run: match (claim.is_last_run, request.is_failover()) {
                (false, _) => 0,
                (true, false) => 1,
                (true, true) => MIN_PROGRESS,
            },
            is_given_up: false,
            start: self.health.busy.begin(now),
            slot: claim.slot.take(),
            is_over: false,
        };
        let prompt = match claim.remembers_prompt {
            true => self.remember_prompt(request, may_wait, &mut open),
            false => None,
        };

        let answer = {
            let waiting = Waiting {
                wanted: &open.wanted,
                phase: Phase::Sent(now),
                is_last_run: claim.is_last_run,
                can_move: &|successor| {
                    // No other server has a stored conversation.
                    let is_bound =
                        request.has_acting_tools || request.conversation.stored.is_some();
                    !is_bound && (claim.has_untried_server)(successor)
                },
            };
            let answer = pin!(self.exchange(client, request, headers));
            tokio::select! {
                biased;
                answer = answer => answer,
                reason = self.health.wait_until_given_up(waiting) => Err(match reason {
                    // The request itself may be the reason, as if it had crashed the server.
                    GivenUp::Stalled(reason) => NoAnswer::new(NoAnswerKind::Broken, reason),
                    GivenUp::Silent | GivenUp::Stopped => NoAnswer::new(NoAnswerKind::Silent, "no longer responds"),
                }),
            }
        };
        match answer {
            Ok(mut response) => {
                self.counters.count(CallOutcome::Answered.name());
                if let Some(prompt) = prompt {
                    prompt.keep();
                }
                if let Some(slot) = &open.slot {
                    learn_from_answer(model_use, request, slot);
                }
                self.record_loaded(client, &open.wanted, must_load);
                if request.has_num_ctx || request.uses_default_window() {
                    let model = self.catalog.id_of(&request.model);
                    (self.catalog.states).record_answer(&model, request.has_num_ctx, now);
                }
                if let Some(run) = run {
                    response = run.attach(response);
                }
                Ok(AnswerBody::around(
                    response,
                    request.text_answer(),
                    client,
                    open,
                    claim.in_flight,
                ))
            }
            Err(no_answer) => {
                let is_context_full =
                    no_answer.subject() == Some(ErrorSubject::Size(Excess::SharedContext));
                let facts = CallFacts {
                    took: now.elapsed(),
                    is_listed,
                    has_overflowed: is_context_full && open.record_overflow(),
                };
                let verdict = Verdict::of(&no_answer.kind, request, facts);
                self.counters.count(verdict.outcome.name());
                end_run(run, headers, &no_answer, &verdict);
                // The next requests name no provider, and are no rest of an answer.
                let of_others = Wanted {
                    provider: None,
                    continues: false,
                    ..asked
                };
                let can_others_move = || (claim.has_other_server)(&of_others, Successor::Any);
                *claim.slot = open.failed(&verdict, &no_answer, can_others_move);
                Err((verdict.next, no_answer))
            }
        }
    }

    /// The request with the name by which the server knows its model.
    fn with_own_name<'a>(&self, request: &'a ModelRequest) -> Cow<'a, ModelRequest> {
        match self.endpoint.settings.aliases.get(&request.model) {
            Some(name) => Cow::Owned(request.renamed(name)),
            None => Cow::Borrowed(request),
        }
    }

    /// Why the server is not asked now. `is_repeated_by_node` says whether a node sends the request again and again by itself.
    fn exclusion(
        &self,
        wanted: &Wanted,
        is_repeated_by_node: bool,
        has_other_server: impl Fn() -> bool + Sync,
        now: Instant,
    ) -> Option<NoAnswer> {
        if !self.endpoint.offers(wanted.api) || wanted.is_unreadable_for(self.catalog.product()) {
            return Some(NoAnswer::new(NoAnswerKind::LacksApi, ""));
        }
        let waiting = Waiting {
            wanted,
            phase: Phase::Unsent,
            is_last_run: false,
            can_move: &|_| has_other_server(),
        };
        if let Some(GivenUp::Stalled(reason)) = self.health.given_up(waiting) {
            self.stalls.record_refusal();
            return Some(NoAnswer::new(NoAnswerKind::Unavailable, reason));
        }
        let Exclusion {
            is_rate_limit,
            left,
        } = self.health.record.read(|it| it.exclusion(wanted, now))?;
        if is_rate_limit {
            // The limit may apply to only one user or one mode, so the only server decides for each request of a client.
            if !is_repeated_by_node && !has_other_server() {
                return None;
            }
            let message = format!("the rate limit of provider {} is reached", self.name());
            return Some(NoAnswer::new(NoAnswerKind::TooManyRequests(left), message));
        }
        let reason = format!("accepts no requests for another {} s", left.as_secs() + 1);
        Some(NoAnswer::new(NoAnswerKind::Unavailable, reason))
    }

    /// Adds the prompt to those that the server has got, and to its backlog. `may_wait` says whether it may wait inside the server.
    fn remember_prompt<'a>(
        &'a self,
        request: &'a ModelRequest,
        may_wait: bool,
        open: &mut OpenRequest,
    ) -> Option<SentPrompt<'a>> {
        let prompt = request.any_prompt();
        let replaces = || {
            request.api.row().work == Work::Generation && self.catalog.product().overwrites_prompts
        };
        if prompt.is_none() && !replaces() {
            return None;
        }
        let sent = self
            .prompts
            .insert(self.cache_kind(&request.model), prompt, &open.start);
        if let Some(prompt) = prompt {
            let uncached = prompt.bytes() - sent.cached_bytes;
            let mut prefill = self
                .prefills
                .begin(request, sent.cached_bytes, uncached, may_wait);
            if request.is_stream {
                // If the server still has an old prefix, the first token soon takes it out of the backlog.
                prefill.add_to_backlog(sent.cached_bytes.saturating_sub(sent.sure_bytes));
            }
            // vLLM and SGLang read prompts in their order, and under load each one has a later one.
            if self.catalog.queue() == Queue::None {
                prefill.set_in_order();
            }
            open.prefill = Some(prefill);
        }
        Some(sent)
    }

    /// The server loads the model for this request.
    fn record_loading(&self, wanted: &Wanted) {
        let model = self.catalog.id_of(&wanted.model);
        self.catalog.states.begin_loading(&model, wanted.window);
        self.catalog.update_description();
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
}
