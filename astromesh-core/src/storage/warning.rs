//! What a node says, in its log and in `doctor`, while it cannot store data.

use crate::text::text_file::write_warning;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The cause if the disk has not ended an operation in time.
pub const SLOW_DISK: &str = "the disk does not respond in time";

/// A disk that fails on and off is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The warning about one kind of data.
#[derive(Debug)]
pub struct DiskWarning {
    data: &'static str,
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    text: Option<String>,
    /// When a warning was last logged, and whether it was the present one.
    logged: Option<(Instant, bool)>,
}

impl DiskWarning {
    /// For `data`, such as "sessions", that are stored in `path`.
    pub fn new(data: &'static str, path: PathBuf) -> Self {
        Self {
            data,
            path,
            state: Mutex::default(),
        }
    }

    /// Sets the cause, or clears it.
    pub fn set(&self, cause: Option<String>) {
        let state = &mut *self.state.lock();
        let text = cause.map(|cause| write_warning(self.data, &self.path, cause));
        let is_same = text == state.text;
        state.text = text;
        state.logged = state
            .logged
            .map(|(time, is_present)| (time, is_present && is_same));
        let is_due =
            |(time, is_present): (Instant, bool)| !is_present && time.elapsed() >= LOG_INTERVAL;
        if let Some(text) = &state.text
            && state.logged.is_none_or(is_due)
        {
            log::warn!("{text}");
            state.logged = Some((Instant::now(), true));
        }
    }

    pub fn get(&self) -> Option<String> {
        self.state.lock().text.clone()
    }
}
