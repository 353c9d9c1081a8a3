//! The command `service`: installs the node as a service of the system, or removes the service.

use crate::context::Context;
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::text::one_line;
use astromesh_host::service;
use std::path::PathBuf;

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

/// Installs the node as a system service, in the mesh that this machine has from --invite or --join.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "install",
    help_triggers("-h", "--help"),
    example = "sudo astromeshctl service install",
    note = "The first installation shuts your node down, and moves its data from your home folder to the service.",
    note = "The service does not read a `runtime.yaml` in the current folder.",
    note = "Later installations replace only the programs."
)]
struct ServiceInstall {}

/// Removes the system service.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "remove",
    help_triggers("-h", "--help"),
    example = "sudo astromeshctl service remove",
    note = "The data of the node stays on the machine, and the command says where.",
    note = "`service uninstall` is another name for this command."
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
    let machine_file = installation.machine_file.display();
    let in_machine_file = format!("Its settings are in {machine_file}");
    let next = if installation.uses_machine_file {
        in_machine_file.as_str()
    } else if installation.has_mesh {
        "It is in the mesh of this machine"
    } else {
        "It has no mesh yet: astromeshd --join CODE adds one, and astromeshd --invite makes one"
    };
    let folder = installation.folder.display();
    let mut lines = vec![format!("The node starts with this machine now. {next}.")];
    lines.push(match &installation.moved_from {
        Some(home) => format!("Its data has moved from {} to {folder}.", home.display()),
        None => format!("Its data is in {folder}."),
    });
    let mut add_paths = |heading: &str, paths: &[PathBuf]| {
        if !paths.is_empty() {
            lines.push(heading.to_owned());
            lines.extend(
                paths
                    .iter()
                    .map(|path| format!("  {}", one_line(&path.to_string_lossy()))),
            );
        }
    };
    add_paths(
        "These folders of other nodes stay, with the files that they share:",
        &installation.other_nodes,
    );
    add_paths(
        "These files were left behind, and the service does not read them:",
        &installation.left_behind,
    );
    if let Some(file) = &installation.working_file {
        lines.push(format!(
            "To give the service these settings, copy {} to {machine_file}, with absolute paths that the service can read, and restart the service.",
            one_line(&file.to_string_lossy())
        ));
    }
    if let Some(folder) = &installation.unused_programs {
        lines.push(format!(
            "The service runs the programs of the Debian package, not those in {}. To update it, install a newer package.",
            one_line(&folder.to_string_lossy())
        ));
    }
    if let Some(advice) = &installation.variables_advice {
        lines.push(format!("{advice}."));
    }
    lines.push(format!(
        "{} shows how the service is",
        installation.status_command
    ));
    if let Some(error) = &installation.sleep_error {
        lines.push(format!("This machine should not sleep: {error}"));
    }
    Ok(CommandOutput::done(lines.join("\n")))
}

fn remove() -> CommandResult {
    let state_folder = service::remove()?;
    Ok(CommandOutput::done(format!(
        "The node no longer starts with this machine. Its data is still in {}, and astromeshctl service install continues with it",
        state_folder.display()
    )))
}
