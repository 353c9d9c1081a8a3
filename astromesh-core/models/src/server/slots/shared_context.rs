//! The context of a llama.cpp server as a limit. Without `-np`, its four slots share one context, and it ends all running requests when they
//! need more than that together. With `-np 4`, each slot has its own, and the server reports the same numbers.
//!
//! So the limit is a guess at first, which a request respects only while another server has room.
//! It holds all requests back after the server has shown with an error that its context is shared.
//! The guess ends if the server runs more than would fit. LM Studio runs llama.cpp in the same way.
//!
//! This file only learns the limit. Requests wait in the one queue of the slots, whose sizes are in
//! bytes of text, so that they stay right when the length of a token becomes known.

use maia::selector::{ConcurrencyLimit, RequestSize, SizeLimit};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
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

/// A server that holds this many contexts at once has one for each slot. The margin is for errors
/// in the length of a token.
const DISPROVING_CONTEXTS: f64 = 1.25;

/// The server refuses a prompt of more contexts than this at once, even if the estimate is far off.
const REFUSED_CONTEXTS: f64 = 2.0;

/// What llama.cpp reports of its context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ContextReport {
    pub(crate) slots: usize,
    /// The most tokens that one request may have.
    pub(crate) tokens: u64,
}

/// The requests that run in the context of one model.
#[derive(Debug)]
pub(crate) struct SharedContext {
    state: Mutex<State>,
    slots: Weak<ConcurrencyLimit>,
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
    requests: BTreeMap<u64, Request>,
    last_id: u64,
}

#[derive(Debug)]
struct Request {
    prompt_bytes: usize,
    /// Whether the server has read the prompt.
    is_answering: bool,
}

/// The share of one request, until this is dropped.
#[derive(Debug)]
pub(crate) struct ContextShare {
    context: Arc<SharedContext>,
    id: u64,
}

impl SharedContext {
    /// The context of these `slots`, whose size limit it sets.
    pub(crate) fn new(slots: &Arc<ConcurrencyLimit>) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            slots: Arc::downgrade(slots),
        })
    }

    /// Stores what the server reports. With other numbers, it has been restarted with other
    /// settings. Call this regularly, because it also ends a lowered limit.
    pub(crate) fn set_report(&self, report: Option<ContextReport>) {
        // A single slot shares nothing.
        let report = report.filter(|report| report.slots > 1);
        let mut state = self.state.lock();
        if state.report != report {
            state.report = report;
            state.forget();
        }
        self.update_limit(&state);
    }

    /// The server was away, and may have other settings now.
    pub(crate) fn forget(&self) {
        let mut state = self.state.lock();
        state.forget();
        self.update_limit(&state);
    }

    /// Whether the server has shown that its slots share the context.
    pub(crate) fn is_proven(&self) -> bool {
        self.state.lock().is_shared == Some(true)
    }

    /// What a request needs of the context at the end of its answer.
    pub(crate) fn size(
        &self,
        prompt_bytes: impl FnOnce() -> usize,
        respects_guess: bool,
    ) -> RequestSize {
        if self.state.lock().report.is_none() {
            return RequestSize::default();
        }
        // This may hash the whole prompt, so it runs without the lock.
        let prompt_bytes = prompt_bytes();
        let state = self.state.lock();
        RequestSize {
            units: (state.tokens(prompt_bytes) * state.bytes_per_token()) as u32,
            respects_soft_limit: respects_guess,
        }
    }

    /// The server gets a request now. `None` if it has no context that could be shared.
    pub(crate) fn enter(
        self: &Arc<Self>,
        prompt_bytes: impl FnOnce() -> usize,
    ) -> Option<ContextShare> {
        self.state.lock().report?;
        let request = Request {
            prompt_bytes: prompt_bytes(),
            is_answering: false,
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
        self.update_limit(&state);
    }

    fn update_limit(&self, state: &State) {
        let bytes = (state.limit() as f64 * state.bytes_per_token()) as u64;
        let is_default = state
            .report
            .is_some_and(|report| report.slots == DEFAULT_SLOTS);
        let limit = match state.is_shared {
            Some(true) => SizeLimit::Hard(bytes),
            None if is_default => SizeLimit::Soft(bytes),
            Some(false) | None => SizeLimit::None,
        };
        if let Some(slots) = self.slots.upgrade() {
            slots.set_size_limit(limit);
        }
    }
}

impl State {
    fn forget(&mut self) {
        self.is_shared = None;
        self.lowered = None;
    }

    fn bytes_per_token(&self) -> f64 {
        self.bytes_per_token.unwrap_or(ASSUMED_BYTES_PER_TOKEN)
    }

    fn limit(&self) -> u64 {
        match self.lowered {
            Some((tokens, until)) if Instant::now() < until => tokens,
            _ => self.report.map_or(u64::MAX, |it| it.tokens),
        }
    }

    fn prompt_tokens(&self, prompt_bytes: usize) -> f64 {
        prompt_bytes as f64 / self.bytes_per_token()
    }

    /// What a request needs at the end of its answer: nothing if the server will refuse it.
    fn tokens(&self, prompt_bytes: usize) -> f64 {
        let prompt = self.prompt_tokens(prompt_bytes);
        if self
            .report
            .is_some_and(|report| prompt > REFUSED_CONTEXTS * report.tokens as f64)
        {
            return 0.0;
        }
        prompt + self.answer_tokens.unwrap_or(ASSUMED_ANSWER_TOKENS)
    }
}

