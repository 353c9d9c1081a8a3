//! Real daemons in the process of the test, and the program as their client.
//!
//! A paused clock stands still while the program runs, so a state that lasts only for a timeout stays. It must not be used with a command
//! that waits for the mesh.

use super::{CliOutput, program};
use astromesh_core::config::settings::{Environment, Flags, Seed, Settings};
use astromeshd::Daemon;
use lab::{PATIENCE, eventually};
use maia::view::Status;
use maia::{NodeId, Url};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use tokio::task::spawn_blocking;

pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

/// The settings for these variables, with a free port on loopback and the clock of the test.
pub fn settings_of(environment: &Environment) -> Settings {
    let mut settings = Settings::load(&Flags::default(), environment).expect("valid variables");
    settings.api.host = Ipv4Addr::LOCALHOST.into();
    settings.api.port = lab::free_address().port();
    lab::seed_nodes();
    lab::follow_test_clock(&mut settings);
    settings
}

/// The variables of a node with the profile of `role`. The files that it looks for do not exist.
pub fn environment(name: &str, role: &str) -> Environment {
    Environment::empty()
        .with("ASTROMESH_ROLE", role)
        .with("ASTROMESH_NODE_NAME", name)
        .searching([format!("/nowhere/{name}/runtime.yaml")])
}

/// The settings of a member that gossips often. On the real clock, it has timeouts that a busy machine does not reach.
pub fn member_settings(environment: Environment, seeds: &[&Daemon]) -> Settings {
    let mut settings = settings_of(&environment.with("ASTROMESH_MESH_ENABLED", "true"));
    let mesh = settings.mesh.as_mut().expect("a mesh");
    mesh.seeds = seeds
        .iter()
        .map(|seed| Seed::Place(local_url(seed)))
        .collect();
    let config = &mut mesh.config;
    config.gossip_interval = GOSSIP_INTERVAL;
    config.failure_timeout = match lab::is_paused() {
        true => Duration::from_secs(3),
        false => 2 * PATIENCE,
    };
    config.dead_timeout = 2 * config.failure_timeout;
    settings
}

/// Where the daemon listens, whatever it advertises.
pub fn local_url(daemon: &Daemon) -> Url {
    Url::new(&format!("http://{}", daemon.address())).expect("a URL")
}

pub async fn start(settings: Settings) -> Daemon {
    Daemon::start(settings).await.expect("starts")
}

pub async fn start_member(name: &str, role: &str, seeds: &[&Daemon]) -> Daemon {
    start(member_settings(environment(name, role), seeds)).await
}

/// A worker with these variables, which keeps its files in `home`.
pub async fn start_in(
    home: &Path,
    name: &str,
    variables: &[(&str, &str)],
    seeds: &[&Daemon],
) -> Daemon {
    let mut environment = environment(name, "worker").with_own_file(home.join("runtime.yaml"));
    for (name, value) in variables {
        environment = environment.with(name, value);
    }
    start(member_settings(environment, seeds)).await
}

/// Waits until the node has verified the member `id` and gives it this status.
pub async fn wait_for_status(at: &Daemon, id: &NodeId, status: Status) {
    let has_status = || {
        let view = at.view().expect("a mesh");
        view.member(id)
            .is_some_and(|seen| seen.confirmed && seen.status == status)
    };
    eventually(&format!("{id} is {status}"), has_status).await;
}

/// Runs the program against the node at `url`. The arguments are separated by spaces.
pub async fn run_cli_at(url: &Url, line: &str) -> CliOutput {
    run_cli_with(url, &[], line).await
}

/// The same with these environment variables.
pub async fn run_cli_with(url: &Url, variables: &[(&str, &str)], line: &str) -> CliOutput {
    let mut program = program();
    program
        .env("ASTROMESH_URL", url.as_str())
        .envs(variables.iter().copied())
        .arg(format!("--timeout={}", PATIENCE.as_secs()))
        .args(line.split_whitespace());
    let output = spawn_blocking(move || program.output());
    output.await.expect("ends").expect("runs").into()
}
