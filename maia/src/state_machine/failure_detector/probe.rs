//! Probes: requests that check whether a member is alive, directly and through other members.
//!
//! A node probes an unverified member before it is confirmed, a silent member before it is suspect, and an address that
//! two ids claim before one replaces the other. At most one probe at a time goes to an address; its answer serves all
//! these purposes.

use crate::state_machine::failure_detector::policy::probe_timeout;
use crate::state_machine::failure_detector::probe_queue::IndirectProbe;
use crate::state_machine::gossip;
use crate::state_machine::membership_table::member::{MemberState, ProbeState, Verification};
use crate::state_machine::node::pending::Purpose;
use crate::state_machine::node::{Node, RequestId};
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::{Caller, MemberUpdate, MeshRejection, MeshRequest, Reply, Status};
use crate::values::time::Instant;
use std::time::Duration;

/// Probes that are in flight at a time, those of silent members not counted.
pub(crate) const MAX_PROBES: usize = 64;
/// Silent members that are probed both directly and indirectly at a time.
const MAX_SILENT: usize = 8;
/// Probes of all kinds that are in flight at a time. Each may need a connection.
const MAX_ALL_PROBES: usize = 256;

/// Requests to a member that fail in a row before others are asked to probe it.
const MAX_FAILURES: u8 = 2;
/// Probes that an unverified member may leave unanswered, and how long it is kept.
const MAX_UNANSWERED: u8 = 2;
const UNVERIFIED_KEPT: Duration = Duration::from_secs(60);
/// How long a node waits for a member that it probes for a caller, and how many such requests it accepts at a time. The
/// program of the node itself may send more, because it verifies each member before the first request to it.
const INDIRECT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_INDIRECT: usize = 64;
const MAX_INDIRECT_LOCAL: usize = 1_024;

impl Node {
    /// Probes all unverified members, the oldest first, and removes those that were kept for too long.
    pub(crate) fn probe_unverified(&mut self) {
        let detector_time = self.detector.time(self.now);
        let unverified = self.table.with(Verification::Unverified);
        let mut unverified: Vec<(Instant, NodeId)> = unverified
            .map(|member| (member.first_heard, member.id().clone()))
            .collect();
        unverified.sort();
        let mut queue = Vec::new();
        for (since, id) in unverified {
            if detector_time.since(since) < UNVERIFIED_KEPT {
                queue.push(id);
            } else {
                self.table.remove(&id);
            }
        }
        self.probes.replace_queue(queue);
        self.continue_probes();
    }

    /// Sends as many of the queued probes as may be in flight.
    pub(crate) fn continue_probes(&mut self) {
        while let Some(id) = self.probes.next().cloned() {
            let is_unverified = |member: &MemberState| !member.is_confirmed();
            if self.table.get(&id).is_some_and(is_unverified) && !self.probe(&id) {
                return;
            }
            self.probes.end_next();
        }
    }

    /// Probes a member. False if too many probes are in flight.
    pub(crate) fn probe(&mut self, id: &NodeId) -> bool {
        let url = self.table.get(id).map(|member| member.url().clone());
        url.is_none_or(|url| self.probe_at(url, Some(id), MAX_PROBES))
    }

    /// Probes the node at `url`, which should be `id`, unless a probe to it is in flight. False if `most` are in
    /// flight.
    pub(crate) fn probe_at(&mut self, url: Url, id: Option<&NodeId>, most: usize) -> bool {
        let member = id.and_then(|id| self.table.get(id));
        let request = if member.is_none_or(MemberState::is_current) {
            let entry = self.own_entry();
            MeshRequest::Heartbeat { entry, ask: None }
        } else {
            self.legacy_probe()
        };
        self.send_probe(url, id, request, most)
    }

