//! Poison jobs: requests that crash the process which runs them.
//!
//! Many requests run at once, and mostly only one of them is at fault, or none: the power was cut. So a crash makes them suspects:
//!
//! 1. After one crash, the requests that were running start again, one after the other or in small groups.
//! 2. A request that was running at two crashes runs alone on its machine.
//! 3. A request that was running at three crashes, and alone at one of them, has failed.
//!
//! The last machine of a mesh does not run a request that was running at the crashes of two others, because nothing may restart it. The
//! request fails if it crashed alone, and otherwise waits for a second machine.
//!
//! A crash is identified by its process, so it counts once, however many machines notice it. The next process on the machine finds the
//! [`Attempts`] on its disk. The other replicas count a process that falls silent or is replaced while it has claims, and take that back if
//! it answers again.

use super::Jobs;
use super::io::Output;
use super::list::List;
use super::results::RunId;
use super::state::{Attempts, Crash, KeeperId, ListId};
use std::collections::BTreeSet;
use std::time::Duration;

/// After so many crashes, a line runs alone.
const ALONE_AFTER: usize = 2;

/// After so many crashes, a line has failed.
const MAX_CRASHES: usize = 3;

/// How many crashes are kept for one list. Another machine may report any number.
const MAX_KEPT: usize = 4_096;

/// Of so many suspects, one starts at a time. Few of them then have to run alone after the next crash.
const SUSPECTS_PER_START: usize = 16;

/// After this time, the next suspects start although the last ones still run. Jobs may take hours.
const START_INTERVAL: Duration = Duration::from_secs(5);

/// What the crashes say about one request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Suspicion {
    crashes: usize,
    /// The crashes of other machines than this one.
    crashes_elsewhere: usize,
    was_alone: bool,
}

/// What this machine does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Run,
    /// It runs while no other request does.
    Isolate,
    /// It waits until another machine has a replica.
    Hold,
    Fail,
}

impl Suspicion {
    fn is_poison(self) -> bool {
        self.crashes >= MAX_CRASHES && self.was_alone
    }

    fn must_run_alone(self) -> bool {
        self.crashes >= ALONE_AFTER
    }

    fn endangers_last_machine(self) -> bool {
        self.crashes_elsewhere >= ALONE_AFTER
    }
}

impl List {
    pub(super) fn suspicion(&self, line: u32, me: KeeperId) -> Suspicion {
        let first = Crash {
            line,
            run: RunId(0),
            machine: KeeperId(0),
            was_alone: false,
        };
        let (mut suspicion, mut last_run) = (Suspicion::default(), None);
        for crash in self.crashes.range(first..).take_while(|it| it.line == line) {
            suspicion.was_alone |= crash.was_alone;
            if last_run.replace(crash.run) != Some(crash.run) {
                suspicion.crashes += 1;
                suspicion.crashes_elsewhere += usize::from(crash.machine != me);
            }
        }
        suspicion
    }

    /// The requests that were running at a crash.
    fn suspects(&self) -> BTreeSet<u32> {
        self.crashes.iter().map(|crash| crash.line).collect()
    }
}

impl Jobs {
    /// Counts the crashes that earlier processes have stored on this machine. The requests that they still ran are another crash.
    pub fn recover(&mut self, stored: Vec<(ListId, Attempts)>) {
        let needs_result = |id: &ListId, line: u32| {
            let list = self.lists.get(id);
            list.is_some_and(|list| list.needs_result(line))
        };
        let running = stored.iter().flat_map(|(id, attempts)| {
            let lines = attempts.running.iter();
            let lines = lines.filter(move |line| needs_result(id, **line));
            lines.map(move |line| (attempts.run, *id, *line))
        });
        let running: Vec<_> = running.collect();
        for (run, id, line) in running.iter().copied() {
            let crash = Crash {
                line,
                run,
                machine: self.me,
                was_alone: running.len() == 1,
            };
            self.add_crashes(id, [crash]);
        }
        for (id, attempts) in stored {
            self.add_crashes(id, attempts.crashes);
            self.unstored.insert(id);
        }
    }

