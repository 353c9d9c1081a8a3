//! The error of an installation.

use std::io;
use std::path::Path;

/// Why the service cannot be installed or removed. The message names the file or the program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ServiceError(pub(super) String);

pub(super) fn failed(what: &str, path: &Path, error: &io::Error) -> ServiceError {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied if cfg!(windows) => "; open the terminal as administrator",
        io::ErrorKind::PermissionDenied => "; use sudo astromeshctl service",
        _ => "",
    };
    ServiceError(format!("cannot {what} {}: {error}{advice}", path.display()))
}
