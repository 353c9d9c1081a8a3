//! The commands. Each has a file that is named as it is typed: `mesh drain` is `commands/mesh/drain.rs`.
//!
//! A file has `Options`, whose comments are the help, and `run(&Options, &Context) -> CommandResult`, which calls the client and formats the
//! result. A command returns its output and does not print it, so nothing is on stdout if it fails. Only commands that show progress, such as
//! `mesh watch`, `pull`, and `run` on a terminal, print while they run.
//!
//! The help is also the reference in `docs/reference/commands.md`: after a change, run `UPDATE_DOCS=1 cargo test reference`. A description is one
//! sentence, because lists of commands show it. Notes have the rest, such as the output of `--json` and the default of `--timeout`.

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
mod requests;
mod run;
mod service;
mod services;
mod status;
mod usage;
mod yield_machine;

use crate::context::Context;
use crate::output::CommandResult;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::config::settings::parse_seconds;
use std::path::PathBuf;
use std::time::Duration;

/// Shows and manages a mesh through one of its nodes, and sends queries to agents and models.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    example = "astromeshctl status",
    example = r#"astromeshctl run echo "hello, mesh""#,
    example = "astromeshctl mesh nodes --status dead",
    example = "astromeshctl --url https://mesh.example.com agents list",
    note = "--url, --ca-cert, --json and --timeout apply to all commands, and may stand anywhere. Write an option as `--name value` or `--name=value`.",
    note = "Without --url, a command calls the node in ASTROMESH_URL. Without that variable, it calls the node on this machine, at the port in ASTROMESH_PORT or in the node's configuration (8000 by default).",
    note = "If the mesh has a key, a command uses the key of the node on this machine. Without that key, it sends the token in ASTROMESH_TOKEN.",
    note = "With an https URL, a command always sends the token instead of the key. It verifies the node with the authorities of this machine, or with those in --ca-cert or ASTROMESH_CA_CERT.",
    note = "`help COMMAND` is the same as `COMMAND --help`. `version`, -V and --version print the version.",
    error_code(0, "The command succeeded."),
    error_code(
        1,
        "The node rejected the request, or the command failed. For `healthcheck`: the node does not respond."
    ),
    error_code(2, "The command line, a variable or an input file is wrong."),
    error_code(
        3,
        "The node cannot be reached, did not respond in time, or broke off its response."
    ),
    error_code(
        4,
        "--check, --expect or `doctor` found a problem, --wait timed out, or a node lacks a revocation."
    ),
    error_code(5, "The command needs a mesh, and the mesh is off on the node.")
)]
pub struct CommandLine {
    /// the node to call, as `http://host:port` or `https://host:port`
    #[argh(option)]
    pub(crate) url: Option<String>,
    /// a PEM file with the certificate authorities to trust for an https URL
    #[argh(option, arg_name = "file")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// print JSON instead of text
    #[argh(switch)]
    pub(crate) json: bool,
    /// the timeout in seconds, or with a unit as in `500ms` or `2m`; the default is 5 s, unless the help of the command names another, and 3 s more with a token
    #[argh(option, arg_name = "time", from_str_fn(seconds))]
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
    Requests(requests::Options),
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
        Command::Requests(options) => requests::run(options, context).await,
        Command::Usage(options) => usage::run(options, context).await,
        Command::Forget(options) => forget::run(options, context).await,
        Command::Run(options) => run::run(options, context).await,
        Command::Batch(options) => batch::run(options, context).await,
        Command::Yield(options) => yield_machine::run(options, context).await,
        Command::Key(options) => key::run(options, context).await,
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
    (text.parse().ok())
        .or_else(|| parse_seconds(text))
        .filter(|seconds| (0.001..=LONGEST).contains(seconds))
        .map(Duration::from_secs_f64)
        .ok_or_else(|| {
            format!("expected seconds from 0.001 to {LONGEST}, or a time such as 5s or 2m")
        })
}