    /// How many requests wait for a second machine, because they were running at two crashes.
    pub fn held_requests(&self) -> usize {
        let held = |(id, list): (&ListId, &List)| {
            let suspects = list.suspects().into_iter();
            let verdicts = suspects.map(|it| self.verdict(*id, list, list.suspicion(it, self.me)));
            verdicts.filter(|it| *it == Verdict::Hold).count()
        };
        let lists = self
            .open_lists()
            .filter_map(|id| self.lists.get_key_value(&id));
        lists.map(held).sum()
    }

    pub(super) fn store_attempts(&mut self) -> Vec<Output> {
        let ids = std::mem::take(&mut self.unstored).into_iter();
        let outputs = ids.filter_map(|id| {
            let list = self.lists.get(&id)?;
            let attempts = Attempts {
                run: self.run,
                running: list.running().collect(),
                crashes: list.crashes.clone(),
            };
            Some(Output::Attempts(id, attempts))
        });
        outputs.collect()
    }

    /// Counts a crash for each process that has fallen silent while it ran requests.
    pub(super) fn count_silent_processes(&mut self) {
        let silent = self.peers.0.iter().filter(|(_, peer)| {
            let status = peer.status.as_ref();
            status.is_some_and(|status| status.claims > 0 && !status.is_alive(self.now))
        });
        for machine in silent.map(|(machine, _)| *machine).collect::<Vec<_>>() {
            self.count_crash(machine);
        }
    }

    /// Counts a crash for the requests that the last process of another machine had claimed.
    pub(super) fn count_crash(&mut self, machine: KeeperId) {
        let peer = self.peers.0.get_mut(&machine);
        let Some(status) = peer.and_then(|peer| peer.status.as_mut()) else {
            return;
        };
        let (run, claims) = (status.run, std::mem::take(&mut status.claims));
        let alone = status.isolated.filter(|_| claims == 1);
        let known = self.remotes.iter().flat_map(|(id, remotes)| {
            let claims = remotes.get(&machine).into_iter().flat_map(|it| &it.claims);
            claims.map(|line| (*id, *line))
        });
        let known: Vec<_> = known
            .filter(|it| claims > 0 && alone.is_none_or(|alone| alone == *it))
            .collect();
        let was_alone = claims == 1 && known.len() == 1;
        for (id, line) in known {
            let crash = Crash {
                line,
                run,
                machine,
                was_alone,
            };
            self.add_crashes(id, [crash]);
        }
    }

    /// Adds the crashes that other machines have counted, and takes back those of processes that answer.
    pub(super) fn merge_crashes(&mut self, id: ListId) {
        self.merge_interruptions(id);
        let Some(list) = self.lists.get(&id).filter(|list| list.is_open()) else {
            return;
        };
        let theirs = self.remotes_of(id).flat_map(|(_, remote)| &remote.crashes);
        let theirs = theirs.filter(|crash| !self.is_running(crash.run));
        let theirs: Vec<Crash> = theirs.copied().collect();
        let wrong = list.crashes.iter().filter(|it| self.is_running(it.run));
        let wrong: BTreeSet<RunId> = wrong.map(|crash| crash.run).collect();
        if let Some(list) = self.lists.get_mut(&id).filter(|_| !wrong.is_empty()) {
            list.crashes.retain(|crash| !wrong.contains(&crash.run));
            self.mark_crashes_changed(id);
        }
        self.add_crashes(id, theirs);
    }

    fn is_running(&self, run: RunId) -> bool {
        run == self.run || self.peers.alive(self.now).any(|status| status.run == run)
    }

    fn add_crashes(&mut self, id: ListId, crashes: impl IntoIterator<Item = Crash>) {
        let Some(list) = self.lists.get_mut(&id) else {
            return;
        };
        let before = list.crashes.len();
        for crash in crashes {
            if list.needs_result(crash.line) && list.crashes.len() < MAX_KEPT {
                list.crashes.insert(crash);
            }
        }
        if list.crashes.len() > before {
            self.mark_crashes_changed(id);
        }
    }

