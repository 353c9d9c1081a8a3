//! The commands of `mesh`.

mod drain;
mod events;
mod forget;
mod invite;
mod join;
mod leave;
mod nodes;
mod remove;
mod sleep;
mod status;
mod top;
mod undrain;
mod wake;
mod watch;

use crate::command::MeshCommand;
use crate::output::{CommandError, CommandOutput};
use crate::settings::CtlEnvironment;
use astromesh_client::client::DaemonClient;

/// Runs a command of `mesh`.
///
/// # Errors
/// If the daemon does not respond, or returns an error.
pub(crate) async fn run(
    command: &MeshCommand,
    daemon: DaemonClient,
    environment: &CtlEnvironment,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    match command {
        MeshCommand::Status(wanted) => status::status(*wanted, &daemon, json).await,
        MeshCommand::Nodes(wanted) => nodes::nodes(wanted, &daemon, json).await,
        MeshCommand::Top(_) => top::run(&daemon, json).await,
        MeshCommand::Leave(_) => leave::leave(&daemon.hinting(leave::LEAVING), json).await,
        MeshCommand::Join(_) => join::join(&daemon, json).await,
        MeshCommand::Drain(wanted) => drain::start(wanted, &daemon, json).await,
        MeshCommand::Undrain(wanted) => undrain::end(wanted.who.as_deref(), &daemon, json).await,
        MeshCommand::Sleep(_) => sleep::announce(true, &daemon, json).await,
        MeshCommand::Wake(wanted) => match &wanted.who {
            Some(who) => wake::wake(who, &daemon, json).await,
            None => sleep::announce(false, &daemon, json).await,
        },
        MeshCommand::Watch(_) => watch::run(&daemon, json).await,
        MeshCommand::Events(wanted) => events::history(wanted.since, &daemon, json).await,
        MeshCommand::Forget(wanted) => forget::run(&wanted.who, &daemon, json).await,
        MeshCommand::Remove(wanted) => remove::run(wanted, &daemon, json).await,
        MeshCommand::Invite(wanted) => invite::run(&daemon, environment, wanted.old, json).await,
    }
}
