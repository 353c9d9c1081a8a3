//! The status changes of a member. Each has one function, which also reports it.

use crate::state_machine::membership_table::member::{ProbeState, Verification};
use crate::state_machine::node::Node;
use crate::values::event::{Event, Reason};
use crate::values::id::NodeId;
use crate::values::message::Status;
use crate::values::record::Record;
use std::sync::Arc;

impl Node {
    /// Makes an unverified member a confirmed one.
    pub(crate) fn confirm(&mut self, id: &NodeId, reason: Reason) {
        let is_new = self.table.update(id, |member| {
            let is_new = !member.is_confirmed();
            if is_new {
                member.verification = Verification::ViaMember;
            }
            is_new
        });
        if is_new == Some(true) {
            self.publication.changed();
            self.report_joined(id, reason);
        }
    }

    pub(crate) fn report_joined(&mut self, id: &NodeId, reason: Reason) {
        self.tombstones.remove(id);
        self.extra_gossip.note_news();
        if let Some(member) = self.table.get(id) {
            self.join.former.met_again(member.url());
            let known = self.detector.time(self.now).since(member.first_heard);
            self.report(Event::Joined(member.event(known, reason)));
        }
    }

    /// Marks a member as alive after a heartbeat or an answer.
    pub(crate) fn mark_alive(&mut self, id: &NodeId) {
        let recovered = self.table.update(id, |member| {
            if member.status == Status::Alive {
                return None;
            }
            let after = self.now.since(member.since);
            (member.status, member.since) = (Status::Alive, self.now);
            member.leave_claim = None;
            let reason = member.reason.take().unwrap_or(Reason::Timeout);
            let event = Event::Recovered(member.event(after, reason));
            Some(member.is_confirmed().then_some(event))
        });
        if let Some(Some(event)) = recovered {
            self.tombstones.remove(id);
            self.publication.changed();
            let timeout = self.config.failure_timeout;
            self.detector.check_by(self.now + timeout);
            // No event has announced an unverified member, and none would report its removal.
            event.into_iter().for_each(|event| self.report(event));
        }
    }

    pub(crate) fn mark_suspect(&mut self, id: &NodeId) {
        let detector_time = self.detector.time(self.now);
        let suspected = self.table.update(id, |member| {
            if member.status != Status::Alive {
                return None;
            }
            (member.status, member.since) = (Status::Suspect, self.now);
            member.reason = Some(Reason::Timeout);
            if member.probe.is_in_flight() {
                member.probe = ProbeState::Failed;
            }
            member.leave_claim = None;
            let event = member.event(member.silent(detector_time), Reason::Timeout);
            member.is_confirmed().then_some(Event::Suspected(event))
        });
        if let Some(Some(event)) = suspected {
            self.publication.changed();
            self.check_silence_soon();
            self.report(event);
        }
    }

    pub(crate) fn mark_dead(&mut self, id: &NodeId) {
        let detector_time = self.detector.time(self.now);
        let died = self.table.update(id, |member| {
            (member.status, member.since) = (Status::Dead, self.now);
            let reason = member.reason.unwrap_or(Reason::Timeout);
            let event = Event::Dead(member.event(member.silent(detector_time), reason));
            let tombstone = (member.record(), member.url().clone());
            member.is_confirmed().then_some((event, tombstone))
        });
        match died.flatten() {
            Some((event, (record, url))) => {
                self.tombstones
                    .add(record, url, false, self.now, &self.config.limits);
                self.publication.changed();
                self.report(event);
            }
            None => drop(self.table.remove(id)),
        }
    }

    /// Notes that a member left. `record` is its own record that says so, if there is one.
    pub(crate) fn mark_left(&mut self, id: &NodeId, record: Option<&Record>) {
        let detector_time = self.detector.time(self.now);
        let left = self.table.update(id, |member| {
            if let Some(record) = record {
                let merged = member.record().merged(record);
                member.replace_record(Arc::new(merged));
            }
            let is_new = member.status != Status::Left;
            if is_new {
                (member.status, member.since) = (Status::Left, self.now);
            }
            member.leave_claim = None;
            let reason = match member.has_left() {
                true => Reason::Leave,
                false => Reason::ReportedLeft,
            };
            member.reason = Some(reason);
            let event = Event::Left(member.event(detector_time.since(member.first_heard), reason));
            let tombstone = (member.record(), member.url().clone());
            let event = is_new.then_some(event);
            member.is_confirmed().then_some((event, tombstone))
        });
        let Some((event, (record, url))) = left.flatten() else {
            self.table.remove(id);
            return;
        };
        // Without such a record the member may be alive after all. Then any newer record brings it back.
        let has_left = record.has_left();
        self.tombstones
            .add(record, url, has_left, self.now, &self.config.limits);
        self.publication.changed();
        self.forget_published_by(id);
        let forget_after = self.config.forget_after;
        self.detector.check_by(self.now + forget_after);
        event.into_iter().for_each(|event| self.report(event));
    }

    pub(crate) fn remove_member(&mut self, id: &NodeId, reason: Reason) {
        if let Some(member) = self.table.remove(id) {
            self.publication.changed();
            let event = member.event(self.now.since(member.since), reason);
            self.report(Event::Forgotten(event));
        }
    }
}
