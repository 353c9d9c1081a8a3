//! Compares `astromeshd` with HAProxy, each in front of the same stand-ins: for requests to models, and for runs of agents.
//! Requests to models also go through SMG, if `smg` is on the `PATH`.
//!
//! It starts the `astromeshd` in its own folder, so run `cargo build --release --bins` first. It prints Markdown tables.
#![expect(clippy::print_stdout, reason = "the program prints a table")]
#![expect(clippy::print_stderr, reason = "progress is not part of the table")]

mod chats;
mod gateway;
mod http_client;
mod load_generator;
mod smg;
mod table;
mod turns;
mod workloads;

use argh::{FromArgValue, FromArgs};
use benches::machine;
use benches::stand_in::{Behaviour, StandIn};
use gateway::Gateway;
use load_generator::{LoadGenerator, Measured};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Compare astromeshd with HAProxy and SMG, in front of the same stand-ins.
#[derive(FromArgs)]
struct Options {
    /// measure only `chats`, or only `runs` of agents
    #[argh(option)]
    only: Option<Part>,
    /// chats: number of rounds (7)
    #[argh(option, default = "7")]
    chat_rounds: usize,
    /// chats: measure only the processor time of the requests whose name has this text, such as `stream`
    #[argh(option)]
    chat_request: Option<String>,
    /// chats: another build of astromeshd, which is measured in the same rounds
    #[argh(option)]
    other: Option<PathBuf>,
    /// runs: number of turns with as many requests as possible, of 0.12 s for each gateway (40)
    #[argh(option, default = "40")]
    turns: usize,
    /// runs: number of measurements at a constant rate (5)
    #[argh(option, default = "5")]
    rounds: usize,
    /// runs: duration of each of these, in seconds (4)
    #[argh(option, default = "4.0")]
    seconds: f64,
    /// runs: requests a second when latency is measured (2000)
    #[argh(option, default = "2_000")]
    rate: u32,
    /// runs: number of threads; can be repeated (1 and 2)
    #[argh(option)]
    threads: Vec<usize>,
}

/// The requests that are measured.
#[derive(Clone, Copy, PartialEq, Eq, FromArgValue)]
enum Part {
    Chats,
    Runs,
}

/// The kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trial {
    /// 64 connections. Each sends its next request as soon as it has a response.
    Most,
    /// Requests at a constant rate, with nodes that respond at once.
    Rate,
    /// The same with one of three nodes ten times slower than the others.
    SlowNode,
    /// The same as `Rate`, beside two clients that send 5 MiB again and again.
    LargeBodies,
}

/// One measurement.
struct Sample {
    gateway: Gateway,
    trial: Trial,
    measured: Measured,
}

fn main() -> ExitCode {
    let mut options: Options = argh::from_env();
    if options.threads.is_empty() {
        options.threads = vec![1, 2];
    }
    let Some(astromeshd) = Gateway::Astromeshd { threads: 1 }.program() else {
        eprintln!(
            "astromeshd is not in the folder of this program: run `cargo build --release --bins`"
        );
        return ExitCode::FAILURE;
    };
    let haproxy = Gateway::HaProxy {
        threads: 1,
        with_our_headers: false,
    };
    let Some(haproxy) = haproxy.program() else {
        eprintln!("HAProxy is not in /usr/sbin or /usr/local/sbin: install the package haproxy");
        return ExitCode::FAILURE;
    };
    if let Some(other) = options.other.as_ref().filter(|other| !other.is_file()) {
        eprintln!("--other: there is no file {}", other.display());
        return ExitCode::FAILURE;
    }
    println!("{}\n", machine::heading());
    if options.only != Some(Part::Runs) {
        let smg = smg::program();
        if smg.is_none() {
            eprintln!("SMG is left out, because it is not on the PATH: run `pip install smg`");
        }
        let mut programs = vec![("", astromeshd.as_path())];
        programs.extend(
            options
                .other
                .as_deref()
                .map(|other| (" of the other build", other)),
        );
        println!(
            "{}",
            chats::measure(
                &haproxy,
                smg.as_deref(),
                &programs,
                options.chat_rounds,
                options.chat_request.as_deref()
            )
        );
    }
    if options.only != Some(Part::Chats) {
        let gateways = gateways(&options.threads);
        let samples = measure_all(&options, &gateways);
        print!("{}", table::markdown(&options, &gateways, &samples));
    }
    ExitCode::SUCCESS
}

/// Returns the gateways whose runs of agents are measured.
fn gateways(threads: &[usize]) -> Vec<Gateway> {
    let mut all = vec![Gateway::Direct];
    for &threads in threads {
        all.push(Gateway::Astromeshd { threads });
        all.extend([true, false].map(|with_our_headers| Gateway::HaProxy {
            threads,
            with_our_headers,
        }));
    }
    all
}

/// Runs all measurements. Each round measures all gateways, so other work on the machine affects all of them alike.
fn measure_all(options: &Options, gateways: &[Gateway]) -> Vec<Sample> {
    let mut samples = Vec::new();
    for trial in [
        Trial::Most,
        Trial::Rate,
        Trial::SlowNode,
        Trial::LargeBodies,
    ] {
        let nodes = [0, 1, 2].map(|place| StandIn::start(0, trial.behaviour(place)));
        let addresses = nodes.each_ref().map(|node| node.address);
        if trial == Trial::Most {
            samples.extend(turns::measure(gateways, &addresses, options.turns));
            continue;
        }
        for round in 0..options.rounds {
            // The order changes in each round.
            let first = round % gateways.len();
            for &gateway in gateways[first..].iter().chain(&gateways[..first]) {
                let (addresses, process) = gateway.start(&addresses);
                let load = LoadGenerator {
                    addresses,
                    // With a slow node, more connections than requests in flight, so the load generator itself never waits.
                    connections: if trial == Trial::SlowNode { 256 } else { 64 },
                    large: if trial == Trial::LargeBodies { 2 } else { 0 },
                    lasts: Duration::from_secs_f64(options.seconds),
                    rate: options.rate,
                    gateway: process.as_ref().map(gateway::GatewayProcess::pid),
                };
                let measured = load.run();
                eprintln!("{gateway}, {trial:?}: {measured:?}");
                samples.push(Sample {
                    gateway,
                    trial,
                    measured,
                });
            }
        }
    }
    samples
}

impl Trial {
    /// Returns the behaviour of a node. The second one is the slow one.
    fn behaviour(self, place: usize) -> Behaviour {
        if self != Self::SlowNode {
            return Behaviour::default();
        }
        Behaviour {
            takes: Duration::from_millis(if place == 1 { 50 } else { 5 }),
            varies: true,
            at_a_time: 16,
            ..Behaviour::default()
        }
    }
}
