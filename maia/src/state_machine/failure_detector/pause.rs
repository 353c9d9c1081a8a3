//! What a pause of this node means for its probes.
//!
//! A node that was paused has neither received heartbeats nor read the answers to its probes. The other members may have been paused
//! with it, as the containers of one laptop are. So the probes that the pause has interrupted begin again, and suspect members are
//! probed once more before they are dead.

use super::policy::probe_timeout;
use super::{LATE, StatusCheck};
use crate::state_machine::membership_table::member::{MemberState, ProbeState};
use crate::state_machine::node::{Node, Output};
use crate::values::id::NodeId;
use crate::values::message::Status;
use crate::values::time::Instant;
use std::time::Duration;

/// How often the probes of a silent member begin again. A node that is always late must still find dead members.
const MAX_REPEATED: u8 = 2;

impl Node {
    /// Whether a tick that comes so late has taken much of the time of a probe.
    pub(crate) fn is_pause(&self, overslept: Duration) -> bool {
        overslept > LATE.min(probe_timeout(&self.config) / 2)
    }

    /// Discards the probes from before a pause, which began at `paused` or earlier. Call this before the pause is subtracted.
    pub(crate) fn repeat_probes(&mut self, paused: Instant) {
        let is_outdated = |member: &&MemberState| {
            let is_undecided = || {
                let verdict = self.detector.judge(member, paused, &self.config);
                matches!(verdict, StatusCheck::Unchanged(_))
            };
            let is_interrupted = awaits_verdict(member) || member.helpers > 0;
            is_interrupted && member.repeated_probes < MAX_REPEATED
                || member.probe == ProbeState::Failed && is_undecided()
        };
        let outdated = self.table.present().filter(is_outdated);
        let outdated: Vec<NodeId> = outdated.map(|member| member.id().clone()).collect();
        for id in outdated {
            let url = self.table.update(&id, |member| {
                let is_repeated = member.probe != ProbeState::Failed || awaits_verdict(member);
                member.repeated_probes = member.repeated_probes.saturating_add(is_repeated.into());
                (member.probe, member.helpers) = (ProbeState::None, 0);
                member.url().clone()
            });
            let probes = url.map(|url| self.pending.end_probes_of(&id, &url));
            let probes = probes.into_iter().flatten();
            self.outputs
                .extend(probes.map(|exchange| Output::Abandon { exchange }));
        }
        self.detector.resumed = self.now;
        self.detector.check_by(self.now);
    }
}

/// Whether the probes of a silent member are in flight, or have failed and the next check would make it suspect.
fn awaits_verdict(member: &MemberState) -> bool {
    member.probe.is_in_flight()
        || member.probe == ProbeState::Failed && member.status == Status::Alive
}
