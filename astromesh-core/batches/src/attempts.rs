//! Sends one request to a model until it has a result, and decides what each response means.
//!
//! It asks for a stream. A whole answer must be complete within the timeout for its first byte, and a stream may go on for as long as
//! tokens come.

use crate::RunRequest;
use crate::event_log::{EventLog, NoResponse};
use crate::throttle::Throttle;
use astromesh_core::api::{PROVIDER_HEADER, SERVER_ERROR_HEADER};
use astromesh_core::http::response::{Response, is_event_stream};
use astromesh_core::http::{Body, chain, full, read_bounded};
use astromesh_core::json_object::{JsonObject, raw};
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::batch_file::BodyFields;
use astromesh_core::model_api::server_error::{self, ServerError};
use astromesh_core::text::excerpt;
use astromesh_core::text::text_file::plain_json;
use astromesh_models::{StreamError, WholeAnswer};
use astromesh_router::{RunFailure, RunLedger};
use hyper::body::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{HeaderMap, Request, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest answer.
const MAX_ANSWER_BYTES: usize = 32 * 1_024 * 1_024;

/// After so many server errors or broken connections, a request has failed. All attempts but the first run alone.
const MAX_FAILURES: usize = 2;

/// The same for the errors of a proxy whose server passes its health check. Most of these are not about the request.
const MAX_PROXY_ERRORS: usize = 5;

/// After so many timeouts while it ran alone, a request has failed. Each attempt may cost money.
const MAX_TIMEOUTS: usize = 2;

/// How long a request waits for a server: as long as OpenAI's batches take at most.
const RETRY_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The status and the body of a response, or why there is none.
pub(crate) type Outcome = Result<(u16, Box<RawValue>), String>;

/// A request, and what is needed to send it.
pub(crate) struct Attempts<'a> {
    pub(crate) request: Request<Bytes>,
    /// The throttle of its model.
    pub(crate) throttle: &'a Throttle,
    /// Gets the events if the client wants a stream.
    pub(crate) log: Option<&'a EventLog>,
    /// After such a silence, a node gives up a stream.
    pub(crate) idle_timeout: Duration,
    pub(crate) run: &'a RunRequest,
}

/// The pauses between the attempts at one request.
#[derive(Debug)]
pub(crate) struct Backoff {
    start: Instant,
    next: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            next: FIRST_PAUSE,
        }
    }
}

impl Backoff {
    /// Whether the request has waited long enough.
    pub(crate) fn is_over(&self) -> bool {
        self.start.elapsed() > RETRY_TIMEOUT
    }

    /// The pause after a response with these headers.
    pub(crate) fn pause(&mut self, headers: &HeaderMap) -> Duration {
        let pause = retry_after(headers).unwrap_or(self.next);
        self.next = (self.next * 2).min(LONGEST_PAUSE);
        pause.min(LONGEST_PAUSE)
    }
}

/// What a response means for its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Final,
    /// The server may have failed because of this request.
    Failed,
    /// A proxy has failed it, although earlier requests worked. llama-swap answers so if the request crashes its server.
    ProxyError,
    /// The answer has not begun in time. The request may have waited in the server's queue.
    TimedOut,
    /// The server has sent a stream that cannot be assembled.
    NoStream,
    /// No server can take it now.
    Delayed,
}

impl Verdict {
    fn of_model(status: u16, headers: &HeaderMap, failure: Option<RunFailure>) -> Self {
        let has_crashed = failure == Some(RunFailure::Crash);
        let has = |name| headers.contains_key(name);
        match status {
            // The server says it. Otherwise no server has the model now, and it was there when the batch began.
            404 if has(PROVIDER_HEADER) => Self::Final,
            503 if has_crashed || has(SERVER_ERROR_HEADER) => Self::Failed,
            503 if failure.is_some() => Self::ProxyError,
            404 | 408 | 409 | 425 | 429 | 503 => Self::Delayed,
            504 => Self::TimedOut,
            500.. => Self::Failed,
            _ => Self::Final,
        }
    }
}

