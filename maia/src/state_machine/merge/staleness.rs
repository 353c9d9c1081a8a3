//! Recognizes records whose last heartbeat is old.
//!
//! A node starts its timers for a member when it first learns of it. If new nodes passed the record of a dead member on to
//! each other, each would give it the whole `dead_timeout` again. Clocks cannot show the age of a heartbeat, because they may
//! differ. Its round can: all nodes with the same gossip interval keep their round numbers close together.

use crate::values::record::Record;
use std::collections::BTreeMap;
use std::time::Duration;

/// Rounds by which a heartbeat may be older than its number suggests, because its owner counts ahead of the others.
const ROUNDS_AHEAD: u32 = 3;
/// Rounds by which the heartbeat of a healthy member is often behind, whatever the timeouts are.
const ROUNDS_BEHIND: u32 = 4;

/// The current round of the mesh, for each gossip interval that a known member has.
#[derive(Clone, Debug)]
pub(crate) struct CurrentRounds(BTreeMap<Duration, u64>);

impl CurrentRounds {
    /// The round of one member.
    pub(crate) fn new(number: u64, interval: Duration) -> Self {
        Self(BTreeMap::from([(interval, number)]))
    }

    /// Adds a member that is alive, and in the round `number`.
    pub(crate) fn add_member(&mut self, record: &Record, number: u64) {
        if let Some(rounds) = record.rounds() {
            let current = self.0.entry(rounds.interval()).or_default();
            *current = number.max(*current);
        }
    }

    /// Adds a record that another node has listed. It adds no interval, because it may be stale itself.
    pub(crate) fn add_listed(&mut self, record: &Record) {
        if self.can_judge(record) {
            self.add_member(record, record.round().unwrap_or(0));
        }
    }

    /// False if no known member has the interval of `record`, so that its round says nothing.
    pub(crate) fn can_judge(&self, record: &Record) -> bool {
        let rounds = record.rounds();
        rounds.is_none_or(|rounds| self.0.contains_key(&rounds.interval()))
    }

    /// Whether the heartbeat in `record` may be older than `failure_timeout`. The age of a 0.40 node's record is not known.
    pub(crate) fn is_stale(&self, record: &Record, failure_timeout: Duration) -> bool {
        let (Some(rounds), Some(round)) = (record.rounds(), record.round()) else {
            return false;
        };
        let interval = rounds.interval();
        let current = self.0.get(&interval).copied().unwrap_or(round);
        let behind = u32::try_from(current.saturating_sub(round)).unwrap_or(u32::MAX);
        let allowed = failure_timeout.saturating_sub(ROUNDS_AHEAD * interval);
        interval.saturating_mul(behind) > allowed.max(ROUNDS_BEHIND * interval)
    }
}
