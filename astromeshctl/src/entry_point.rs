//! Runs the command of the command line, prints its result, and sets the exit code.

use crate::exit::{CommandOutput, Exit};
use crate::settings::CtlEnvironment;
use astromesh_core::text::printable;
use std::io::{self, ErrorKind, Write};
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

/// Prints the outcome. Colours are removed unless stdout is a terminal.
pub(crate) fn deliver(outcome: &CommandOutput) -> Exit {
    let printed = outcome.answer.as_deref().map_or(Ok(()), |answer| {
        let mut stdout = anstream::stdout().lock();
        writeln!(stdout, "{answer}").and_then(|()| stdout.flush())
    });
    let print_error = |line: &str| {
        // If stderr is closed, the error cannot be reported anywhere.
        let _ = writeln!(io::stderr(), "{}", printable(line));
    };
    if let Some(remark) = &outcome.remark {
        print_error(remark);
    }
    match printed {
        // A closed pipe is no error: `astromeshctl … | head` closes it.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_error(&format!("astromeshctl: cannot write the answer: {error}"));
            Exit::Refused
        }
        _ => outcome.exit,
    }
}
