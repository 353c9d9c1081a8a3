//! The most requests that each gateway forwards.
//!
//! The speed of a shared machine changes by a factor of two within seconds. So all gateways run at once, and get load in short turns:
//! those of one round can be compared with each other.

use super::gateway::Gateway;
use super::http_client::{BODY_BYTES, HttpClient};
use super::load_generator::Measured;
use super::{Sample, Trial};
use benches::{machine, quantile};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// The connections of each gateway.
const CONNECTIONS: usize = 64;

/// How long each gateway has load in a round.
const TURN: Duration = Duration::from_millis(120);

/// The first rounds, which are not counted: connections open, and processor caches fill.
const WARM_UP: usize = 5;

/// Measures all gateways in so many rounds.
pub(crate) fn measure(gateways: &[Gateway], nodes: &[SocketAddr], rounds: usize) -> Vec<Sample> {
    let started: Vec<_> = gateways
        .iter()
        .map(|gateway| gateway.start(nodes))
        .collect();
    let mut clients: Vec<Vec<HttpClient>> = started
        .iter()
        .map(|(addresses, _)| {
            let addresses = addresses.iter().cycle().take(CONNECTIONS);
            addresses
                .map(|address| HttpClient::new(*address, BODY_BYTES))
                .collect()
        })
        .collect();
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime takes two file descriptors");
    let mut samples = Vec::new();
    for round in 0..WARM_UP + rounds {
        for turn in 0..gateways.len() {
            // The order changes in each round.
            let place = (turn + round) % gateways.len();
            let process = started[place].1.as_ref();
            let used = || {
                process.map_or(Duration::ZERO, |it| {
                    machine::processor_time_of_threads(it.pid())
                })
            };
            let (before, start) = (used(), Instant::now());
            let end = start + TURN;
            let sending = std::mem::take(&mut clients[place]);
            let ended = runtime.block_on(async {
                let send = |client| send_until(client, end);
                JoinSet::from_iter(sending.into_iter().map(send))
                    .join_all()
                    .await
            });
            let (lasted, used) = (start.elapsed(), used().saturating_sub(before));
            let mut timings = Vec::new();
            let mut failed = 0;
            for (client, took, errors) in ended {
                clients[place].push(client);
                timings.extend(took);
                failed += errors;
            }
            if round >= WARM_UP {
                let measured = Measured {
                    per_second: timings.len() as f64 / lasted.as_secs_f64(),
                    failed,
                    p50_us: quantile(&timings, 0.5).unwrap_or(f64::NAN),
                    p99_us: quantile(&timings, 0.99).unwrap_or(f64::NAN),
                    cpu_us: used.as_secs_f64() * 1e6 / timings.len().max(1) as f64,
                };
                samples.push(Sample {
                    gateway: gateways[place],
                    trial: Trial::Most,
                    measured,
                });
            }
        }
    }
    samples
}

/// Sends requests on one connection until the end. Returns it with the microseconds of each, and how many failed.
async fn send_until(mut client: HttpClient, end: Instant) -> (HttpClient, Vec<f64>, usize) {
    let (mut timings, mut failed) = (Vec::new(), 0);
    let mut sent = Instant::now();
    while sent < end {
        let is_ok = client.send().await;
        let now = Instant::now();
        match is_ok {
            true => timings.push((now - sent).as_secs_f64() * 1e6),
            false => failed += 1,
        }
        sent = now;
    }
    (client, timings, failed)
}
