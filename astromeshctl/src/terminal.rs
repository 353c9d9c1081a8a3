//! What depends on the operating system: the terminal, and the pipe behind stdout.

pub(crate) mod event_lines;
pub(crate) mod health;
pub(crate) mod table;
pub(crate) mod text;

use std::io::{IsTerminal, stdout};
use terminal_size::{Height, Width};

/// The keys that end what is typed into a terminal.
pub(crate) const END_OF_INPUT: &str = match cfg!(windows) {
    true => "Enter, Ctrl-Z and Enter",
    false => "Enter and Ctrl-D",
};

/// Returns the width of the terminal, or `None` if stdout is not a terminal.
pub(crate) fn terminal_width() -> Option<usize> {
    terminal_size().map(|(columns, _)| columns)
}

/// Returns the columns and lines of the terminal, or `None` if stdout is not a terminal.
pub(crate) fn terminal_size() -> Option<(usize, usize)> {
    let stdout = stdout();
    // Serial terminals have no size.
    let usual = (Width(80), Height(24));
    let (Width(columns), Height(lines)) = terminal_size::terminal_size_of(&stdout).unwrap_or(usual);
    stdout
        .is_terminal()
        .then_some((columns.into(), lines.into()))
}

/// Waits for Ctrl-C, or until the system ends this program, for example because its user logs out.
#[cfg(unix)]
pub(crate) async fn told_to_end() {
    use tokio::signal::unix::{SignalKind, signal};
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    // Without them, the system ends the program itself.
    let [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] = kinds.map(signal) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Waits for Ctrl-C.
#[cfg(windows)]
pub(crate) async fn told_to_end() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending().await
    }
}

/// Waits until nobody reads stdout any more: `grep -m1` closes the pipe when it has found its line. The next event, which would show
/// that too, may be hours away.
#[cfg(unix)]
pub(crate) async fn reader_is_gone() {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    loop {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let stdout = stdout();
        let mut pipe = [PollFd::new(&stdout, PollFlags::empty())];
        let now = Timespec::default();
        if poll(&mut pipe, Some(&now)).is_ok() && pipe[0].revents().contains(PollFlags::ERR) {
            return;
        }
    }
}

/// Never returns, because Windows tells it only with the next event.
#[cfg(windows)]
pub(crate) async fn reader_is_gone() {
    std::future::pending().await
}
