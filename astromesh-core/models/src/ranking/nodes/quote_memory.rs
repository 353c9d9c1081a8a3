//! What a gateway keeps from one round of quotes to the next.

use crate::ranking::cost::RecentPrompts;
use crate::ranking::remembered::Remembered;
use maia::{Name, NodeId};
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;

/// How often a short prompt pays a round trip to learn whether the load of a node is for its model.
const LOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a number of runs is believed. They may have ended since, and chats of other gateways may have taken their place.
const RUNS_TTL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct QuoteMemory {
    pub(crate) models: Remembered<String, ModelMemory>,
    /// A node has a new id after a restart, and the same name.
    pub(crate) names: Remembered<NodeId, OnceLock<Name>>,
    pub(crate) runs: Remembered<NodeId, QuotedRuns>,
}

/// The runs of agents on a node that this gateway has not sent, by its last quote.
#[derive(Debug, Default)]
pub(crate) struct QuotedRuns(Mutex<Option<(u32, Instant)>>);

impl QuotedRuns {
    pub(crate) fn set(&self, runs: u32) {
        *self.0.lock() = Some((runs, Instant::now()));
    }

    /// `None` without a recent quote.
    pub(crate) fn get(&self) -> Option<u32> {
        let recent = self.0.lock().filter(|(_, at)| at.elapsed() < RUNS_TTL);
        recent.map(|(runs, _)| runs)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ModelMemory {
    pub(crate) prompts: RecentPrompts,
    /// Whether the last quotes were [uneven](crate::ranking::cost::Cost::is_uneven).
    pub(crate) is_uneven: AtomicBool,
    /// Whether they showed a slow node. The few fast ones may then be anywhere, so all are asked.
    pub(crate) has_slow_node: AtomicBool,
    load_check: Mutex<LoadCheck>,
}

/// When a request last began to ask what the nodes are busy with, and when a round of quotes last ended.
#[derive(Debug, Default)]
struct LoadCheck {
    begun: Option<Instant>,
    ended: Option<Instant>,
}

impl ModelMemory {
    /// Whether the present request is to ask what the nodes are busy with. After a quiet time, each request of a burst does.
    pub(crate) fn take_load_check(&self) -> bool {
        let mut last = self.load_check.lock();
        let is_older = |time: Option<Instant>, age| time.is_none_or(|it| it.elapsed() >= age);
        let is_due = is_older(last.begun, LOAD_CHECK_INTERVAL) || is_older(last.ended, RUNS_TTL);
        if is_due {
            last.begun = Some(Instant::now());
        }
        is_due
    }

    pub(crate) fn end_load_check(&self) {
        self.load_check.lock().ended = Some(Instant::now());
    }
}
