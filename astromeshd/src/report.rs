//! What the program tells its operator: the result of `--check`, and the first lines of the log.

use crate::exit::{ExitError, FAILED};
use astromesh_core::config::settings::{Origin, Service, Settings};
use astromesh_core::text::printable;
use astromesh_node::{Daemon, check};
use astromesh_telemetry::logging;
use std::io::{self, ErrorKind, Write};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd";

/// Prints the result of `--check`.
pub(crate) fn print_check(settings: &Settings) -> Result<(), ExitError> {
    let found = check(settings).map_err(ExitError::start)?;
    for warning in settings.warnings.iter().chain(&found.withheld) {
        logging::print(&format!("astromeshd: warning: {warning}"));
    }
    if let Some(note) = &settings.hidden_file_note {
        logging::print(&format!("astromeshd: note: {note}"));
    }
    let mesh = match &settings.mesh {
        Some(mesh) if mesh.seeds.is_empty() => "the mesh is on, without seeds".to_owned(),
        Some(mesh) => format!("the mesh is on, with {} seed(s)", mesh.seeds.len()),
        None => format!("the mesh is off, with {} peer(s)", settings.peers.len()),
    };
    let agents = match found.agents.as_slice() {
        [] => "none".to_owned(),
        names => names.join(", "),
    };
    let providers = settings.providers.iter();
    let providers: Vec<&str> = providers.map(|provider| provider.name.as_str()).collect();
    let models = match providers.as_slice() {
        [] => String::new(),
        names => format!("; models of: {}", names.join(", ")),
    };
    let clients = if settings.is_closed_by_default() {
        "; without a key or --host, other machines cannot connect"
    } else if settings.rejects_public_clients() {
        "; without a key, clients with public addresses are rejected"
    } else {
        ""
    };
    print(&format!(
        "{} is valid: node {}, role {}, on {}:{}; {mesh}; agents: {agents}{models}{clients}",
        settings.origin, settings.node_name, settings.role, settings.api.host, settings.api.port
    ))
}

/// Logs where the node listens, whether it can store data, and who can use it.
pub(crate) fn log_start(daemon: &Daemon, settings: &Settings) {
    let rejects_public_clients = settings.rejects_public_clients();
    let shares_ollama = rejects_public_clients
        && settings.origin == Origin::BuiltIn("full".to_owned())
        && settings.environment.get("OLLAMA_HOST").is_some();
    let has_page = settings.services.contains(&Service::Api);
    log::info!(
        target: LOG,
        "{} listens on {}, reached at {}{}",
        daemon.name(),
        daemon.address(),
        daemon.url(),
        if has_page {
            "; a web page there shows the mesh"
        } else {
            ""
        }
    );
    if let Some(problem) = daemon.folder_problem() {
        log::warn!(target: LOG, "{problem}");
    }
    if settings.is_closed_by_default()
        && let Some(note) = settings.loopback_note()
    {
        log::info!(target: LOG, "{note}");
    }
    if shares_ollama {
        log::warn!(
            target: LOG,
            "everybody in your network can use the models of OLLAMA_HOST through this node: to share them only with your own machines, start it with --invite"
        );
    }
    if rejects_public_clients {
        log::info!(
            target: LOG,
            "without a key, this node rejects callers with public addresses: set ASTROMESH_KEY, or ASTROMESH_OPEN=true if something in front authenticates"
        );
    }
}

/// Prints to stdout. A reader that has closed the pipe, such as `head`, has read enough.
pub(crate) fn print(text: &str) -> Result<(), ExitError> {
    let mut stdout = io::stdout();
    match writeln!(stdout, "{}", printable(text)).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(ExitError {
            message: format!("cannot write the output: {error}"),
            code: FAILED,
        }),
        _ => Ok(()),
    }
}
