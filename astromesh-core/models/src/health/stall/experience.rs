//! What earlier streams have shown of a model server: how fast it writes and reads.

use super::progress::Progress;
use crate::formats::names;
use crate::server::slots::stream_counts::StreamCounts;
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

/// Each token of a prompt attends to all earlier ones, and slow hardware shows that first. Once a prompt may take so many gaps, the time for
/// each of its tokens grows with its length, up to a factor at which the prompt outlasts the usual timeouts.
const LONG_PREFILL_GAPS: f64 = 1_024.0;
const MAX_SLOWDOWN: f64 = 8.0;

/// So many first turns of conversations show how fast a server reads. Others may have been in its cache, and shorter ones say nothing.
const MIN_PREFILL_SAMPLES: u32 = 4;
const MIN_SAMPLE_TOKENS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Experience {
    /// The usual time between two tokens.
    gap: Option<Duration>,
    /// The longest time that a token of a prompt has taken, in gaps. That depends on the hardware, and hardly on the model.
    slowest_prefill: f64,
    prefill_samples: u32,
    /// When it last learned.
    updated: Option<Instant>,
}

impl Experience {
    /// Learns from the open requests.
    pub(super) fn learn(&mut self, requests: &[Progress], streams: &StreamCounts, now: Instant) {
        let mut gaps: Vec<_> = requests.iter().filter_map(Progress::gap).collect();
        gaps.sort_unstable();
        if let Some(median) = gaps.get(gaps.len().saturating_sub(1) / 2) {
            self.gap = Some(MIN_GAP.max(*median));
        }
        if let Some(gap) = self.gap {
            self.learn_prefill(requests, streams, gap);
            self.updated = Some(now);
        }
    }

    fn learn_prefill(&mut self, requests: &[Progress], streams: &StreamCounts, gap: Duration) {
        for request in requests {
            // Otherwise it may have waited in the queue of the server.
            let began_at_once =
                request.ahead < streams.most(Some(&names::key(&request.wanted.model)));
            if began_at_once
                && request.prompt_tokens >= MIN_SAMPLE_TOKENS
                && let Some(took) = request.prefill(gap, self.updated)
            {
                let gaps = took.div_duration_f64(gap) / request.prompt_tokens as f64;
                self.slowest_prefill = self.slowest_prefill.max(gaps);
                let is_sample = u32::from(request.is_first_turn);
                self.prefill_samples = self.prefill_samples.saturating_add(is_sample);
            }
        }
    }

    /// Streams whose last tokens came within this time have stopped together.
    pub(super) fn moment(&self) -> Duration {
        MOMENT + 2 * self.gap()
    }

    /// A time that is far longer than the gap between two tokens.
    pub(super) fn timeout(&self) -> Duration {
        MIN_TIMEOUT.max(TIMEOUT_GAPS * self.gap())
    }

    /// How long the server probably needs for a prompt of so many tokens.
    pub(super) fn usual_prefill(&self, tokens: usize) -> Duration {
        let gaps = self
            .measured_prefill()
            .map_or(USUAL_PREFILL, |it| it.min(USUAL_PREFILL));
        self.gap().mul_f64(gaps * tokens as f64)
    }

    /// How long it may need.
    pub(super) fn longest_prefill(&self, tokens: usize) -> Duration {
        self.prefill_at_most(tokens, self.measured_prefill())
    }

    /// The same by the samples so far, however few. That is enough to order servers, but not to end requests. `None` without any.
    pub(super) fn likely_prefill(&self, tokens: usize) -> Option<Duration> {
        let measured = self.slowest_prefill.max(FASTEST_PREFILL);
        (self.prefill_samples > 0).then(|| self.prefill_at_most(tokens, Some(measured)))
    }

    /// How long it needs at the slowest rate so far. Zero without a sample.
    pub(super) fn prefill_so_far(&self, tokens: usize) -> Duration {
        self.gap().mul_f64(self.slowest_prefill * tokens as f64)
    }

    fn prefill_at_most(&self, tokens: usize, measured: Option<f64>) -> Duration {
        let Some(gap) = self.gap else {
            return UNKNOWN_PREFILL.mul_f64(tokens as f64);
        };
        let measured = measured.map(|it| PREFILL_MARGIN * it);
        let gaps = measured.map_or(SLOWEST_PREFILL, |it| it.min(SLOWEST_PREFILL)) * tokens as f64;
        let slowdown = (gaps / LONG_PREFILL_GAPS).clamp(1.0, MAX_SLOWDOWN);
        gap.mul_f64(gaps * slowdown)
    }

    fn measured_prefill(&self) -> Option<f64> {
        (self.prefill_samples >= MIN_PREFILL_SAMPLES)
            .then(|| self.slowest_prefill.max(FASTEST_PREFILL))
    }

    fn gap(&self) -> Duration {
        self.gap.unwrap_or(USUAL_GAP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that writes a token every 25 ms, and has read short prompts in so many gaps for each token.
    fn server(prefill: f64) -> Experience {
        Experience {
            gap: Some(Duration::from_millis(25)),
            slowest_prefill: prefill,
            prefill_samples: MIN_PREFILL_SAMPLES,
            updated: None,
        }
    }

    #[test]
    fn only_slow_hardware_gets_more_time_for_each_token_of_a_long_prompt() {
        let seconds = |prefill, tokens| server(prefill).longest_prefill(tokens).as_secs();
        let lengths = [2_048, 8_192, 32_768];
        assert_eq!(lengths.map(|it| seconds(0.16, it)), [25, 409, 3_276]);
        assert_eq!(lengths.map(|it| seconds(0.005, it)), [1, 4, 16]);
    }
}
