//! How many requests for a model the batches of this node send at once, after something has gone wrong.
//!
//! - After a timeout, half as many are sent, because the server has probably queued the request behind the others.
//! - A request that has failed or timed out runs alone. If it is a poison job, it then takes no other request with it.
//! - If requests fail one after the other, the server is probably at fault. Growing pauses keep it from failing the whole batch.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

/// A request that runs alone takes all permits, and another one its share.
const PERMITS: u32 = 1 << 16;

/// How long a lowered limit lasts after the last timeout.
const LIMIT_TTL: Duration = Duration::from_secs(60 * 60);

/// The first and the longest pause after a request has failed for good.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The throttles of the models that are in use.
#[derive(Debug, Default)]
pub(crate) struct Throttles(Mutex<HashMap<String, Arc<Throttle>>>);

/// The throttle of one model.
#[derive(Debug)]
pub(crate) struct Throttle {
    permits: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: u32,
    /// How many requests may run at once, and when the last timeout was.
    limit: Option<(u32, Instant)>,
    /// The pause before a request that runs alone. Each answer resets it.
    pause: Duration,
}

/// Lets a request run until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    throttle: &'a Throttle,
    permit: SemaphorePermit<'a>,
    /// How many requests were running when this one began, including itself.
    position: u32,
}

impl Throttles {
    pub(crate) fn of(&self, model: String) -> Arc<Throttle> {
        let mut all = self.0.lock();
        if !all.contains_key(&model) {
            all.retain(|_, it| Arc::strong_count(it) > 1 || it.state.lock().limit().is_some());
        }
        let throttle = all.entry(model).or_insert_with(|| {
            Arc::new(Throttle {
                permits: Semaphore::new(PERMITS as usize),
                state: Mutex::default(),
            })
        });
        Arc::clone(throttle)
    }
}

impl State {
    fn limit(&self) -> Option<u32> {
        let (limit, since) = self.limit?;
        (since.elapsed() < LIMIT_TTL).then_some(limit)
    }
}

impl Throttle {
    /// Waits until a request may be sent. A suspect has failed or timed out before, and runs alone.
    pub(crate) async fn turn(&self, is_suspect: bool) -> Turn<'_> {
        let limit = self.state.lock().limit().unwrap_or(PERMITS);
        let share = if is_suspect { PERMITS } else { PERMITS / limit };
        let permit = self.permits.acquire_many(share).await;
        let permit = permit.expect("the semaphore is never closed");
        if is_suspect {
            let pause = self.state.lock().pause;
            sleep(pause).await;
        }
        let mut state = self.state.lock();
        state.running += 1;
        Turn {
            throttle: self,
            permit,
            position: state.running,
        }
    }
}

impl Turn<'_> {
    /// Whether no other request can run beside this one.
    pub(crate) fn is_alone(&self) -> bool {
        self.permit.num_permits() == PERMITS as usize
    }

    /// A server has answered the request.
    pub(crate) fn answered(&self) {
        self.throttle.state.lock().pause = Duration::ZERO;
    }

    /// The request has timed out.
    pub(crate) fn timed_out(&self) {
        let mut state = self.throttle.state.lock();
        let limit = state.limit().unwrap_or(PERMITS).min(self.position / 2);
        state.limit = Some((limit.max(1), Instant::now()));
    }

    /// The request has failed for good, with an error of the server.
    pub(crate) fn failed(&self) {
        let mut state = self.throttle.state.lock();
        state.pause = (state.pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.throttle.state.lock().running -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_halves_the_requests_for_an_hour() {
        let throttle = Throttles::default().of("m".to_owned());
        let fill = || {
            let turns = (0..8).map_while(|_| throttle.turn(false).now_or_never());
            turns.collect::<Vec<_>>()
        };
        fill()[5].timed_out();
        assert_eq!(fill().len(), 3);
        sleep(LIMIT_TTL).await;
        assert_eq!(fill().len(), 8);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_in_a_row_slow_down_until_a_request_is_answered() {
        let throttle = Throttles::default().of("m".to_owned());
        let mut pauses = Vec::new();
        for round in 0..9 {
            let start = Instant::now();
            let turn = throttle.turn(true).await;
            pauses.push(start.elapsed().as_secs());
            assert!(throttle.turn(false).now_or_never().is_none());
            turn.failed();
            if round == 7 {
                turn.answered();
            }
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30, 0]);
    }
}
