//! The command `doctor`: checks for common problems, and says how to solve them.

use crate::command::Doctor;
use crate::output::{CommandError, CommandOutput, Exit};
use crate::terminal::text::{style, styled};
use astromesh_client::client::DaemonClient;
use astromesh_client::doctor::{Check, WAKE_AFTER_SECONDS, all_checks, check_wake_on_lan};
use astromesh_core::mesh_summary::count;
use astromesh_core::text::one_line;

/// Checks the node and its mesh. The exit code is 4 if there are problems.
///
/// # Errors
/// If the node does not respond.
pub(crate) async fn run(
    wanted: &Doctor,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let checks = if wanted.sleep {
        anstream::eprintln!(
            "Trying to let this machine sleep for {WAKE_AFTER_SECONDS} s. If it still sleeps after two minutes, press a key."
        );
        vec![check_wake_on_lan(daemon).await?]
    } else {
        all_checks(daemon).await?
    };
    let problems: usize = checks.iter().map(|check| check.problems.len()).sum();
    let outcome = CommandOutput::done(match json {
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
        styled(style("dead"), &line)
    };
    check
        .problems
        .iter()
        .map(line)
        .collect::<Vec<_>>()
        .join("\n")
}
