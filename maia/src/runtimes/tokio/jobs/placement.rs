//! Which members keep a new job, and which of them runs it.

use super::{Keeper, draw};
use crate::jobs::{KeeperId, REPLICAS};
use crate::values::rng::Rng;
use std::sync::{MutexGuard, PoisonError};

/// The members that keep a new job. Until this is dropped, the job counts for the first one, although the store does not have it yet.
/// Otherwise a burst of jobs would all go to the member that had the fewest before it.
pub(super) struct Placement<'a> {
    keeper: &'a Keeper,
    pub(super) keepers: Vec<KeeperId>,
}

impl Keeper {
    /// Chooses the members that keep a new job. The first one runs it: the member with the fewest open jobs that is not drained.
    pub(super) fn place_job(&self) -> Placement<'_> {
        let me = self.me();
        let mut others = self.members();
        others.retain(|(id, _)| *id != me);
        let (mut rng, count) = (Rng::from_seed(draw()), others.len());
        let mut others = rng.sample(others, count);
        others.sort_by_key(|(_, member)| member.is_draining());
        let mut keepers: Vec<(KeeperId, bool)> = Vec::new();
        for (id, member) in others {
            // After a restart, the member list has a machine twice.
            if keepers.len() < REPLICAS - 1 && keepers.iter().all(|(it, _)| *it != id) {
                keepers.push((id, member.is_draining()));
            }
        }
        // At random among equals, because other members add jobs too.
        keepers.insert(rng.below(keepers.len() + 1), (me, self.is_drained()));
        let (mut next_runners, jobs) = (self.next_runners(), self.store.jobs());
        keepers.sort_by_cached_key(|(id, is_drained)| {
            let coming = next_runners.iter().filter(|it| *it == id).count();
            (*is_drained, jobs.open_lists_of(*id) + coming)
        });
        let keepers: Vec<_> = keepers.into_iter().map(|(id, _)| id).collect();
        next_runners.extend(keepers.first());
        Placement {
            keeper: self,
            keepers,
        }
    }

    fn next_runners(&self) -> MutexGuard<'_, Vec<KeeperId>> {
        let runners = self.next_runners.lock();
        runners.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Placement<'_> {
    fn drop(&mut self) {
        let mut runners = self.keeper.next_runners();
        let place = runners
            .iter()
            .position(|it| Some(it) == self.keepers.first());
        if let Some(place) = place {
            runners.swap_remove(place);
        }
    }
}
