//! How soon a stalled engine is found, and how often a working one is taken for stalled. This prints the figures:
//!
//! ```sh
//! EXHAUSTIVE=1 cargo test -p astromesh-models routing_simulation::stalls -- --nocapture
//! ```

#![allow(clippy::print_stdout, reason = "the manual cites the figures")]

use super::gateways::{Policy, Simulation};
use super::live;
use super::persons::Habit::{self, *};
use super::scenarios::{self, Plan};
use super::servers::Kind::{self, *};
use super::servers::STALL;
use super::servers::Trait::{self, *};
use std::future::pending;
use std::time::Duration;
use tokio::time::sleep;
use wait::{sample, search_size};

const MANY_CHATS: &[Habit] = &[Chat; 24];
const SHORT_ANSWERS: &[Habit] = &[Script, Chat, Chat];
const CHATS: &[Habit] = &[Chat; 6];
const AGENTS: &[Habit] = &[Codex, Codex, ClaudeCode, Chat];

/// A scenario with a server that has this trait, and a healthy one of the same kind.
fn pair(kind: Kind, is: Trait, people: &[Habit], gateways: usize) -> Plan {
    Plan {
        name: format!(
            "{kind:?} {is:?}, {} people such as {:?}, {gateways} gateways",
            people.len(),
            people[0]
        ),
        gateways,
        servers: vec![(kind, &["a"], is), (kind, &["a"], Healthy)],
        people: people.to_vec(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_engine_that_stalls_is_found() {
    let scenarios = [
        (Vllm, MANY_CHATS),
        (Vllm, CHATS),
        (Vllm, SHORT_ANSWERS),
        (LlamaCpp, CHATS),
    ];
    let plans = scenarios.map(|(kind, people)| pair(kind, Stalls, people, 1));
    let end = async |simulation: &Simulation| {
        while simulation.alarms.lock().is_empty() && simulation.start.elapsed() < STALL.end {
            sleep(Duration::from_secs(1)).await;
        }
    };
    for plan in sample(&plans, 4) {
        let (seeds, mut seconds) = (search_size(1, 20), Vec::new());
        for seed in 0..seeds {
            let simulation = live(plan, Policy::Product, seed, end).await;
            let alarms = simulation.alarms.lock();
            assert_eq!(alarms.get(&1), None, "{}, seed {seed}", plan.name);
            seconds.extend(alarms.get(&0).map(|at| (*at - STALL.start).as_secs()));
        }
        seconds.sort_unstable();
        let in_time = seconds.iter().filter(|seconds| **seconds <= 15).count();
        println!(
            "{}: of {seeds} stalls, {in_time} found within 15 s and {} in all, after {seconds:?} s",
            plan.name,
            seconds.len()
        );
        let is_busy = plan.people == MANY_CHATS;
        assert!(!is_busy || seconds.len() as u64 == seeds, "{seconds:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_working_engine_of_one_gateway_is_taken_for_stalled() {
    let mut plans = Vec::new();
    for kind in [LlamaCpp, Vllm, Unknown, Ollama(1), Silent(1), Paid] {
        for is in [Buffers, Prefills] {
            let people = [(AGENTS, 1), (CHATS, 1), (CHATS, 2)];
            plans.extend(people.map(|(people, gateways)| pair(kind, is, people, gateways)));
        }
    }
    plans.extend(scenarios::usual(30).chain(scenarios::rare(10)));
    // These servers really stop.
    plans.retain(|plan| !(plan.servers.iter()).any(|(.., is)| matches!(is, Hangs | Sleeps)));
    // Several gateways share the servers, and none sees the requests of the others.
    for is_shared in [false, true] {
        let (mut runs, mut requests, mut alarms) = (0, 0, Vec::new());
        for plan in sample(&plans, 21).filter(|plan| is_shared == (plan.gateways > 1)) {
            for seed in 0..search_size(1, 2) {
                let simulation = live(plan, Policy::Product, seed, async |_| pending().await).await;
                runs += 1;
                requests += simulation.servers.ledger.questions().len();
                if !simulation.alarms.lock().is_empty() {
                    alarms.push(format!("{}, seed {seed}", plan.name));
                }
            }
        }
        println!(
            "shared: {is_shared}; {runs} runs with {requests} requests; false alarms in {alarms:#?}"
        );
        assert!(is_shared || alarms.is_empty());
    }
}
