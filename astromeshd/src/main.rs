//! The program `astromeshd`, a shell around the library `maia`.
//!
//! It reads the command line, has `figment` load the settings from a profile, a file and the variables ([`Settings::load`]),
//! and has a [`Supervisor`] run a [`Daemon`] until a signal stops it.
//! `astromesh-core/node/src/daemon.rs` connects `maia` to `hyper`.

use astromesh_core::config::arguments::Parsed;
use astromesh_core::config::settings::{Environment, Settings};
use astromesh_core::http::chain;
use astromesh_node::{Daemon, Shutdown, Supervisor};
use astromesh_telemetry::logging;
use astromeshd::options::Options;
use exit::{ExitError, FAILED, MISCONFIGURED};
use first_minute::FirstMinute;
use report::{print, print_check};
#[cfg(feature = "ctl")]
use std::path::Path;
use std::process::ExitCode;
use std::sync::Once;
use system::Signals;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

mod allocator;
mod exit;
mod first_minute;
mod handover;
mod installed_service;
mod report;
mod system;

fn main() -> ExitCode {
    #[cfg(feature = "ctl")]
    if std::env::args_os()
        .next()
        .is_some_and(|name| Path::new(&name).ends_with("astromeshctl"))
    {
        return astromeshctl::main();
    }
    allocator::return_large_blocks_at_once();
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
    if !options.check {
        installed_service::keep_folder_readable(&environment);
    }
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
    let load = || {
        let settings = Settings::load(&flags, &environment).map_err(ExitError::configuration)?;
        settings.check_host().map_err(ExitError::configuration)?;
        Ok(settings)
    };
    let mut settings = load()?;
    if options.check {
        return print_check(&settings);
    }
    let port = first_minute::find_port(&settings, &flags);
    if runtime.block_on(port).map_err(failed)? {
        settings = load()?;
    }
    let node = settings.node_name.as_str();
    let levels = logging::start(&settings.log, node, system::is_read_by_journal())
        .map_err(ExitError::other)?;
    let apply = |settings: &Settings| levels.set(&settings.log);
    let result = runtime.block_on(supervise(settings, first_minute, load, apply));
    // A name server or a network drive may never answer. The process does not wait for the threads that do.
    runtime.shutdown_background();
    // The service may have tried to start meanwhile.
    installed_service::keep_folder_readable(&environment);
    result
}

/// Runs the node, and again after each restart, until a signal stops it. `load` reads the settings for a restart, and `apply` gets those
/// that a SIGHUP has read.
async fn supervise(
    mut settings: Settings,
    mut first_minute: Option<FirstMinute>,
    load: impl Fn() -> Result<Settings, ExitError>,
    apply: impl Fn(&Settings),
) -> Result<(), ExitError> {
    let mut signals = Signals::listen().map_err(ExitError::other)?;
    let (mut supervisor, stop) = Supervisor::new();
    let first_start = Once::new();
    loop {
        log::info!(
            "astromeshd {}, configured by {}",
            env!("CARGO_PKG_VERSION"),
            settings.origin.absolute()
        );
        if let Some(note) = &settings.hidden_file_note {
            log::warn!("{note}");
        }
        let file_limit = system::raise_file_limit(settings.limits.connections);
        settings.system_warnings.extend(file_limit);
        for warning in settings.warnings.iter().chain(&settings.system_warnings) {
            log::warn!("{warning}");
        }
        handover::warn_if_moved(&settings);
        let (start, started) = oneshot::channel();
        let on_start = async |daemon: &Daemon| {
            if let Some(folder) = daemon.folder() {
                drop(start.send((folder.to_owned(), daemon.ticker())));
            }
            report::log_start(daemon, &settings);
            system::tell_ready(&format!("listens on {}", daemon.address()));
            first_start.call_once(|| {
                system::keep_telling_alive();
                tokio::spawn(allocator::keep_returning_memory(daemon.ticker()));
            });
            if let Some(first_minute) = first_minute.take() {
                first_minute.describe(daemon).await;
            }
        };
        let reload = || match settings.reload() {
            Ok(settings) => {
                apply(&settings);
                log::info!("SIGHUP: spec.log.level is applied");
            }
            Err(error) => log::error!("SIGHUP: nothing is changed: {}", chain(&error)),
        };
        let shutdown = tokio::select! {
            biased;
            never = forward_signals(&mut signals, &stop, reload) => match never {},
            never = handover::forward_stop_request(started, &stop) => match never {},
            shutdown = supervisor.run(settings.clone(), on_start) => shutdown,
        };
        match shutdown.map_err(ExitError::supervisor)? {
            Shutdown::Signal => return Ok(()),
            Shutdown::Restart => settings = load()?,
        }
    }
}

/// Sends the name of each signal that stops the process to `stop`, and calls `reload` for a SIGHUP that does not.
async fn forward_signals(
    signals: &mut Signals,
    stop: &UnboundedSender<&'static str>,
    reload: impl Fn(),
) -> ! {
    loop {
        let name = signals.stop(&reload).await;
        system::tell_stopping("finishing the requests in flight");
        stop.send(name).expect("the supervisor outlives this");
    }
}
