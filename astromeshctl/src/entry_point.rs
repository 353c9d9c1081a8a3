//! Runs the command of the command line, prints its result, and sets the exit code.

use crate::output::{CommandOutput, Exit, deliver};
use crate::settings::CtlEnvironment;
use std::process::ExitCode;

/// The program. The container image also calls it from `astromeshd`, to have one file for both.
pub fn main() -> ExitCode {
    // A panic is a bug. Its message is on stderr already, but the exit code has to be one of the documented ones.
    let exit = std::panic::catch_unwind(|| deliver(&answer())).unwrap_or(Exit::Refused);
    ExitCode::from(exit.code())
}

fn answer() -> CommandOutput {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            return CommandOutput {
                answer: None,
                remark: Some(format!("astromeshctl: cannot start: {error}")),
                exit: Exit::Refused,
            };
        }
    };
    let arguments = std::env::args_os().skip(1);
    let outcome = runtime.block_on(crate::run(arguments, &CtlEnvironment::of_process()));
    // A pending name resolution must not delay the exit beyond --timeout.
    runtime.shutdown_background();
    outcome
}
