//! Answers outlive their server: if a streamed answer breaks off, another server continues the text, and the client gets one answer. If
//! none can, an event tells the client why.

mod continuing_request;
mod history;
mod media;
mod search;
mod sent_answer;

use crate::formats::answer::events::body_of;
use crate::formats::request::token_limits::lowest_limit;
use crate::service::call::ModelCall;
use crate::{ModelRequest, Models};
use astromesh_core::api::AttemptOutcome;
use astromesh_core::api::{CONTINUES_HEADER, TOKENS_BEFORE_HEADER};
use astromesh_core::http::cut_off::CutOff;
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::{Body, BoxError};
use astromesh_core::json_object::JsonObject;
use astromesh_core::model_api::SentText;
use astromesh_core::model_api::answer_outcome::{AnswerOutcome, Objection};
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_core::model_api::server_error::ErrorSubject;
use astromesh_router::{
    BudgetExemption, LostNode, Routed, RunFailure, StreamBreak, StreamWatch, log_decision,
};
use futures_util::stream;
use history::Failovers;
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_LENGTH, HeaderMap};
use search::source;
use sent_answer::{Passed, SentAnswer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Proxies and hosted services end a silent stream after this time or later. nginx does that after 60 s by default.
const PROXY_TIMEOUT: Duration = Duration::from_secs(30);

/// Why an answer cannot go on whose request was dropped.
const NO_MEMORY: &str = "this node had no memory to keep the request (limits.all_bodies_bytes)";

/// Why a stream without text does not begin again.
const TIMED_OUT: &str = "a request is not repeated after a timeout or a long silence";

/// How often an answer goes on after the context of its server was full. After one overflow, a node makes its requests wait for room.
const MAX_OVERFLOWS: usize = 8;

/// Lets another server finish a streamed answer if this one breaks off.
pub(crate) fn continued(response: Response, call: Arc<ModelCall>) -> Response {
    if !is_stream(response.headers()) {
        // Some servers answer in one piece although the client wants a stream.
        return response;
    }
    match call.request.text_answer() {
        Some(text) => with_continuation(response, SentAnswer::new(text), call),
        None => media::with_restart(response, call),
    }
}

/// For a client that asks again from the beginning, such as a batch: the stream of a silent node breaks off if another one can run it.
pub(crate) fn restartable(mut response: Response, call: Arc<ModelCall>) -> Response {
    if !is_stream(response.headers()) {
        return response;
    }
    let watch = StreamWatch::of(&response);
    let status = AnswerStatus::follow(&mut response, call.request.text_answer());
    response.map(|body| {
        body_of(stream::unfold(
            (body, watch, status, call),
            async |(mut body, watch, status, call)| {
                let frame = watch
                    .next_frame(&mut body, |silent| call.can_move(&call.request, silent))
                    .await?;
                // The reader does not see the error of the watch.
                if let Err(error) = &frame
                    && status.outcome() == AnswerOutcome::Abandoned
                {
                    status.set(false, &AnswerOutcome::CutOff(error.to_string()));
                }
                Some((frame, (body, watch, status, call)))
            },
        ))
    })
}

/// The rest of an answer that broke off with its node. `None` if no server can continue it.
pub(crate) async fn rest_of(text: SentText, call: &Arc<ModelCall>) -> Option<Response> {
    let mut sent = SentAnswer::with_text(call.request.api, text.0.clone());
    let request = continuing_request::request(&call.request, &sent).ok()?;
    sent.limit = token_limit(&call.request);
    let mut exemption = BudgetExemption::default();
    call.ledger.record(RunFailure::Crash);
    let response = call
        .ask_for_rest(
            &request,
            call.search_timeout(&request),
            None,
            &mut exemption,
        )
        .await
        .ok()?
        .response;
    begin_rest(&mut sent, response.headers());
    let mut response = with_continuation(response, sent, Arc::clone(call));
    response.extensions_mut().insert(text);
    Some(response)
}

fn with_continuation(mut response: Response, sent: SentAnswer, call: Arc<ModelCall>) -> Response {
    let text = call.request.text_answer();
    let of_server = AnswerStatus::follow(&mut response, text);
    let of_client = AnswerStatus::default();
    response.extensions_mut().insert(of_client.clone());
    let source = source(response.headers());
    let watch = StreamWatch::of(&response);
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    let answer = Box::new(ContinuedAnswer {
        body,
        watch,
        text,
        of_server,
        of_client,
        is_closed: false,
        reached_limit: None,
        has_timed_out: false,
        silent_since: Instant::now(),
        source,
        failovers: Failovers::new(sent.tokens),
        sent,
        models: Arc::clone(&call.models),
        call: call.models.context.bodies.has_room().then_some(call),
        is_at_seam: false,
        exemption: BudgetExemption::default(),
        ending: None,
        is_over: false,
    });
    let frames = stream::unfold(answer, async |mut answer| {
        let frame = answer.next().await?;
        Some((frame, answer))
    });
    Response::from_parts(head, body_of(frames))
}

fn token_limit(request: &ModelRequest) -> Option<usize> {
    lowest_limit(&JsonObject::parse_deep(&request.body).ok()?)
}

/// The answer goes on with a response that has these headers.
fn begin_rest(sent: &mut SentAnswer, headers: &HeaderMap) {
    let tokens = headers.get(TOKENS_BEFORE_HEADER);
    let tokens = tokens.and_then(|tokens| tokens.to_str().ok()?.parse().ok());
    sent.begin_rest(headers.contains_key(CONTINUES_HEADER), tokens);
}

/// Whether a stream that fails with this `frame` after a `silence` may have reached a time limit. Another node or a proxy only closes
/// the connection at its limit, so the silence has to tell. The network can make it look a little shorter here.
fn is_timeout(
    frame: Option<&Result<Frame<Bytes>, BoxError>>,
    silence: Duration,
    models: &Models,
) -> bool {
    let error = frame.and_then(|frame| frame.as_ref().err());
    match error.and_then(|error| error.downcast_ref::<CutOff>()) {
        Some(CutOff::Limit(_)) => true,
        Some(CutOff::SilentNode) => false,
        None => {
            let limit = PROXY_TIMEOUT.min(models.context.settings.limits.inference_idle_timeout);
            silence >= limit - limit / 10
        }
    }
}

/// An answer on its way to the client, from one server after the other.
struct ContinuedAnswer {
    body: Body,
    watch: StreamWatch,
    text: Option<TextAnswer>,
    /// The status of the current server's stream.
    of_server: AnswerStatus,
    /// The status of the whole answer, as the client gets it.
    of_client: AnswerStatus,
    is_closed: bool,
    /// Describes the timeout at which this node has cut the current stream off, if it has.
    reached_limit: Option<String>,
    /// Whether a failure of the current stream with its latest frame counts as a timeout.
    has_timed_out: bool,
    /// When the current stream began, or sent its latest frame. Keep-alives before its first output do not count.
    silent_since: Instant,
    source: String,
    sent: SentAnswer,
    models: Arc<Models>,
    /// `None` if other requests need the memory of its body. The answer cannot go on then, but its end is still checked.
    call: Option<Arc<ModelCall>>,
    /// Whether the next events are the first ones of another server.
    is_at_seam: bool,
    failovers: Failovers,
    exemption: BudgetExemption,
    /// How the stream of the last server ended, if another one is to go on.
    ending: Option<Ending>,
    is_over: bool,
}

/// How a stream ended before its answer was complete.
enum Ending {
    /// The connection broke, or the server closed the stream. Without chunks, HTTP cannot tell one from the other.
    Broken,
    /// The server reported a failure with these events.
    Failed(Bytes),
}

impl ModelCall {
    /// Records that the answer of `source` moves after this `outcome`. Returns its node, if that may be dead.
    fn record_break(
        &self,
        source: &str,
        tokens: usize,
        outcome: &AnswerOutcome,
        watch: &StreamWatch,
    ) -> Option<LostNode> {
        log::warn!("an answer of {source} broke off after {tokens} tokens: asking for the rest");
        log_decision(
            &self.head.headers,
            format_args!("moves from {source} after {tokens} tokens"),
        );
        // A node that has reported the failure is alive.
        let is_cut_off = matches!(outcome, AnswerOutcome::CutOff(_) | AnswerOutcome::Abandoned);
        if let Some(recorder) = self.recorder() {
            recorder.begin_failover(
                tokens,
                if is_cut_off {
                    &AttemptOutcome::BrokeOff
                } else {
                    &AttemptOutcome::ErrorEvent
                },
            );
        }
        watch.lost_node().filter(|_| is_cut_off)
    }

    /// Enters in the ledger that a stream has failed with this `outcome` after so many `tokens`.
    fn count_break(&self, tokens: usize, outcome: &AnswerOutcome, watch: &StreamWatch) {
        if let Some(LostNode::Silent(node)) = watch.lost_node() {
            return self.ledger.record_silence(&node);
        }
        self.ledger.record_break(match outcome {
            AnswerOutcome::Refused(_) if tokens == 0 => StreamBreak::Refusal,
            AnswerOutcome::Failed(_) if outcome.subject() != Some(ErrorSubject::DeadGpu) => {
                StreamBreak::ErrorEvent
            }
            _ => StreamBreak::Crash,
        });
    }
}

impl ContinuedAnswer {
    /// The next frame for the client.
    async fn next(&mut self) -> Option<Result<Frame<Bytes>, BoxError>> {
        while !self.is_over {
            if let Some(ending) = self.ending.take() {
                if self.is_refusal_final() {
                    return self.lose(ending, "its server has refused it");
                }
                if self.sent.is_finished_with(&[]) {
                    return match ending {
                        Ending::Broken => self.finish(),
                        // The exception of a guardrail looks like any other failure.
                        Ending::Failed(_) => self.lose(ending, "an error has followed its end"),
                    };
                }
                // Few answers get here, and the others need no memory for this.
                match Box::pin(self.rest()).await {
                    Ok(routed) => self.go_on(routed),
                    Err(reason) => return self.lose(ending, &reason),
                }
            }
            let frame = self.next_of_server().await;
            let outcome = self.of_server.outcome();
            if !outcome.is_failure() {
                self.of_client.set(self.of_server.has_output(), &outcome);
            }
            let data = match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Some(Ok(trailers)),
                },
                end if outcome == AnswerOutcome::Complete && !self.sent.lacks_choice() => {
                    if end.is_some() {
                        return self.finish();
                    }
                    self.is_over = true;
                    return None;
                }
                _ => {
                    self.ending = Some(Ending::Broken);
                    continue;
                }
            };
            let events = match self.sent.take(data, &outcome) {
                Passed::Events(events) if self.is_at_seam && !events.is_empty() => {
                    self.is_at_seam = false;
                    SentAnswer::mark(&events, &self.source)
                }
                Passed::Events(events) => events,
                Passed::Failure(events) => {
                    self.ending = Some(Ending::Failed(events));
                    continue;
                }
                Passed::Refusal { events, error } => {
                    self.ending = Some(Ending::Failed(error));
                    events
                }
                Passed::Stopped(events) => {
                    self.ending = Some(Ending::Broken);
                    events
                }
                Passed::Repetition => {
                    let reason = format!("{} began it anew instead of continuing it", self.source);
                    return self.lose(Ending::Broken, &reason);
                }
            };
            if !events.is_empty() {
                return Some(Ok(Frame::data(events)));
            }
        }
        None
    }

    /// The next frame of the present server, with a last event that lacks its line break.
    async fn next_of_server(&mut self) -> Option<Result<Frame<Bytes>, BoxError>> {
        if self.is_closed {
            return None;
        }
        let can_move = |silent: &_| {
            let Some(call) = &self.call else {
                return false;
            };
            self.sent.read();
            (self.failovers.has_advanced(self.sent.tokens) || !call.ledger.is_last_run())
                && continuing_request::request(&call.request, &self.sent)
                    .is_ok_and(|rest| call.can_move(&rest, silent))
        };
        let frame = self.watch.next_frame(&mut self.body, can_move).await;
        self.is_closed = frame.is_none();
        let now = Instant::now();
        self.has_timed_out = is_timeout(frame.as_ref(), now - self.silent_since, &self.models);
        if self.of_server.has_output() {
            self.silent_since = now;
        }
        if let Some(Err(error)) = &frame
            && let Some(CutOff::Limit(limit)) = error.downcast_ref()
        {
            self.reached_limit = Some(limit.clone());
        }
        frame.or_else(|| Some(Ok(Frame::data(self.sent.end_of_last_event()?))))
    }

    /// Whether the present server has blocked the request, or objects to the content after its model has worked, which it may have done in
    /// silence. Another server would hide that verdict. Any other refusal before the work may only mean a missing ability.
    fn is_refusal_final(&mut self) -> bool {
        self.sent.read();
        let has_worked = self.sent.tokens > 0 || !self.sent.can_restart() || self.has_timed_out;
        let outcome = self.of_server.outcome();
        outcome.subject() == Some(ErrorSubject::Blocked)
            || has_worked && outcome.objection() == Some(Objection::Content)
    }

    /// Whether the present server has ended the answer only because its context is full, although the prompt fits into it.
    fn has_overflowed(&self) -> bool {
        let outcome = self.of_server.outcome();
        // llama.cpp takes the blame with a 500. LM Studio has the same words, without a status, also for a prompt that is too long.
        let is_own_fault = outcome
            .reported_error()
            .is_some_and(|(_, error)| error["code"] == 500);
        let does_prompt_fit = is_own_fault || self.of_server.has_output();
        self.failovers.overflows < MAX_OVERFLOWS && outcome.is_context_full() && does_prompt_fit
    }

    /// Asks another server for the rest, unless the answer cannot go on. An error says why there is none.
    async fn rest(&mut self) -> Result<Routed, String> {
        self.sent.read();
        let (source, tokens) = (&self.source, self.sent.tokens);
        let call = self.call.as_ref().ok_or(NO_MEMORY)?;
        let outcome = self.of_server.outcome();
        let mut request = continuing_request::request(&call.request, &self.sent)?;
        request.was_refused = matches!(outcome, AnswerOutcome::Refused(_));
        if tokens == 0 && request.was_refused {
            // Its server has not run it.
            request.is_restart = false;
        }
        // The model may be thinking in silence. It would be paid for twice, and the client would wait twice.
        if self.has_timed_out && call.is_plain_retry(&request) {
            return Err(TIMED_OUT.to_owned());
        }
        // A request that fills the context by itself would do so in each run.
        if self.failovers.overflows > 0 && call.is_plain_retry(&request) {
            return Err("it has begun again once already".to_owned());
        }
        let has_overflowed = self.has_overflowed();
        let is_silent = matches!(self.watch.lost_node(), Some(LostNode::Silent(_)));
        let is_repeated = !has_overflowed && !is_silent && self.failovers.repeats_break(source);
        let has_advanced = self.failovers.has_advanced(tokens);
        if has_advanced && !is_repeated {
            call.ledger.record_progress();
        }
        if !has_overflowed {
            call.count_break(tokens, &outcome, &self.watch);
        }
        self.sent.limit = token_limit(&call.request);
        // The client can act on a refusal, so only a server that is ready now gets the request.
        let search_timeout = if outcome.objection().is_some() && !has_overflowed {
            Duration::ZERO
        } else {
            call.search_timeout(&request)
        };
        let lost = call.record_break(source, tokens, &outcome, &self.watch);
        let (body, exemption) = (&mut self.body, &mut self.exemption);
        let rest = call
            .replace(body, &request, search_timeout, lost, exemption)
            .await;
        if rest.is_err() && has_advanced && is_repeated {
            return Err("the same server broke it off twice".to_owned());
        }
        rest
    }

    /// Ends an answer whose stream has broken off after the reason of the end.
    fn finish(&mut self) -> Option<Result<Frame<Bytes>, BoxError>> {
        self.is_over = true;
        self.of_client
            .set(self.of_server.has_output(), &AnswerOutcome::Complete);
        let events = self.sent.last_events();
        (!events.is_empty()).then(|| Ok(Frame::data(events)))
    }

    /// Ends the answer, which nobody continues. An event tells the client why.
    fn lose(&mut self, ending: Ending, reason: &str) -> Option<Result<Frame<Bytes>, BoxError>> {
        self.is_over = true;
        let (source, tokens) = (&self.source, self.sent.tokens);
        let limit = self.reached_limit.take();
        let (events, outcome) = match ending {
            Ending::Failed(mut events) => {
                let outcome = self.of_server.outcome();
                if let Some((_, error)) = outcome.reported_error() {
                    events = self.sent.end_of_failure(events, error);
                }
                (events, outcome)
            }
            Ending::Broken => {
                let message = match &limit {
                    Some(limit) => format!(
                        "this answer of {source} has reached a limit: {limit}; no other server can finish it: {reason}"
                    ),
                    None => format!(
                        "{source} broke off this answer, and no other server can finish it: {reason}; try again"
                    ),
                };
                (
                    self.sent.error_event(&message),
                    AnswerOutcome::Failed(message.into()),
                )
            }
        };
        self.of_client.set(self.of_server.has_output(), &outcome);
        log::warn!("an answer of {source} is lost after {tokens} tokens: {reason}");
        if let Some(call) = &self.call {
            log_decision(&call.head.headers, format_args!("is given up: {reason}"));
        }
        if outcome.is_server_fault() {
            self.models
                .continued
                .add_lost(source, limit.as_deref().unwrap_or(reason));
        }
        let held = self.sent.take_held();
        let events = [held.as_bytes(), &events].concat();
        Some(Ok(Frame::data(events.into())))
    }

    /// Takes over what another server answers.
    fn go_on(&mut self, routed: Routed) {
        let mut response = routed.response;
        let source = source(response.headers());
        log::info!("the answer of {} goes on at {source}", self.source);
        self.models.continued.add(&self.source, &source);
        self.source = source;
        begin_rest(&mut self.sent, response.headers());
        self.failovers
            .go_on(self.sent.tokens, self.has_overflowed());
        (self.reached_limit, self.has_timed_out) = (None, false);
        self.silent_since = Instant::now();
        self.of_server = AnswerStatus::follow(&mut response, self.text);
        self.is_at_seam = true;
        self.watch = StreamWatch::of(&response);
        (self.body, self.is_closed) = (response.into_body(), false);
    }
}
