//! The commands. Each has a file that is named as it is typed: `mesh drain` is `commands/mesh/drain.rs`.
//!
//! A file has `Options`, whose comments are the help, and `run(&Options, &Context) -> CommandResult`, which calls the client and formats the
//! result. A command returns its output and does not print it, so nothing is on stdout if it fails. Only commands that show progress, such as
//! `mesh watch`, `pull`, and `run` on a terminal, print while they run.
//!
//! # JSON
//! `--json` prints the body of the daemon's response: `GET /v1/system/status` for `status`, `mesh status` and `mesh nodes`,
//! `GET /v1/agents` for `agents list`, `GET /v1/mesh/servers` for `models`, `GET /v1/mesh/usage` for `usage`, `POST /v1/mesh/deletion` for
//! `forget`, `GET /v1/batches` for `batch`, and the response of the agent for `run`. `mesh watch` prints one event of `GET /v1/mesh/events` a line, and `pull` the lines of `POST /api/pull`. Other commands print an object of their own:
//! * `mesh leave`: `{"left":true,"url":"http://…"}`
//! * `mesh join`: `{"joined":true,"nodes":4,"url":"http://…"}`
//! * `mesh drain`, `mesh undrain`: `{"name":"…","drain":true,"active_requests":0}`
//! * `mesh forget`: `{"forgotten":true,"name":"…","node_id":"…","url":"http://…"}`
//! * `doctor`: `[{"name":"ready","result":"…","problems":[]},…]`
//! * `peers list`: `{"peers":[{"name":"…","status":"alive","url":"http://…","services":["api"]},…]}`
//! * `services`: `{"services":{"agents":true,…}}`
//! * `providers list`: `{"providers":[…]}`, as in `GET /v1/system/status`
//! * `metrics`: `{"metrics":{"astromesh_ready":1.0,…}}`
//! * `log-level`: `{"level":"debug","previous":"info"}`
//! * `mesh invite`: `{"ASTROMESH_KEY":"…",…}`, the variables for another node
//! * `key new`: `{"id":"…","key":"amk1-…"}`
//! * `key client`: `{"token":"amc.…"}`
//! * `healthcheck`: `{"healthy":true,"readiness":…}`, with the body of `GET /readyz`, or `null`

mod agents;
mod batch;
mod completion;
mod doctor;
mod forget;
mod healthcheck;
mod key;
mod log_level;
pub(crate) mod mesh;
mod metrics;
mod models;
mod peers;
mod providers;
mod pull;
mod run;
mod service;
mod services;
mod status;
mod usage;
mod yield_machine;

use crate::context::Context;
use crate::output::CommandResult;
use argh::{ArgsInfo, FromArgs};
use std::time::Duration;

/// Shows and manages the mesh through one of its nodes, and runs agents.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    note = "Options can be anywhere, as --name value or --name=value. -V or --version prints the version.",
    note = "Without --url, the command connects to ASTROMESH_URL, else to port ASTROMESH_PORT (8000) of this machine.",
    error_code(0, "success"),
    error_code(1, "the daemon refused or failed (healthcheck: not healthy)"),
    error_code(2, "the command line or a variable is wrong"),
    error_code(3, "the daemon cannot be reached, or did not answer in time"),
    error_code(4, "--check, --expect or doctor found a problem, or --wait timed out"),
    error_code(5, "the mesh is off on this node")
)]
pub(crate) struct CommandLine {
    /// the node to connect to, as http://host:port
    #[argh(option)]
    pub(crate) url: Option<String>,
    /// print the daemon's JSON instead of text
    #[argh(switch)]
    pub(crate) json: bool,
    /// timeout of the command, for run the longest silence (default 5; leave and forget 30, run 120, healthcheck 2, --wait 60, drain --wait 600)
    #[argh(option, arg_name = "seconds", from_str_fn(seconds))]
    pub(crate) timeout: Option<Duration>,
    /// the command
    #[argh(subcommand)]
    pub(crate) command: Command,
}

/// All commands, in the order of the help.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand)]
pub(crate) enum Command {
    Mesh(mesh::Options),
    Agents(agents::Options),
    Models(models::Options),
    Pull(pull::Options),
    Usage(usage::Options),
    Forget(forget::Options),
    Run(run::Options),
    Batch(batch::Options),
    Yield(yield_machine::Options),
    Key(key::Options),
    Doctor(doctor::Options),
    LogLevel(log_level::Options),
    Healthcheck(healthcheck::Options),
    Service(service::Options),
    Completion(completion::Options),
    Status(status::Options),
    Peers(peers::Options),
    Services(services::Options),
    Providers(providers::Options),
    Metrics(metrics::Options),
}

/// Runs a command.
pub(crate) async fn run(command: &Command, context: &Context) -> CommandResult {
    match command {
        Command::Mesh(options) => mesh::run(options, context).await,
        Command::Agents(options) => agents::run(options, context).await,
        Command::Models(options) => models::run(options, context).await,
        Command::Pull(options) => pull::run(options, context).await,
        Command::Usage(options) => usage::run(options, context).await,
        Command::Forget(options) => forget::run(options, context).await,
        Command::Run(options) => run::run(options, context).await,
        Command::Batch(options) => batch::run(options, context).await,
        Command::Yield(options) => yield_machine::run(options, context).await,
        Command::Key(options) => key::run(options, context),
        Command::Doctor(options) => doctor::run(options, context).await,
        Command::LogLevel(options) => log_level::run(options, context).await,
        Command::Healthcheck(options) => healthcheck::run(options, context).await,
        Command::Service(options) => service::run(options, context),
        Command::Completion(options) => completion::run(options, &CommandLine::get_args_info()),
        Command::Status(options) => status::run(options, context).await,
        Command::Peers(options) => peers::run(options, context).await,
        Command::Services(options) => services::run(options, context).await,
        Command::Providers(options) => providers::run(options, context).await,
        Command::Metrics(options) => metrics::run(options, context).await,
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    const LONGEST: f64 = 86_400.0;
    text.parse()
        .ok()
        .filter(|seconds| (0.001..=LONGEST).contains(seconds))
        .map(Duration::from_secs_f64)
        .ok_or_else(|| format!("expected seconds from 0.001 to {LONGEST}"))
}
