//! Dead machines, which may have all replicas of an object. Even a single one may: if it is only cut off, it takes all others for dead, and
//! accepts objects with one copy. The member list forgets a dead member after a minute, which is shorter than a partition or a power failure.

use super::Conditions;
use crate::jobs::KeeperId;
use crate::values::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// After this time, the machines are taken to be gone for good.
const TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The machines that were dead, have not come back, and were not forgotten on request.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// Each with the hash of its address.
    machines: BTreeMap<KeeperId, u32>,
    /// When the member list last had one of them.
    listed_at: Instant,
}

impl Absences {
    pub(super) fn observe(&mut self, now: Instant, conditions: &Conditions) {
        if !conditions.dead.is_empty() {
            self.machines.extend(&conditions.dead);
            self.listed_at = now;
        }
        self.machines.retain(|id, address| {
            !conditions.members.contains(id) && !conditions.forgotten.contains(address)
        });
        if now.since(self.listed_at) >= TIMEOUT {
            self.machines.clear();
        }
    }

    pub(super) fn hide_objects(&self) -> bool {
        !self.machines.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether objects may be hidden after each step: the minute, the living and the dead machines.
    fn hidden(steps: &[(u64, &[u64], &[u64])]) -> Vec<bool> {
        let mut absences = Absences::default();
        let step = |(minute, alive, dead): &(u64, &[u64], &[u64])| {
            let conditions = Conditions {
                members: alive.iter().copied().map(KeeperId).collect(),
                dead: dead.iter().map(|id| (KeeperId(*id), 0)).collect(),
                ..Conditions::default()
            };
            let now = Instant::after_start(Duration::from_secs(minute * 60));
            absences.observe(now, &conditions);
            absences.hide_objects()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn dead_machines_hide_objects_until_all_are_back() {
        let steps: [(_, &[_], &[_]); 4] = [
            (0, &[1], &[2, 3]),
            (30, &[1], &[]),
            (31, &[1, 2], &[]),
            (32, &[1, 2, 3], &[]),
        ];
        assert_eq!(hidden(&steps), [true, true, true, false]);
    }

    #[test]
    fn one_dead_machine_among_living_ones_hides_objects_for_an_hour() {
        let steps: [(_, &[_], &[_]); 3] =
            [(0, &[1, 3], &[2]), (59, &[1, 3], &[]), (60, &[1, 3], &[])];
        assert_eq!(hidden(&steps), [true, true, false]);
    }
}
