//! Random faults in simulated meshes: `cargo run --release -p soak -- --minutes 60`.
//!
//! Each seed gives a number of nodes and a sequence of faults. The invariants are checked after every event, and the mesh must
//! recover when there are no faults. Prints the runs and faults as Markdown. If an invariant is violated, it prints the last
//! events and the command that repeats the run, and exits with 1.
#![expect(clippy::print_stdout, reason = "the program prints a table")]

use argh::FromArgs;
use maia::sim::chaos::{self, ChaosReport};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Run simulated meshes with random faults.
#[derive(FromArgs)]
struct Options {
    /// duration in minutes (10)
    #[argh(option, default = "10.0")]
    minutes: f64,
    /// stop after this number of seeds
    #[argh(option, default = "u64::MAX")]
    runs: u64,
    /// run only this seed
    #[argh(option)]
    seed: Option<u64>,
    /// the first seed (0)
    #[argh(option, default = "0")]
    from: u64,
    /// events in each run (1000000)
    #[argh(option, default = "1_000_000")]
    events: u64,
    /// print only the fingerprint of each run, which is the same on every machine and in every build
    #[argh(switch)]
    print_hashes: bool,
}

/// The results of all runs.
#[derive(Default)]
struct Total {
    runs: u64,
    events: u64,
    virtual_time: Duration,
    by_nodes: BTreeMap<usize, u64>,
    struck: BTreeMap<&'static str, u64>,
    hashes: BTreeMap<u64, u64>,
    broken: Vec<ChaosReport>,
}

fn main() -> ExitCode {
    let mut options: Options = argh::from_env();
    if let Some(seed) = options.seed {
        (options.from, options.runs) = (seed, 1);
    }
    let start = Instant::now();
    let end = start + Duration::from_secs_f64(options.minutes * 60.0);
    let mut total = run_until(end, &options);
    total.broken.sort_by_key(|outcome| outcome.seed);
    if options.print_hashes {
        for (seed, hash) in &total.hashes {
            println!("{seed} {hash:016x}");
        }
    } else {
        print(&total, start.elapsed(), &options);
    }
    ExitCode::from(u8::from(!total.broken.is_empty()))
}

/// Returns a number of nodes from 5 to 32 for a seed.
fn nodes(seed: u64) -> usize {
    // Odd seeds set `expected_nodes`. With and without it, each number occurs.
    5 + usize::try_from(seed / 2 % 28 * 11 % 28).unwrap_or(0)
}

/// Runs one seed after the other, on all processors, until `end`.
fn run_until(end: Instant, options: &Options) -> Total {
    let next = AtomicU64::new(0);
    let total = Mutex::new(Total::default());
    let work = || {
        while Instant::now() < end {
            let run = next.fetch_add(1, Ordering::Relaxed);
            if run >= options.runs {
                return;
            }
            let seed = options.from.wrapping_add(run);
            let outcome = chaos::run(seed, nodes(seed), options.events);
            let mut total = total.lock().expect("no run panics while it is added");
            total.add(outcome);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    total.into_inner().expect("no run panics while it is added")
}

impl Total {
    fn add(&mut self, outcome: ChaosReport) {
        self.runs += 1;
        self.events += outcome.events;
        self.virtual_time += outcome.time;
        *self.by_nodes.entry(outcome.nodes).or_default() += 1;
        for (fault, times) in &outcome.struck {
            *self.struck.entry(fault).or_default() += times;
        }
        self.hashes.insert(outcome.seed, outcome.trace_hash);
        if !outcome.violations.is_empty() {
            self.broken.push(outcome);
        }
    }
}

fn print(total: &Total, elapsed: Duration, options: &Options) {
    let (took, hours) = (
        elapsed.as_secs_f64(),
        total.virtual_time.as_secs_f64() / 3_600.0,
    );
    let per_second = total.events as f64 / took.max(0.001);
    println!("| seeds | runs | events | virtual hours | took | events/s | runs with a violation |");
    println!("|---|---|---|---|---|---|---|");
    let (first, runs, broken) = (options.from, total.runs, total.broken.len());
    let last = total.hashes.keys().next_back().copied().unwrap_or(first);
    println!(
        "| {first}–{last} | {runs} | {} | {hours:.0} | {took:.0} s | {per_second:.0} | {broken} |",
        total.events
    );
    print_row("nodes", "runs", &total.by_nodes);
    print_row("fault", "times", &total.struck);
    for outcome in &total.broken {
        print_broken(outcome, options);
    }
}

/// Formats names and counts as a table with one row.
fn print_row<K: ToString>(what: &str, count: &str, counts: &BTreeMap<K, u64>) {
    let join = |texts: Vec<String>| texts.join(" | ");
    println!(
        "\n| {what} | {} |",
        join(counts.keys().map(ToString::to_string).collect())
    );
    println!("|---|{}", "---|".repeat(counts.len()));
    println!(
        "| {count} | {} |",
        join(counts.values().map(ToString::to_string).collect())
    );
}

fn print_broken(outcome: &ChaosReport, options: &Options) {
    let (seed, nodes) = (outcome.seed, outcome.nodes);
    println!("\nSeed {seed} with {nodes} nodes violated:\n");
    for violation in &outcome.violations {
        println!("- {violation}");
    }
    println!("\nFaults before:\n");
    for fault in &outcome.story {
        println!("- {fault}");
    }
    println!(
        "\nTo repeat: `cargo run --release -p soak -- --seed {seed} --events {}`",
        options.events
    );
}