impl ContextShare {
    /// The server has read the prompt. If it now holds clearly more than one context, each slot has its own.
    pub(crate) fn begin_answer(&self) {
        let state = &mut *self.context.state.lock();
        match state.requests.get_mut(&self.id) {
            Some(request) if !request.is_answering => request.is_answering = true,
            _ => return,
        }
        let answering = state
            .requests
            .values()
            .filter(|request| request.is_answering);
        let held: f64 = answering
            .map(|it| state.prompt_tokens(it.prompt_bytes))
            .sum();
        let is_beyond = state
            .report
            .is_some_and(|it| held > DISPROVING_CONTEXTS * it.tokens as f64);
        if is_beyond && state.bytes_per_token.is_some() && state.is_shared.is_none() {
            state.is_shared = Some(false);
            self.context.update_limit(state);
        }
    }

    /// Whether this is the only request in the context. After [`Self::record_overflow`], it is in no context.
    pub(crate) fn is_alone(&self) -> bool {
        self.context.state.lock().requests.keys().eq([&self.id])
    }

    /// The server has ended this request and all others, because its context is full.
    pub(crate) fn record_overflow(&self) {
        let mut state = self.context.state.lock();
        // Only the first of these errors shows how much was running.
        let (true, Some(report)) = (state.requests.contains_key(&self.id), state.report) else {
            return;
        };
        let running = state.requests.values();
        let used = running.map(|it| state.tokens(it.prompt_bytes)).sum::<f64>() as u64;
        if used <= state.limit() {
            // Other clients may have filled it, so one error takes at most half of the context.
            let tokens = (used / 8 * 7).max(report.tokens / 2);
            state.lowered = Some((tokens, Instant::now() + LOWERED_FOR));
        }
        state.is_shared = Some(true);
        state.requests.clear();
        self.context.update_limit(&state);
    }
}

impl Drop for ContextShare {
    fn drop(&mut self) {
        self.context.state.lock().requests.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::slots::Places;
    use maia::selector::Permit;

    struct Server(Places);

    impl Server {
        fn new(slots: usize) -> Self {
            let server = Self(Places::default());
            server.report(slots, 8_000);
            server.0.context.record_tokens(8_000, 2_000, 0);
            server
        }

        fn report(&self, slots: usize, tokens: u64) {
            self.0.limit.set_slots(slots);
            self.0
                .context
                .set_report(Some(ContextReport { slots, tokens }));
        }

        fn probably_fits(&self, tokens: usize) -> bool {
            self.0
                .limit
                .has_room_for(self.0.context.size(|| 4 * tokens, true))
        }

        fn try_send(&self, tokens: usize) -> Option<(Permit, ContextShare)> {
            let size = self.0.context.size(|| 4 * tokens, false);
            let permit = self.0.limit.try_acquire_sized("ana", size)?;
            Some((permit, self.0.context.enter(|| 4 * tokens)?))
        }

        fn send(&self, tokens: usize) -> (Permit, ContextShare) {
            self.try_send(tokens).expect("it need not wait")
        }

        fn overflow(&self, tokens: usize) {
            for (_, share) in [self.send(tokens), self.send(tokens)] {
                share.record_overflow();
            }
        }
    }

    #[test]
    fn a_guess_holds_no_request_back_and_is_only_made_for_the_default_slots() {
        for (slots, is_guessed) in [(4, true), (2, false)] {
            let server = Server::new(slots);
            let _running = server.send(6_000);
            assert!(server.probably_fits(2_000));
            assert_eq!(server.probably_fits(2_001), !is_guessed);
            assert!(server.try_send(6_000).is_some());
        }
        assert!(Server::new(1).0.context.enter(|| 0).is_none());
    }

    #[test]
    fn the_guess_ends_when_the_server_holds_more_than_one_context() {
        let server = Server::new(4);
        for (_, share) in &[server.send(6_000), server.send(6_000)] {
            assert!(!server.probably_fits(1));
            share.begin_answer();
        }
        let _running = server.send(6_000);
        assert!(server.probably_fits(6_000));
    }

    #[test]
    fn after_an_overflow_a_request_waits_unless_it_is_alone_or_will_be_refused() {
        let server = Server::new(3);
        server.overflow(6_000);
        let running = server.send(6_000);
        assert!(server.try_send(16_000).is_none());
        let _refused = server.send(16_001);
        assert!(server.try_send(2_000).is_some());
        drop(running);
        assert!(server.try_send(16_000).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unforeseen_overflow_lowers_the_limit_for_a_while() {
        let server = Server::new(4);
        server.overflow(3_200);
        let _running = server.send(5_000);
        assert!(server.probably_fits(600) && !server.probably_fits(601));
        tokio::time::sleep(LOWERED_FOR).await;
        server.report(4, 8_000);
        assert!(server.probably_fits(3_000));
    }

    #[test]
    fn a_server_with_other_settings_has_to_show_again_that_it_shares_its_context() {
        let server = Server::new(4);
        server.overflow(6_000);
        let _running = server.send(6_000);
        assert!(server.try_send(6_000).is_none());
        server.report(4, 7_000);
        assert!(server.try_send(6_000).is_some());
    }
}
