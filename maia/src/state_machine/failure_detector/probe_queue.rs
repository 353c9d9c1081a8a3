//! The probes that a node has still to send. Other nodes have asked for some of them.

use crate::state_machine::node::io::RequestId;
use crate::values::id::NodeId;
use crate::values::time::Instant;
use std::collections::VecDeque;

/// Silent members that are probed in one gossip round.
const MAX_SILENT_A_ROUND: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// Unverified members that are to be probed.
    queue: VecDeque<NodeId>,
    /// How many more silent members may be probed before the next round.
    silent_left: usize,
    indirect: Vec<IndirectProbe>,
}

/// A request of another node to probe a member for it.
#[derive(Debug)]
pub(crate) struct IndirectProbe {
    pub(crate) call: RequestId,
    pub(crate) subject: NodeId,
    pub(crate) until: Instant,
}

impl Probes {
    pub(crate) fn begin_round(&mut self) {
        self.silent_left = MAX_SILENT_A_ROUND;
    }

    /// Whether one more silent member may be probed in this round.
    pub(crate) fn may_probe_silent(&self) -> bool {
        self.silent_left > 0
    }

    pub(crate) fn silent_probed(&mut self) {
        self.silent_left -= 1;
    }

    /// Replaces the queue.
    pub(crate) fn replace_queue(&mut self, members: Vec<NodeId>) {
        self.queue = members.into();
    }

    pub(crate) fn next(&self) -> Option<&NodeId> {
        self.queue.front()
    }

    pub(crate) fn end_next(&mut self) {
        self.queue.pop_front();
    }

    pub(crate) fn begin_indirect(&mut self, probe: IndirectProbe) {
        self.indirect.push(probe);
    }

    /// How many other nodes wait for the result of a probe.
    pub(crate) fn awaited(&self) -> usize {
        self.indirect.len()
    }

    /// When the first other node has waited for too long.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.indirect.iter().map(|probe| probe.until).min()
    }

    /// Takes out those probes for others that `has_ended` selects, in their order.
    pub(crate) fn end_indirect(
        &mut self,
        has_ended: impl Fn(&IndirectProbe) -> bool,
    ) -> Vec<IndirectProbe> {
        let probes = std::mem::take(&mut self.indirect);
        let (ended, others) = probes.into_iter().partition(has_ended);
        self.indirect = others;
        ended
    }
}
