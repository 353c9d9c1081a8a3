//! The context of a llama.cpp server as a limit. Without `-np`, its four slots share one context, and it ends all running requests when they
//! need more than that together. With `-np 4`, each slot has its own, and the server reports the same numbers.
//!
//! So the limit is a guess at first, which only makes requests prefer other servers. They wait for room after the server has shown with an
//! error that its context is shared. The guess ends if the server runs more than would fit.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// llama.cpp has so many slots without `-np`.
const DEFAULT_SLOTS: usize = 4;

/// What requests are taken to need until the server has reported its tokens.
const ASSUMED_BYTES_PER_TOKEN: f64 = 4.0;
const ASSUMED_ANSWER_TOKENS: f64 = 256.0;

/// The weight of a new report in these two means.
const REPORT_WEIGHT: f64 = 0.25;

/// In a shorter prompt, much of the tokens are those of the template.
const MIN_REPORT_BYTES: usize = 4 * 1_024;

/// For so long the limit stays lower after an error that the estimates did not foresee. Long answers or other clients have caused it.
const LOWERED_FOR: Duration = Duration::from_secs(10 * 60);

/// What llama.cpp reports of its context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ContextReport {
    pub(crate) slots: usize,
    /// The most tokens that one request may have.
    pub(crate) tokens: u64,
}

/// The requests that have or await room in the context of one model.
#[derive(Debug, Default)]
pub(crate) struct SharedContext {
    state: Mutex<State>,
    has_more_room: Notify,
}

#[derive(Debug, Default)]
struct State {
    report: Option<ContextReport>,
    /// Whether the slots share the context, if the server has shown that.
    is_shared: Option<bool>,
    /// A limit below the reported one, and its end.
    lowered: Option<(u64, Instant)>,
    bytes_per_token: Option<f64>,
    answer_tokens: Option<f64>,
    /// In the order of their arrival.
    requests: BTreeMap<u64, Request>,
    last_id: u64,
}

#[derive(Debug)]
struct Request {
    prompt_bytes: usize,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Sent,
    /// The server has read the prompt.
    Answering,
}

/// The share of one request, until this is dropped.
#[derive(Debug)]
pub(crate) struct ContextShare {
    context: Arc<SharedContext>,
    id: u64,
}

impl SharedContext {
    /// Stores what the server reports. With other numbers, it has been restarted with other settings.
    pub(crate) fn set_report(&self, report: Option<ContextReport>) {
        let mut state = self.state.lock();
        if state.report != report {
            state.report = report;
            drop(state);
            self.forget();
        }
    }

    /// The server was away, and may have other settings now.
    pub(crate) fn forget(&self) {
        let mut state = self.state.lock();
        (state.is_shared, state.lowered) = (None, None);
        self.has_more_room.notify_waiters();
    }

    /// Whether a further prompt of this length would probably overfill the context.
    pub(crate) fn would_overfill(&self, prompt_bytes: usize) -> bool {
        let state = self.state.lock();
        let is_default = state.report.is_some_and(|it| it.slots == DEFAULT_SLOTS);
        state.is_shared.unwrap_or(is_default)
            && state.overfills(prompt_bytes, state.requests.values())
    }

    /// Adds a request, which has to [wait](ContextShare::wait_for_room) next. `None` if the server has no context that could be shared.
    pub(crate) fn enter(
        self: &Arc<Self>,
        prompt_bytes: impl FnOnce() -> usize,
    ) -> Option<ContextShare> {
        self.state.lock().report.filter(|it| it.slots > 1)?;
        let request = Request {
            prompt_bytes: prompt_bytes(),
            stage: Stage::Waiting,
        };
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.requests.insert(id, request);
        Some(ContextShare {
            context: Arc::clone(self),
            id,
        })
    }

    /// The server has counted so many tokens for a prompt of this length, and for its answer.
    pub(crate) fn record_tokens(
        &self,
        prompt_bytes: usize,
        prompt_tokens: u64,
        answer_tokens: u64,
    ) {
        let add = |mean: &mut Option<f64>, value: f64| {
            *mean = Some(mean.map_or(value, |mean| mean + REPORT_WEIGHT * (value - mean)));
        };
        let mut state = self.state.lock();
        if prompt_bytes >= MIN_REPORT_BYTES && prompt_tokens > 0 {
            add(
                &mut state.bytes_per_token,
                prompt_bytes as f64 / prompt_tokens as f64,
            );
        }
        add(&mut state.answer_tokens, answer_tokens as f64);
    }
}

impl State {
    fn limit(&self) -> u64 {
        match self.lowered {
            Some((tokens, until)) if Instant::now() < until => tokens,
            _ => self.report.map_or(u64::MAX, |it| it.tokens),
        }
    }

    fn prompt_tokens(&self, prompt_bytes: usize) -> f64 {
        prompt_bytes as f64 / self.bytes_per_token.unwrap_or(ASSUMED_BYTES_PER_TOKEN)
    }

    /// What a request needs at the end of its answer.
    fn tokens(&self, prompt_bytes: usize) -> f64 {
        self.prompt_tokens(prompt_bytes) + self.answer_tokens.unwrap_or(ASSUMED_ANSWER_TOKENS)
    }

    /// A request that is alone always fits: only the server can say that it is too long.
    fn overfills<'a>(
        &self,
        prompt_bytes: usize,
        others: impl Iterator<Item = &'a Request>,
    ) -> bool {
        let others = others
            .map(|it| self.tokens(it.prompt_bytes))
            .reduce(|sum, it| sum + it);
        others.is_some_and(|others| others + self.tokens(prompt_bytes) > self.limit() as f64)
    }
}

