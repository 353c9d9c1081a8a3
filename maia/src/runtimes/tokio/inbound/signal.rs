//! The signals that ask a process to end.

use std::io;

/// Waits until the process is asked to end: by Ctrl+C, or by SIGTERM, which `docker stop`, Kubernetes and systemd send. Call
/// [`Mesh::leave`](crate::tokio::Mesh::leave) then. [`Mesh::serve_until_signal`](crate::tokio::Mesh::serve_until_signal) does both.
///
/// From the first call on, these signals no longer end the process by themselves.
///
/// # Errors
/// If the system does not let the process handle signals.
pub async fn shutdown_signal() -> io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            interrupt = tokio::signal::ctrl_c() => interrupt,
            _ = terminate.recv() => Ok(()),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}
