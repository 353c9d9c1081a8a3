//! The outcome of a command: its output, error and exit code.

use astromesh_client::error::ClientError;
use astromesh_core::config::arguments::UsageError;
use astromesh_core::text::printable;
use astromesh_host::service::ServiceError;
use std::io::{self, ErrorKind, Write};

/// What each command returns.
pub(crate) type CommandResult = Result<CommandOutput, CommandError>;

/// The exit codes. Scripts rely on these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Success.
    Done = 0,
    /// The daemon refused or failed, or there is a bug.
    Refused = 1,
    /// The command line or the environment is wrong.
    Usage = 2,
    /// The daemon cannot be reached, or did not answer in time.
    Unreachable = 3,
    /// `--check`, `--expect` or `doctor` found a problem, `--wait` timed out, or `key revoke` or `mesh remove` has not reached each node.
    NotAlive = 4,
    /// The mesh is off on this node.
    MeshOff = 5,
}

impl Exit {
    /// Returns the number for the shell.
    pub(crate) fn code(self) -> u8 {
        self as u8
    }
}

/// The output of a command and its exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) struct CommandOutput {
    /// The text for stdout, without the last line break.
    pub(crate) answer: Option<String>,
    /// The text for stderr, without the last line break.
    pub(crate) remark: Option<String>,
    /// The exit code.
    pub(crate) exit: Exit,
}

impl CommandOutput {
    /// Success, with this text for stdout.
    pub(crate) fn done(answer: impl Into<String>) -> Self {
        Self {
            answer: Some(answer.into()),
            remark: None,
            exit: Exit::Done,
        }
    }

    /// Success without output.
    pub(crate) fn silent() -> Self {
        Self {
            answer: None,
            remark: None,
            exit: Exit::Done,
        }
    }

    /// Adds a text for stderr.
    pub(crate) fn remarking(self, remark: impl Into<String>) -> Self {
        Self {
            remark: Some(remark.into()),
            ..self
        }
    }

    /// Changes the exit code, and adds the reason for stderr.
    pub(crate) fn but(self, exit: Exit, why: &str) -> Self {
        Self {
            exit,
            ..self.remarking(complaint(why))
        }
    }
}

impl From<ClientError> for CommandOutput {
    fn from(error: ClientError) -> Self {
        CommandError::from(error).into()
    }
}

impl From<CommandError> for CommandOutput {
    fn from(failure: CommandError) -> Self {
        let exit = failure.exit();
        let remark = match failure {
            CommandError::Usage(error) => error.to_string(),
            other => complaint(&other.to_string()),
        };
        Self {
            answer: None,
            remark: Some(remark),
            exit,
        }
    }
}

fn complaint(why: &str) -> String {
    format!("astromeshctl: {why}")
}

/// Why a command failed. Text from the network must be escaped before it is put in here, because it is printed to a terminal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommandError {
    /// The command line is wrong.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// A setting is wrong.
    #[error("{name}: {why}")]
    Setting {
        /// The option or variable.
        name: &'static str,
        /// The cause.
        why: String,
    },
    /// The key of the mesh is wrong, or cannot be read.
    #[error("{0}")]
    Key(String),
    /// A request to the daemon failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The service of this machine cannot be changed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The daemon did not do what the command asked for.
    #[error("{why}")]
    Failed {
        /// The error message.
        why: String,
    },
    /// The runtime cannot be started.
    #[error("cannot start: {0}")]
    Start(String),
    /// The output cannot be written.
    #[error("cannot write the answer: {why}")]
    Unwritable {
        /// The cause.
        why: String,
    },
}

impl CommandError {
    /// Returns the exit code for this failure.
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Setting { .. } | Self::Key(_) => Exit::Usage,
            Self::Client(
                ClientError::Unreachable { .. }
                | ClientError::WrongKey { .. }
                | ClientError::Untrusted { .. }
                | ClientError::TimedOut { .. }
                | ClientError::Broken { .. }
                | ClientError::StreamInterrupted(_),
            ) => Exit::Unreachable,
            Self::Client(ClientError::MeshOff { .. }) => Exit::MeshOff,
            Self::Client(_)
            | Self::Service(_)
            | Self::Failed { .. }
            | Self::Start(_)
            | Self::Unwritable { .. } => Exit::Refused,
        }
    }
}

/// Prints the outcome. Colours are removed unless stdout is a terminal.
pub(crate) fn print_output(outcome: &CommandOutput) -> Exit {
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
