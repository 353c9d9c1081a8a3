//! Sends a request to a server, and follows it until the answer has ended or is known not to come.

use crate::answer::hold::hold;
use crate::answer::stream_usage::{UnwantedUsage, asking_for_usage, without_option};
use crate::api_format::ApiFormat;
use crate::catalog::names::NameMatch;
use crate::health::give_up::HasOtherServer;
use crate::health::record::{Cause, NewPause, PauseState, announce_pause};
use crate::health::replicas::end_run;
use crate::health::verdict::{self, Ending, Now, Verdict};
use crate::provider::Provider;
use crate::provider::client::ProviderClient;
use crate::provider::prefill::Prefill;
use crate::request::continuation::has_tool_call;
use crate::request::{ModelRequest, Wanted};
use crate::slots::Slot;
use crate::stall::progress::ProgressReporter;
use astromesh_core::http::local_address::{CHECK_INTERVAL, LocalAddress};
use astromesh_core::http::response::{Response, retry_after};
use astromesh_core::http::{Body, BoxError, empty};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_reader::{AnswerReader, TextAnswer};
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_telemetry::usage::ModelUse;
use futures_util::future::{BoxFuture, FutureExt};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use hyper::{HeaderMap, StatusCode};
use maia::selector::{Changes, Permit, Prompt, RequestGuard};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// After such a time in a queue, there is less time left for the answer.
const LONG_WAIT: Duration = Duration::from_millis(100);

/// Shorter pauses in an answer are not watched. Watching the pause after each token would cost more than forwarding the token.
const SHORT_PAUSE: Duration = Duration::from_millis(100);

/// Why a provider has not answered a request.
pub(crate) struct NoAnswer {
    pub(crate) now: Now,
    /// For the client, if all servers refuse the request.
    pub(crate) response: Response,
    /// A text that continues after the name of the provider.
    pub(crate) reason: String,
    /// Whether the server failed after it had accepted the request, which may be the reason.
    pub(crate) may_be_at_fault: bool,
}

impl NoAnswer {
    fn without_response(now: Now, reason: String) -> Self {
        Self {
            now,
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
            now: Now::NextOrDeliver,
            response,
            reason: String::new(),
            may_be_at_fault: false,
        }
    }
}

/// An open request. If it is dropped, the client has left.
pub(crate) struct OpenRequest {
    provider: Arc<Provider>,
    /// With the server's own name of the model.
    wanted: Arc<Wanted>,
    /// What another server must fit to finish the answer. `None` if none could.
    rest: Option<Wanted>,
    has_other_server: HasOtherServer,
    /// `None` if the server is not watched for stalls, or the answer has ended.
    progress: Option<ProgressReporter>,
    /// `None` if the server has read the prompt, or nothing depends on that.
    prefill: Option<Prefill>,
    changes: Changes,
    try_id: u64,
    /// Keeps the server busy for its health checks.
    start: Arc<Instant>,
    is_over: bool,
}

impl OpenRequest {
    /// The answer has begun.
    fn answered(&mut self) {
        if !std::mem::replace(&mut self.is_over, true) {
            let before = self.provider.history.state(&self.wanted, Instant::now());
            self.provider.answered(&self.wanted);
            if before != PauseState::Ready {
                self.changes.notify();
            }
        }
    }

    /// The next part of the answer has come.
    fn received(&mut self, part: &[u8], is_output: bool) {
        if let Some(progress) = &self.progress {
            progress.received(is_output);
        }
        if is_output {
            self.answered();
            if let Some(prefill) = self.prefill.take() {
                prefill.finish();
            }
        }
        self.rest
            .take_if(|rest| rest.continues && rest.has_tools() && has_tool_call(rest.api, part));
    }

    /// Records what the reader says of the answer so far.
    fn record(&mut self, outcome: &AnswerOutcome) {
        match outcome {
            AnswerOutcome::Abandoned => {}
            AnswerOutcome::Complete => {
                self.answered();
                if let Some(progress) = self.progress.take() {
                    progress.finished();
                }
            }
            AnswerOutcome::Refused(_) => {
                self.is_over = true;
                self.progress = None;
            }
            AnswerOutcome::Failed(_) | AnswerOutcome::Aborted(_) | AnswerOutcome::CutOff(_) => {
                self.broke_off();
            }
        }
    }

