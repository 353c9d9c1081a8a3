//! What depends on the operating system: signals, limits, the service manager and its log. Everything else is the same on Linux,
//! macOS and Windows.

#[cfg(unix)]
pub(crate) use unix::{
    Signals, is_read_by_journal, keep_telling_alive, raise_file_limit, tell_ready, tell_stopping,
};
#[cfg(windows)]
pub(crate) use windows::{
    Signals, is_read_by_journal, keep_telling_alive, raise_file_limit, tell_ready, tell_stopping,
};

#[cfg(unix)]
mod unix {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use sd_notify::NotifyState;
    use std::env;
    use std::io::{self, IsTerminal};
    use std::time::Duration;
    use tokio::signal::unix::{Signal, SignalKind, signal};

    /// The signals that the process handles.
    pub(crate) struct Signals {
        terminate: Signal,
        interrupt: Signal,
        quit: Signal,
        hangup: Signal,
        /// SIGHUP then means that the terminal was closed.
        has_terminal: bool,
    }

    impl Signals {
        pub(crate) fn listen() -> io::Result<Self> {
            // Programs that rotate logs send these. Once there was a handler, they do not end the process.
            drop(signal(SignalKind::user_defined1())?);
            drop(signal(SignalKind::user_defined2())?);
            Ok(Self {
                terminate: signal(SignalKind::terminate())?,
                interrupt: signal(SignalKind::interrupt())?,
                quit: signal(SignalKind::quit())?,
                hangup: signal(SignalKind::hangup())?,
                has_terminal: io::stdin().is_terminal()
                    || io::stdout().is_terminal()
                    || io::stderr().is_terminal(),
            })
        }

        /// Waits for a signal that stops the process, and returns its name. `reload` is called for a SIGHUP that does not.
        pub(crate) async fn stop(&mut self, reload: &impl Fn()) -> &'static str {
            loop {
                tokio::select! {
                    _ = self.terminate.recv() => return "SIGTERM",
                    _ = self.interrupt.recv() => return "SIGINT",
                    _ = self.quit.recv() => return "SIGQUIT",
                    _ = self.hangup.recv() => match self.has_terminal {
                        true => return "SIGHUP",
                        false => reload(),
                    },
                }
            }
        }
    }

    /// macOS accepts no higher limit, although it reports that there is none (`OPEN_MAX` in setrlimit(2)).
    const MACOS_FILES: u64 = 10_240;

    /// Lets this process open as many files as the system permits. Returns a warning if these are fewer than `connections`.
    pub(crate) fn raise_file_limit(connections: usize) -> Option<String> {
        let limit = getrlimit(Resource::Nofile);
        let permitted = match cfg!(target_os = "macos") {
            true => Some(limit.maximum.unwrap_or(MACOS_FILES).min(MACOS_FILES)),
            false => limit.maximum,
        };
        let raised = Rlimit {
            current: permitted,
            ..limit
        };
        let files = match setrlimit(Resource::Nofile, raised) {
            Ok(()) => permitted,
            Err(_) => limit.current,
        };
        let files = files.filter(|files| *files < connections as u64)?;
        Some(format!(
            "this process can open {files} files, and spec.limits.connections is {connections}: raise the limit (LimitNOFILE in systemd, --ulimit nofile in Docker, ulimit -n in a shell)"
        ))
    }

    /// Whether systemd's journal reads stderr. (`JOURNAL_STREAM` in systemd.exec(5))
    pub(crate) fn is_read_by_journal() -> bool {
        let journal = env::var("JOURNAL_STREAM").unwrap_or_default();
        let stderr = rustix::fs::fstat(io::stderr());
        stderr.is_ok_and(|stderr| journal == format!("{}:{}", stderr.st_dev, stderr.st_ino))
    }

    /// Tells systemd or another service manager that the node has started (`sd_notify(3)`).
    pub(crate) fn tell_ready(status: &str) {
        notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    }

    /// Tells the service manager from now on that the process is alive, if it has a watchdog.
    pub(crate) fn keep_telling_alive() {
        if let Some(interval) = sd_notify::watchdog_enabled() {
            tokio::spawn(send_keepalives(interval / 2));
        }
    }

    pub(crate) fn tell_stopping(status: &str) {
        notify(&[NotifyState::Stopping, NotifyState::Status(status)]);
    }

    async fn send_keepalives(interval: Duration) {
        loop {
            notify(&[NotifyState::Watchdog]);
            tokio::time::sleep(interval).await;
        }
    }

    /// Sends a state to the service manager, if one started this process.
    fn notify(state: &[NotifyState<'_>]) {
        if let Err(error) = sd_notify::notify(state) {
            log::debug!("the service manager cannot be notified: {error}");
        }
    }
}

#[cfg(windows)]
mod windows {
    use std::io;
    use tokio::signal::windows::{
        CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
    };

    /// What ends a program of the console. After the last two, the system ends it within some seconds. A logoff is not among them: a
    /// node that was started with the machine is told of it when any user logs off.
    pub(crate) struct Signals {
        interrupt: CtrlC,
        terminate: CtrlBreak,
        close: CtrlClose,
        shutdown: CtrlShutdown,
    }

    impl Signals {
        pub(crate) fn listen() -> io::Result<Self> {
            Ok(Self {
                interrupt: ctrl_c()?,
                terminate: ctrl_break()?,
                close: ctrl_close()?,
                shutdown: ctrl_shutdown()?,
            })
        }

        /// Waits for an event that stops the process, and returns its name. None of them asks for a reload.
        pub(crate) async fn stop(&mut self, _reload: &impl Fn()) -> &'static str {
            tokio::select! {
                _ = self.interrupt.recv() => "Ctrl-C",
                _ = self.terminate.recv() => "Ctrl-Break",
                _ = self.close.recv() => "the window was closed",
                _ = self.shutdown.recv() => "the system shuts down",
            }
        }
    }

    /// Windows has no limit that a process reaches before `connections`.
    pub(crate) fn raise_file_limit(_connections: usize) -> Option<String> {
        None
    }

    pub(crate) fn is_read_by_journal() -> bool {
        false
    }

    pub(crate) fn tell_ready(_status: &str) {}

    pub(crate) fn keep_telling_alive() {}

    pub(crate) fn tell_stopping(_status: &str) {}
}
