//! Whether the mesh rejects this node.

use crate::values::address::Url;
use crate::values::config::Config;
use crate::values::id::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The fewest gossip rounds for which a rejection counts. They cover two attempts to join.
const MIN_ROUNDS: u32 = 15;

/// What this node knows of the members and seeds that reject it.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    /// The last rejection, unless a member has admitted this node since.
    pub(super) last: Option<Rejection>,
    /// Whether there is such a rejection, and all members reject this node.
    pub(crate) is_unanimous: bool,
    /// The members that have returned with a record that this node rejects, and that do not lead.
    /// Each has the age of that rejection.
    pub(super) refused: BTreeMap<NodeId, Duration>,
}

#[derive(Debug)]
pub(super) struct Rejection {
    /// `None` for a seed that was never a member.
    pub(super) by: Option<NodeId>,
    pub(super) url: Url,
    pub(super) reason: String,
    /// The time of the gossip rounds since then, so a pause of this node does not count.
    pub(super) age: Duration,
}

impl Rejections {
    /// Forgets a rejection that no node repeats. Otherwise a node would never lead again after the
    /// end of its only member, whose policy was wrong.
    pub(crate) fn begin_round(&mut self, config: &Config) {
        let lifetime = config.dead_timeout.max(MIN_ROUNDS * config.gossip_interval);
        self.refused.retain(|_, age| {
            *age += config.gossip_interval;
            *age <= lifetime
        });
        let Some(last) = &mut self.last else {
            return;
        };
        last.age += config.gossip_interval;
        if last.age > lifetime {
            self.last = None;
        }
    }
}
