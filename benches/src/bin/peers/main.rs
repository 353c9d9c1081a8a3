//! Compares `maia` with foca in the same simulated network: `cargo run --release --bin peers`.
//!
//! Each mesh is measured in a process of its own, for its memory and processor time. Prints Markdown tables with the settings,
//! the comparison and the aims for `maia`, and exits with 1 if a limit is exceeded.
#![expect(clippy::print_stdout, reason = "the program prints a table")]
#![expect(clippy::print_stderr, reason = "progress is not part of the table")]

mod contender;
mod foca_mesh;
mod maia_mesh;
mod measurements;
mod results;
mod simulated_mesh;
mod tables;

use argh::FromArgs;
use benches::machine::{heading, processor_time};
use contender::{Contender, LIBRARIES};
use measurements::{Scope, measure};
use results::Results;
use std::process::{Command, ExitCode, Stdio};

/// Compare maia with foca in a simulated network.
#[derive(FromArgs)]
struct Options {
    /// numbers of nodes, separated by commas (16,64,256,1024,4096)
    #[argh(option, default = "\"16,64,256,1024,4096\".to_owned()")]
    nodes: String,
    /// seed (1)
    #[argh(option, default = "1")]
    seed: u64,
    /// measure only maia, maia-quick, foca or foca-same-budget, in this process, and print a line of JSON for each mesh
    #[argh(option)]
    only: Option<Contender>,
    /// measure only the comparison, without changing load and packet loss
    #[argh(switch)]
    comparison: bool,
}

impl Options {
    fn scope(&self) -> Scope {
        if self.comparison {
            Scope::Comparison
        } else {
            Scope::All
        }
    }
}

fn main() -> ExitCode {
    let options: Options = argh::from_env();
    let sizes = options.nodes.split(',').map(|size| size.trim().parse());
    let sizes: Result<Vec<usize>, _> = sizes.collect();
    let Some(sizes) = sizes
        .ok()
        .filter(|sizes| sizes.iter().all(|size| *size >= 4))
    else {
        eprintln!("peers: --nodes needs numbers of at least 4, separated by commas");
        return ExitCode::from(2);
    };
    let is_ok = match options.only {
        Some(contender) => sizes
            .iter()
            .all(|nodes| print_json(contender, *nodes, &options)),
        None => print_tables(&sizes, &options),
    };
    ExitCode::from(u8::from(!is_ok))
}

/// Measures one mesh and prints its results. Returns whether all limits hold.
fn print_json(contender: Contender, nodes: usize, options: &Options) -> bool {
    let used_before = processor_time(std::process::id());
    let results = measure(contender, nodes, options.seed, options.scope());
    let json = serde_json::to_string(&results).expect("all keys are names");
    println!("{json}");
    let name = contender.name();
    for what in &results.missed {
        eprintln!("failed: {name} with {nodes} nodes: {what}");
    }
    let used = (processor_time(std::process::id()) - used_before).as_secs_f64();
    eprintln!("{name}, {nodes} nodes: {used:.0} s of processor time");
    results.missed.is_empty()
}

/// Measures one mesh in a process of its own. Returns `None` if that process ends without results.
fn measure_in_child(contender: Contender, nodes: usize, options: &Options) -> Option<Results> {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["--only", contender.name(), "--nodes", &nodes.to_string()]);
    command
        .args(["--seed", &options.seed.to_string()])
        .args(options.comparison.then_some("--comparison"))
        .stderr(Stdio::inherit());
    let output = command.output().expect("this program starts again");
    let results = serde_json::from_slice(&output.stdout).ok();
    if results.is_none() {
        let (name, status) = (contender.name(), output.status);
        eprintln!("failed: {name} with {nodes} nodes: no results, {status}");
    }
    results
}

/// Measures both libraries at the same time, and prints the tables. Returns whether all limits hold.
fn print_tables(sizes: &[usize], options: &Options) -> bool {
    let measure_library = |contenders: [Contender; 2]| {
        let of_size = |nodes: &usize| contenders.map(|one| measure_in_child(one, *nodes, options));
        sizes.iter().flat_map(of_size).collect::<Vec<_>>()
    };
    let measured = std::thread::scope(|scope| {
        let threads = LIBRARIES.map(|library| scope.spawn(move || measure_library(library)));
        threads.map(|thread| thread.join().expect("no panic"))
    });
    let is_ok = measured
        .iter()
        .flatten()
        .all(|results| results.as_ref().is_some_and(|one| one.missed.is_empty()));
    let results: Vec<_> = measured.into_iter().flatten().flatten().collect();

    println!("{} Seed {}.\n\n## Settings\n", heading(), options.seed);
    for library in LIBRARIES {
        println!("{}\n", tables::settings(library, sizes));
    }
    println!("## Comparison\n\n{}\n", tables::comparison(&results, sizes));
    println!("{}", tables::METHOD);
    if options.scope() == Scope::All {
        println!(
            "\n## Aims for `maia`\n\n{}\n",
            tables::aims(&results, sizes)
        );
        println!("{}", tables::METHOD_OF_AIMS);
    }
    is_ok
}