impl ContextShare {
    /// Whether the request may be sent now. Earlier ones that wait come first, so that short prompts do not starve a long one.
    pub(crate) fn try_send(&self) -> bool {
        let mut state = self.context.state.lock();
        let is_ahead = |(id, it): &(&u64, &Request)| **id < self.id || it.stage != Stage::Waiting;
        let ahead = state.requests.iter().filter(is_ahead).map(|(_, it)| it);
        let own = state.requests.get(&self.id).map_or(0, |it| it.prompt_bytes);
        if state.is_shared == Some(true) && state.overfills(own, ahead) {
            return false;
        }
        if let Some(request) = state.requests.get_mut(&self.id) {
            request.stage = Stage::Sent;
        }
        true
    }

    /// Waits until the request may be sent.
    pub(crate) async fn wait_for_room(&self) {
        loop {
            let changed = self.context.has_more_room.notified();
            if self.try_send() {
                return;
            }
            changed.await;
        }
    }

    /// The server has read the prompt. If it now holds clearly more than one context, each slot has its own.
    pub(crate) fn begin_answer(&self) {
        let state = &mut *self.context.state.lock();
        match state.requests.get_mut(&self.id) {
            Some(request) if request.stage == Stage::Sent => request.stage = Stage::Answering,
            _ => return,
        }
        let answering = state
            .requests
            .values()
            .filter(|it| it.stage == Stage::Answering);
        let held: f64 = answering
            .map(|it| state.prompt_tokens(it.prompt_bytes))
            .sum();
        let is_beyond = state
            .report
            .is_some_and(|it| held > 1.25 * it.tokens as f64);
        if is_beyond && state.bytes_per_token.is_some() && state.is_shared.is_none() {
            state.is_shared = Some(false);
        }
    }

    /// The server has ended this request and all others, because its context is full.
    pub(crate) fn record_overflow(&self) {
        let mut state = self.context.state.lock();
        // Only the first of these errors shows how much was running.
        let (true, Some(report)) = (state.requests.contains_key(&self.id), state.report) else {
            return;
        };
        let running = state
            .requests
            .values()
            .filter(|it| it.stage != Stage::Waiting);
        let used = running.map(|it| state.tokens(it.prompt_bytes)).sum::<f64>() as u64;
        if used <= state.limit() {
            let tokens = (used / 8 * 7).max(report.tokens / 2);
            state.lowered = Some((tokens, Instant::now() + LOWERED_FOR));
        }
        state.is_shared = Some(true);
        state.requests.retain(|_, it| it.stage == Stage::Waiting);
        self.context.has_more_room.notify_waiters();
    }
}

impl Drop for ContextShare {
    fn drop(&mut self) {
        self.context.state.lock().requests.remove(&self.id);
        self.context.has_more_room.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(slots: usize) -> Arc<SharedContext> {
        let context = Arc::<SharedContext>::default();
        context.set_report(Some(ContextReport {
            slots,
            tokens: 8_000,
        }));
        context.record_tokens(8_000, 2_000, 0);
        context
    }

    fn enter(context: &Arc<SharedContext>, tokens: usize) -> ContextShare {
        context.enter(|| 4 * tokens).expect("it has several slots")
    }

    fn send(context: &Arc<SharedContext>, tokens: usize) -> ContextShare {
        let share = enter(context, tokens);
        assert!(share.try_send(), "{tokens} tokens have to wait");
        share
    }

    fn overflow(context: &Arc<SharedContext>, tokens: [usize; 2]) {
        for share in tokens.map(|tokens| send(context, tokens)) {
            share.record_overflow();
        }
    }

    #[test]
    fn a_guess_holds_no_request_back_and_is_only_made_for_the_default_slots() {
        for (slots, is_guessed) in [(4, true), (2, false)] {
            let context = context(slots);
            let _running = send(&context, 6_000);
            assert!(!context.would_overfill(4 * 2_000));
            assert_eq!(context.would_overfill(4 * 2_001), is_guessed);
            send(&context, 6_000);
        }
        assert!(context(1).enter(|| 0).is_none());
    }

    #[test]
    fn the_guess_ends_when_the_server_holds_more_than_one_context() {
        let context = context(4);
        let running = [6_000, 6_000].map(|tokens| send(&context, tokens));
        for share in &running {
            assert!(context.would_overfill(4));
            share.begin_answer();
        }
        assert!(!context.would_overfill(4 * 6_000));
    }

    #[test]
    fn after_an_overflow_requests_wait_in_their_order_and_a_single_one_is_always_sent() {
        let context = context(2);
        overflow(&context, [6_000, 6_000]);
        let running = send(&context, 6_000);
        let [long, short] = [9_000, 10].map(|tokens| enter(&context, tokens));
        assert!(!long.try_send() && !short.try_send());
        drop(running);
        assert!(long.try_send() && !short.try_send());
        drop(long);
        assert!(short.try_send());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unforeseen_overflow_lowers_the_limit_for_a_while() {
        let context = context(4);
        overflow(&context, [3_200, 3_200]);
        let _running = send(&context, 5_000);
        assert!(!context.would_overfill(4 * 600) && context.would_overfill(4 * 601));
        tokio::time::sleep(LOWERED_FOR).await;
        assert!(!context.would_overfill(4 * 3_000));
    }

    #[test]
    fn a_server_with_other_settings_has_to_show_again_that_it_shares_its_context() {
        let context = context(4);
        overflow(&context, [6_000, 6_000]);
        context.set_report(Some(ContextReport {
            slots: 4,
            tokens: 7_000,
        }));
        let _running = [6_000, 6_000].map(|tokens| send(&context, tokens));
    }
}