    pub(crate) fn send_probe(
        &mut self,
        url: Url,
        id: Option<&NodeId>,
        request: MeshRequest,
        most: usize,
    ) -> bool {
        let is_needless = self.local.has_left()
            || self.pending.probing().any(|to| *to == url)
            || url == self.local.record.info.url;
        if is_needless {
            return true;
        }
        if self.pending.probing().count() >= most {
            return false;
        }
        let mut timeout = probe_timeout(&self.config);
        if !self.has_member_at(&url) {
            // No timer of the failure detector waits for this probe.
            timeout = self.health.timeout(timeout);
        }
        self.send_within(timeout, url, request, Purpose::Probe(id.cloned()));
        true
    }

    /// Whether one more silent member may be probed now.
    pub(crate) fn may_probe_silent(&self) -> bool {
        let is_probed = |member: &&MemberState| {
            let probe = member.probe;
            matches!(probe, ProbeState::Direct | ProbeState::Indirect)
        };
        self.probes.may_probe_silent()
            && self.table.present().filter(is_probed).count() < MAX_SILENT
    }

    /// Probes a member that has been silent for `failure_timeout`, and has `waited` for its probe since.
    pub(crate) fn probe_silent(&mut self, id: &NodeId, waited: Duration) {
        if self.begin_silent_probe(id, ProbeState::Direct, waited) {
            self.probes.silent_probed();
        }
    }

    /// Probes a silent member with a single request. If many members fail at once, most get no more than that.
    pub(crate) fn probe_silent_directly(&mut self, id: &NodeId, waited: Duration) {
        self.begin_silent_probe(id, ProbeState::DirectOnly, waited);
    }

    /// Sends the direct probe of a silent member. False if too many probes are in flight.
    fn begin_silent_probe(&mut self, id: &NodeId, state: ProbeState, waited: Duration) -> bool {
        let url = self.table.get(id).map(|member| member.url().clone());
        let is_sent = url.is_some_and(|url| self.probe_at(url, Some(id), MAX_ALL_PROBES));
        if is_sent {
            // The time for a direct probe and an indirect one. The direct one always has all of its time.
            let timeout = probe_timeout(&self.config);
            let until = self.now + timeout + timeout.saturating_sub(waited);
            self.table.update(id, |member| {
                (member.probe, member.probed_until) = (state, until);
            });
            self.detector.check_by(until);
        }
        is_sent
    }

    /// Asks some members to probe `id` for this node.
    fn probe_indirectly(&mut self, id: &NodeId) {
        let helpers = gossip::peers(
            &self.table,
            self.health.helpers(),
            &mut self.rng,
            |member| member.is_current() && member.status == Status::Alive && member.id() != id,
        );
        if helpers.is_empty() {
            self.probes_failed(id);
            return;
        }
        self.table
            .update(id, |member| member.helpers = helpers.len() as u8);
        for (_, url) in helpers {
            let request = MeshRequest::Heartbeat {
                entry: self.own_entry(),
                ask: Some(id.clone()),
            };
            let purpose = Purpose::IndirectProbe(id.clone());
            self.send_within(probe_timeout(&self.config), url, request, purpose);
        }
    }

    /// Handles the end of a probe of `id`: `responder` is the node that answered, and `update` what it reported of
    /// `id`.
    pub(crate) fn probe_ended(
        &mut self,
        id: &NodeId,
        responder: Option<&NodeId>,
        update: Option<&MemberUpdate>,
    ) {
        let has_answered = responder == Some(id);
        self.end_probes_of(id, update.filter(|_| has_answered));
        let unanswered = self.table.update(id, |member| {
            if has_answered {
                member.leave_claim = None;
            } else if !member.is_confirmed() {
                member.unanswered_probes += 1;
            }
            member.unanswered_probes
        });
        if unanswered.is_some_and(|probes| probes >= MAX_UNANSWERED) {
            self.table.remove(id);
            self.publication.changed();
        }
        // After an answer, the member is not being probed any more.
        let probe = self.table.get(id).map(|member| member.probe);
        if probe == Some(ProbeState::Direct) {
            self.table
                .update(id, |member| member.probe = ProbeState::Indirect);
            self.probe_indirectly(id);
        }
    }

