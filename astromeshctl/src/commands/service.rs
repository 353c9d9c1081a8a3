//! The command `service`: installs the node as a service of the system, or removes the service.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_host::service;

/// Starts the node with this machine, or no longer.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "service",
    help_triggers("-h", "--help"),
    example = "sudo astromeshctl service install"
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

/// Has the system start the node, in the mesh of this machine. Use sudo, or a terminal of the administrator.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "install", help_triggers("-h", "--help"))]
struct ServiceInstall {}

/// Ends that. The node stays a member of its mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "remove", help_triggers("-h", "--help"))]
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