impl Attempts<'_> {
    /// Sends the request until it has a result. `None` if no server that this node may use has its model, and `is_for_other_machine` is true.
    pub(crate) async fn run(&self, is_for_other_machine: impl Fn() -> bool) -> Option<Outcome> {
        let mut backoff = Backoff::default();
        let (mut failures, mut timeouts, mut is_suspect) = (0, 0, false);
        let body = self.request.body();
        let fields = BodyFields::of(body);
        let may_run_twice = !fields.has_acting_tools();
        let api = self.api().filter(|_| self.log.is_none());
        let mut streamed = api.and_then(|api| streamed_request(api, body));
        // A long stream with alternatives for each token has too many values to be assembled, so
        // the request would run again. It is streamed only if the whole answer does not arrive.
        let mut after_failure = None;
        if fields.wants_logprobs() && has_top_logprobs(body) {
            after_failure = streamed.take();
        }
        let (mut has_crashed, mut proxy_errors) = (false, 0);
        loop {
            let turn = self.throttle.turn(is_suspect).await;
            let sent = streamed.as_ref().unwrap_or(body).clone();
            let (response, failure) = self.send(sent, has_crashed).await;
            has_crashed |= failure == Some(RunFailure::Crash);
            let pause = backoff.pause(response.headers());
            let (verdict, outcome) = self.read(response, failure).await;
            let needs_whole = verdict == Verdict::NoStream || refuses_stream(&outcome);
            if needs_whole && (may_run_twice || outcome.is_ok()) && streamed.take().is_some() {
                continue;
            }
            let is_final = match verdict {
                Verdict::Final => {
                    turn.answered();
                    true
                }
                Verdict::Failed | Verdict::NoStream => {
                    failures += 1;
                    let is_final = failures >= MAX_FAILURES || !may_run_twice;
                    if is_final {
                        turn.failed();
                    }
                    is_final
                }
                Verdict::TimedOut => {
                    timeouts += usize::from(turn.is_alone());
                    // A request that timed out alone says nothing about the queue.
                    if !is_suspect {
                        turn.timed_out();
                    }
                    timeouts >= MAX_TIMEOUTS || !may_run_twice
                }
                Verdict::Delayed if proxy_errors < MAX_FAILURES => false,
                // Its own errors look like an outage once no other requests are answered between them.
                Verdict::Delayed | Verdict::ProxyError => {
                    proxy_errors += 1;
                    proxy_errors >= MAX_PROXY_ERRORS
                }
            };
            if is_final || backoff.is_over() {
                return Some(outcome);
            }
            if matches!(outcome, Ok((404, _))) && is_for_other_machine() {
                return None;
            }
            // A proxy can end a silent connection in many ways, and only some look like a timeout.
            let is_refused = matches!(outcome, Ok((400..=499, _)));
            if !is_refused && after_failure.is_some() {
                streamed = after_failure.take();
            }
            drop(turn);
            is_suspect |= verdict != Verdict::Delayed;
            sleep(pause).await;
        }
    }

    fn api(&self) -> Option<ModelApi> {
        ModelApi::at(self.request.uri().path())
    }

    /// Sends the request once with this `body`. Also returns whether a server has crashed with it, or has only failed it.
    async fn send(&self, body: Bytes, has_crashed: bool) -> (Response, Option<RunFailure>) {
        let ledger = RunLedger::default();
        if has_crashed {
            // This attempt runs alone, so one more crash shows that the request is the cause.
            ledger.record(RunFailure::Crash);
        }
        let mut request = self.request.clone().map(|_| full(body));
        request.extensions_mut().insert(ledger.clone());
        let response = (self.run)(request).await;
        let earlier = u8::from(has_crashed);
        if ledger.crashes() > earlier {
            return (response, Some(RunFailure::Crash));
        }
        let has_failed = ledger.failures() > earlier;
        (response, has_failed.then_some(RunFailure::Error))
    }

    /// `failure` is the worst one at a server during this attempt.
    async fn read(&self, response: Response, failure: Option<RunFailure>) -> (Verdict, Outcome) {
        let (head, body) = response.into_parts();
        let (status, start) = (head.status.as_u16(), Instant::now());
        let judge = |status| Verdict::of_model(status, &head.headers, failure);
        let reported = |status: StatusCode, error: &Value| -> (Verdict, Outcome) {
            let status = status.as_u16();
            (judge(status), Ok((status, raw(&json!({ "error": error })))))
        };
        let is_stream = head.status.is_success() && is_event_stream(&head.headers);
        let body = match (self.api().filter(|_| is_stream), self.log) {
            (Some(_), Some(log)) => {
                let answer = log
                    .read(Response::from_parts(head.clone(), body), MAX_ANSWER_BYTES)
                    .await;
                match answer {
                    Ok(answer) => Ok(raw(&answer)),
                    Err(NoResponse::Refused(status, error)) => {
                        let (_, outcome) = reported(status, &error);
                        return (Verdict::Final, outcome);
                    }
                    Err(NoResponse::BrokenOff) => Err("the answer has broken off".to_owned()),
                }
            }
            (Some(api), None) => match WholeAnswer::read(
                api,
                Response::from_parts(head.clone(), body),
                MAX_ANSWER_BYTES,
                |_| (),
            )
            .await
            {
                Ok(answer) if answer.has_all_fields => Ok(raw(&answer.body)),
                Ok(_) => {
                    let reason = "the answer ends without a finish_reason".to_owned();
                    return (Verdict::NoStream, Err(reason));
                }
                Err(StreamError::Incomplete(outcome)) => {
                    if let Some((status, error)) = outcome.reported_error() {
                        return reported(status, error);
                    }
                    Err(outcome.to_string())
                }
                Err(error @ StreamError::Unreadable(_)) => {
                    return (Verdict::NoStream, Err(error.to_string()));
                }
                // Some servers send the headers at once, and then queue the request.
                Err(StreamError::Silent(reason)) if start.elapsed() >= self.idle_timeout => {
                    return (Verdict::TimedOut, Err(reason));
                }
                Err(error) => Err(error.to_string()),
            },
            (None, _)
                if head.status.is_success() && head.headers.contains_key(SERVER_ERROR_HEADER) =>
            {
                Err("the server has not finished its answer".to_owned())
            }
            (None, _) if head.status.is_success() => {
                read_json(body).await.and_then(without_failure)
            }
            (None, _) => read_json(body).await,
        };
        match (judge(status), body) {
            (Verdict::Final, Err(reason)) if head.status.is_success() => {
                (Verdict::Failed, Err(reason))
            }
            // Nobody waits for it, so it has time until the account has credit again.
            (Verdict::Final, Ok(body)) if lacks_credit(head.status, &body) => {
                (Verdict::Delayed, Ok((status, body)))
            }
            (verdict, body) => (verdict, body.map(|body| (status, body))),
        }
    }
}

