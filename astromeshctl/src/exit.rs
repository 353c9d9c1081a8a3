//! The outcome of a command: its output, error and exit code.

use astromesh_core::arguments::UsageError;
use astromesh_host::service::ServiceError;
use maia::Url;
use std::time::Duration;

/// The exit codes. Scripts rely on these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// The daemon refused or failed, or there is a bug.
    Refused = 1,
    /// The command line or the environment is wrong.
    Usage = 2,
    /// The daemon cannot be reached, or did not answer in time.
    Unreachable = 3,
    /// `--check`, `--expect` or `doctor` found a problem, or `--wait` timed out.
    NotAlive = 4,
    /// The mesh is off on this node.
    MeshOff = 5,
}

impl Exit {
    /// Returns the number for the shell.
    pub fn code(self) -> u8 {
        self as u8
    }
}

/// The output of a command and its exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct CommandOutput {
    /// The text for stdout, without the last line break.
    pub answer: Option<String>,
    /// The text for stderr, without the last line break.
    pub remark: Option<String>,
    /// The exit code.
    pub exit: Exit,
}

impl CommandOutput {
    /// Success, with this text for stdout.
    pub fn done(answer: impl Into<String>) -> Self {
        Self {
            answer: Some(answer.into()),
            remark: None,
            exit: Exit::Done,
        }
    }

    /// Success without output.
    pub fn silent() -> Self {
        Self {
            answer: None,
            remark: None,
            exit: Exit::Done,
        }
    }

    /// Adds a text for stderr.
    pub fn remarking(self, remark: impl Into<String>) -> Self {
        Self {
            remark: Some(remark.into()),
            ..self
        }
    }

    /// Changes the exit code, and adds the reason for stderr.
    pub fn but(self, exit: Exit, why: &str) -> Self {
        Self {
            exit,
            ..self.remarking(complaint(why))
        }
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
pub enum CommandError {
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
    /// There is no connection.
    #[error(
        "cannot reach {url}: {why}; is astromeshd running there? (--url or ASTROMESH_URL names another)"
    )]
    Unreachable {
        /// The daemon.
        url: Url,
        /// The cause.
        why: String,
    },
    /// There was no response within the timeout.
    #[error("no answer from {url} within {}s; {hint}", .after.as_secs_f64())]
    TimedOut {
        /// The daemon.
        url: Url,
        /// The timeout.
        after: Duration,
        /// What to do.
        hint: &'static str,
    },
    /// The connection broke before the response was complete.
    #[error(
        "the connection to {url} broke: {why}; is it astromeshd? (--url or ASTROMESH_URL names another)"
    )]
    Broken {
        /// The daemon.
        url: Url,
        /// The cause.
        why: String,
    },
    /// An answer ended before it was complete.
    #[error("the answer is incomplete: {why}")]
    Incomplete {
        /// The cause.
        why: String,
        /// The exit code.
        exit: Exit,
    },
    /// The response is an error.
    #[error("{url} refused (status {status}): {detail}")]
    Refused {
        /// The daemon.
        url: Url,
        /// The HTTP status.
        status: u16,
        /// The message of the daemon.
        detail: String,
    },
    /// The server of an agent sent an error.
    #[error("the agent's own server at {server} answered with status {status}: {detail}")]
    Agent {
        /// Its URL, on the node that runs the agent.
        server: String,
        /// The HTTP status.
        status: u16,
        /// Its words.
        detail: String,
    },
    /// The response is not one of `astromeshd`.
    #[error(
        "unexpected response from {url}: {why}; is it another program? (--url or ASTROMESH_URL names another)"
    )]
    Strange {
        /// The server.
        url: Url,
        /// The cause.
        why: String,
    },
    /// The service of this machine cannot be changed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// No member, or more than one, has the given name.
    #[error("{why}")]
    Unclear {
        /// The error message.
        why: String,
    },
    /// The output cannot be written.
    #[error("cannot write the answer: {why}")]
    Unwritable {
        /// The cause.
        why: String,
    },
    /// The node has no mesh.
    #[error(
        "the mesh is off on the node at {url}; spec.mesh.enabled in its runtime.yaml or ASTROMESH_MESH_ENABLED=true turns it on, and astromeshd --invite makes a new one"
    )]
    MeshOff {
        /// The daemon.
        url: Url,
    },
}

impl CommandError {
    /// Whether a retry may succeed, because the daemon may be starting or busy.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::TimedOut { .. } | Self::Broken { .. } => true,
            Self::Refused { status, .. } => *status >= 500,
            _ => false,
        }
    }

    /// Returns the exit code for this failure.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Setting { .. } | Self::Key(_) => Exit::Usage,
            Self::Unreachable { .. } | Self::TimedOut { .. } | Self::Broken { .. } => {
                Exit::Unreachable
            }
            Self::Refused { .. }
            | Self::Agent { .. }
            | Self::Strange { .. }
            | Self::Service(_)
            | Self::Unclear { .. }
            | Self::Unwritable { .. } => Exit::Refused,
            Self::Incomplete { exit, .. } => *exit,
            Self::MeshOff { .. } => Exit::MeshOff,
        }
    }
}
