//! What earlier streams have shown of a model server: how fast it writes and reads, and how many requests it runs at once.

use super::progress::Progress;
use crate::fit::names;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest silence that causes a probe, and the shortest time that a probe gets.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);

/// On a slow server, both are so many gaps between two tokens.
const TIMEOUT_GAPS: u32 = 20;

/// Two tokens came in the same moment if they are within this time and two gaps.
const MOMENT: Duration = Duration::from_millis(500);

/// The gap between two tokens that is assumed until one has been measured.
const USUAL_GAP: Duration = Duration::from_millis(100);

/// The shortest gap that counts, because tokens may arrive in bursts.
const MIN_GAP: Duration = Duration::from_millis(10);

/// The time for a token of a prompt, in gaps: with a fast GPU, on most servers at most, and without a GPU.
const FASTEST_PREFILL: f64 = 1.0 / 200.0;
const USUAL_PREFILL: f64 = 1.0 / 20.0;
const SLOWEST_PREFILL: f64 = 1.0 / 2.0;

/// The prefill time for each token if not even the gap is known. A large model without a GPU needs so long.
const UNKNOWN_PREFILL: Duration = Duration::from_millis(250);

/// A prompt may take so many times as long for each token as the slowest one so far, because long prompts are slower.
const PREFILL_MARGIN: f64 = 4.0;

/// So many first turns of conversations show how fast a server reads. Others may have been in its cache, and shorter ones say nothing.
const MIN_PREFILL_SAMPLES: u32 = 4;
const MIN_SAMPLE_BYTES: usize = 1_024;

const BYTES_PER_TOKEN: f64 = 4.0;

#[derive(Debug, Default)]
pub(super) struct Experience {
    /// The usual time between two tokens.
    gap: Option<Duration>,
    /// The longest time that a token of a prompt has taken, in gaps. That depends on the hardware, and hardly on the model.
    slowest_prefill: f64,
    prefill_samples: u32,
    /// The most streams of one model that have flowed at the same time, and that model.
    concurrency: Option<(usize, String)>,
    /// When it last learned.
    updated: Option<Instant>,
}

impl Experience {
    /// Learns from the open requests.
    pub(super) fn learn(&mut self, requests: &[Progress], now: Instant) {
        let mut gaps: Vec<_> = requests.iter().filter_map(Progress::gap).collect();
        gaps.sort_unstable();
        if let Some(median) = gaps.get(gaps.len().saturating_sub(1) / 2) {
            self.gap = Some(MIN_GAP.max(*median));
        }
        self.learn_concurrency(requests, now);
        if let Some(gap) = self.gap {
            self.learn_prefill(requests, gap);
            self.updated = Some(now);
        }
    }

    fn learn_prefill(&mut self, requests: &[Progress], gap: Duration) {
        for request in requests {
            // Otherwise it may have waited in the queue of the server.
            let began_at_once = request.ahead < self.concurrency(&request.wanted.model);
            if began_at_once
                && request.body_bytes >= MIN_SAMPLE_BYTES
                && let Some(took) = request.prefill(gap, self.updated)
            {
                let gaps = took.div_duration_f64(gap) / tokens(request.body_bytes);
                self.slowest_prefill = self.slowest_prefill.max(gaps);
                let is_sample = u32::from(request.is_first_turn);
                self.prefill_samples = self.prefill_samples.saturating_add(is_sample);
            }
        }
    }

    fn learn_concurrency(&mut self, requests: &[Progress], now: Instant) {
        // The server may have finished an answer long ago that its client still reads.
        let is_flowing = |request: &&Progress| {
            request.is_awaited && (request.last_token()).is_some_and(|at| now <= at + self.moment())
        };
        let flowing: Vec<_> = requests.iter().filter(is_flowing).collect();
        let Some(model) = flowing.first().map(|first| &first.wanted.model) else {
            return;
        };
        let count = (flowing.iter().filter(|it| it.wanted.model == *model)).count();
        if count > self.concurrency(model) {
            self.concurrency = Some((count, model.clone()));
        }
    }

    /// How many requests for the model the server has run at once.
    pub(super) fn concurrency(&self, model: &str) -> usize {
        let known = self.concurrency.as_ref();
        let known = known.filter(|(_, other)| names::is_same(other, model));
        known.map_or(1, |(count, _)| *count)
    }

    /// Streams whose last tokens came within this time have stopped together.
    pub(super) fn moment(&self) -> Duration {
        MOMENT + 2 * self.gap()
    }

    /// A time that is far longer than the gap between two tokens.
    pub(super) fn timeout(&self) -> Duration {
        MIN_TIMEOUT.max(TIMEOUT_GAPS * self.gap())
    }

    /// How long the server probably needs for a prompt of so many bytes.
    pub(super) fn usual_prefill(&self, bytes: usize) -> Duration {
        let gaps = self
            .measured_prefill()
            .map_or(USUAL_PREFILL, |it| it.min(USUAL_PREFILL));
        self.gap().mul_f64(gaps * tokens(bytes))
    }

    /// How long it may need.
    pub(super) fn longest_prefill(&self, bytes: usize) -> Duration {
        let Some(gap) = self.gap else {
            return UNKNOWN_PREFILL.mul_f64(tokens(bytes));
        };
        let measured = self.measured_prefill().map(|it| PREFILL_MARGIN * it);
        let gaps = measured.map_or(SLOWEST_PREFILL, |it| it.min(SLOWEST_PREFILL));
        gap.mul_f64(gaps * tokens(bytes))
    }

    fn measured_prefill(&self) -> Option<f64> {
        (self.prefill_samples >= MIN_PREFILL_SAMPLES)
            .then(|| self.slowest_prefill.max(FASTEST_PREFILL))
    }

    fn gap(&self) -> Duration {
        self.gap.unwrap_or(USUAL_GAP)
    }
}

fn tokens(bytes: usize) -> f64 {
    bytes as f64 / BYTES_PER_TOKEN
}
