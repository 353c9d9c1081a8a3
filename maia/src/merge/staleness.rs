//! Recognizes records whose last heartbeat is old.
//!
//! A node starts its timers for a member when it first learns of it. If new nodes passed the record of a dead member on to
//! each other, each would give it the whole `dead_timeout` again. Clocks cannot show the age of a heartbeat, because they may
//! differ. Its round can: all nodes keep their round numbers close together.

use crate::record::Record;
use std::time::Duration;

/// Rounds by which a heartbeat may be older than its number suggests, because its owner counts ahead of the others.
const ROUNDS_AHEAD: u32 = 3;
/// Rounds by which the heartbeat of a healthy member is often behind, whatever the timeouts are.
const ROUNDS_BEHIND: u32 = 4;

/// The current round of the mesh.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CurrentRound {
    number: u64,
    /// The shortest gossip interval of a member. The numbers of all members follow that one.
    interval: Duration,
}

impl CurrentRound {
    /// The round of one member.
    pub(crate) fn new(number: u64, interval: Duration) -> Self {
        Self { number, interval }
    }

    /// The round of the mesh if it also has the owner of `record`, which is in the round `number`.
    pub(crate) fn with(self, record: &Record, number: u64) -> Self {
        record.rounds().map_or(self, |rounds| Self {
            number: self.number.max(number),
            interval: self.interval.min(rounds.interval()),
        })
    }

    /// Whether the heartbeat in `record` may be older than `failure_timeout`. The age of a 0.40 node's record is not known.
    pub(crate) fn is_stale(self, record: &Record, failure_timeout: Duration) -> bool {
        let (Some(rounds), Some(round)) = (record.rounds(), record.round()) else {
            return false;
        };
        let behind = u32::try_from(self.number.saturating_sub(round)).unwrap_or(u32::MAX);
        let allowed = failure_timeout.saturating_sub(ROUNDS_AHEAD * rounds.interval());
        self.interval.saturating_mul(behind) > allowed.max(ROUNDS_BEHIND * rounds.interval())
    }
}
