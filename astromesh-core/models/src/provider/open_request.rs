//! Sends a request to a server, and follows it until the answer has ended or is known not to come.

use super::Provider;
use crate::api_format::ApiFormat;
use crate::fit::history::{Cause, NewPause};
use crate::fit::names::NameMatch;
use crate::fit::verdict::{self, Ending, Now, Verdict};
use crate::provider::client::ProviderClient;
use crate::provider::replicas::end_run;
use crate::provider::slots::Places;
use crate::provider::stall::progress::ProgressReporter;
use crate::provider::stream_usage::{UnwantedUsage, asking_for_usage, without_option};
use crate::request::{ModelRequest, Wanted};
use astromesh_core::http::local_address::{CHECK_INTERVAL, LocalAddress};
use astromesh_core::http::response::{Response, retry_after};
use astromesh_core::http::{Body, BoxError, empty};
use astromesh_core::model_api::ModelApi;
use astromesh_telemetry::usage::ModelUse;
use futures_util::future::{BoxFuture, FutureExt};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use hyper::{HeaderMap, StatusCode};
use maia::selector::{Permit, Prompt, RequestGuard};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};

/// After such a time in a queue, there is less time left for the answer.
const LONG_WAIT: Duration = Duration::from_millis(100);

/// Shorter pauses in an answer are not watched. Watching the pause after each token would cost more than forwarding the token.
const SHORT_PAUSE: Duration = Duration::from_millis(100);

/// How long a request must have been open before a failed health check ends it.
const SILENCE: Duration = Duration::from_secs(1);

/// How long a server accepts no connections until an answer is given up that no other one could continue. When vLLM is stopped, it closes
/// its port, and waits until its clients close their connections.
const STOPPED_FOR: Duration = Duration::from_secs(5);

/// How long a server fails health checks or is stalled until such an answer is given up, although the server accepts connections. It may
/// only be slow.
const HANGS_FOR: Duration = Duration::from_secs(30);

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
    wanted: Arc<Wanted>,
    /// `None` if the server is not watched for stalls, or the answer has ended.
    progress: Option<ProgressReporter>,
    try_id: u64,
    start: Instant,
    is_over: bool,
}

impl OpenRequest {
    /// The answer has begun.
    fn answered(&mut self) {
        if !std::mem::replace(&mut self.is_over, true) {
            self.provider.answered(&self.wanted);
        }
    }

    /// The next part of the answer has come, or its end.
    fn received(&mut self, frame: Option<&Frame<Bytes>>, is_last: bool) {
        self.answered();
        if let (Some(progress), Some(data)) = (&self.progress, frame.and_then(Frame::data_ref)) {
            progress.received(data);
        }
        if let Some(progress) = self.progress.take_if(|_| is_last) {
            progress.finished();
        }
    }

    /// The answer has ended early. The next requests for the model go elsewhere first, by each API: the rest may be asked for by another.
    fn broke_off(&mut self) {
        (self.is_over, self.progress) = (true, None);
        let pause = NewPause::of_model(&self.wanted, Cause::Failure, verdict::FAILURE);
        self.provider.pause(pause, "broke off an answer".to_owned());
    }