    fn mark_crashes_changed(&mut self, id: ListId) {
        if let Some(list) = self.lists.get_mut(&id) {
            list.forget_changes(self.sequence);
        }
        self.unstored.insert(id);
        self.mark_changed(id);
    }

    pub(super) fn verdict(&self, id: ListId, list: &List, suspicion: Suspicion) -> Verdict {
        if suspicion.is_poison() {
            return Verdict::Fail;
        }
        if suspicion.endangers_last_machine() {
            if self.machines.is_last(self.me) && suspicion.was_alone {
                return Verdict::Fail;
            }
            let has_batch = |it| self.remote(id, it).is_some_and(|it| it.state.is_some());
            if !self.other_replicas(list).any(has_batch) {
                return Verdict::Hold;
            }
        }
        if suspicion.must_run_alone() {
            Verdict::Isolate
        } else {
            Verdict::Run
        }
    }

    /// Whether a suspect of a batch has started so lately that it holds the next ones back.
    pub(super) fn has_recent_suspect(&self, list: &List) -> bool {
        let mut claims = list
            .crashes
            .iter()
            .filter_map(|crash| list.claims.get(&crash.line));
        claims.any(|claim| self.now.since(claim.since) < START_INTERVAL)
    }

    /// Claims the suspects of the batches `own` that are due, and fails those that are poison. Returns the batches with new claims.
    pub(super) fn claim_suspects(&mut self, own: &[ListId]) -> BTreeSet<ListId> {
        let (mut waiting, mut recent) = (Vec::new(), 0);
        for (id, list) in own.iter().filter_map(|id| Some((*id, self.lists.get(id)?))) {
            for line in list.suspects() {
                if let Some(claim) = list.claims.get(&line) {
                    recent += usize::from(self.now.since(claim.since) < START_INTERVAL);
                } else if !self.is_done_elsewhere(id, line) && self.claimants(id, line).count() == 0
                {
                    let suspicion = list.suspicion(line, self.me);
                    waiting.push((self.verdict(id, list, suspicion), id, line, suspicion));
                }
            }
        }
        let with = |wanted: Verdict| waiting.iter().filter(move |(it, ..)| *it == wanted);
        let mut claimed = BTreeSet::new();
        for &(_, id, line, suspicion) in with(Verdict::Fail) {
            self.claim(id, line);
            self.start(id, line, Output::Fail(id, line, suspicion.crashes));
            claimed.insert(id);
        }
        let next = with(Verdict::Isolate).map(|&(_, id, line, _)| (id, line));
        claimed.extend(self.update_isolation(next.min()));
        let suspects = with(Verdict::Run).count();
        if self.isolated.is_none() && suspects > 0 {
            let group = (suspects + recent).div_ceil(SUSPECTS_PER_START);
            let free = self.places.saturating_sub(self.count_claims());
            for &(_, id, line, _) in with(Verdict::Run).take(group.saturating_sub(recent).min(free))
            {
                self.claim(id, line);
                claimed.insert(id);
            }
        }
        claimed
    }

    /// Ends the isolation of a request that is over, and begins that of `next`. Returns its batch if it is claimed now.
    ///
    /// One machine does this at a time, so that the others go on with all other requests.
    fn update_isolation(&mut self, next: Option<(ListId, u32)>) -> Option<ListId> {
        let is_claimed = |(id, line): (ListId, u32)| {
            let list = self.lists.get(&id);
            list.is_some_and(|list| list.claims.contains_key(&line))
        };
        if self.isolated.is_some_and(is_claimed) {
            return None;
        }
        let next = next.filter(|_| !self.peers.alive(self.now).any(|it| it.isolated.is_some()));
        if std::mem::replace(&mut self.isolated, next).is_some() != next.is_some() {
            self.send_heartbeat_soon();
        }
        let (id, line) = next?;
        self.claim(id, line);
        Some(id)
    }
}
