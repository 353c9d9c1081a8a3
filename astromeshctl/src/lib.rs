//! The command line: sends requests to a daemon and prints the results.
//!
//! `command` defines the arguments, and `settings` finds the URL of the daemon. Each command is a module (`mesh`, `agents`,
//! `health` …) that sends its requests with `daemon`. `overview`, `nodes` and `table` format the output. A command does not
//! print, but returns a [`CommandOutput`], so nothing is on stdout if it fails. Only `watch`, `pull`, and `run` on a terminal,
//! print while they run.
//!
//! # JSON
//! `--json` prints the body of the daemon's response: `GET /v1/system/status` for `mesh status` and `mesh nodes`,
//! `GET /v1/agents` for `agents list`, `GET /v1/mesh/servers` for `models`, `GET /v1/mesh/usage` for `usage`, `POST /v1/mesh/deletion` for
//! `forget`, `GET /v1/batches` for `batch`, and the response of the agent for `run`. `mesh watch` prints one event of `GET /v1/mesh/events` a line, and `pull` the lines of `POST /api/pull`. Other commands print an object of their own:
//! * `mesh leave`: `{"left":true,"url":"http://…"}`
//! * `mesh join`: `{"joined":true,"nodes":4,"url":"http://…"}`
//! * `mesh drain`, `mesh undrain`: `{"name":"…","drain":true,"active_requests":0}`
//! * `mesh forget`: `{"forgotten":true,"name":"…","node_id":"…","url":"http://…"}`
//! * `doctor`: `[{"name":"ready","result":"…","problems":[]},…]`
//! * `log-level`: `{"level":"debug","previous":"info"}`
//! * `mesh invite`: `{"ASTROMESH_KEY":"…",…}`, the variables for another node
//! * `key new`: `{"id":"…","key":"amk1-…"}`
//! * `key client`: `{"token":"amc.…"}`
//! * `healthcheck`: `{"healthy":true,"readiness":…}`, with the body of `GET /readyz`, or `null`

pub mod output;
pub mod settings;

mod command;
mod commands;
mod entry_point;
mod hints;
mod terminal;

use crate::command::{AgentsCommand, CommandLine, CtlCommand};
use crate::commands::run::conversation::Conversation;
use crate::hints::hint;
use crate::output::{CommandError, CommandOutput};
use crate::settings::CtlEnvironment;
use astromesh_client::client::{Credentials, DaemonClient};
use astromesh_client::error::ClientError;
use astromesh_core::arguments::{self, Parsed};
use astromesh_core::http::chain;
use astromesh_core::text::printable;
use std::ffi::OsString;

pub use entry_point::main;

/// Runs the command in `arguments`, which do not include the program's name.
pub async fn run(
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
    environment: &CtlEnvironment,
) -> CommandOutput {
    let done = match parse(arguments) {
        Ok(Parsed::Run(line)) => carry_out(&line, environment).await,
        Ok(Parsed::Say(text)) => Ok(CommandOutput::done(text)),
        Err(failure) => Err(failure),
    };
    done.unwrap_or_else(|failure| match (failure, &environment.key) {
        // The daemon rejects callers without the key.
        (CommandError::Client(ClientError::Refused { status: 401, .. }), Err(error)) => {
            CommandError::Key(chain(error)).into()
        }
        (failure, _) => failure.into(),
    })
}

async fn carry_out(
    line: &CommandLine,
    environment: &CtlEnvironment,
) -> Result<CommandOutput, CommandError> {
    let daemon = || -> Result<DaemonClient, CommandError> {
        let url = settings::url(line, environment)?;
        let credentials = match line.command {
            CtlCommand::Healthcheck(_) => Credentials::default(),
            _ => settings::credentials(environment)?,
        };
        Ok(DaemonClient::new(url, settings::timeout(line), credentials))
    };
    let mut outcome = match &line.command {
        CtlCommand::Mesh(mesh) => {
            commands::mesh::run(&mesh.command, daemon()?, environment, line.json).await
        }
        CtlCommand::Agents(agents) => match agents.command {
            AgentsCommand::List(_) => commands::agents::show_all(&daemon()?, line.json).await,
        },
        CtlCommand::Models(_) => commands::models::show_all(&daemon()?, line.json).await,
        CtlCommand::Pull(wanted) => commands::pull::run(wanted, &daemon()?, line.json).await,
        CtlCommand::Usage(asked) => commands::usage::show(*asked, &daemon()?, line.json).await,
        CtlCommand::Forget(wanted) => commands::forget::run(wanted, &daemon()?, line.json).await,
        CtlCommand::Batch(wanted) => commands::batch::run(wanted, &daemon()?, line.json).await,
        CtlCommand::Yield(wanted) => {
            commands::yield_machine::run(wanted, &daemon()?, line.json).await
        }
        CtlCommand::Key(key) => commands::key::run(&key.command, environment, line.json),
        CtlCommand::Run(run) if commands::run::chat::is_wanted(&run.query, line.json) => {
            commands::run::chat::hold(
                Conversation::new(run.agent.clone(), run.session.clone()),
                run.explain,
                &daemon()?,
            )
            .await
        }
        CtlCommand::Run(run) => {
            // The timeout begins with the daemon, not with a slow program that writes the query.
            let query = commands::run::query(run)?;
            let daemon = daemon()?.explaining(run.explain);
            let mut conversation = Conversation::new(run.agent.clone(), run.session.clone());
            commands::run::agent::ask(query, &mut conversation, &daemon, line.json).await
        }
        CtlCommand::Service(options) => commands::service::run(&options.command),
        CtlCommand::Completion(asked) => Ok(commands::completion::script(asked.shell)),
        CtlCommand::Doctor(wanted) => commands::doctor::run(wanted, &daemon()?, line.json).await,
        CtlCommand::LogLevel(wanted) => {
            commands::log_level::set(&wanted.levels, &daemon()?, line.json).await
        }
        CtlCommand::Healthcheck(_) => Ok(commands::healthcheck::check(&daemon()?, line.json).await),
    }?;
    if line.json {
        outcome.answer = outcome.answer.as_deref().map(printable);
    }
    Ok(outcome)
}

/// Reads the command line, without the program's name.
///
/// # Errors
/// [`CommandError::Usage`], which names the argument.
fn parse(
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<Parsed<CommandLine>, CommandError> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let hint = hint(&arguments);
    let parsed = arguments::parse("astromeshctl", env!("CARGO_PKG_VERSION"), arguments);
    parsed.map_err(|error| hint.unwrap_or_else(|| error.into()))
}
