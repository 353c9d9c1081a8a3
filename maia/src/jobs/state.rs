//! What machines store about batches, and tell each other.

use super::results::{Results, RunId};
use crate::values::time::UnixTime;
use std::collections::BTreeSet;

/// Identifies a list. Choose it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct ListId(pub u128);

/// Identifies a machine for as long as it has its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct KeeperId(pub u64);

/// What never changes about a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct Terms {
    /// The number of lines. A list without lines is only kept.
    pub lines: u32,
    /// After this time, the list is neither run nor kept.
    pub ends: UnixTime,
    /// The machines that keep it at first, in the order in which they run it. Others take their places when they are gone.
    pub keepers: Vec<KeeperId>,
}

/// How a client has ended a list. The greater one stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub enum End {
    /// No further line is run. The results stay.
    Cancelled,
    /// Only the terms are kept, so that a machine that was away cannot bring the list back.
    Deleted,
}

/// A process has ended unexpectedly while it ran a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct Crash {
    /// The request.
    pub line: u32,
    /// The process.
    pub run: RunId,
    /// The machine of the process.
    pub machine: KeeperId,
    /// Whether the process ran no other request.
    pub was_alone: bool,
}

/// What the next process on this machine needs to count the crashes of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct Attempts {
    /// The process that has stored this.
    pub run: RunId,
    /// The requests that it runs. If a later process finds any, this process has crashed.
    pub running: BTreeSet<u32>,
    /// The earlier crashes of the requests without a result.
    pub crashes: BTreeSet<Crash>,
}

impl Attempts {
    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.crashes.is_empty()
    }
}

/// What a machine has of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct ListState {
    /// What never changes.
    pub terms: Terms,
    /// Whether a client has ended it.
    pub end: Option<End>,
    /// The lines that have a result.
    pub results: Results,
}

impl ListState {
    /// Whether this replica lacks nothing that `other` has.
    pub(super) fn includes(&self, other: &Self) -> bool {
        let lacking = || self.results.lacking(&other.results, self.terms.lines, 1);
        self.end >= other.end && (self.end == Some(End::Deleted) || lacking().is_empty())
    }

    /// Whether the batch gets no further results.
    pub(super) fn is_finished(&self) -> bool {
        let (good, failed) = self.results.count(self.terms.lines);
        self.end.is_some() || good + failed >= self.terms.lines
    }
}

/// Whether a machine accepts further replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub enum Storage {
    /// It accepts them.
    Available,
    /// It has no room for more, and only keeps its replicas current.
    Full,
    /// It is about to stop, and hands its replicas over.
    Leaving,
}

/// Why a machine does not take a client's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It has [`MAX_OBJECTS`](super::MAX_OBJECTS).
    TooManyObjects,
    /// It has [`MAX_UNFINISHED`](super::MAX_UNFINISHED).
    TooManyUnfinished,
    /// It leaves the mesh or has left, and no machine that stays can take the change.
    Leaving,
    /// The machines that should store a replica do not answer, or take too long.
    NoReplica,
    /// The end date of the list has come before it had a replica.
    Expired,
    /// Its event loop has ended.
    Stopped,
}
