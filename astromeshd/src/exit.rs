//! The exit codes, and the error that ends the process.

use astromesh_core::http::chain;
use astromesh_node::{StartError, SupervisorError};
use std::error::Error;

/// The exit code if the port is taken, the output cannot be written, or the program has a fault.
pub(crate) const FAILED: u8 = 1;

/// The exit code if the configuration or the command line is wrong.
pub(crate) const MISCONFIGURED: u8 = 2;

/// Why the process ends, and its exit code.
pub(crate) struct ExitError {
    pub(crate) message: String,
    pub(crate) code: u8,
}

impl ExitError {
    fn new(error: &(dyn Error + 'static), code: u8) -> Self {
        let message = chain(error);
        Self { message, code }
    }

    pub(crate) fn configuration(error: impl Error + 'static) -> Self {
        Self::new(&error, MISCONFIGURED)
    }

    #[expect(clippy::needless_pass_by_value, reason = "map_err passes a value")]
    pub(crate) fn start(error: StartError) -> Self {
        let code = match error.is_configuration() {
            true => MISCONFIGURED,
            false => FAILED,
        };
        Self::new(&error, code)
    }

    pub(crate) fn supervisor(error: SupervisorError) -> Self {
        match error {
            SupervisorError::Start(error) => Self::start(error),
            SupervisorError::Task(_) | SupervisorError::SecondSignal(_) => Self::other(error),
        }
    }

    pub(crate) fn other(error: impl Error + 'static) -> Self {
        Self::new(&error, FAILED)
    }
}
