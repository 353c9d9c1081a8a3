//! The answers that broke off in the last ten minutes, for the status of this node. Other servers finished some, and the others are lost.

use astromesh_core::api::{ContinuedAnswers, LostAnswers};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long they are reported.
const RECENT: Duration = Duration::from_secs(600);

/// How many entries there are of each kind.
const MAX_ENTRIES: usize = 16;

/// The answers that broke off, the latest last.
#[derive(Debug, Default)]
pub struct ContinuedLog {
    /// An entry for each pair of a failed server and the server that finished its answers.
    continued: Mutex<Vec<Entry>>,
    /// An entry for each server that failed.
    lost: Mutex<Vec<Entry>>,
    lost_total: AtomicU64,
}

#[derive(Debug)]
struct Entry {
    from: String,
    /// The server that went on, or why there was none for the last answer.
    outcome: String,
    count: u64,
    last: Instant,
}

impl ContinuedLog {
    /// The server `to` has finished an answer of `from`.
    pub(crate) fn add(&self, from: &str, to: &str) {
        add(&self.continued, from, to, |entry| entry.outcome == to);
    }

    /// Nobody has finished an answer of `from`.
    pub(crate) fn add_lost(&self, from: &str, reason: &str) {
        self.lost_total.fetch_add(1, Ordering::Relaxed);
        add(&self.lost, from, reason, |_| true);
    }

    /// Returns the answers of the last ten minutes that went on.
    pub fn recent(&self) -> Vec<ContinuedAnswers> {
        recent(&self.continued, |answers| ContinuedAnswers {
            from: answers.from.clone(),
            to: answers.outcome.clone(),
            count: answers.count,
            since_seconds: answers.last.elapsed().as_secs_f64(),
        })
    }

    /// Returns the answers of the last ten minutes that were lost.
    pub fn lost(&self) -> Vec<LostAnswers> {
        recent(&self.lost, |answers| LostAnswers {
            from: answers.from.clone(),
            reason: answers.outcome.clone(),
            count: answers.count,
            since_seconds: answers.last.elapsed().as_secs_f64(),
        })
    }

    /// Returns how many answers were lost since the start of this node.
    pub fn lost_total(&self) -> u64 {
        self.lost_total.load(Ordering::Relaxed)
    }
}

/// Counts an answer of `from`, in the same entry as earlier ones for which `is_same` holds.
fn add(log: &Mutex<Vec<Entry>>, from: &str, outcome: &str, is_same: impl Fn(&Entry) -> bool) {
    let mut log = log.lock();
    log.retain(|answers| answers.last.elapsed() < RECENT);
    let known = log
        .iter()
        .position(|answers| answers.from == from && is_same(answers));
    let before = known.map_or(0, |place| log.remove(place).count);
    if log.len() >= MAX_ENTRIES {
        log.remove(0);
    }
    log.push(Entry {
        from: from.to_owned(),
        outcome: outcome.to_owned(),
        count: before + 1,
        last: Instant::now(),
    });
}

fn recent<T>(log: &Mutex<Vec<Entry>>, report: impl Fn(&Entry) -> T) -> Vec<T> {
    let log = log.lock();
    let recent = log.iter().filter(|answers| answers.last.elapsed() < RECENT);
    recent.map(report).collect()
}
