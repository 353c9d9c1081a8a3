//! Work stealing among machines with a concurrency limit. Each of their lists is a job with one request.
//!
//! A machine claims only as many jobs as it has places, the oldest first. A job whose earlier replicas are all busy goes to the next replica
//! with a free place. A member that has no replica of a backlog gets some: the first replica of a job that waits *lends* it a further one.
//! A lent job stays free for all of its replicas, and the further one is removed as a spare when the job is done.

use super::Jobs;
use super::list::List;
use super::state::{KeeperId, ListId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A job that no machine has claimed for so long is part of a backlog.
const BACKLOG_AFTER: Duration = Duration::from_secs(1);

/// How many jobs a member is lent for each of its places, so that it has the next one when it has finished one.
const LENT_PER_PLACE: usize = 2;

/// How many members are asked for free places in one round.
const MAX_ASKED: usize = 16;

impl Jobs {
    /// Makes [`Input::Places`](super::Input::Places) a limit for all lists together. Each list must have one line.
    pub fn limit_concurrency(&mut self) {
        self.has_limit = true;
    }

    /// The oldest jobs that this machine may claim, as many as it has free places.
    pub(super) fn next_jobs(&self) -> Vec<ListId> {
        let free = self.places.saturating_sub(self.count_claims());
        let jobs = self.unclaimed_jobs();
        let own = jobs.filter(|(id, list)| self.is_runner(*id, list));
        own.take(free).map(|(id, _)| id).collect()
    }

    /// The jobs that wait for a place, the oldest first.
    fn unclaimed_jobs(&self) -> impl DoubleEndedIterator<Item = (ListId, &List)> {
        let ids = self.index.unclaimed.iter();
        let jobs = ids.filter_map(|(_, id)| Some((*id, self.lists.get(id)?)));
        jobs.filter(|(id, list)| self.waits_for_place(*id, list))
    }

    /// Notes whether a job waits for a place.
    pub(super) fn update_unclaimed(&mut self, id: ListId) {
        let Some(list) = self.lists.get(&id) else {
            return;
        };
        let key = (list.state.terms.ends, id);
        if self.waits_for_place(id, list) {
            self.index.unclaimed.insert(key);
        } else {
            self.index.unclaimed.remove(&key);
        }
    }

    fn waits_for_place(&self, id: ListId, list: &List) -> bool {
        list.crashes.is_empty()
            && !self.pending.contains_key(&id)
            && self.may_have_unclaimed(id, list)
    }

    /// The waiting jobs that this machine may lend, the newest first: their own replicas come to them last.
    fn backlog(&self) -> impl Iterator<Item = (ListId, &List)> {
        self.unclaimed_jobs().rev().filter(|(id, list)| {
            let mut present = (list.replicas.iter()).filter(|it| self.machines.is_present(**it));
            present.next() == Some(&self.me)
                && self.now.since(list.since) >= BACKLOG_AFTER
                && !self.lent.contains_key(id)
        })
    }

    fn is_busy(&self) -> bool {
        self.has_limit && self.count_claims() >= self.places
    }

    /// The members that this machine asks in this round whether they have free places.
    pub(super) fn possible_borrowers(&self) -> Vec<KeeperId> {
        if !self.is_busy() || self.backlog().next().is_none() {
            return Vec::new();
        }
        let members = &self.machines.members;
        let round = self.now.since_start().as_secs() as usize;
        let first = (round * MAX_ASKED).checked_rem(members.len()).unwrap_or(0);
        let asked = members.iter().copied().cycle().skip(first);
        asked.take(MAX_ASKED.min(members.len())).collect()
    }

    /// Offers waiting jobs to the members that have free places.
    pub(super) fn lend_jobs(&mut self) {
        if !self.is_busy() {
            return;
        }
        self.lent.retain(|_, it| self.machines.is_present(*it));
        let present = self.machines.present.keys();
        let wanted = present.filter_map(|&machine| {
            let status = self.living_peer(machine).filter(|it| it.has_free_place())?;
            let lent = self.lent.values().filter(|it| **it == machine).count();
            let wanted = status.limit?.saturating_mul(LENT_PER_PLACE);
            (wanted > lent).then(|| (machine, wanted - lent))
        });
        let mut wanted: BTreeMap<_, _> = wanted.collect();
        let mut loans = Vec::new();
        let mut backlog = self.backlog();
        while !wanted.is_empty() {
            let Some((id, list)) = backlog.next() else {
                break;
            };
            let others = (wanted.iter_mut()).filter(|(it, _)| !list.replicas.contains(it));
            if let Some((machine, count)) = others.max_by_key(|(_, count)| **count) {
                loans.push((id, *machine));
                *count -= 1;
            }
            wanted.retain(|_, count| *count > 0);
        }
        drop(backlog);
        for (id, machine) in loans {
            self.lent.insert(id, machine);
            self.place(id);
        }
    }
}
