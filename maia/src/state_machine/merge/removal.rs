//! Removes the members that the merge policy no longer admits.
//!
//! The policy may change its answer, or a member may change its record. Either way this node removes
//! the member, and rejects its requests with the reason. It keeps calling it as it calls dead members, so
//! the member returns when it is admitted again.
//!
//! The rejected node removes nobody. It would elect itself among the remaining members, and the policy that
//! rejects it may be the wrong one. It acts only when all its members reject it.

use super::rejection::Rejection;
use crate::state_machine::gossip;
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::{PendingRequest, Purpose};
use crate::values::address::Url;
use crate::values::event::{Event, Reason};
use crate::values::id::NodeId;
use crate::values::message::{Caller, MemberUpdate, MeshRejection, RequestError};
use crate::values::record::Record;
use std::sync::Arc;
use std::time::Duration;

impl Node {
    /// Asks the policy about each member. Digests carry heartbeats without records, so no merge would ask it.
    pub(crate) fn review_members(&mut self) {
        let members = self.table.present();
        let rejected = members.filter(|member| !self.admits(member.stated()));
        let rejected: Vec<Arc<Record>> = rejected.map(MemberState::record).collect();
        for record in rejected {
            self.remove_with_tombstone(record);
        }
    }

    /// Removes the member at `url` if it has answered there with a new `record` that is not admitted.
    pub(crate) fn review_answer(&mut self, url: &Url, record: &Arc<Record>) {
        let Some(member) = self.table.get(&record.id) else {
            return;
        };
        let is_news = member.url() == url && member.is_superseded_by(record);
        if member.is_present() && is_news && !self.admits(record) {
            self.remove_with_tombstone(Arc::clone(record));
        }
    }

    /// Rejects a request whose sender is not admitted with its own `record`.
    pub(crate) fn check_sender(&mut self, record: &Arc<Record>) -> Result<(), MeshRejection> {
        self.rejections.refused.remove(&record.id);
        let Err(rejection) = self.check(record) else {
            return Ok(());
        };
        if !self.admits(record) {
            self.note_refusal(record);
            // Any client can push a record, so only the answer of the member itself can remove it.
            if self.is_confirmed(&record.id) {
                self.probe(&record.id);
            }
        }
        Err(rejection)
    }

    /// Notes that a member has returned with a `record` that is not admitted, as after an update. Its
    /// tombstone does not show that. If it leads all the same, its rejection may stop this node.
    fn note_refusal(&mut self, record: &Record) {
        let id = &record.id;
        let was_member = self.is_confirmed(id) || self.tombstones.last_record(id).is_some();
        if was_member && !record.claims_leadership() {
            self.rejections.refused.insert(id.clone(), Duration::ZERO);
        }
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

    /// Notes that the merge policy of the recipient of `request` does not admit this node.
    pub(crate) fn note_rejection(&mut self, request: &PendingRequest, detail: &str) {
        if let Some(id) = self.still_meant(request).filter(|id| self.is_confirmed(id)) {
            self.set_rejecting(&id, true);
            self.ask_next_member();
        } else if !request.purpose.is_joining() && request.purpose != Purpose::FindLost {
            // Any client can make this node probe an address.
            return;
        }
        let by = self.expected_at(&request.to);
        if by.as_ref().is_some_and(|id| self.has_removed(id)) {
            // Otherwise two nodes that reject each other would both stop.
            return;
        }
        let reason = detail
            .split_once(": ")
            .map_or(detail, |(_field, reason)| reason);
        self.note_rejecting_node(by, &request.to, reason);
    }

    /// Notes that the seed at `url` refuses this node before any merge policy sees it. It counts as a stranger even at the address of
    /// a member: otherwise a member that returns with a wrong key would stop the leader.
    pub(crate) fn note_refusing_seed(&mut self, url: &Url, failure: &RequestError) {
        self.note_rejecting_node(None, url, &failure.to_string());
    }

    /// Notes that the node at `url` rejects this one. `by` is its id, if it is or was a member.
    fn note_rejecting_node(&mut self, by: Option<NodeId>, url: &Url, reason: &str) {
        if by.is_none() && self.is_established() && !self.rejections.is_unanimous {
            // A seed that was never a member may belong to another stage, so it stops only a node
            // that starts.
            return;
        }
        self.rejections.last = Some(Rejection {
            by,
            url: url.clone(),
            reason: reason.to_owned(),
            age: Duration::ZERO,
        });
        self.review_rejections();
    }

    /// A lone leader stays established while it drains or sleeps.
    fn is_established(&self) -> bool {
        self.join.has_joined() || self.join.has_named_leader || self.leadership.leader().is_some()
    }

    /// Notes that the member `id` has accepted the record of this node.
    pub(crate) fn note_admission(&mut self, id: &NodeId) {
        self.set_rejecting(id, false);
        self.rejections.last = None;
        self.review_rejections();
    }

    /// Finds out whether all members reject this node, and reports when that begins.
    pub(crate) fn review_rejections(&mut self) {
        let is_unanimous = self.rejections.last.is_some() && self.do_all_members_reject();
        if is_unanimous == self.rejections.is_unanimous {
            return;
        }
        self.rejections.is_unanimous = is_unanimous;
        self.table.election_due = true;
        self.publication.changed();
        if !is_unanimous {
            return;
        }
        if let Some(Rejection {
            by: Some(by),
            url,
            reason,
            ..
        }) = &self.rejections.last
        {
            self.report(Event::NotAdmitted {
                by: by.clone(),
                url: url.clone(),
                reason: reason.clone(),
            });
        }
    }

    fn do_all_members_reject(&self) -> bool {
        self.table.present().all(|member| member.rejects_this_node)
    }

    pub(crate) fn is_rejected_by(&self, id: &NodeId) -> bool {
        self.table
            .get(id)
            .is_some_and(|member| member.rejects_this_node)
    }

    fn set_rejecting(&mut self, id: &NodeId, rejects: bool) {
        if self.is_rejected_by(id) != rejects {
            self.table
                .update(id, |member| member.rejects_this_node = rejects);
            self.publication.changed();
        }
    }

    /// Probes a member that has not rejected this node. Gossip alone would need minutes to reach
    /// each member of a large mesh.
    fn ask_next_member(&mut self) {
        let may_admit = |member: &MemberState| !member.rejects_this_node;
        for (id, _) in gossip::peers(&self.table, 1, &mut self.rng, may_admit) {
            self.probe(&id);
        }
    }

    /// Whether the policy of this node keeps the former member `id` out.
    fn has_removed(&self, id: &NodeId) -> bool {
        let last = self.tombstones.last_record(id);
        self.rejections.refused.contains_key(id) || last.is_some_and(|record| !self.admits(record))
    }

    /// The tombstone keeps the records that other members still relay from bringing the member back.
    fn remove_with_tombstone(&mut self, record: Arc<Record>) {
        let Some(url) = self.table.get(&record.id).map(|it| it.url().clone()) else {
            return;
        };
        self.remove_member(&record.id, Reason::NotAdmitted);
        self.tombstones
            .add(record, url, false, self.now, &self.config.limits);
    }
}
