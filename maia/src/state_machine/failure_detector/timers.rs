//! Checks the members when their timeouts are due, and acts on the result.

use super::StatusCheck;
use super::policy::probe_timeout;
use crate::state_machine::membership_table::member::ProbeState;
use crate::state_machine::node::Node;
use crate::values::event::Reason;
use crate::values::id::NodeId;
use std::cmp::Reverse;
use std::time::Duration;

/// The shortest time between two checks. If many members fail at once, each timeout expires at another moment.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

impl Node {
    fn check_pause(&self) -> Duration {
        CHECK_PAUSE.min(self.config.failure_timeout / 100)
    }

    pub(crate) fn check_silence_soon(&mut self) {
        self.detector.check_by(self.now + self.check_pause());
    }

    /// Checks how long each member has been silent, and acts on the result.
    pub(crate) fn check_silence(&mut self) {
        let detector_time = self.detector.time(self.now);
        let mut next = self.now + self.config.failure_timeout;
        let mut due: Vec<(NodeId, StatusCheck)> = Vec::new();
        let mut to_probe: Vec<(Reverse<Duration>, NodeId, Duration)> = Vec::new();
        for member in self.table.iter() {
            match self.detector.judge(member, self.now, &self.config) {
                StatusCheck::Unchanged(until) => next = next.min(until),
                StatusCheck::Probe(waited) => {
                    let silent = Reverse(member.silent(detector_time));
                    to_probe.push((silent, member.id().clone(), waited));
                }
                verdict => due.push((member.id().clone(), verdict)),
            }
        }
        self.detector
            .check_at(next.max(self.now + self.check_pause()));
        for (id, verdict) in due {
            match verdict {
                StatusCheck::Suspect => self.mark_suspect(&id),
                StatusCheck::Dead => self.mark_dead(&id),
                StatusCheck::Remove => self.remove_member(&id, Reason::Expired),
                StatusCheck::Probe(_) | StatusCheck::Unchanged(_) => {}
            }
        }
        to_probe.sort();
        let (mut has_room, timeout) = (true, probe_timeout(&self.config));
        let pause = timeout / 4;
        for (_, id, waited) in to_probe {
            has_room = has_room && self.may_probe_silent();
            if has_room {
                self.probe_silent(&id, waited);
            } else if waited + pause >= timeout {
                // After the next check, a probe could no longer end in time.
                self.probe_silent_directly(&id, waited);
            }
            let member = self.table.get(&id);
            if member.is_some_and(|member| member.probe == ProbeState::None) {
                // Gossip may bring a heartbeat meanwhile.
                self.detector.check_by(self.now + pause);
            }
        }
    }
}