    /// The model has not answered. If that is a failure, people are told the reason.
    fn failed(mut self, verdict: &Verdict, reason: &str) {
        self.is_over = true;
        let is_busy = || self.provider.history.has_answered_since(self.start);
        if let Some(pause) = &verdict.pause
            && !(verdict.now == Now::Late && is_busy())
        {
            let reason = if verdict.is_failure() { reason } else { "" };
            self.provider.pause(pause.clone(), reason.to_owned());
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if !self.is_over {
            let history = &self.provider.history;
            history.client_left(self.try_id, self.start, Instant::now());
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
    pub(crate) places: Option<Arc<Places>>,
    /// `None` if it has to wait for one.
    pub(crate) permit: Option<Permit>,
    /// Whether its prompt is hashed and remembered.
    pub(crate) remembers_prompt: bool,
    pub(crate) in_flight: RequestGuard,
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

    /// Waits until the server can run a request, which then begins. Short requests need no permit.
    ///
    /// # Errors
    /// If that takes longer than `patience`.
    async fn slot(
        &self,
        request: &ModelRequest,
        claim: &mut Claim,
        model_use: &mut ModelUse,
        patience: Duration,
    ) -> Result<Option<Permit>, NoAnswer> {
        let Some(places) = claim.places.take() else {
            model_use.begin(|_, _| ());
            return Ok(None);
        };
        let permit = match claim.permit.take() {
            Some(permit) => permit,
            None => {
                let permit = timeout(patience, places.limit.acquire(model_use.client.as_str()));
                let permit = permit.await.ok().and_then(Result::ok);
                permit.ok_or_else(|| self.too_busy(request.api, places.limit.retry_after()))?
            }
        };
        // A batch sends only as many requests as there are slots.
        let wants_more = permit.has_waited() || model_use.client.is_batch();
        let running = permit.running();
        model_use.begin(move |took, tokens| places.answered(running, wants_more, took, tokens));
        Ok(Some(permit))
    }

    /// Sends a request of a client with these headers as soon as the server has a place for it. Adds the time until then to `queued`, and
    /// returns the response for the client.
    pub(crate) async fn send(
        self: &Arc<Self>,
        client: &ProviderClient,
        request: &ModelRequest,
        headers: &HeaderMap,
        model_use: &mut ModelUse,
        queued: &mut Duration,
        mut claim: Claim,
    ) -> Result<Response, NoAnswer> {
        let start = Instant::now();
        let patience = client.queue_timeout(&model_use.client, *queued);
        let slot = self.slot(request, &mut claim, model_use, patience).await;
        let now = Instant::now();
        *queued += now - start;
        let slot = slot?;
        let late = (*queued >= LONG_WAIT).then(|| client.after(*queued));
        let client = late.as_ref().unwrap_or(client);
        let fit = self.fit(&request.wanted(), now);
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
        if let Some(reason) = self.stalls.reason_for(&wanted) {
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
        let open = OpenRequest {
            provider: Arc::clone(self),
            progress: self.follow_progress(request, &wanted, must_load),
            wanted,
            try_id,
            start: now,
            is_over: false,
        };
        let remembered = (claim.remembers_prompt)
            .then(|| request.any_prompt())
            .flatten()
            .map(|prompt| NewPrefixes::insert(self, prompt));
        let answer = async {
            match request.continues {
                Some(tokens) => {
                    let rest = self.exchange_rest(client, request, headers, tokens);
                    rest.boxed().await
                }
                None => self.exchange(client, request, headers).await,
            }
        };
        let answer = tokio::select! {
            biased;
            answer = answer => answer,
            // The request itself may be the reason, as if it had crashed the server.
            reason = self.stalls.wait_for_stall(&open.wanted, Duration::ZERO) => Err((Ending::Broken, reason)),
        };
        let (ending, response, reason) = match answer {
            Ok(response) if response.status().is_success() => {
                self.counters.count("answered");
                remembered.into_iter().for_each(NewPrefixes::keep);
                let Wanted { model, window, .. } = &*open.wanted;
                if must_load && self.states.is_loading() || self.states.must_load(model) {
                    self.states.finish_loading(model, *window);
                    self.update_description();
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
        end_run(run, &ending, &verdict, &reason);
        open.failed(&verdict, &reason);
        let now = match verdict.now {
            Now::Deliver => return Ok(response),
            // The server is the reason.
            Now::OneMore if has_failed => Now::Next,
            now => now,
        };
        let may_be_at_fault = matches!(
            ending,
            Ending::Broken | Ending::Answer(StatusCode::INTERNAL_SERVER_ERROR, ..)
        );
        Err(NoAnswer {
            now,
            response,
            reason,
            may_be_at_fault,
        })
    }

    /// Sends a request, so that a stream reports its tokens if the server can do that.
    pub(super) async fn exchange(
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

    /// Waits until the server has shown for some time that it does not respond any more.
    async fn wait_until_stopped(&self) {
        tokio::select! {
            () = repeated(&self.closed, STOPPED_FOR) => {}
            () = repeated(&self.lost, HANGS_FOR) => {}
        }
    }

    /// Waits until the server, which has been silent since `start`, does not answer health checks any more. Its system may keep
    /// connections open.
    pub(crate) async fn wait_until_lost(&self, start: Instant) {
        loop {
            self.lost.notified().await;
            if start.elapsed() >= SILENCE {
                return;
            }
        }
    }
}

/// Waits until health checks have repeated `sign` for the time `lasts`. A pause of [`STOPPED_FOR`] begins the time anew.
async fn repeated(sign: &Notify, lasts: Duration) {
    let mut since: Option<Instant> = None;
    loop {
        let is_there = timeout(STOPPED_FOR, sign.notified()).await.is_ok();
        since = since.filter(|_| is_there).or(is_there.then(Instant::now));
        if since.is_some_and(|since| since.elapsed() >= lasts) {
            return;
        }
    }
}

/// The body of an answer. It counts as in flight until it is dropped. It breaks off if there is no use in waiting for the rest: the server
/// no longer responds or has stalled, or is stopped in case that no server could continue the answer, or this node stops to run models.
struct AnswerBody {
    body: Body,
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
        response: Response,
        client: &ProviderClient,
        mut open: OpenRequest,
        in_flight: RequestGuard,
        slot: Option<Permit>,
    ) -> Response {
        let (local, halt) = (response.extensions().get().cloned(), client.halt.clone());
        // Nobody reads an empty body.
        if response.body().is_end_stream() {
            open.received(None, true);
        }
        response.map(|body| {
            Body::new(Self {
                body,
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
async fn give_up(
    provider: Arc<Provider>,
    wanted: Arc<Wanted>,
    limit: Duration,
    local: LocalAddress,
    start: Instant,
) -> String {
    let can_continue = provider.can_continue(wanted.api);
    let lost = async {
        match can_continue {
            true => provider.wait_until_lost(start).await,
            false => provider.wait_until_stopped().await,
        }
    };
    let grace = if can_continue {
        Duration::ZERO
    } else {
        HANGS_FOR
    };
    tokio::select! {
        biased;
        reason = overdue(limit, &local, start) => {
            let uri = provider.uri("/v1", None);
            let server = uri.authority().map_or("", |server| server.as_str());
            log::warn!("a response of {server} was cut off: {reason}");
            reason
        }
        () = lost => "the model server no longer responds".to_owned(),
        _ = provider.stalls.wait_for_stall(&wanted, grace) => "the model server has stalled".to_owned(),
    }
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
                    return Poll::Ready(Some(Err(reason.into())));
                }
                let start = *this.paused.get_or_insert_with(|| {
                    open.progress.iter().for_each(ProgressReporter::awaits);
                    Instant::now()
                });
                let due = start + SHORT_PAUSE.min(this.limit);
                ready!(poll_until(&mut this.alarm, due, context));
                let pause = this.long_pause.get_or_insert_with(|| {
                    let (provider, wanted) = (Arc::clone(&open.provider), Arc::clone(&open.wanted));
                    Box::pin(give_up(
                        provider,
                        wanted,
                        this.limit,
                        this.local.clone(),
                        start,
                    ))
                });
                let reason = ready!(pause.as_mut().poll(context));
                Some(Err(reason.into()))
            }
        };
        (this.paused, this.long_pause) = (None, None);
        match &frame {
            Some(Ok(frame)) => open.received(Some(frame), this.body.is_end_stream()),
            Some(Err(_)) => open.broke_off(),
            None => open.received(None, true),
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

    #[tokio::test(start_paused = true)]
    async fn the_alarm_of_an_earlier_pause_does_not_end_a_later_one() {
        let (mut alarm, start) = (None, Instant::now());
        let first = poll_fn(|context| poll_until(&mut alarm, start + SHORT_PAUSE, context));
        assert!(timeout(SHORT_PAUSE / 2, first).await.is_err());
        let due = Instant::now() + SHORT_PAUSE;
        poll_fn(|context| poll_until(&mut alarm, due, context)).await;
        assert_eq!(Instant::now(), due);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sign_has_to_last() {
        let (sign, start) = (Notify::new(), Instant::now());
        let checks = async {
            for second in 0.. {
                // For six seconds, the server answers.
                if !(10..16).contains(&second) {
                    sign.notify_waiters();
                }
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            () = repeated(&sign, HANGS_FOR) => {}
            () = checks => {}
        }
        assert_eq!(start.elapsed().as_secs(), 46);
    }
}
