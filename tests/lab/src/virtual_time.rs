//! Runs nodes with real sockets on the paused clock of `#[tokio::test(start_paused = true)]`.
//!
//! That clock advances only while no task can run, no socket is ready and no `spawn_blocking` is under way. So if all nodes and servers
//! of a test are on its thread, waiting takes no time, and a starved thread causes no timeout. The clock does not wait for other threads
//! and processes: a test that has any needs the real one.

use astromesh_core::clock;
use astromesh_core::config::settings::Settings;
use std::cell::RefCell;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The longest jump of the clock. Without it, a packet that the kernel delivers a moment late would let the next timeout expire.
const TICK: Duration = Duration::from_millis(10);

/// Whether the caller's runtime has a paused clock.
pub fn is_paused() -> bool {
    let before = Instant::now();
    std::thread::sleep(Duration::from_micros(1));
    Instant::now() == before
}

/// If the test has paused its clock, lets the node with these settings run on the thread and on the clock of the test.
pub fn follow_test_clock(settings: &mut Settings) {
    thread_local! {
        static TICKER: RefCell<Option<JoinHandle<()>>> = const { RefCell::new(None) };
    }
    if !is_paused() {
        return;
    }
    clock::follow_tokio();
    settings.api.threads = 1;
    if let Some(mesh) = &mut settings.mesh {
        mesh.own_thread = false;
    }
    TICKER.with_borrow_mut(|ticker| {
        if ticker.as_ref().is_none_or(JoinHandle::is_finished) {
            *ticker = Some(tokio::spawn(async {
                loop {
                    sleep(TICK).await;
                }
            }));
        }
    });
}
