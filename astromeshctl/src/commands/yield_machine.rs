//! `yield`: the user of this machine needs it. The service of the node sees no programs of users, so this command watches them.

use crate::context::Context;
use crate::output::{CommandError, CommandOutput, CommandResult};
use crate::terminal::{reader_is_gone, told_to_end};
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::drain::{self, DrainKind};
use astromesh_core::text::one_line;
use astromesh_host::processes;
use std::io::Write;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The default of `--timeout`. Model servers free their memory first.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How often the command looks whether the program runs.
const INTERVAL: Duration = Duration::from_secs(2);

/// Frees this machine for other work, such as a game.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "yield",
    help_triggers("-h", "--help"),
    example = "astromeshctl yield",
    example = "astromeshctl yield --while factorio",
    note = "The node gets no new requests, its answers in progress fail over to other nodes, and Ollama unloads its models.",
    note = "The default of --timeout is 10 s."
)]
pub(crate) struct Options {
    /// free the machine whenever this program runs, until Ctrl-C
    #[argh(option, long = "while", arg_name = "program")]
    program: Option<String>,
    /// return the machine to the mesh; a restart of the node does that, too
    #[argh(switch)]
    end: bool,
}

/// Frees the machine, or gives it back.
pub(super) async fn run(options: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(TIMEOUT)?;
    let Some(program) = &options.program else {
        return Ok(CommandOutput::done(
            set(!options.end, daemon, context.json).await?,
        ));
    };
    if options.end {
        return Err(CommandError::Setting {
            name: "--end",
            why: "not possible with --while, which ends with Ctrl-C".to_owned(),
        });
    }
    let mut is_free = false;
    let ended = tokio::select! {
        ended = follow(program, &mut is_free, daemon, context.json) => ended,
        () = reader_is_gone() => Ok(()),
        () = told_to_end() => Ok(()),
    };
    if is_free {
        print(&set(false, &daemon.with_new_deadline(), context.json).await?);
    }
    ended.map(|()| CommandOutput::silent())
}

/// Frees the machine whenever the program runs.
async fn follow(
    program: &str,
    is_free: &mut bool,
    daemon: &DaemonClient,
    json: bool,
) -> Result<(), CommandError> {
    loop {
        let name = program.to_owned();
        let runs = spawn_blocking(move || processes::is_running(&name)).await;
        let runs = runs
            .expect("it does not panic")
            .map_err(|reason| CommandError::Setting {
                name: "--while",
                why: reason,
            })?;
        if runs != *is_free {
            let text = set(runs, &daemon.with_new_deadline(), json).await?;
            *is_free = runs;
            print(&text);
        }
        sleep(INTERVAL).await;
    }
}

/// Whether the machine is free for its user from now on.
async fn set(is_free: bool, daemon: &DaemonClient, json: bool) -> Result<String, CommandError> {
    // The others are not told for which program.
    let reason = is_free.then_some("its user needs it");
    let (drained, _) = drain::set(None, reason, DrainKind::Yield, daemon).await?;
    let name = one_line(&drained.name);
    Ok(match (json, is_free) {
        (true, _) => serde_json::json!(drained).to_string(),
        (false, true) => {
            format!("{name} runs no models now; astromeshctl yield --end gives the machine back")
        }
        (false, false) if drained.drain => {
            format!("{name} stays drained until astromeshctl mesh undrain")
        }
        (false, false) => format!("{name} gets requests again"),
    })
}

fn print(line: &str) {
    // Without a reader, the command ends soon.
    drop(writeln!(anstream::stdout(), "{line}"));
}
