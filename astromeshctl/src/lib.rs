//! The command line, a small shell: it loads the settings with figment, calls a node over `hyper`, and prints the result.
//!
//! `astromesh_client` knows the HTTP API of a node, and `astromesh_host` the operating system. This package has only the options and the
//! output of the `commands`. It runs no node: of `maia` it uses only keys and URLs.

mod commands;
mod context;
mod help;
mod hints;
mod output;
mod terminal;

pub use crate::commands::CommandLine;

use crate::context::{Context, Environment};
use crate::hints::hint;
use crate::output::{CommandError, CommandOutput, CommandResult, Exit, print_output};
use astromesh_client::error::ClientError;
use astromesh_core::config::arguments::{self, Parsed};
use astromesh_core::config::settings::sudo_advice;
use astromesh_core::text::printable;
use std::ffi::OsString;
use std::process::ExitCode;

/// The program. The container image also calls it from `astromeshd`, to have one file for both.
pub fn main() -> ExitCode {
    // A panic is a bug. Its message is on stderr already, but the exit code has to be one of the documented ones.
    let exit =
        std::panic::catch_unwind(|| print_output(&run().unwrap_or_else(CommandOutput::from)));
    ExitCode::from(exit.unwrap_or(Exit::Refused).code())
}

fn run() -> CommandResult {
    let usual = help::usual_form(std::env::args_os().skip(1).collect());
    let line = match parse(usual.arguments)? {
        Parsed::Run(line) => line,
        Parsed::Say(text) => {
            let mut output = CommandOutput::done(help::with_groups(text, usual.lacks_command));
            // A script whose command is empty by mistake must not go on.
            if usual.lacks_command {
                output.exit = Exit::Usage;
            }
            return Ok(output);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CommandError::Start(error.to_string()))?;
    // figment loads the profile and the variables as it does for the daemon, which gives the address and the key of the local node.
    let context = Context {
        url: line.url,
        ca_cert: line.ca_cert,
        timeout: line.timeout,
        json: line.json,
        environment: runtime.block_on(Environment::of_process()),
    };
    // The command gets a `DaemonClient` from the context, which sends its requests with `hyper`.
    let mut result = runtime.block_on(commands::run(&line.command, &context));
    // A pending name resolution must not delay the exit beyond --timeout.
    runtime.shutdown_background();

    // The daemon rejects callers without the key. If the key cannot be read, that is the cause.
    if let Err(CommandError::Client(ClientError::Refused {
        status: 401,
        detail,
        ..
    })) = &mut result
        && context.environment.keys()?.is_none()
    {
        detail.push_str(sudo_advice());
    }
    let mut output = result?;
    if context.json {
        output.answer = output.answer.as_deref().map(printable);
    }
    Ok(output)
}

/// Parses the arguments. A common mistake gets a hint instead of the error of the parser.
fn parse(arguments: Vec<OsString>) -> Result<Parsed<CommandLine>, CommandError> {
    let hint = hint(&arguments);
    let parsed = arguments::parse("astromeshctl", env!("CARGO_PKG_VERSION"), arguments);
    parsed.map_err(|error| hint.unwrap_or_else(|| error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_command_gives_up_as_soon_as_its_timeout_is_over() {
        const TIMEOUT: Duration = Duration::from_millis(200);
        let silent = lab::listen();
        let address = silent.local_addr().expect("it is bound");
        let context = Context {
            url: Some(format!("http://{address}")),
            ca_cert: None,
            timeout: Some(TIMEOUT),
            json: false,
            environment: Environment {
                url: None,
                port: None,
                key: Ok(None),
                token: None,
                ca_cert: None,
                local: None,
            },
        };
        for words in [
            "mesh status",
            "mesh nodes",
            "mesh leave",
            "mesh join",
            "agents list",
            "run echo hi",
            "healthcheck",
        ] {
            let Ok(Parsed::Run(line)) = parse(words.split(' ').map(OsString::from).collect())
            else {
                panic!("{words} is a command");
            };
            let start = Instant::now();
            let result = commands::run(&line.command, &context).await;
            assert_eq!(start.elapsed(), TIMEOUT, "{words}");
            let output = format!("{:?}", result.unwrap_or_else(CommandOutput::from));
            assert!(output.contains("within 0.2s"), "{words}: {output}");
        }
    }

    #[test]
    fn a_token_adds_the_wait_of_a_woken_node_only_to_the_default_timeout() {
        for (token, timeout, expected) in [
            (None, None, 5),
            (Some("t"), None, 8),
            (Some("t"), Some(5), 5),
        ] {
            let context = Context {
                url: Some("http://127.0.0.1:1".to_owned()),
                ca_cert: None,
                timeout: timeout.map(Duration::from_secs),
                json: false,
                environment: Environment {
                    url: None,
                    port: None,
                    key: Ok(None),
                    token: token.map(Into::into),
                    ca_cert: None,
                    local: None,
                },
            };
            let client = context
                .client(context::DEFAULT_TIMEOUT)
                .expect("valid settings");
            assert_eq!(client.timeout().as_secs(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_handshake_is_reported_with_the_time_that_it_took() {
        use astromesh_client::client::{Credentials, DaemonClient};
        let silent = lab::listen();
        let address = silent.local_addr().expect("it is bound");
        let url = maia::Url::lenient(&address.to_string()).expect("a URL");
        let credentials = Credentials {
            key: Some(maia::tokio::Tls::new(&maia::key::Key::generate().into())),
            ..Credentials::default()
        };
        let daemon = DaemonClient::new(url.into(), Duration::from_secs(60), credentials);
        let start = Instant::now();
        let error = daemon.status().await.expect_err("it is silent").to_string();
        let expected = format!("within {}s; the connection", start.elapsed().as_secs());
        assert!(error.contains(&expected), "{error}");
    }
}
