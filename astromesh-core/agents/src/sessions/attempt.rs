//! A run that is resumed or repeated can end on two nodes. Its session keeps one of their turns.

use astromesh_core::identity::session_id::hash;
use serde::{Deserialize, Serialize};

/// The attempt at a run that has made a turn. A turn without this record, such as one of release
/// 0.1.6, replaces no other one and is never replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Attempt {
    /// A hash of the id of the run.
    pub(super) run: u64,
    resumed: bool,
    failed: bool,
    /// Why its answer is incomplete. Release 0.2.0 lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    incomplete: Option<Incomplete>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Incomplete {
    Length,
    ContentFilter,
}

impl Attempt {
    pub(crate) fn new(run_id: &str, resumed: bool) -> Self {
        Self {
            run: hash(run_id, 0),
            resumed,
            failed: false,
            incomplete: None,
        }
    }

    pub(crate) fn has_failed(self) -> bool {
        self.failed
    }

    /// The `finish_reason` of its answer, if that is incomplete.
    pub(crate) fn incomplete_reason(self) -> Option<&'static str> {
        Some(match self.incomplete? {
            Incomplete::Length => "length",
            Incomplete::ContentFilter => "content_filter",
        })
    }

    /// The same attempt, whose answer is incomplete if there is a `reason`.
    pub(super) fn with_incomplete_reason(self, reason: Option<&str>) -> Self {
        let incomplete = reason.map(|reason| match reason {
            "content_filter" => Incomplete::ContentFilter,
            _ => Incomplete::Length,
        });
        Self { incomplete, ..self }
    }

    /// The same attempt, which has ended without an answer.
    pub(super) fn failed(self) -> Self {
        Self {
            failed: true,
            ..self
        }
    }

    /// Orders the attempts at one run, the best last. A complete turn tells the model more than a
    /// failed one, and the client has the answer of the node that resumed the run.
    pub(super) fn rank(self) -> impl Ord {
        (!self.failed, self.resumed)
    }
}

/// Returns the id of each turn that another one of the same run replaces, with the id of that one.
/// The result does not depend on the order of `turns`, so all nodes keep the same turn.
pub(super) fn replaced<Id: Copy + Ord>(
    turns: impl Iterator<Item = (Id, Attempt)>,
) -> Vec<(Id, Id)> {
    let mut turns: Vec<_> = turns.collect();
    turns.sort_by_key(|(id, attempt)| (attempt.run, attempt.rank(), *id));
    let mut pairs = Vec::new();
    for run in turns.chunk_by(|one, next| one.1.run == next.1.run) {
        if let [others @ .., (best, _)] = run {
            pairs.extend(others.iter().map(|(id, _)| (*id, *best)));
        }
    }
    pairs
}
