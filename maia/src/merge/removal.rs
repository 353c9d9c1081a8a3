//! Removes the members that the merge policy no longer admits.
//!
//! The policy may change its answer, or a member may change its record. Either way the two nodes part as if
//! the member had never joined: this node removes it and rejects its requests with the reason. The member
//! reports that reason, and removes this node. Both keep calling each other as they call dead members, so
//! the member returns when it is admitted again.

use super::policy::rejection_in;
use crate::address::Url;
use crate::event::{Event, Reason};
use crate::id::NodeId;
use crate::membership::member::MemberState;
use crate::message::{Caller, MemberUpdate, MeshRejection, RequestError};
use crate::node::Node;
use crate::record::Record;
use std::sync::Arc;

impl Node {
    /// Asks the policy about each member. Digests carry heartbeats without records, so no merge would ask it.
    pub(crate) fn review_members(&mut self) {
        let members = self.table.present();
        let rejected = members.filter(|member| !self.admits(member.stated()));
        let rejected: Vec<Arc<Record>> = rejected.map(MemberState::record).collect();
        for record in rejected {
            self.remove_with_tombstone(record, Reason::NotAdmitted);
        }
    }

    /// Removes the member at `url` if it has answered there with a new `record` that is not admitted.
    pub(crate) fn review_answer(&mut self, url: &Url, record: &Arc<Record>) {
        let Some(member) = self.table.get(&record.id) else {
            return;
        };
        let is_news = member.url() == url && member.is_superseded_by(record);
        if member.is_present() && is_news && !self.admits(record) {
            self.remove_with_tombstone(Arc::clone(record), Reason::NotAdmitted);
        }
    }

    /// Rejects a request whose sender is not admitted with its own `record`.
    pub(crate) fn check_sender(&mut self, record: &Arc<Record>) -> Result<(), MeshRejection> {
        let Err(invalid) = self.check(record) else {
            return Ok(());
        };
        // Any client can push a record, so only the answer of the member itself can remove it.
        if self.is_confirmed(&record.id) && !self.admits(record) {
            self.probe(&record.id);
        }
        Err(MeshRejection::Invalid(invalid))
    }

    /// Rejects a list in which the record of the caller is not admitted.
    pub(crate) fn check_sender_of_list(
        &mut self,
        caller: &Caller,
        entries: &[MemberUpdate],
    ) -> Result<(), MeshRejection> {
        let is_own = |entry: &&MemberUpdate| Some(&entry.record.id) == caller.id.as_ref();
        match entries.iter().find(is_own) {
            Some(entry) if !self.admits(&entry.record) => self.check_sender(&entry.record),
            _ => Ok(()),
        }
    }

    /// Removes the member `id` if its `failure` says that its policy does not admit this node.
    pub(crate) fn part_if_rejected(&mut self, id: &NodeId, failure: &RequestError) {
        let Some(reason) = rejection_in(failure) else {
            return;
        };
        let Some(member) = self.table.get(id).filter(|member| member.is_confirmed()) else {
            return;
        };
        let record = member.record();
        self.report(Event::NotAdmitted {
            by: id.clone(),
            url: member.url().clone(),
            reason: reason.to_owned(),
        });
        self.remove_with_tombstone(record, Reason::Rejected);
        self.tombstones.mark_rejecting(id);
    }

    /// The tombstone keeps the records that other members still relay from bringing the member back.
    fn remove_with_tombstone(&mut self, record: Arc<Record>, reason: Reason) {
        let Some(url) = self.table.get(&record.id).map(|it| it.url().clone()) else {
            return;
        };
        self.remove_member(&record.id, reason);
        self.tombstones
            .add(record, url, false, self.now, &self.config.limits);
    }
}
