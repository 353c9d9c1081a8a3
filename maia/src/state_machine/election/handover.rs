//! When a new leader begins its lease.
//!
//! A new leader waits, so that it learns of a rival and of the highest term, and so that the last leader ends its task. The wait is
//! needless once each member has promised it its vote: the answers have all terms, and a member promises its vote to one candidate at
//! a time, and never while it leads. So after a graceful handover the task pauses only for some round trips. If a member is silent
//! or sends no promise, the whole wait remains.

use super::leadership::Mode;
use crate::state_machine::node::Node;
use crate::values::time::Instant;

/// Gossip rounds for which a node that the rule names waits for a rival. By then, the last leader knows of it.
const SETTLING_ROUNDS: u32 = 2;

/// The first pause between two requests of a handover is this part of a gossip round.
const FIRST_PAUSE_DIVISOR: u32 = 100;

impl Node {
    /// Whether this node and each member have promised their votes in the present ballot.
    pub(super) fn is_unanimous(&self) -> bool {
        let Some(ballot) = &self.campaign.ballot else {
            return false;
        };
        let members = self.table.present().map(|member| member.id());
        let mut voters = members.chain([self.local.id()]);
        voters.all(|id| ballot.promised.contains(id))
    }

    /// When a node that the rule names may begin its lease without all promises.
    pub(super) fn settled_at(&self) -> Instant {
        self.leadership.since() + SETTLING_ROUNDS * self.config.gossip_interval
    }

    /// Whether the last leader has left, or is alive and has withdrawn its claim. Otherwise it may lead a part of the mesh that this
    /// node does not see, and the promises of the members prove nothing.
    pub(super) fn follows_handover(&self) -> bool {
        let Some(last) = self.leadership.predecessor() else {
            return false;
        };
        let Some(record) = self.record_of(last) else {
            return false;
        };
        let is_alive = self.alive_members().any(|member| member.id() == last);
        let has_withdrawn = is_alive && !record.claims_leadership();
        // In a mixed mesh, a member cannot promise its vote.
        self.leadership.mode != Mode::Mixed && (record.has_left() || has_withdrawn)
    }

    /// When to ask again after an answer without a promise, if the first request was sent at `began`. Usually the member has not yet
    /// learned of the handover, which takes a moment. The pause doubles, because some members never promise.
    pub(super) fn next_early_request(&self, began: Instant) -> Instant {
        let first = self.config.gossip_interval / FIRST_PAUSE_DIVISOR;
        self.now + self.now.since(began).max(first)
    }

    /// Brings the next request for votes forward, if all answers have arrived and lack a promise.
    pub(super) fn ask_again_early(&mut self) {
        let (Some(ballot), Some(began)) = (&self.campaign.ballot, self.campaign.began) else {
            return;
        };
        if !self.pending.awaits_votes(ballot.term) && !self.is_unanimous() {
            let early = self.next_early_request(began);
            self.campaign.next_request = self.campaign.next_request.map(|next| next.min(early));
        }
    }

    /// Brings the next poll forward, after an answer that names another candidate.
    pub(super) fn poll_again_early(&mut self) {
        // An answer to an earlier poll can arrive while this node must still wait for its turn.
        if let Some(mut polling) = self.succession.polling.filter(|it| it.began <= self.now) {
            polling.next = polling.next.min(self.next_early_request(polling.began));
            self.succession.polling = Some(polling);
        }
    }
}
