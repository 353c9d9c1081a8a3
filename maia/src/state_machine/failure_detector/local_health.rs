//! Local health: a node whose calls time out calls less, and waits longer.
//!
//! If nearly all calls time out, the cause is seldom the called member. This node or the whole mesh is short of processor time, or the
//! link is slow. Further calls would make that worse, and so would each answer that is discarded for being late.
//! (After Lifeguard: Dadgar, Phillips, Currey, “Lifeguard: SWIM-ing with Situational Awareness”, 2017.)
//!
//! The back-off changes no timer of the failure detector and no vote, and it refuses no direct probe.

use std::time::Duration;

/// The score from which the node backs off: nearly three rounds of timeouts.
const STRAINED: u8 = 8;
/// The same for a node that no member lists yet. It may have only its seed to call.
const STRAINED_NEWCOMER: u8 = 2;
const MAX_SCORE: u8 = 12;

/// How many times as long a node waits while it backs off.
const TIMEOUT_FACTOR: u32 = 4;

/// Members that a healthy node asks to probe another one.
const HELPERS: usize = 3;

/// A node with at most this number of peers does not back off. Their calls cannot overload anybody, and if all calls time out, the
/// machines are probably off.
const FEW_MEMBERS: usize = 4;

/// How well the recent calls of this node have gone.
#[derive(Debug, Default)]
pub(crate) struct LocalHealth {
    /// Rises with each timeout. Zero is healthy.
    score: u8,
    is_last_answer_quick: bool,
    members: usize,
    /// Whether a member has ever listed this node. Until then, the size of the mesh is not known: the seed may be busy with many
    /// newcomers that know nothing of each other.
    is_listed: bool,
}

impl LocalHealth {
    /// Sets the number of other members that are alive or suspect. The back-off ends when most of them are dead.
    pub(crate) fn set_members(&mut self, members: usize) {
        self.members = members;
        if self.is_mesh_small() {
            self.score = 0;
        }
    }

    /// Notes that a member has this node in its member list.
    pub(crate) fn set_listed(&mut self) {
        self.is_listed = true;
    }

    fn is_mesh_small(&self) -> bool {
        self.members == 0 || self.is_listed && self.members <= FEW_MEMBERS
    }

    /// Notes that a member has not answered in time.
    pub(crate) fn timed_out(&mut self) {
        if !self.is_mesh_small() {
            self.score = (self.score + 1).min(MAX_SCORE);
        }
    }

    /// Notes how long an answer `took`. `timeout` is the timeout of a healthy node.
    pub(crate) fn answered(&mut self, took: Duration, timeout: Duration) {
        self.is_last_answer_quick = took < timeout / 10;
        if self.is_last_answer_quick {
            // Beside machines that are off, or with lost packets, many calls time out too, but the others are quick.
            self.score = 0;
        } else if took < timeout / 2 {
            self.score = self.score.saturating_sub(1);
        } else if took >= timeout {
            // Otherwise the longer timeouts would end as soon as they help.
            self.timed_out();
        }
    }

    /// Whether the node backs off. A failed call then says little about the called member.
    pub(crate) fn is_strained(&self) -> bool {
        if self.is_listed {
            self.score >= STRAINED
        } else {
            self.score >= STRAINED_NEWCOMER
        }
    }

    /// The timeout for a call whose answer is still useful if it is late.
    pub(crate) fn timeout(&self, usual: Duration) -> Duration {
        if self.is_strained() {
            usual.saturating_mul(TIMEOUT_FACTOR)
        } else {
            usual
        }
    }

    /// The fanout of a round, given the number of `open` exchanges. After a sudden silence, the node keeps its usual
    /// fanout: most machines may be off, and the others must find each other.
    pub(crate) fn fanout(&self, usual: usize, open: usize) -> usize {
        if self.is_strained() && !self.is_last_answer_quick {
            usual.saturating_sub(open).max(1)
        } else {
            usual
        }
    }

    /// How many members are asked to probe a silent one. With none, one bad path could make it suspect.
    pub(crate) fn helpers(&self) -> usize {
        if self.is_strained() { 1 } else { HELPERS }
    }

    /// Whether the timeout of a helper counts as a failure of that helper. Among many members, each probe would then cause further ones.
    pub(crate) fn counts_helpers(&self) -> bool {
        self.is_mesh_small()
    }
}
