//! Bar charts of the last ten minutes. They are SVG, because the policy of the page forbids style attributes.

use crate::status::recent_load::SAMPLES;
use askama::Template;
use astromesh_core::api::{Traffic, grouped};

/// The height of the highest bar, in the units of the picture.
const HEIGHT: f64 = 100.0;

/// The height of the lowest bar. One error among thousands of requests must be visible.
const MIN_HEIGHT: f64 = 6.0;

/// Bars that end at the right edge. It is empty if all are zero.
#[derive(Clone, Debug, Default, Template)]
#[template(path = "chart.html")]
pub(super) struct Chart {
    /// How many bars fit.
    width: usize,
    /// The value of the highest bar.
    pub(super) peak: u32,
    /// The outlines of all bars, and those of their parts that are errors.
    bars: String,
    error_bars: String,
    description: String,
}

impl Chart {
    /// The requests in each 30 seconds, with their errors.
    pub(super) fn of_traffic(traffic: &Traffic) -> Self {
        let peak = traffic.recent_requests.iter().copied().max().unwrap_or(0);
        let (requests, errors) = (grouped(traffic.requests), grouped(traffic.errors));
        Self {
            width: Traffic::PERIODS,
            peak,
            bars: outlines(&traffic.recent_requests, Traffic::PERIODS, peak, 0.76),
            error_bars: outlines(&traffic.recent_errors, Traffic::PERIODS, peak, 0.76),
            description: format!("{requests} requests and {errors} errors in ten minutes"),
        }
    }

    /// The most requests in flight in each ten seconds.
    pub(super) fn of_load(samples: &[u32]) -> Self {
        let peak = samples.iter().copied().max().unwrap_or(0);
        Self {
            width: SAMPLES,
            peak,
            bars: outlines(samples, SAMPLES, peak, 1.0),
            error_bars: String::new(),
            description: format!("up to {peak} requests in flight in ten minutes"),
        }
    }
}

/// An SVG path with a bar for each of the last `width` values.
fn outlines(values: &[u32], width: usize, peak: u32, bar_width: f64) -> String {
    let places = (0..width).rev().zip(values.iter().rev());
    let bars = places
        .filter(|(_, value)| **value > 0)
        .map(|(place, value)| {
            let height = HEIGHT * f64::from(*value) / f64::from(peak.max(*value));
            let height = height.max(MIN_HEIGHT);
            format!("M{place} {HEIGHT}v-{height:.0}h{bar_width}V{HEIGHT}z")
        });
    bars.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_end_at_the_right_and_a_small_one_stays_visible() {
        assert_eq!(outlines(&[0, 0], 60, 0, 1.0), "");
        assert_eq!(
            outlines(&[1, 0, 1_000], 60, 1_000, 1.0),
            "M59 100v-100h1V100zM57 100v-6h1V100z"
        );
    }
}
