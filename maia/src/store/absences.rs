//! Machines that have died together, and may have all replicas of an object. The member list forgets a dead member after a minute, which
//! is shorter than a partition or a power failure.

use super::Conditions;
use crate::jobs::KeeperId;
use crate::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// After this time, the machines are taken to be gone for good.
const TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The machines that were dead at the same time, and have not come back.
#[derive(Debug, Default)]
pub(super) struct Absences {
    machines: BTreeSet<KeeperId>,
    /// When the member list last had one of them.
    listed_at: Instant,
}

impl Absences {
    pub(super) fn observe(&mut self, now: Instant, conditions: &Conditions) {
        if !conditions.dead.is_empty() {
            self.machines.extend(&conditions.dead);
            self.listed_at = now;
        }
        self.machines.retain(|it| !conditions.members.contains(it));
        // An object has two replicas as soon as there are two machines, so one dead machine among living ones hides none.
        let is_harmless = self.machines.len() == 1 && !conditions.members.is_empty();
        if is_harmless || now.since(self.listed_at) >= TIMEOUT {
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
        let ids = |ids: &[u64]| ids.iter().copied().map(KeeperId).collect();
        let step = |(minute, alive, dead): &(u64, &[u64], &[u64])| {
            let conditions = Conditions {
                members: ids(alive),
                dead: ids(dead),
                ..Conditions::default()
            };
            let now = Instant::after_start(Duration::from_secs(minute * 60));
            absences.observe(now, &conditions);
            absences.hide_objects()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn machines_that_died_together_hide_objects_until_they_are_back_or_an_hour_is_over() {
        let back = hidden(&[(0, &[1], &[2, 3]), (30, &[1], &[]), (31, &[1, 2], &[])]);
        assert_eq!(back, [true, true, false]);
        assert_eq!(
            hidden(&[(0, &[], &[1]), (59, &[], &[]), (60, &[], &[])]),
            back
        );
    }

    #[test]
    fn machines_that_die_one_after_the_other_hide_nothing() {
        assert_eq!(hidden(&[(0, &[1, 3], &[2]), (5, &[1], &[3])]), [false; 2]);
    }
}
