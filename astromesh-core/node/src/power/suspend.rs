//! The programs of the system that let this machine sleep.

use std::process::Command;
use tokio::task::spawn_blocking;

/// Lets this machine sleep. Returns when the system has begun it.
///
/// # Errors
/// Says why it does not.
pub(crate) async fn suspend() -> Result<(), String> {
    let command = match std::env::consts::OS {
        "macos" => "pmset sleepnow",
        "windows" => return Err("on Windows, only a person can let the machine sleep".to_owned()),
        _ => "systemctl --no-ask-password suspend",
    };
    run(command).await.map(drop)
}

/// Runs a program of the system, and returns what it prints.
///
/// # Errors
/// Says what the program says.
pub(crate) async fn run(line: &'static str) -> Result<String, String> {
    let mut words = line.split(' ');
    let name = words.next().unwrap_or_default();
    let mut command = Command::new(name);
    command.args(words);
    let output = spawn_blocking(move || command.output()).await;
    let output = output
        .expect("it does not panic")
        .map_err(|error| format!("cannot run {name}, a program of the system: {error}; a node in a container cannot let its machine sleep"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => {
            let reason = String::from_utf8_lossy(&output.stderr);
            Err(format!("`{line}` says: {}", reason.trim()))
        }
    }
}
