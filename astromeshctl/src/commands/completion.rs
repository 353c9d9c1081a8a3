//! The command `completion`: generates a completion script for a shell from the definition of the command line.

use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, CommandInfoWithArgs, FromArgValue, FromArgs};
use argh_complete::Generator;
use argh_complete::bash::Bash;
use argh_complete::fish::Fish;
use argh_complete::zsh::Zsh;

/// Prints a completion script for a shell.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "completion",
    help_triggers("-h", "--help"),
    example = "source <(astromeshctl completion bash)"
)]
pub(crate) struct Options {
    /// the shell: `bash`, `zsh` or `fish`
    #[argh(positional)]
    shell: Shell,
}

/// A shell that completes command lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromArgValue)]
enum Shell {
    /// `bash`
    Bash,
    /// `zsh`
    Zsh,
    /// `fish`
    Fish,
}

/// Prints the script. It gets the definition of all commands as an argument, because this command is part of it.
pub(super) fn run(options: &Options, definition: &CommandInfoWithArgs) -> CommandResult {
    let generate = match options.shell {
        Shell::Bash => Bash::generate,
        Shell::Zsh => Zsh::generate,
        Shell::Fish => Fish::generate,
    };
    let script = generate("astromeshctl", definition);
    // In bash, the function must not touch the user's variables, or read an unset one.
    let script = script.replace(
        "local i cur prev opts cmds",
        "local i cur prev opts cmd cmds=''",
    );
    // fish before 4.0 does not support `-x`.
    let script = script.replace(
        "(commandline -xpc)",
        "(commandline -xpc 2>/dev/null; or commandline -opc)",
    );
    Ok(CommandOutput::done(script.trim_end().to_owned()))
}
