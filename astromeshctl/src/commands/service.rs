//! The command `service`: installs the node as a service of the system, or removes the service.

use crate::command::ServiceCommand;
use crate::output::{CommandError, CommandOutput};
use astromesh_host::service;

/// Installs the service or removes it.
///
/// # Errors
/// Names the file or the program that is in the way.
pub(crate) fn run(command: &ServiceCommand) -> Result<CommandOutput, CommandError> {
    match command {
        ServiceCommand::Install(_) => install(),
        ServiceCommand::Remove(_) => remove(),
    }
}

fn install() -> Result<CommandOutput, CommandError> {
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

fn remove() -> Result<CommandOutput, CommandError> {
    let state_folder = service::remove()?;
    Ok(CommandOutput::done(format!(
        "The node no longer starts with this machine. Its key and its members are still in {}",
        state_folder.display()
    )))
}
