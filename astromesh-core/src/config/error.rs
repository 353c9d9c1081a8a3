//! Errors in configuration files, environment variables and flags.

use std::fmt::Display;
use std::io;
use std::path::Path;

/// A configuration file, a variable or a flag that cannot be used.
///
/// The message starts with the place: `runtime.yaml:14`, `ASTROMESH_PORT` or `--port`. If a file could not be read, the cause
/// is in [`source`](std::error::Error::source).
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
    source: Option<io::Error>,
}

impl ConfigError {
    /// An error at `place`: a file and its line, a key, a variable or a flag.
    pub fn new(place: impl Display, reason: impl Display) -> Self {
        Self {
            message: format!("{place}: {reason}"),
            source: None,
        }
    }

    pub(crate) fn unreadable(path: &Path, cause: io::Error) -> Self {
        Self {
            message: format!("cannot read {}", path.display()),
            source: Some(cause),
        }
    }

    /// Adds the way out if the file may not be read.
    pub(crate) fn if_denied(self, advice: &str) -> Self {
        let source = self.source.map(|cause| match cause.kind() {
            kind @ io::ErrorKind::PermissionDenied => {
                io::Error::new(kind, format!("{cause}; {advice}"))
            }
            _ => cause,
        });
        Self { source, ..self }
    }

    /// Adds the setting that named an unreadable file.
    pub(crate) fn named_by(self, place: &str) -> Self {
        Self {
            message: format!("{place}: {}", self.message),
            ..self
        }
    }
}