    /// Handles the end of an indirect probe of `id`.
    pub(crate) fn indirect_probe_ended(&mut self, id: &NodeId, reached: bool) {
        let all_failed = self.table.update(id, |member| {
            let was_last = member.helpers == 1;
            member.helpers = match reached {
                true => 0,
                false => member.helpers.saturating_sub(1),
            };
            was_last && !reached
        });
        if all_failed == Some(true) {
            self.probes_failed(id);
        }
    }

    /// Notes that a request to a member failed. After two failures in a row, other members are asked to probe it.
    pub(crate) fn request_failed(&mut self, id: &NodeId) {
        let must_probe = self.table.update(id, |member| {
            member.failures = member.failures.saturating_add(1);
            if member.failures % MAX_FAILURES == 0 {
                member.change_address();
            }
            member.failures % MAX_FAILURES == 0
                && member.helpers == 0
                && !member.is_unreachable
                && member.is_present()
        });
        // During a back-off, the failures say little about the member, and probes would add load. So it is not marked as unreachable
        // before it is silent, even if most machines have really failed at once.
        if must_probe == Some(true) && !self.health.is_strained() {
            self.probe_indirectly(id);
        }
    }

    /// Notes that no program listens at the address of a member. The failure detector may shorten its timeouts for that.
    pub(crate) fn connection_refused(&mut self, id: &NodeId) {
        let is_news = self.table.update(id, |member| {
            !std::mem::replace(&mut member.has_refused_connection, true)
        });
        if is_news == Some(true) && self.detector.rule.is_some() {
            self.check_silence_soon();
        }
    }

    /// All probes of a member have failed. If it is silent, it becomes suspect. If requests to it fail, it is
    /// chosen last.
    fn probes_failed(&mut self, id: &NodeId) {
        let is_unreachable = self.table.update(id, |member| {
            if member.probe == ProbeState::Indirect {
                member.probe = ProbeState::Failed;
            }
            member.is_unreachable = member.failures > 0;
            member.is_unreachable
        });
        self.publication.changed_if(is_unreachable == Some(true));
        self.check_silence_soon();
    }

    /// Probes `subject` for a caller. False if that is not possible.
    pub(crate) fn probe_for(&mut self, call: RequestId, caller: &Caller, subject: NodeId) -> bool {
        let max = match caller.is_local {
            true => MAX_INDIRECT_LOCAL,
            false => MAX_INDIRECT,
        };
        if self.table.get(&subject).is_none() || self.probes.awaited() >= max {
            return false;
        }
        self.probe(&subject);
        let timeout = INDIRECT_TIMEOUT.min(probe_timeout(&self.config).mul_f64(0.66));
        self.probes.begin_indirect(IndirectProbe {
            call,
            subject,
            until: self.now + timeout,
        });
        true
    }

    /// Tells the nodes that have waited for too long that there is no result.
    pub(crate) fn end_overdue_probes(&mut self) {
        let now = self.now;
        self.end_indirect_probes(|probe| probe.until <= now, None);
    }

    /// Tells the nodes that wait for a probe of `id` its result: the `update` of the member, if it has answered.
    pub(crate) fn end_probes_of(&mut self, id: &NodeId, update: Option<&MemberUpdate>) {
        self.end_indirect_probes(|probe| probe.subject == *id, update);
    }

    fn end_indirect_probes(
        &mut self,
        has_ended: impl Fn(&IndirectProbe) -> bool,
        update: Option<&MemberUpdate>,
    ) {
        for probe in self.probes.end_indirect(has_ended) {
            let reply = self.heartbeat_reply(update.cloned());
            self.reply(probe.call, reply);
        }
    }

    pub(crate) fn heartbeat_reply(&self, asked: Option<MemberUpdate>) -> Reply {
        let node = Some(self.own_entry());
        Reply::Heartbeat { node, asked }
    }

    /// Sends no more probes, and rejects those for others, because this node leaves.
    pub(crate) fn stop_probes(&mut self) {
        let mut probes = std::mem::take(&mut self.probes);
        for probe in probes.end_indirect(|_| true) {
            self.refuse(probe.call, MeshRejection::Left);
        }
    }
}
