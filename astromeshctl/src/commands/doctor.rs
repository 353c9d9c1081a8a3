//! The command `doctor`: checks for common problems, and says how to solve them.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult, Exit};
use crate::terminal::text::{ERROR, styled};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::doctor::{Check, WAKE_AFTER_SECONDS, all_checks, check_wake_on_lan};
use astromesh_core::text::one_line;
use astromesh_core::text::words::count;
use std::time::Duration;

/// The default of `--timeout`. With `--sleep`, other nodes take over the answers of this one first.
const SLEEP_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks addresses, connections, versions, agents and models, and says how to solve each problem.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "doctor",
    help_triggers("-h", "--help"),
    note = "The command exits with 4 if it finds a problem.",
    note = "With --sleep, the default of --timeout is 15 s.",
    note = r#"With --json, the command prints `[{{"name":"ready","result":"…","problems":[]}},…]`."#
)]
pub(crate) struct Options {
    /// test Wake-on-LAN instead: suspend this machine for a minute, and check that another machine wakes it
    #[argh(switch)]
    sleep: bool,
}

/// Checks the node and its mesh. The exit code is 4 if there are problems.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let timeout = if options.sleep {
        SLEEP_TIMEOUT
    } else {
        DEFAULT_TIMEOUT
    };
    let daemon = &context.client(timeout)?;
    let checks = if options.sleep {
        anstream::eprintln!(
            "Trying to let this machine sleep for {WAKE_AFTER_SECONDS} s. If it still sleeps after two minutes, press a key."
        );
        vec![check_wake_on_lan(daemon).await?]
    } else {
        all_checks(daemon).await?
    };
    let problems: usize = checks.iter().map(|check| check.problems.len()).sum();
    let outcome = CommandOutput::done(match context.json {
        true => serde_json::json!(checks).to_string(),
        false => checks.iter().map(render).collect::<Vec<_>>().join("\n"),
    });
    Ok(match problems {
        0 => outcome,
        problems => outcome.but(Exit::NotAlive, &count(problems as u64, "problem")),
    })
}

fn render(check: &Check) -> String {
    let name = check.name;
    if check.problems.is_empty() {
        return format!("ok  {name:<11}  {}", one_line(&check.result));
    }
    let line = |problem: &String| {
        let line = format!("!   {name:<11}  {}", one_line(problem));
        styled(ERROR, &line)
    };
    check
        .problems
        .iter()
        .map(line)
        .collect::<Vec<_>>()
        .join("\n")
}
