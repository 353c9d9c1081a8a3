//! Handles the answers to this node's own requests.

use crate::state_machine::membership_table::member::{MemberState, Verification};
use crate::state_machine::merge::Evidence;
use crate::state_machine::node::pending::{PendingRequest, Purpose};
use crate::state_machine::node::{Node, RequestId};
use crate::values::event::Reason;
use crate::values::id::NodeId;
use crate::values::message::{
    DigestReply, MemberList, MemberUpdate, ReceivedReply, RejectionCause, Reply, RequestError,
};
use crate::values::process_id::ProcessId;

impl Node {
    pub(crate) fn answered(
        &mut self,
        exchange: RequestId,
        answer: Result<ReceivedReply, RequestError>,
    ) {
        match answer {
            Ok(answer) if !answer.mesh.share_a_name(&self.config.mesh) => {
                self.failed(exchange, &RequestError::OtherMesh(answer.mesh));
            }
            Ok(answer) => self.take_answer(exchange, answer),
            Err(RequestError::OtherNode(entry)) if self.is_expected(exchange, &entry) => {
                let answer = ReceivedReply {
                    from: Some(entry.record.id.clone()),
                    mesh: self.config.mesh.clone(),
                    reply: Reply::Heartbeat {
                        node: Some(entry),
                        asked: None,
                    },
                };
                let request = self.pending.get(exchange).cloned();
                self.take_answer(exchange, answer);
                if let Some(request) = request {
                    self.recall_restarted(&request);
                    self.greet_restarted_seed(&request);
                }
            }
            Err(failure) => self.failed(exchange, &failure),
        }
    }

    /// A seed that has restarted without a folder knows no member, and has just rejected a request for its former id. Its clients wait
    /// until it knows one.
    fn greet_restarted_seed(&mut self, request: &PendingRequest) {
        // Behind a load balancer, each answer may come from another node. So the greeting must not cause a further one.
        if request.purpose.is_gossiping()
            && self.join.is_seed(&request.to)
            && !self.local.has_left()
        {
            self.announce(request.to.clone());
        }
    }

    fn is_expected(&self, exchange: RequestId, entry: &MemberUpdate) -> bool {
        let request = self.pending.get(exchange);
        request.is_some_and(|request| self.is_expected_at(&request.to, entry))
    }

    fn take_answer(&mut self, exchange: RequestId, answer: ReceivedReply) {
        if let Some(duplicate) = self.duplicate_in(&answer) {
            self.refute(&duplicate.record);
            self.failed(exchange, &RequestError::SameId);
            return;
        }
        let Some(request) = self.pending.end(exchange) else {
            return;
        };
        if self.local.has_left() {
            self.continue_leaving(&request);
            return;
        }
        if request.purpose.shows_local_health() {
            let took = self.now.since(request.sent);
            self.health.answered(took, self.config.exchange_timeout);
        }
        if answer.from.as_ref() == Some(self.local.id()) {
            self.found_itself(&request.to);
            return;
        }
        match (&request.purpose, &answer.from) {
            (Purpose::Vote { term, sent }, Some(voter)) => {
                self.count_vote(voter, &answer.reply, *term, *sent);
            }
            (Purpose::Poll, Some(member)) => self.count_poll(member, &answer.reply),
            _ => {}
        }
        let names_itself = answer.from.is_some();
        let (mut list, mut digest, mut asked) = (MemberList::default(), None, None);
        match answer.reply {
            Reply::State(state) => list = state.table,
            Reply::Gossip(table) => list = table,
            Reply::Heartbeat { node, asked: other } => {
                list.entries.extend(node);
                asked = other;
            }
            Reply::Digest(reply) => digest = Some(reply),
            Reply::Leave | Reply::Election(_) | Reply::Vote { .. } | Reply::Refused(_) => {}
        }
        self.counters.skipped_records += list.invalid.len() as u64;
        let entries = list.entries;
        let speaker = answer
            .from
            .or_else(|| self.legacy_responder(&request, &entries));
        if request.purpose.is_joining()
            && !self.admits_seed(&request.to, speaker.as_ref(), &entries)
        {
            return;
        }
        let trusted = speaker
            .as_ref()
            .is_some_and(|id| self.heard_from(&request, id, names_itself, &entries));
        // A member answers the digest of any node, but sends records only to admitted nodes.
        let is_admitted = !entries.is_empty() || matches!(digest, Some(DigestReply::Same(_)));
        if let Some(id) = speaker.as_ref().filter(|_| trusted && is_admitted) {
            self.note_admission(id);
        }
        let evidence = if trusted && names_itself {
            Evidence::Fetched
        } else {
            Evidence::Pushed
        };
        self.merge_all(&entries, evidence, trusted);
        if let Some(reply) = digest {
            self.take_digest_reply(&request.to, &reply, trusted && names_itself);
        }
        self.merge_all(asked.as_slice(), evidence, trusted);
        self.conclude(&request, speaker.as_ref(), &entries, asked.is_some());
    }

