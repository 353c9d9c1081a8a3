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
pub(super) mod status;
mod top;
mod undrain;
mod wake;
mod watch;

use crate::context::Context;
use crate::output::CommandResult;
use argh::{ArgsInfo, FromArgs};

/// Shows the mesh, and manages its members.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand, name = "mesh", help_triggers("-h", "--help"))]
pub(crate) struct Options {
    /// the command
    #[argh(subcommand)]
    command: MeshCommand,
}

/// The commands of `mesh`, in the order of the help.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum MeshCommand {
    Status(status::Options),
    Nodes(nodes::Options),
    Top(top::Options),
    Leave(leave::Options),
    Join(join::Options),
    Drain(drain::Options),
    Undrain(undrain::Options),
    Sleep(sleep::Options),
    Wake(wake::Options),
    Watch(watch::Options),
    Events(events::Options),
    Forget(forget::Options),
    Remove(remove::Options),
    Invite(invite::Options),
}

pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    match &options.command {
        MeshCommand::Status(options) => status::run(options, context).await,
        MeshCommand::Nodes(options) => nodes::run(options, context).await,
        MeshCommand::Top(options) => top::run(options, context).await,
        MeshCommand::Leave(options) => leave::run(options, context).await,
        MeshCommand::Join(options) => join::run(options, context).await,
        MeshCommand::Drain(options) => drain::run(options, context).await,
        MeshCommand::Undrain(options) => undrain::run(options, context).await,
        MeshCommand::Sleep(options) => sleep::run(options, context).await,
        MeshCommand::Wake(options) => wake::run(options, context).await,
        MeshCommand::Watch(options) => watch::run(options, context).await,
        MeshCommand::Events(options) => events::run(options, context).await,
        MeshCommand::Forget(options) => forget::run(options, context).await,
        MeshCommand::Remove(options) => remove::run(options, context).await,
        MeshCommand::Invite(_) => invite::run(context).await,
    }
}
