//! Load at a constant rate, at which latency is measured.
//!
//! The time of each request counts from the moment at which it was due, also if it could not be sent then.
//! So a stall counts for all requests that it delays.

use super::http_client::{BODY_BYTES, HttpClient};
use benches::{machine, quantile, random_time};
use maia::Rng;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// The time before the measurement.
const WARM_UP: Duration = Duration::from_secs(1);

/// How late Linux may run the timers of this thread and of the threads that it starts. The default is 50 µs.
const TIMER_SLACK: &str = "/proc/self/timerslack_ns";

/// The length of a large request.
const LARGE_BODY_BYTES: usize = 5 * 1_024 * 1_024;

/// The settings of the load.
pub(crate) struct LoadGenerator {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) connections: usize,
    /// Further connections, which send large requests all the time. These are not measured.
    pub(crate) large: usize,
    pub(crate) lasts: Duration,
    /// Requests a second.
    pub(crate) rate: u32,
    /// The process whose processor time is measured.
    pub(crate) gateway: Option<u32>,
}

/// The result.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) per_second: f64,
    pub(crate) failed: usize,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// Processor time of the gateway for each request.
    pub(crate) cpu_us: f64,
}

/// A measured request: its duration, and whether it succeeded.
type Timing = (Duration, bool);

impl LoadGenerator {
    /// Runs the load and measures.
    pub(crate) fn run(&self) -> Measured {
        std::fs::write(TIMER_SLACK, "1").expect("Linux allows exact timers");
        let start = Instant::now() + Duration::from_millis(50);
        let counts_from = start + WARM_UP;
        let end = counts_from + self.lasts;
        let due = &due_times(self.rate, WARM_UP + self.lasts);
        let next = AtomicUsize::new(0);
        let addresses = self
            .addresses
            .iter()
            .copied()
            .cycle()
            .take(self.connections);
        let (timings, used) = thread::scope(|scope| {
            for address in self.addresses.iter().cycle().take(self.large) {
                scope.spawn(move || send_large_until(*address, end));
            }
            // One thread for each connection, because a sleeping thread has the most exact timer.
            let threads: Vec<_> = addresses
                .map(|address| {
                    let next = &next;
                    scope.spawn(move || send_when_due(address, start, counts_from, due, next))
                })
                .collect();
            let used = self.gateway_time_between(counts_from, end);
            let timings = threads
                .into_iter()
                .map(|thread| thread.join().expect("no panic"));
            (timings.collect::<Vec<_>>().concat(), used)
        });
        // Zero is the default. Processes that are started later inherit it.
        std::fs::write(TIMER_SLACK, "0").expect("Linux allows its default");
        self.measured(&timings, used)
    }

    fn gateway_time_between(&self, from: Instant, to: Instant) -> Duration {
        let so_far = || {
            self.gateway
                .map_or(Duration::ZERO, machine::processor_time_of_threads)
        };
        sleep_until(from);
        let before = so_far();
        sleep_until(to);
        so_far().saturating_sub(before)
    }

    fn measured(&self, timings: &[Timing], used: Duration) -> Measured {
        let micros: Vec<f64> = timings
            .iter()
            .map(|(took, _)| took.as_secs_f64() * 1e6)
            .collect();
        let answered = timings.iter().filter(|(_, is_ok)| *is_ok).count();
        Measured {
            per_second: answered as f64 / self.lasts.as_secs_f64(),
            failed: timings.len() - answered,
            p50_us: quantile(&micros, 0.5).unwrap_or(f64::NAN),
            p99_us: quantile(&micros, 0.99).unwrap_or(f64::NAN),
            cpu_us: used.as_secs_f64() * 1e6 / timings.len().max(1) as f64,
        }
    }
}

/// Returns random times at which requests are due, as from many independent clients.
fn due_times(rate: u32, lasts: Duration) -> Vec<Duration> {
    let mut rng = Rng::from_seed(u64::from(rate));
    let next = |last: &Duration| Some(*last + random_time(&mut rng, Duration::from_secs(1) / rate));
    let times = std::iter::successors(Some(Duration::ZERO), next);
    times.take_while(|time| *time < lasts).collect()
}

/// Sends the next due request until there is none.
fn send_when_due(
    address: SocketAddr,
    start: Instant,
    counts_from: Instant,
    due: &[Duration],
    next: &AtomicUsize,
) -> Vec<Timing> {
    let (runtime, mut client) = (runtime(), HttpClient::new(address, BODY_BYTES));
    let mut timings = Vec::new();
    while let Some(due) = due.get(next.fetch_add(1, Ordering::Relaxed)) {
        let due = start + *due;
        sleep_until(due);
        let is_ok = runtime.block_on(client.send());
        if due >= counts_from {
            timings.push((due.elapsed(), is_ok));
        }
    }
    timings
}

fn send_large_until(address: SocketAddr, end: Instant) {
    let (runtime, mut client) = (runtime(), HttpClient::new(address, LARGE_BODY_BYTES));
    while Instant::now() < end {
        runtime.block_on(client.send());
    }
}

fn runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime takes two file descriptors")
}

fn sleep_until(moment: Instant) {
    thread::sleep(moment.saturating_duration_since(Instant::now()));
}
