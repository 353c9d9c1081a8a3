//! Tests settings before you deploy them: `cargo run --example simulate -- --nodes 500 --loss 5`.
//!
//! Real nodes run in one thread, with a simulated network and clock. They join, stay idle for a while, some are killed,
//! and the mesh is split into halves and joined again. The program prints how long each step took. The same options and
//! seed give the same output.

#[path = "simulate/options.rs"]
mod options;
#[path = "simulate/plot.rs"]
mod plot;
#[path = "simulate/progress.rs"]
pub(crate) mod progress;
#[path = "simulate/report.rs"]
mod report;
#[path = "simulate/scene.rs"]
mod scene;

use astromesh_core::config::arguments::{self, Parsed};
use options::{Options, Plan};
use progress::Progress;
use scene::Scene;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

/// Why the simulation did not finish.
#[derive(Debug)]
enum SimulationError {
    /// The options are not valid.
    Usage(String),
    /// Any other error.
    Failed(String),
}

fn main() -> ExitCode {
    let arguments = std::env::args_os().skip(1);
    let (mut out, mut err) = (io::stdout().lock(), io::stderr());
    ExitCode::from(simulate(
        arguments,
        &mut out,
        &mut err,
        Progress::on_terminal(),
    ))
}

/// The whole program; returns the exit code.
pub(crate) fn simulate(
    arguments: impl IntoIterator<Item = OsString>,
    out: &mut impl Write,
    err: &mut impl Write,
    progress: Progress,
) -> u8 {
    let (message, code) = match execute(arguments, out, progress) {
        Ok(()) => return 0,
        Err(SimulationError::Usage(message)) => (message, 2),
        Err(SimulationError::Failed(message)) => (format!("simulate: {message}"), 1),
    };
    // If stderr is closed, the exit code is all that is left.
    _ = writeln!(err, "{message}");
    code
}

fn execute(
    arguments: impl IntoIterator<Item = OsString>,
    out: &mut impl Write,
    progress: Progress,
) -> Result<(), SimulationError> {
    let usage = |message: String| SimulationError::Usage(message);
    let options =
        match arguments::parse::<Options>("simulate", env!("CARGO_PKG_VERSION"), arguments) {
            Ok(Parsed::Run(options)) => options,
            Ok(Parsed::Say(text)) => return say(out, &text),
            Err(error) => return Err(usage(error.to_string())),
        };
    let plan = options.plan().map_err(usage)?;
    let drawing = plan.svg.as_deref().map(open).transpose()?;
    run(&plan, out, drawing, progress)
}

/// Runs the steps, and prints the result of each one as soon as it is available.
fn run(
    plan: &Plan,
    out: &mut impl Write,
    drawing: Option<File>,
    progress: Progress,
) -> Result<(), SimulationError> {
    say(out, &report::heading(plan))?;
    let mut scene = Scene::new(plan, progress);
    let joined = scene.join();
    say(out, &report::joined(plan, &joined))?;
    if joined.took.is_none() {
        return Err(SimulationError::Failed(
            "the nodes do not find each other".into(),
        ));
    }
    say(out, &report::idle(&scene.idle()))?;
    if plan.kill > 0 {
        let detection = scene.kill();
        say(out, &report::detection(&detection))?;
        if let Some(file) = drawing {
            draw(file, &plot::svg(plan, &detection))?;
        }
    }
    say(out, &report::mistakes(&scene.mistakes()))?;
    if let Some(time) = plan.partition {
        say(
            out,
            &report::healing(plan, time, &scene.partition_and_heal(time)),
        )?;
    }
    Ok(())
}

fn say(out: &mut impl Write, text: &str) -> Result<(), SimulationError> {
    let written = writeln!(out, "{text}").and_then(|()| out.flush());
    written.map_err(|error| SimulationError::Failed(format!("cannot print: {error}")))
}

/// Opens the file before the simulation starts, to report errors early. Its content stays until the picture is drawn.
fn open(path: &Path) -> Result<File, SimulationError> {
    let mut options = File::options();
    let opened = options.write(true).create(true).truncate(false).open(path);
    opened.map_err(|error| SimulationError::Failed(format!("--svg {}: {error}", path.display())))
}

fn draw(mut file: File, picture: &str) -> Result<(), SimulationError> {
    let emptied = file.set_len(0);
    let written = emptied.and_then(|()| file.write_all(picture.as_bytes()));
    written.map_err(|error| SimulationError::Failed(format!("--svg: {error}")))
}
