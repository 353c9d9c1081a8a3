//! The commands of a service manager, and what their failure means.

use std::process::Command;
use std::time::Duration;

/// The pause before a command is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// How often a step looks whether a node has ended. launchd kills it after the 70 s of `ExitTimeOut`.
const MAX_LOOKS: u32 = 90;

/// How often a command is tried that may fail at first.
const MAX_ATTEMPTS: u32 = 10;

/// One command, as its words.
#[derive(Debug)]
pub(super) struct Step {
    kind: Kind,
    words: Vec<String>,
}

#[derive(Debug)]
enum Kind {
    Required,
    /// Required, with what its failure means.
    Prerequisite(&'static str),
    Optional,
    Retried,
    UntilFailure,
}

/// Runs commands and waits. Tests have simulated systems.
pub(super) trait System {
    /// Runs a command. An error is what it has printed.
    fn run(&mut self, words: &[String]) -> Result<(), String>;

    fn sleep(&mut self, time: Duration);
}

/// The system of this machine.
pub(super) struct ThisSystem;

impl System for ThisSystem {
    fn run(&mut self, words: &[String]) -> Result<(), String> {
        let output = Command::new(&words[0]).args(&words[1..]).output();
        let output = output.map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(());
        }
        let said = [output.stderr, output.stdout].concat();
        Err(String::from_utf8_lossy(&said).trim().to_owned())
    }

    fn sleep(&mut self, time: Duration) {
        std::thread::sleep(time);
    }
}

impl Step {
    /// A command that has to succeed.
    pub(super) fn required(words: &[&str]) -> Self {
        Self::new(Kind::Required, words)
    }

    /// A command that has to succeed. Its error begins with `failure` instead of its words.
    pub(super) fn prerequisite(words: &[&str], failure: &'static str) -> Self {
        Self::new(Kind::Prerequisite(failure), words)
    }

    /// A command that fails if there is nothing to do.
    pub(super) fn optional(words: &[&str]) -> Self {
        Self::new(Kind::Optional, words)
    }

    /// A command that has to succeed, and may fail for some seconds before it does.
    pub(super) fn retried(words: &[&str]) -> Self {
        Self::new(Kind::Retried, words)
    }

    /// A command that succeeds for as long as the earlier node exists.
    pub(super) fn until_failure(words: &[&str]) -> Self {
        Self::new(Kind::UntilFailure, words)
    }

    fn new(kind: Kind, words: &[&str]) -> Self {
        let words = words.iter().map(ToString::to_string).collect();
        Self { kind, words }
    }

    fn run(&self, system: &mut impl System) -> Result<(), String> {
        match self.kind {
            Kind::Required | Kind::Prerequisite(_) => system.run(&self.words),
            Kind::Optional => system.run(&self.words).or(Ok(())),
            Kind::Retried => retry(system, MAX_ATTEMPTS, |system| system.run(&self.words)),
            Kind::UntilFailure => {
                retry(system, MAX_LOOKS, |system| match system.run(&self.words) {
                    Ok(()) => Err(format!(
                        "the node still runs after {MAX_LOOKS} s; try again when it has ended"
                    )),
                    Err(_) => Ok(()),
                })
            }
        }
    }
}

/// Runs the steps in their order, until one fails. The error names that step.
pub(super) fn run_all(steps: &[Step], system: &mut impl System) -> Result<(), String> {
    steps.iter().try_for_each(|step| {
        let failed = |why| match step.kind {
            Kind::Prerequisite(failure) => format!("{failure}\n{why}"),
            _ => format!("{}: {why}", step.words.join(" ")),
        };
        step.run(system).map_err(failed)
    })
}

fn retry<S: System>(
    system: &mut S,
    attempts: u32,
    attempt: impl Fn(&mut S) -> Result<(), String>,
) -> Result<(), String> {
    for _ in 1..attempts {
        if attempt(system).is_ok() {
            return Ok(());
        }
        system.sleep(PAUSE);
    }
    attempt(system)
}
