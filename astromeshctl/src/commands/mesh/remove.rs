//! The command `mesh remove`: shuts a lost machine out of the mesh.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult, Exit};
use crate::terminal::text::{WARNING, confirm, list, styled};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_core::api::{RemainingMachine, Removal, RemovalRequest};
use astromesh_core::text::one_line;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

/// The default of `--timeout`. A machine that does not answer costs 5 s, and is asked three times.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A machine that is known for a shorter time is marked: a thief can add machines with the lost one.
const NEW_SECONDS: u64 = 24 * 60 * 60;

/// Revokes the access of a lost or sold machine.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "remove",
    help_triggers("-h", "--help"),
    example = "astromeshctl mesh remove laptop",
    note = "All other machines get a new key. The old key and all tokens of clients become invalid.",
    note = "On a terminal, the command lists the machines that get the new key, and asks for confirmation.",
    note = "The command exits with 4 if the key is replaced, but a machine has not confirmed that it refuses the old key.",
    note = "The default of --timeout is 20 s."
)]
pub(crate) struct Options {
    /// the name of the machine, or the id of its node
    #[argh(positional, arg_name = "name|id")]
    who: String,
    /// continue even if some machines cannot get the new key; these machines lose their access, too
    #[argh(switch)]
    anyway: bool,
}

/// Gives all other machines a new key. On a terminal, it asks first whether the machines are right.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    if !context.json && io::stdin().is_terminal() {
        let plan = send(options, false, daemon).await?;
        if !is_confirmed(&plan) {
            return Ok(CommandOutput::done("nothing has changed"));
        }
    }
    let removal = send(options, true, &daemon.with_new_deadline()).await?;
    let output = CommandOutput::done(match context.json {
        true => serde_json::json!(removal).to_string(),
        false => render(&removal),
    });
    if !is_complete(&removal) {
        let why = "not all machines have confirmed the end of the old key: repair or stop their nodes, and run the command again";
        return Ok(output.but(Exit::NotAlive, why));
    }
    Ok(output)
}

fn is_complete(removal: &Removal) -> bool {
    removal.machines.iter().all(|it| it.unconfirmed.is_none())
}

async fn send(
    options: &Options,
    confirmed: bool,
    daemon: &DaemonClient,
) -> Result<Removal, ClientError> {
    let request = RemovalRequest {
        who: options.who.clone(),
        confirmed,
        anyway: options.anyway,
    };
    daemon.remove_machine(&request).await
}

/// Shows which machines get the new key, and asks.
fn is_confirmed(plan: &Removal) -> bool {
    let mut stderr = io::stderr();
    let (name, able) = (one_line(&plan.name), names(plan, |it| it.trouble.is_none()));
    drop(writeln!(
        stderr,
        "The key of {name} ends. These machines get a new one: {able}"
    ));
    for machine in &plan.machines {
        if let Some(reason) = &machine.trouble {
            let (name, reason) = (one_line(&machine.name), one_line(reason));
            drop(writeln!(stderr, "{name} also loses access: {reason}"));
        }
    }
    confirm("Are all of them yours?")
}

fn names(removal: &Removal, is_wanted: impl Fn(&RemainingMachine) -> bool) -> String {
    let machines = removal.machines.iter().filter(|it| is_wanted(it));
    let names = machines.map(|machine| match machine.known_seconds {
        0..NEW_SECONDS => format!("{} (first seen in the last day)", machine.name),
        _ => machine.name.clone(),
    });
    list(&names.collect::<Vec<_>>(), ", ")
}

fn render(removal: &Removal) -> String {
    let name = one_line(&removal.name);
    let state = if is_complete(removal) {
        "removed"
    } else {
        "not yet removed everywhere"
    };
    let mut text = format!(
        "{name} is {state}. These machines have a new key: {}",
        names(removal, |it| it.trouble.is_none())
    );
    let shut_out = removal.machines.iter().filter(|it| it.trouble.is_some());
    let shut_out = shut_out.map(|machine| machine.name.clone());
    let without: Vec<String> = removal.absent.iter().cloned().chain(shut_out).collect();
    if !without.is_empty() {
        text += &format!(
            "\nThese need a code to come back (astromeshctl mesh invite): {}",
            list(&without, ", ")
        );
    }
    for machine in &removal.machines {
        if let Some(reason) = &machine.unconfirmed {
            let (name, reason) = (one_line(&machine.name), one_line(reason));
            let line = format!("! {name} may still accept the old key and its tokens: {reason}");
            text += &format!("\n{}", styled(WARNING, &line));
        }
    }
    let tokens = if without.is_empty() && is_complete(removal) {
        "All tokens of clients have ended"
    } else {
        "On the other machines, all tokens of clients have ended"
    };
    text + &format!(
        "\n{tokens}: astromeshctl key client makes new ones\n{name} still has what it had: replace the keys of model services that are in its settings"
    )
}