    /// The answer has ended early. The next requests for the model go elsewhere first, by each API: the rest may be asked for by another.
    fn broke_off(&mut self) {
        (self.is_over, self.progress) = (true, None);
        let pause = NewPause::of_model(&self.wanted, Cause::Failure, verdict::FAILURE);
        self.provider.pause(pause, "broke off an answer".to_owned());
        announce_pause(&self.changes, verdict::FAILURE);
    }

    /// The model has not answered. If that is a failure, people are told the reason.
    fn failed(mut self, verdict: &Verdict, reason: &str) {
        self.is_over = true;
        if verdict.now != Now::Late {
            // The server has ended the request itself.
            self.progress = None;
        }
        let is_busy = || self.provider.history.has_answered_since(*self.start);
        if let Some(pause) = &verdict.pause
            && !(verdict.now == Now::Late && is_busy())
        {
            let reason = if verdict.is_failure() { reason } else { "" };
            self.provider.pause(pause.clone(), reason.to_owned());
            announce_pause(&self.changes, pause.lasts);
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if let Some(progress) = self.progress.take() {
            progress.abandoned();
        }
        if !self.is_over {
            let history = &self.provider.history;
            history.client_left(self.try_id, *self.start, Instant::now());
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
        let run = self.logs.begin_run(&self.server.load(), &request.model);
        let renamed;
        let request = match self.settings.aliases.get(&request.model) {
            Some(name) => {
                renamed = request.renamed(name);
                &renamed
            }
            None => request,
        };
        if !self.offers(request.api) {
            return Err(NoAnswer::without_response(Now::NextWithApi, String::new()));
        }
        let wanted = Arc::new(request.wanted());
        if let Some(reason) = self.stall(&wanted, || has_other_server(self.name(), &asked)) {
            return Err(NoAnswer::without_response(Now::Next, reason));
        }
        if let Some((cause, left)) = self.history.exclusion(&wanted, now) {
            return Err(self.excluded(request.api, cause, left));
        }
        let has_failed = self.history.begin(&wanted, now);
        let must_load = fit.is_some_and(|fit| fit.warm_up > 0);
        if must_load {
            self.states.begin_loading(&wanted.model, wanted.window);
            self.update_description();
        }
        let mut open = OpenRequest {
            prefill: None,
            provider: Arc::clone(self),
            progress: self.follow_progress(request, &wanted, must_load),
            wanted,
            rest,
            has_other_server: Arc::clone(has_other_server),
            changes: client.changes.clone(),
            try_id,
            start: self.busy.begin(now),
            is_over: false,
        };
        let mut remembered = None;
        if claim.remembers_prompt
            && let Some(prompt) = request.any_prompt()
        {
            let new = NewPrefixes::insert(self, prompt);
            let cached = (prompt.prefixes().len() - new.prefixes.len()) * Prompt::BLOCK_BYTES;
            open.prefill = Some(
                self.prefills
                    .begin(request, cached, prompt.bytes() - cached),
            );
            remembered = Some(new);
        }
        let answer = async {
            match request.continues {
                Some(tokens) => {
                    let rest = self.exchange_rest(client, request, headers, tokens);
                    rest.boxed().await
                }
                None => {
                    let response = self.exchange(client, request, headers).await?;
                    match request.text_answer() {
                        Some(text) if !request.is_stream => hold(response, text).await,
                        _ => Ok(response),
                    }
                }
            }
        };
        let answer = tokio::select! {
            biased;
            answer = answer => answer,
            // The request itself may be the reason, as if it had crashed the server.
            reason = self.wait_for_stall(&open.wanted, can_move) => Err((Ending::Broken, reason)),
        };
        let (ending, response, reason) = match answer {
            Ok(response) if response.status().is_success() => {
                self.counters.count("answered");
                remembered.into_iter().for_each(NewPrefixes::keep);
                let Wanted { model, window, .. } = &*open.wanted;
                if must_load && self.states.is_loading() || self.states.must_load(model) {
                    self.states.finish_loading(model, *window);
                    self.update_description();
                    // Requests that wait elsewhere can use this server now.
                    client.changes.notify();
                }
                let mut response = self.success(response);
                if request.continues.is_some() {
                    self.describe_rest(&mut response);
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
            Ok(response) => self.read_error(client, response).boxed().await,
            Err((ending, reason)) => (ending, Response::default(), reason),
        };
        let verdict = Verdict::of(&ending, request, is_listed, now.elapsed());
        self.counters.count(verdict.outcome);
        end_run(run, headers, &ending, &verdict, &reason);
        open.failed(&verdict, &reason);
        let now = match verdict.now {
            Now::Deliver => return Ok(response),
            // The server is the reason.
            Now::OneMore if has_failed => Now::Next,
            now => now,
        };
        let may_be_at_fault = matches!(
            ending,
            Ending::Broken
                | Ending::Aborted
                | Ending::Answer(StatusCode::INTERNAL_SERVER_ERROR, ..)
        );
        Err(NoAnswer {
            now,
            response,
            reason,
            may_be_at_fault,
        })
    }

    /// Sends a request, so that a stream reports its tokens if the server can do that.
    pub(crate) async fn exchange(
        &self,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
    ) -> Result<Response, (Ending, String)> {
        let send = |request: &ModelRequest| {
            let may_run_twice = !request.has_acting_tools;
            client.send(self.request(request, headers), may_run_twice)
        };
        let Some(asking) = asking_for_usage(request) else {
            return send(request).await;
        };
        let knows_option = self.knows_usage_option.get();
        if knows_option == Some(&false) {
            return send(&without_option(request)).await;
        }
        let mut sent = send(&asking.request).await;
        let status = sent.as_ref().map(|response| response.status().as_u16());
        if matches!(status, Ok(400 | 422)) && knows_option.is_none() {
            // Either the request is wrong, or the server does not know the option.
            let sent = send(&without_option(request)).await;
            if let Ok(response) = &sent
                && response.status().is_success()
            {
                self.knows_usage_option.get_or_init(|| false);
            }
            return sent;
        }
        if let Ok(response) = &mut sent
            && response.status().is_success()
        {
            self.knows_usage_option.get_or_init(|| true);
            if asking.is_unwanted {
                response.extensions_mut().insert(UnwantedUsage);
            }
        }
        sent
    }

    /// The answer in place of a server that wants no requests for the time that is `left`.
    fn excluded(&self, api: ModelApi, cause: Cause, left: Duration) -> NoAnswer {
        if cause == Cause::RateLimited {
            let message = format!("the rate limit of provider {} is reached", self.name());
            return NoAnswer::too_many(api, &message, left);
        }
        let seconds = left.as_secs() + 1;
        let reason = format!("accepts no requests for another {seconds} s");
        NoAnswer::without_response(Now::Next, reason)
    }
}

/// The body of an answer. It counts as in flight until it is dropped. It breaks off if there is no use in waiting for the rest: the server
/// is [down](Provider::wait_until_down), or this node stops to run models.
struct AnswerBody {
    body: Body,
    reader: AnswerReader,
    status: AnswerStatus,
    /// `None` when this node has stopped to run models.
    open: Option<OpenRequest>,
    /// How long each pause may last.
    limit: Duration,
    /// The address of this machine that the connection uses.
    local: LocalAddress,
    /// When the present pause began.
    paused: Option<Instant>,
    /// Rings when the present pause is no longer short, or earlier. Most answers arrive in one piece and need none.
    alarm: Option<Pin<Box<Sleep>>>,
    /// Ends with the reason when the server is given up during a long pause.
    long_pause: Option<BoxFuture<'static, String>>,
    /// Ends with the reason when this node stops to run models.
    halted: BoxFuture<'static, String>,
    _in_flight: RequestGuard,
    _slot: Option<Permit>,
}

impl AnswerBody {
    fn around(
        mut response: Response,
        text: Option<TextAnswer>,
        client: &ProviderClient,
        mut open: OpenRequest,
        in_flight: RequestGuard,
        slot: Option<Permit>,
    ) -> Response {
        let (local, halt) = (response.extensions().get().cloned(), client.halt.clone());
        let mut reader = AnswerReader::new(response.headers(), text);
        let status = AnswerStatus::default();
        response.extensions_mut().insert(status.clone());
        // Nobody reads an empty body.
        if response.body().is_end_stream() {
            reader.end();
            open.record(reader.outcome());
            status.update(&reader);
        }
        response.map(|body| {
            Body::new(Self {
                body,
                reader,
                status,
                open: Some(open),
                limit: client.idle_timeout,
                local: local.unwrap_or_default(),
                paused: None,
                alarm: None,
                long_pause: None,
                halted: Box::pin(async move { halt.begun().await }),
                _in_flight: in_flight,
                _slot: slot,
            })
        })
    }
}

/// Waits during the pause of an answer that began at `start` until its server is given up, and returns why.
fn give_up(
    open: &OpenRequest,
    limit: Duration,
    local: LocalAddress,
    start: Instant,
) -> BoxFuture<'static, String> {
    let (provider, wanted) = (Arc::clone(&open.provider), Arc::clone(&open.wanted));
    let (rest, has_other_server) = (open.rest.clone(), Arc::clone(&open.has_other_server));
    Box::pin(async move {
        let can_move = || {
            rest.as_ref()
                .is_some_and(|rest| has_other_server(provider.name(), rest))
        };
        tokio::select! {
            biased;
            reason = overdue(limit, &local, start) => {
                let uri = provider.uri("/v1", None);
                let server = uri.authority().map_or("", |server| server.as_str());
                log::warn!("a response of {server} was cut off: {reason}");
                reason
            }
            reason = provider.wait_until_down(&wanted, start, can_move) => reason.to_owned(),
        }
    })
}

/// Waits until a pause has lasted too long, or this machine has lost the address that the connection uses. Returns which.
async fn overdue(limit: Duration, local: &LocalAddress, start: Instant) -> String {
    let mut left = limit.saturating_sub(start.elapsed());
    while !left.is_zero() {
        sleep(left.min(CHECK_INTERVAL)).await;
        if local.is_lost() {
            return "this machine is in another network now".to_owned();
        }
        left = limit.saturating_sub(start.elapsed());
    }
    format!("no data for {limit:?} (spec.limits.inference_idle_timeout)")
}

/// Ready from `due` on, which never becomes earlier. The alarm is set again only after it has rung.
fn poll_until(
    alarm: &mut Option<Pin<Box<Sleep>>>,
    due: Instant,
    context: &mut Context<'_>,
) -> Poll<()> {
    let alarm = alarm.get_or_insert_with(|| Box::pin(sleep_until(due)));
    loop {
        ready!(alarm.as_mut().poll(context));
        if alarm.deadline() >= due {
            return Poll::Ready(());
        }
        alarm.as_mut().reset(due);
    }
}

impl hyper::body::Body for AnswerBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        let frame = Pin::new(&mut this.body).poll_frame(context);
        let Some(open) = &mut this.open else {
            return frame;
        };
        let frame = match frame {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                if let Poll::Ready(reason) = this.halted.as_mut().poll(context) {
                    // The model server notices at once that nobody waits for the rest.
                    (this.body, this.open) = (empty(), None);
                    let error = Err(reason.into());
                    this.reader.read_frame(Some(&error), true);
                    this.status.update(&this.reader);
                    return Poll::Ready(Some(error));
                }
                let start = *this.paused.get_or_insert_with(|| {
                    open.progress.iter().for_each(ProgressReporter::awaits);
                    Instant::now()
                });
                let due = start + SHORT_PAUSE.min(this.limit);
                ready!(poll_until(&mut this.alarm, due, context));
                let pause = this
                    .long_pause
                    .get_or_insert_with(|| give_up(open, this.limit, this.local.clone(), start));
                let reason = ready!(pause.as_mut().poll(context));
                Some(Err(reason.into()))
            }
        };
        (this.paused, this.long_pause) = (None, None);
        let had_failed = this.reader.outcome().is_failure();
        let is_output = this
            .reader
            .read_frame(frame.as_ref(), this.body.is_end_stream());
        if let Some(Ok(frame)) = &frame
            && let Some(part) = frame.data_ref()
        {
            open.received(part, is_output);
        }
        if !had_failed {
            open.record(this.reader.outcome());
            this.status.update(&this.reader);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn the_alarm_of_an_earlier_pause_does_not_end_a_later_one() {
        let (mut alarm, start) = (None, Instant::now());
        let first = poll_fn(|context| poll_until(&mut alarm, start + SHORT_PAUSE, context));
        assert!(timeout(SHORT_PAUSE / 2, first).await.is_err());
        let due = Instant::now() + SHORT_PAUSE;
        poll_fn(|context| poll_until(&mut alarm, due, context)).await;
        assert_eq!(Instant::now(), due);
    }
}
