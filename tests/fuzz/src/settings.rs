//! Loads variables, flags and a `runtime.yaml`. The settings must be valid, or the error must be short and begin with the place
//! of the mistake.
//!
//! An input begins with lines `NAME=value`, which set variables and flags by their short names in [`NAMES`]. The rest is the
//! file. If the rest is empty, there is no file.

use crate::decode::first_line;
use astromesh_core::config::settings::{Environment, Flags, Settings};
use std::fs;
use std::path::{Path, PathBuf};

/// The short names of variables and flags, and their real names.
pub const NAMES: [(&str, &str); 14] = [
    ("ROLE", "ASTROMESH_ROLE"),
    ("MESH", "ASTROMESH_MESH_ENABLED"),
    ("NAME", "ASTROMESH_NODE_NAME"),
    ("SEEDS", "ASTROMESH_SEEDS"),
    ("PORT", "ASTROMESH_PORT"),
    ("AUTO", "ASTROMESH_AUTO_CONFIG"),
    ("ADVERTISE", "ASTROMESH_ADVERTISE"),
    ("HOSTS", "ASTROMESH_HOSTS"),
    ("ORIGINS", "ASTROMESH_ORIGINS"),
    ("LOG", "ASTROMESH_LOG"),
    ("FORMAT", "ASTROMESH_LOG_FORMAT"),
    ("host", "--host"),
    ("port", "--port"),
    ("log", "--log-level"),
];

/// The beginning of errors about the name of the machine.
const HOST: &str = "host name";

/// Checks one input. Its format is described at the beginning of this file.
pub fn run(data: &[u8]) {
    let (environment, mut flags, file) = parse_input(data);
    if !file.is_empty() {
        let path = file_path();
        fs::write(&path, file).expect("the folder for temporary files can be written to");
        flags.config = Some(path);
    }
    let settings = Settings::load(&flags, &environment);
    if let Some(path) = &flags.config {
        fs::remove_file(path).expect("it was written just now");
    }
    match settings {
        Ok(settings) => check_settings(&settings),
        Err(error) => check_error(&error.to_string(), flags.config.as_deref()),
    }
}

/// The path of a file that no other process uses.
fn file_path() -> PathBuf {
    let process = std::process::id();
    std::env::temp_dir().join(format!("fuzz-settings-{process}.yaml"))
}

fn parse_input(mut data: &[u8]) -> (Environment, Flags, &[u8]) {
    let (mut environment, mut flags) = (Environment::empty(), Flags::default());
    while let Some((name, value, rest)) = assignment(data) {
        match name {
            "--host" => flags.host = Some(value.to_owned()),
            "--port" => flags.port = Some(value.to_owned()),
            "--log-level" => flags.log_level = Some(value.to_owned()),
            name => environment = environment.with(name, value),
        }
        data = rest;
    }
    (environment, flags, data)
}

/// The name and the value in the first line, and the other lines.
fn assignment(data: &[u8]) -> Option<(&'static str, &str, &[u8])> {
    let (line, rest) = first_line(data);
    let (short, value) = std::str::from_utf8(line).ok()?.split_once('=')?;
    let (_, name) = NAMES.iter().find(|(name, _)| *name == short)?;
    Some((name, value, rest))
}

fn check_settings(settings: &Settings) {
    assert!(settings.api.port > 0);
    assert!(settings.limits.header_bytes >= 8 && settings.limits.headers <= 1_024);
    if let Some(mesh) = &settings.mesh {
        assert_eq!(mesh.config.check(), Ok(()));
        assert!(settings.peers.is_empty());
    }
}

fn check_error(message: &str, file: Option<&Path>) {
    let file = file.map(|path| path.display().to_string());
    let begins_with = |place: &str| message.starts_with(place);
    let by_name = NAMES.iter().any(|(_, name)| begins_with(name));
    let in_file = file.as_deref().is_some_and(begins_with);
    let unreadable = file.is_some_and(|file| begins_with(&format!("cannot read {file}")));
    assert!(
        by_name || in_file || unreadable || begins_with(HOST),
        "{message}"
    );
    assert!(message.lines().count() <= 4, "{message}");
}
