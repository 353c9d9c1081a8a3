//! The command `mesh remove`: shuts a lost machine out of the mesh.

use crate::command::MeshRemoveOptions;
use crate::output::{CommandError, CommandOutput};
use crate::terminal::text::{confirm, list};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_core::api::{RemainingMachine, Removal, RemovalRequest};
use astromesh_core::text::one_line;
use std::io::{self, IsTerminal, Write};

/// A machine that is known for a shorter time is marked: a thief can add machines with the lost one.
const NEW_SECONDS: u64 = 24 * 60 * 60;

/// Gives all other machines a new key. On a terminal, it asks first whether the machines are right.
///
/// # Errors
/// If there is no such machine, or some machines cannot take a new key.
pub(crate) async fn run(
    wanted: &MeshRemoveOptions,
    daemon: &DaemonClient,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    if !json && io::stdin().is_terminal() {
        let plan = send(wanted, false, daemon).await?;
        if !is_confirmed(&plan) {
            return Ok(CommandOutput::done("nothing has changed"));
        }
    }
    let removal = send(wanted, true, &daemon.again()).await?;
    Ok(CommandOutput::done(match json {
        true => serde_json::json!(removal).to_string(),
        false => render(&removal),
    }))
}

async fn send(
    wanted: &MeshRemoveOptions,
    confirmed: bool,
    daemon: &DaemonClient,
) -> Result<Removal, ClientError> {
    let request = RemovalRequest {
        who: wanted.who.clone(),
        confirmed,
        anyway: wanted.anyway,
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
        0..NEW_SECONDS => format!("{} (new)", machine.name),
        _ => machine.name.clone(),
    });
    list(&names.collect::<Vec<_>>(), ", ")
}

fn render(removal: &Removal) -> String {
    let name = one_line(&removal.name);
    let mut text = format!(
        "{name} is removed. These machines have a new key: {}",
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
    text + &format!(
        "\nAll tokens of clients have ended: astromeshctl key client makes new ones\n{name} still has what it had: replace the keys of model services that are in its settings"
    )
}
