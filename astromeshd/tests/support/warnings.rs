//! Records the warnings of nodes that run on the thread of a test, as they do on a paused clock.

use log::{Level, LevelFilter, Log, Metadata, Record};
use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    static LINES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

struct Recorder;

impl Log for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= Level::Warn
    }

    fn log(&self, record: &Record<'_>) {
        // A node may log while its thread ends.
        let _ = LINES.try_with(|lines| {
            if let Some(lines) = &mut *lines.borrow_mut() {
                lines.push(record.args().to_string());
            }
        });
    }

    fn flush(&self) {}
}

/// The warnings that contain `part`, and are logged during `action`.
pub(crate) async fn warnings_during(part: &str, action: impl Future) -> Vec<String> {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        log::set_logger(&Recorder).unwrap();
        log::set_max_level(LevelFilter::Warn);
    });
    LINES.set(Some(Vec::new()));
    action.await;
    let mut lines = LINES.take().unwrap();
    lines.retain(|line| line.contains(part));
    lines
}
