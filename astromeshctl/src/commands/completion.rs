//! The command `completion`: generates a completion script for a shell from the definition of the command line.

use crate::command::{CommandLine, Shell};
use crate::output::CommandOutput;
use argh::ArgsInfo;
use argh_complete::Generator;
use argh_complete::bash::Bash;
use argh_complete::fish::Fish;
use argh_complete::zsh::Zsh;

pub(crate) fn script(shell: Shell) -> CommandOutput {
    let generate = match shell {
        Shell::Bash => Bash::generate,
        Shell::Zsh => Zsh::generate,
        Shell::Fish => Fish::generate,
    };
    let script = generate("astromeshctl", &CommandLine::get_args_info());
    // fish before 4.0 does not support `-x`.
    let script = script.replace(
        "(commandline -xpc)",
        "(commandline -xpc 2>/dev/null; or commandline -opc)",
    );
    CommandOutput::done(script.trim_end().to_owned())
}
