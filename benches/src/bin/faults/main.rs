//! Injects faults into real daemons: `cargo run --release --bin faults [-- --only NAME] [--slice]`, after `cargo build
//! --release --bin astromeshd`.
//!
//! It has only the faults that the history checker in `tests/history` and the quick tests cannot cause or judge: single packets, wrong
//! clocks in failure detection, scarce resources, many nodes, and high load.
//!
//! Each case starts daemons in network namespaces or on loopback addresses, causes a fault, and measures how they react.
//! Prints a Markdown table with a row for each case, and exits with 1 if a limit does not hold. Cases that the machine does
//! not support are skipped with the reason. It needs root, `ip` and `iptables`; some cases also need `ss`, libfaketime,
//! control groups or `serf`. All processes are stopped at the end, also on Ctrl-C.
#![expect(clippy::print_stdout, reason = "the program prints a table")]
#![expect(clippy::print_stderr, reason = "messages are not part of the table")]

mod case_run;
mod cases;
mod cgroup;
mod findings;
mod host_mesh;
mod member_log;
mod report;
mod runs;

use argh::FromArgs;
use cases::Case;
use report::Conclusion;
use std::process::ExitCode;

/// The greatest number of concurrent runs. Each has about 70 pairs of hosts that communicate, and by default Linux keeps 1,024
/// neighbours in all namespaces together.
const MOST_JOBS: usize = 12;

/// Inject faults into real daemons.
#[derive(FromArgs)]
struct Options {
    /// run only this case; can be repeated
    #[argh(option)]
    only: Vec<String>,
    /// run fewer and shorter cases, in less than five minutes
    #[argh(switch)]
    slice: bool,
    /// number of concurrent runs, up to 12 (8)
    #[argh(option, default = "8")]
    jobs: usize,
    /// number of runs of each case
    #[argh(option)]
    times: Option<usize>,
    /// list the cases and exit
    #[argh(switch)]
    list: bool,
}

fn main() -> ExitCode {
    let options: Options = argh::from_env();
    let cases = match selected(&options) {
        Ok(cases) => cases,
        Err(why) => return print_error(&why),
    };
    if options.list {
        for Case { name, fault, .. } in &cases {
            println!("{name:16} {fault}");
        }
        return ExitCode::SUCCESS;
    }
    let program = std::env::current_exe().map(|own| own.with_file_name("astromeshd"));
    let Some(program) = program.ok().filter(|program| program.exists()) else {
        let build = "cargo build --release --bin astromeshd";
        return print_error(&format!("there is no daemon beside this program: {build}"));
    };
    println!("{}\n\n{}", benches::machine::heading(), report::TABLE_HEAD);
    let jobs = options.jobs.clamp(1, MOST_JOBS);
    match runs::run_all(cases, &program, options.slice, jobs) {
        Some(conclusions) => conclude(&conclusions),
        None => print_error("cancelled; all daemons are stopped"),
    }
}

/// Returns the selected cases, with their numbers of runs.
fn selected(options: &Options) -> Result<Vec<Case>, String> {
    let mut cases = cases::all();
    for name in &options.only {
        if !cases.iter().any(|case| case.name == name) {
            return Err(format!("unknown case {name}; see --list"));
        }
    }
    let is_named = !options.only.is_empty();
    cases.retain(|case| !is_named || options.only.iter().any(|name| case.name == name));
    for case in &mut cases {
        if options.slice {
            // Named cases run even if `--slice` would skip them.
            case.runs = case.runs_in_slice.max(usize::from(is_named));
        }
        case.runs = options.times.unwrap_or(case.runs);
    }
    cases.retain(|case| case.runs > 0);
    Ok(cases)
}

fn conclude(conclusions: &[Conclusion]) -> ExitCode {
    let count = |wanted| conclusions.iter().filter(|one| **one == wanted).count();
    let not_run = count(Conclusion::NotRun);
    if not_run > 0 {
        let (line, all) = ("#".repeat(60), conclusions.len());
        eprintln!("{line}\n# NOT RUN: {not_run} of {all} cases; see the table.\n{line}");
    }
    ExitCode::from(u8::from(count(Conclusion::Missed) > 0))
}

fn print_error(why: &str) -> ExitCode {
    eprintln!("faults: {why}");
    ExitCode::from(2)
}
