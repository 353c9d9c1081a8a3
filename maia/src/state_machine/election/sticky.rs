//! An election rule that keeps a healthy leader.

use super::{Bully, Election, LeaderCandidate};
use crate::values::id::NodeId;
use std::time::Duration;

/// Keeps the leader until it dies, leaves or drains. The member with the greatest id then takes over.
///
/// With [`Bully`], the task of the leader moves each time that an instance with a greater id joins. Choose this rule if instances come
/// and go, and the task is expensive to start. If two members claim to lead, the one with the greater id stays. That happens after a
/// partition, and when a new node finds no other member within [`Config::stable_after`](crate::Config::stable_after).
/// ```
/// use maia::NodeId;
/// use maia::election::{Election, LeaderCandidate, Sticky};
/// use std::time::Duration;
///
/// let (ann, bob): (NodeId, NodeId) = ("ann".parse()?, "bob".parse()?);
/// let uptime = Duration::from_secs(60);
/// let leader = LeaderCandidate { id: &ann, claims_leadership: true, uptime };
/// let other = LeaderCandidate { id: &bob, claims_leadership: false, uptime };
/// assert_eq!(Sticky.leader(&mut [other, leader].into_iter()), Some(&ann));
/// assert_eq!(Sticky.leader(&mut [other].into_iter()), Some(&bob));
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sticky;

impl Election for Sticky {
    fn leader<'a>(
        &self,
        contenders: &mut dyn Iterator<Item = LeaderCandidate<'a>>,
    ) -> Option<&'a NodeId> {
        // No member is ever up for long enough to replace the leader.
        Bully::new(Duration::MAX).leader(contenders)
    }
}
