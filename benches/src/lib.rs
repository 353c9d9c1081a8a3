//! Shared code of the benchmarks.

pub mod machine;
pub mod stand_in;

use std::time::Duration;

/// Returns the value below which this share of the values lies, or `None` without values.
pub fn quantile<T: Copy + PartialOrd>(values: &[T], share: f64) -> Option<T> {
    let mut sorted = values.to_vec();
    sorted.sort_by(|one, other| one.partial_cmp(other).expect("no value is NaN"));
    let place = (sorted.len() as f64 * share) as usize;
    sorted
        .get(place.min(sorted.len().saturating_sub(1)))
        .copied()
}

/// Returns a random time from an exponential distribution with this mean, as between independent events.
pub fn random_time(rng: &mut maia::Rng, mean: Duration) -> Duration {
    mean.mul_f64(-(1.0 - rng.fraction()).ln())
}

/// Formats a number with commas between thousands.
pub fn grouped(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}
