//! The search for the number of requests at once with which an unknown server gives the most answers. Such a server may send no streams,
//! so its slots cannot always be counted.

use std::time::Duration;
use tokio::time::Instant;

/// How many requests the server gets at first.
const FIRST: usize = 8;

/// So many answers say how fast a server is with a number of requests at once.
const MIN_SAMPLES: u32 = 8;

/// Twice as many requests at once have to bring so many times as many answers.
const GAIN: f64 = 1.2;

/// A server that is still faster with so many requests gets all.
const MANY: usize = 64;

/// How long a result is used. The server may have been restarted with other settings.
const TTL: Duration = Duration::from_secs(60 * 60);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Search {
    /// The number that is being tried, or the result. `None` before the first step.
    number: Option<usize>,
    /// The time that a token takes with the present number.
    pace: Mean,
    /// The best number so far, and its speed.
    best: Option<(usize, f64)>,
    /// Whether more at once have brought more.
    has_gained: bool,
    ended: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Search {
    /// How many requests the server should get now.
    pub(super) fn number(&self) -> usize {
        self.number.unwrap_or(FIRST)
    }

    /// Counts the time for each token of an answer that was one of `number` at once.
    pub(super) fn answered(&mut self, number: usize, pace: f64, now: Instant) {
        match self.ended {
            Some(ended) if now.saturating_duration_since(ended) < TTL => return,
            Some(_) => {
                *self = Self {
                    number: Some(number),
                    ..Self::default()
                };
            }
            None => {}
        }
        self.pace.sum += pace;
        self.pace.count += 1;
        if self.pace.count < MIN_SAMPLES {
            return;
        }
        let mean = self.pace.sum / f64::from(self.pace.count);
        self.pace = Mean::default();
        self.number = self.next(number, number as f64 / mean);
        if self.number.is_none() {
            self.ended = Some(now);
            self.number = self.best.map(|(best, _)| best);
        }
    }

    /// The number to try next, now that the speed with this one is known. `None` if the best one is found.
    fn next(&mut self, number: usize, speed: f64) -> Option<usize> {
        let Some((best, best_speed)) = self.best else {
            self.best = Some((number, speed));
            return Some(2 * number);
        };
        if number > best && speed >= GAIN * best_speed {
            self.has_gained = true;
            let number = if number < MANY { number } else { usize::MAX };
            self.best = Some((number, speed));
            return (number < MANY).then(|| 2 * number);
        }
        if number < best && GAIN * speed >= best_speed {
            // As fast, and the others wait in the fair order.
            self.best = Some((number, speed));
            return (number > 1).then_some(number / 2);
        }
        (number > best && !self.has_gained && best > 1).then_some(best / 2)
    }
}
