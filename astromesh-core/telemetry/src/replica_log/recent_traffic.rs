//! The requests of one replica, or of the clients of a node, in the last ten minutes, in periods of 30 seconds.

use astromesh_core::api::{Latency, Traffic};
use astromesh_core::clock;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The periods in which requests have ended, the latest last.
#[derive(Debug)]
pub(crate) struct RecentTraffic {
    /// One moment on both clocks. Periods begin at the same time on all nodes, and do not jump when the time of day is set.
    origin: (Duration, Instant),
    periods: VecDeque<Period>,
}

#[derive(Debug, Default)]
struct Period {
    number: u64,
    requests: u32,
    errors: u32,
    prompt_tokens: u64,
    cached_tokens: u64,
    /// The number of successful requests for each rounded duration in milliseconds.
    durations: BTreeMap<u32, u32>,
    /// The same for the first output of streams.
    first_tokens: BTreeMap<u32, u32>,
    streamed_tokens: u64,
    streamed_time: Duration,
}

impl Default for RecentTraffic {
    fn default() -> Self {
        Self {
            origin: (clock::unix_time(), Instant::now()),
            periods: VecDeque::new(),
        }
    }
}

impl RecentTraffic {
    pub(super) fn add_success(&mut self, took: Duration) {
        let period = self.present();
        period.requests += 1;
        *period.durations.entry(rounded_ms(took)).or_default() += 1;
    }

    /// Counts a request that is no error, without its duration.
    pub(crate) fn add_request(&mut self) {
        self.present().requests += 1;
    }

    pub(crate) fn add_error(&mut self) {
        let period = self.present();
        period.requests += 1;
        period.errors += 1;
    }

    pub(super) fn add_prompt(&mut self, tokens: u64, cached_tokens: u64) {
        let period = self.present();
        period.prompt_tokens = period.prompt_tokens.saturating_add(tokens);
        period.cached_tokens = period.cached_tokens.saturating_add(cached_tokens);
    }

    pub(super) fn add_stream(&mut self, first_token: Duration, tokens: u64, writing: Duration) {
        let period = self.present();
        *period
            .first_tokens
            .entry(rounded_ms(first_token))
            .or_default() += 1;
        if tokens > 1 {
            period.streamed_tokens = period.streamed_tokens.saturating_add(tokens - 1);
            period.streamed_time += writing;
        }
    }

    /// Returns the requests and the errors of the periods that reach into this time.
    pub(super) fn within(&self, time: Duration) -> (u64, u64) {
        let oldest = (self.number()).saturating_sub(time.as_secs() / Traffic::PERIOD_SECONDS);
        let periods = self.periods.iter().filter(|it| it.number >= oldest);
        periods.fold((0, 0), |(requests, errors), period| {
            let more = (u64::from(period.requests), u64::from(period.errors));
            (requests + more.0, errors + more.1)
        })
    }

    pub(crate) fn read(&self) -> Traffic {
        let (mut traffic, mut durations) = (Traffic::default(), BTreeMap::new());
        let (mut requests, mut errors) = ([0; Traffic::PERIODS], [0; Traffic::PERIODS]);
        let (now, mut first_tokens) = (self.number(), BTreeMap::new());
        for period in &self.periods {
            let Some(place) = (Traffic::PERIODS - 1).checked_sub((now - period.number) as usize)
            else {
                continue;
            };
            (requests[place], errors[place]) = (period.requests, period.errors);
            traffic.requests += u64::from(period.requests);
            traffic.errors += u64::from(period.errors);
            traffic.prompt_tokens = traffic.prompt_tokens.saturating_add(period.prompt_tokens);
            traffic.cached_tokens = traffic.cached_tokens.saturating_add(period.cached_tokens);
            traffic.streamed_tokens = traffic
                .streamed_tokens
                .saturating_add(period.streamed_tokens);
            traffic.streamed_ms += period.streamed_time.as_millis() as u64;
            for (duration, count) in &period.first_tokens {
                *first_tokens.entry(*duration).or_default() += count;
            }
            for (duration, count) in &period.durations {
                *durations.entry(*duration).or_default() += count;
            }
        }
        let from_first =
            |counts: &[u32]| counts.iter().copied().skip_while(|it| *it == 0).collect();
        Traffic {
            latency: Latency::of(&durations),
            first_token: Latency::of(&first_tokens),
            recent_requests: from_first(&requests),
            recent_errors: from_first(&errors),
            ..traffic
        }
    }

    fn number(&self) -> u64 {
        (self.origin.0 + self.origin.1.elapsed()).as_secs() / Traffic::PERIOD_SECONDS
    }

    fn present(&mut self) -> &mut Period {
        let number = self.number();
        if self.periods.back().is_none_or(|last| last.number != number) {
            if self.periods.len() == Traffic::PERIODS {
                self.periods.pop_front();
            }
            self.periods.push_back(Period {
                number,
                ..Period::default()
            });
        }
        self.periods.back_mut().expect("one was just added")
    }
}

/// Rounds a duration up to one of twelve steps in each power of ten, so that histograms stay short and can be added up.
fn rounded_ms(duration: Duration) -> u32 {
    const STEPS: [u32; 12] = [12, 15, 18, 20, 25, 30, 35, 40, 50, 60, 75, 90];
    const DAY_MS: u128 = 86_400_000;
    let milliseconds = duration.as_micros().div_ceil(1_000).clamp(1, DAY_MS) as u32;
    if milliseconds <= 10 {
        return milliseconds;
    }
    let scale = 10_u32.pow((milliseconds - 1).ilog10() - 1);
    let mut steps = STEPS.into_iter().map(|step| step * scale);
    steps
        .find(|step| *step >= milliseconds)
        .unwrap_or(100 * scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_rounded_up_by_at_most_a_quarter() {
        for milliseconds in (1..3_000).chain([59_999, 600_000, 86_400_000]) {
            let rounded = rounded_ms(Duration::from_millis(milliseconds.into()));
            let most = milliseconds + milliseconds / 4;
            assert!((milliseconds..=most).contains(&rounded), "{milliseconds}");
        }
        assert_eq!(rounded_ms(Duration::ZERO), 1);
    }
}
