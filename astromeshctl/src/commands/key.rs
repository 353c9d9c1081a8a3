//! The commands of `key`: they make the key of a mesh, and tokens for its clients. They do not need a running daemon.

use crate::context::{Context, Environment};
use crate::output::{CommandError, CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use maia::key::{Key, Scope};
use std::collections::BTreeSet;

/// Creates keys for a mesh, and tokens for clients.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "key",
    help_triggers("-h", "--help"),
    note = "These commands do not need a running node."
)]
pub(crate) struct Options {
    /// the command
    #[argh(subcommand)]
    command: KeyCommand,
}

/// The commands of `key`.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum KeyCommand {
    /// `key new`
    New(KeyNew),
    /// `key client`
    Client(KeyClientOptions),
}

/// Prints a new key for a mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "new",
    help_triggers("-h", "--help"),
    example = "(umask 077; astromeshctl key new >mesh.key)",
    note = "Every program that has the key can join the mesh, so keep it secret.",
    note = r#"With --json, the command prints `{{"id":"…","key":"amk1-…"}}`."#
)]
struct KeyNew {}

/// Prints a token for a client, signed with the key of the mesh.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "client",
    help_triggers("-h", "--help"),
    example = "astromeshctl key client ci --can run,models",
    note = "The command uses the key of the node on this machine. If it finds none, set ASTROMESH_KEY or ASTROMESH_KEY_FILE.",
    note = r#"With --json, the command prints `{{"token":"amc.…"}}`."#
)]
struct KeyClientOptions {
    /// the name of the client
    #[argh(positional)]
    name: String,
    /// the scopes, separated by commas: `run` (run agents), `models` (use models), `read` (read state, events and metrics), `users` (name the end user of a request), `manage` (pull, copy and delete models)
    #[argh(option, arg_name = "scopes", from_str_fn(scopes))]
    can: BTreeSet<Scope>,
}

/// Prints a new key or token.
pub(super) fn run(options: &Options, context: &Context) -> CommandResult {
    Ok(CommandOutput::done(match &options.command {
        KeyCommand::New(_) => {
            let key = Key::generate();
            match context.json {
                true => serde_json::json!({ "id": key.id().to_string(), "key": key.expose() })
                    .to_string(),
                false => key.expose(),
            }
        }
        KeyCommand::Client(client) => {
            let token = token(client, &context.environment)?;
            match context.json {
                true => serde_json::json!({ "token": token }).to_string(),
                false => token,
            }
        }
    }))
}

fn token(client: &KeyClientOptions, environment: &Environment) -> Result<String, CommandError> {
    let keys = environment.keys()?.ok_or_else(|| CommandError::Setting {
        name: "ASTROMESH_KEY",
        why: "is not set; set it or ASTROMESH_KEY_FILE as on the nodes".to_owned(),
    })?;
    let token = keys.sign_token(&client.name, client.can.iter().copied());
    token.map_err(|invalid| CommandError::Setting {
        name: "NAME",
        why: invalid.reason().to_owned(),
    })
}

fn scopes(text: &str) -> Result<BTreeSet<Scope>, String> {
    let scopes = text.split(',').map(|scope| scope.trim().parse());
    let scopes: Result<_, maia::Invalid> = scopes.collect();
    scopes.map_err(|invalid| invalid.reason().to_owned())
}