fn lacks_credit(status: StatusCode, body: &RawValue) -> bool {
    status.is_client_error()
        && ServerError::of_response(status, body.get().as_bytes()).lacks_credit()
}

/// Whether the answer has an object for each alternative of each token.
fn has_top_logprobs(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Fields {
        top_logprobs: u32,
    }
    serde_json::from_slice::<Fields>(body).is_ok_and(|fields| fields.top_logprobs > 0)
}

/// The same request for a stream. `None` if the API has no streams.
fn streamed_request(api: ModelApi, body: &[u8]) -> Option<Bytes> {
    let mut body = JsonObject::parse(body).ok()?;
    match api {
        ModelApi::ChatCompletions | ModelApi::Completions => {
            body.set("stream_options", &json!({ "include_usage": true }));
        }
        ModelApi::Responses => {}
        _ => return None,
    }
    body.set("stream", &true);
    Some(serde_json::to_vec(&body).ok()?.into())
}

/// Returns a whole answer with a successful status, unless its body says that it has failed.
fn without_failure(answer: Box<RawValue>) -> Result<Box<RawValue>, String> {
    match AnswerOutcome::of_whole(answer.get().as_bytes(), None) {
        AnswerOutcome::Complete => Ok(answer),
        failure => Err(failure.to_string()),
    }
}

/// Reads the body of a response that is no stream.
pub(crate) async fn read_json(body: Body) -> Result<Box<RawValue>, String> {
    let body = read_bounded(body, MAX_ANSWER_BYTES).await;
    let body = plain_json(body.map_err(|error| chain(&error))?);
    // A limit on tokens can end an answer within a character.
    let text = String::from_utf8_lossy(&body);
    serde_json::from_str(&text).map_err(|_| format!("the answer is not JSON: {}", excerpt(&text)))
}

fn refuses_stream(outcome: &Outcome) -> bool {
    let Ok((status, body)) = outcome else {
        return false;
    };
    StatusCode::from_u16(*status)
        .is_ok_and(|status| server_error::refuses_stream(status, body.get().as_bytes()))
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds).max(FIRST_PAUSE))
}
