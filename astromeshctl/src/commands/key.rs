//! The commands of `key`: they make the key of a mesh, and tokens for its clients. They do not need a running daemon.

use crate::command::{KeyClientOptions, KeyCommand};
use crate::output::{CommandError, CommandOutput};
use crate::settings::CtlEnvironment;
use maia::key::Key;

/// Prints a new key or token.
///
/// # Errors
/// If the client's name is not valid, or there is no key to sign its token.
pub(crate) fn run(
    command: &KeyCommand,
    environment: &CtlEnvironment,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    Ok(CommandOutput::done(match command {
        KeyCommand::New(_) => {
            let key = Key::generate();
            match json {
                true => serde_json::json!({ "key": key.expose(), "id": key.id().to_string() })
                    .to_string(),
                false => key.expose(),
            }
        }
        KeyCommand::Client(client) => {
            let token = token(client, environment)?;
            match json {
                true => serde_json::json!({ "token": token }).to_string(),
                false => token,
            }
        }
    }))
}

fn token(client: &KeyClientOptions, environment: &CtlEnvironment) -> Result<String, CommandError> {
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