    /// The record of the sender, if that is another process with the id of this node. Its address must not count as this node's own.
    fn duplicate_in<'a>(&self, answer: &'a ReceivedReply) -> Option<&'a MemberUpdate> {
        if answer.from.as_ref() != Some(self.id()) || self.local.has_left() {
            return None;
        }
        let entries = match &answer.reply {
            Reply::State(state) => &state.table.entries,
            Reply::Gossip(list) => &list.entries,
            Reply::Heartbeat { node, .. } => node.as_slice(),
            _ => return None,
        };
        let sender = entries.iter().find(|it| it.record.id == *self.id())?;
        (ProcessId::of(&sender.record) != self.local.process()).then_some(sender)
    }

    /// Handles an answer of `speaker`. True if it is a confirmed member now.
    fn heard_from(
        &mut self,
        request: &PendingRequest,
        speaker: &NodeId,
        names_itself: bool,
        entries: &[MemberUpdate],
    ) -> bool {
        if let Some(entry) = entries.iter().find(|entry| entry.record.id == *speaker) {
            self.merge_owner(request, entry);
        }
        if self.join.may_join_at(&request.to) {
            self.met_on_cable(speaker, &request.to);
        }
        let is_there = |member: &MemberState| *member.url() == request.to;
        let member = self.table.get(speaker);
        let is_there = member.is_some_and(is_there);
        // The operator configured the seeds, so the node that answers at a seed is a member. So is a former member.
        if member.is_none() || !is_there && !self.join.may_join_at(&request.to) {
            return false;
        }
        self.settle_address(&request.to, speaker);
        self.confirm(speaker, Reason::DirectAck);
        // Gossip verifies a few members in each round. They appear in the view of the next round, unless a caller waits
        // for one.
        let is_awaited = self.probes.awaited() > 0;
        let is_news = self.table.update(speaker, |member| {
            let is_verified = member.verification == Verification::Verified;
            let is_news = member.is_unreachable || is_awaited && is_there && !is_verified;
            if is_there {
                member.verification = Verification::Verified;
            }
            member.names_itself = Some(names_itself);
            (member.failures, member.is_unreachable) = (0, false);
            member.has_refused_connection = false;
            is_news
        });
        self.publication.changed_if(is_news == Some(true));
        self.woke_up();
        if !names_itself {
            self.heard_legacy(speaker);
        }
        true
    }

    /// Merges the record of the node that answered.
    fn merge_owner(&mut self, request: &PendingRequest, entry: &MemberUpdate) {
        if self.check(&entry.record).is_err() {
            self.counters.skipped_records += 1;
            self.review_answer(&request.to, &entry.record);
            return;
        }
        let url = &entry.record.info.url;
        let is_there = *url == request.to;
        if url.is_unspecified() {
            self.found_legacy(&request.to, entry);
        } else if is_there {
            self.settle_address(url, &entry.record.id);
        }
        let evidence = if is_there || url.is_unspecified() || self.join.may_join_at(&request.to) {
            Evidence::Owner
        } else {
            Evidence::Pushed
        };
        self.merge(entry, evidence, true);
    }

    /// Continues with the purpose of the request.
    fn conclude(
        &mut self,
        request: &PendingRequest,
        speaker: Option<&NodeId>,
        entries: &[MemberUpdate],
        reached: bool,
    ) {
        if let Some(speaker) = speaker.filter(|id| !self.is_rejected_by(id)) {
            self.join.has_answered(&request.to, speaker);
        }
        match &request.purpose {
            Purpose::Join => self.joined_through(&request.to, speaker, entries),
            Purpose::Probe(Some(id)) => {
                if speaker.is_none() {
                    // It will be probed as a 0.40 node from now on.
                    self.table
                        .update(id, |member| member.names_itself = Some(false));
                }
                let update = entries.iter().find(|entry| entry.record.id == *id);
                self.probe_ended(id, speaker, update);
            }
            Purpose::IndirectProbe(id) => self.indirect_probe_ended(id, reached),
            _ => {}
        }
        // Any answer of a member also ends the indirect probes of it.
        let member = speaker.and_then(|speaker| self.table.get(speaker));
        let verified = member.filter(|member| member.verification == Verification::Verified);
        if let Some(member) = verified.filter(|_| self.probes.awaited() > 0) {
            let (id, update) = (
                member.id().clone(),
                member.to_update(self.leadership.leader()),
            );
            self.end_probes_of(&id, Some(&update));
        }
        self.continue_introductions();
        self.continue_probes();
    }

    /// Handles a request whose time is over. A transport that gets no connection gives up earlier: that machine is off, and not slow.
    pub(crate) fn timed_out(&mut self, exchange: RequestId) {
        let request = self.pending.get(exchange);
        if request.is_some_and(|request| request.purpose.shows_local_health()) {
            self.health.timed_out();
        }
        self.failed(exchange, &RequestError::TimedOut);
    }

    /// Handles a request that failed.
    pub(crate) fn failed(&mut self, exchange: RequestId, failure: &RequestError) {
        let Some(request) = self.pending.end(exchange) else {
            return;
        };
        if self.local.has_left() {
            self.continue_leaving(&request);
            return;
        }
        self.counters.failed_exchanges += 1;
        if let RequestError::Rejected {
            cause: Some(RejectionCause::NotAdmitted),
            detail,
        } = failure
        {
            self.note_rejection(&request, detail);
            self.seed_failed(&request.to, failure);
        } else if let Some(id) = self.still_meant(&request) {
            match failure {
                RequestError::Left => self.confirm_leave(&id, true),
                RequestError::Refused | RequestError::OtherNode(_) => {
                    self.confirm_leave(&id, false);
                }
                _ => {}
            }
            if *failure == RequestError::Refused {
                self.connection_refused(&id);
            }
            let counts = match (&request.purpose, failure) {
                // A vote is requested together with the gossip of a round. One short outage must not count twice.
                (Purpose::Vote { .. } | Purpose::Poll, _) | (_, RequestError::Left) => false,
                (Purpose::IndirectProbe(_), RequestError::TimedOut) => self.health.counts_helpers(),
                _ => true,
            };
            if counts {
                self.request_failed(&id);
            }
        }
        if matches!(
            failure,
            RequestError::OtherMesh(_) | RequestError::OtherNode(_)
        ) {
            // Another node uses the address of the lost member now.
            self.tombstones.give_up(&request.to);
        }
        if let (RequestError::OtherMesh(other), true) = (failure, !request.purpose.is_joining()) {
            self.report_other_mesh(other, request.to.to_string());
        }
        if request.purpose == Purpose::Join && failure.is_refusal_of_settings() {
            self.note_refusing_seed(&request.to, failure);
        }
        match &request.purpose {
            Purpose::Join | Purpose::Recall { .. } => self.seed_failed(&request.to, failure),
            Purpose::Digest => self.digest_rejected(&request.to, failure),
            Purpose::Probe(Some(id)) => self.probe_ended(id, None, None),
            Purpose::IndirectProbe(id) => self.indirect_probe_ended(id, false),
            _ => {}
        }
        if matches!(request.purpose, Purpose::Recall { .. } | Purpose::FindLost) {
            self.former_member_failed(&request.to, failure);
        }
        self.continue_introductions();
        self.continue_probes();
    }

    /// The member that a request was meant for, if it is still there in the same incarnation.
    pub(crate) fn still_meant(&self, request: &PendingRequest) -> Option<NodeId> {
        let (id, incarnation) = request.recipient.as_ref()?;
        let member = self.table.get(id)?;
        (member.incarnation() == *incarnation).then(|| id.clone())
    }
}
