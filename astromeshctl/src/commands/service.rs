//! The command `service`: installs the node as a service of the system, or removes the service.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_host::service;

/// Installs or removes the system service that starts the node with the machine.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "service",
    help_triggers("-h", "--help"),
    note = "These commands need `sudo`, or on Windows the terminal of an administrator."
)]
pub(crate) struct Options {
    /// the command
    #[argh(subcommand)]
    command: ServiceCommand,
}

/// The commands of `service`.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum ServiceCommand {
    /// `service install`
    Install(ServiceInstall),
    /// `service remove`
    Remove(ServiceRemove),
}

/// Installs the node as a system service, in the mesh that this machine has joined.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "install",
    help_triggers("-h", "--help"),
    example = "sudo astromeshctl service install"
)]
struct ServiceInstall {}

/// Removes the system service.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "remove",
    help_triggers("-h", "--help"),
    example = "sudo astromeshctl service remove",
    note = "The key of the mesh and the addresses of the members stay on the machine."
)]
struct ServiceRemove {}

/// Installs the service or removes it.
pub(super) fn run(options: &Options, _: &Context) -> CommandResult {
    match options.command {
        ServiceCommand::Install(_) => install(),
        ServiceCommand::Remove(_) => remove(),
    }
}

fn install() -> CommandResult {
    let installation = service::install()?;
    let next = if installation.has_mesh {
        "It is in the mesh of this machine"
    } else {
        "It has no mesh yet: astromeshd --join CODE adds one, and astromeshd --invite makes one"
    };
    let cannot_sleep = installation.sleep_error.map_or_else(String::new, |error| {
        format!("\nThis machine should not sleep: {error}")
    });
    Ok(CommandOutput::done(format!(
        "The node starts with this machine now. {next}. If a node runs in another window, end it there: the service then takes its place.\n{} shows how the service is{cannot_sleep}",
        installation.status_command
    )))
}

fn remove() -> CommandResult {
    let state_folder = service::remove()?;
    Ok(CommandOutput::done(format!(
        "The node no longer starts with this machine. Its key and its members are still in {}",
        state_folder.display()
    )))
}
