//! The program `astromeshd`, a shell around the library `maia`.
//!
//! It reads the command line, has `figment` load the settings from a profile, a file and the variables ([`Settings::load`]),
//! and runs a [`Daemon`] until a signal stops it. `astromesh-core/node/src/daemon.rs` connects `maia` to `hyper`.

use astromesh_core::arguments::Parsed;
use astromesh_core::http::chain;
use astromesh_core::settings::{Environment, Settings};
use astromesh_node::Daemon;
use astromesh_telemetry::logging;
use astromeshd::options::Options;
use exit::{ExitError, FAILED, MISCONFIGURED};
use first_minute::FirstMinute;
use mimalloc::MiMalloc;
use report::{print, print_check};
use std::future::pending;
#[cfg(feature = "ctl")]
use std::path::Path;
use std::process::{self, ExitCode};
use system::Signals;

mod exit;
mod first_minute;
mod report;
mod system;

/// A request needs some thirty allocations, most of them short-lived. With this allocator a forwarded request takes a sixth fewer
/// instructions.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "ctl")]
    if std::env::args_os()
        .next()
        .is_some_and(|name| Path::new(&name).ends_with("astromeshctl"))
    {
        return astromeshctl::main();
    }
    let result = match Options::parse(std::env::args_os().skip(1)) {
        Ok(Parsed::Run(options)) => execute(&options),
        Ok(Parsed::Say(text)) => print(&text),
        Err(error) => {
            logging::print(&error.to_string());
            return ExitCode::from(MISCONFIGURED);
        }
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            logging::print(&format!("astromeshd: {}", failure.message));
            ExitCode::from(failure.code)
        }
    };
    logging::flush();
    code
}

fn execute(options: &Options) -> Result<(), ExitError> {
    let hostname = sysinfo::System::host_name().unwrap_or_default();
    let (mut flags, environment) = (options.flags(), Environment::of_process(&hostname));
    if options.print {
        let file = Settings::as_file(&flags, &environment).map_err(ExitError::configuration)?;
        return print(file.trim_end());
    }
    // The node starts further threads for its connections.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ExitError::other)?;
    let failed = |message| ExitError {
        message,
        code: FAILED,
    };
    let mut first_minute = None;
    match options.start().map_err(ExitError::configuration)? {
        Some(start) if !options.check => {
            let prepared = first_minute::prepare(start, &flags, &environment);
            let prepared = runtime.block_on(prepared).map_err(failed)?;
            if prepared.is_none() {
                return Ok(());
            }
            if environment.get("ASTROMESH_LOG").is_none() {
                // The few lines say what matters.
                flags.log_level.get_or_insert_with(|| "warn".to_owned());
            }
            first_minute = prepared;
        }
        _ => {}
    }
    let load = || Settings::load(&flags, &environment).map_err(ExitError::configuration);
    let mut settings = load()?;
    if options.check {
        return print_check(&settings);
    }
    let port = first_minute::find_port(&settings, &flags);
    if runtime.block_on(port).map_err(failed)? {
        settings = load()?;
    }
    settings
        .warnings
        .extend(system::raise_file_limit(settings.limits.connections));
    let node = settings.node_name.as_str();
    let levels = logging::start(&settings.log, node, system::is_read_by_journal())
        .map_err(ExitError::other)?;
    let result = loop {
        let started = settings.clone();
        let reload = || match started.reload() {
            Ok(settings) => {
                levels.set(&settings.log);
                log::info!("SIGHUP: spec.log.level is applied");
            }
            Err(error) => log::error!("SIGHUP: nothing is changed: {}", chain(&error)),
        };
        match runtime.block_on(run(settings, first_minute.take(), reload)) {
            Ok(End::Restart) => settings = load()?,
            Ok(End::Stopped) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    // A name server or a network drive may never answer. The process does not wait for the threads that do.
    runtime.shutdown_background();
    result
}

/// Why the node has ended.
enum End {
    /// A signal has stopped it.
    Stopped,
    /// It has got a mesh or lost it, and is to start again with other settings.
    Restart,
}

/// Runs the node until a signal stops it, or it has to start again. `reload` is called for a SIGHUP that does not.
async fn run(
    settings: Settings,
    first_minute: Option<FirstMinute>,
    reload: impl Fn(),
) -> Result<End, ExitError> {
    let mut signals = Signals::listen().map_err(ExitError::other)?;
    log::info!(
        "astromeshd {}, configured by {}",
        env!("CARGO_PKG_VERSION"),
        settings.origin
    );
    for warning in &settings.warnings {
        log::warn!("{warning}");
    }
    let daemon = Daemon::start(settings.clone())
        .await
        .map_err(ExitError::start)?;
    report::log_start(&daemon, &settings);
    system::tell_ready(&format!("listens on {}", daemon.address()));
    let describing = async {
        if let Some(first_minute) = first_minute {
            first_minute.describe(&daemon).await;
        }
        pending::<&'static str>().await
    };
    let name = tokio::select! {
        name = signals.stop(&reload) => name,
        name = describing => name,
        () = daemon.needs_restart() => {
            log::info!("this node has got a mesh or lost it, and starts again");
            daemon.stop().await;
            return Ok(End::Restart);
        }
    };
    system::tell_stopping("finishing the requests in flight");
    log::info!("{name}: finishing the requests in flight; a second signal stops at once");
    tokio::select! {
        () = daemon.stop() => log::info!("stopped"),
        name = signals.stop(&reload) => {
            log::warn!("{name} again: stopping at once");
            logging::flush();
            // Dropping the runtime would wait for blocking tasks.
            process::exit(i32::from(FAILED));
        }
    }
    Ok(End::Stopped)
}
