//! Leader election. A rule names the leader, and a [`Lease`] says when it may act.
//!
//! Each node applies the same rule to the members that it sees, so nodes that see the same members
//! elect the same leader. (After the bully algorithm: Garcia-Molina, “Elections in a Distributed Computing System”,
//! 1982. Gossip replaces its messages.) That name is advisory: nodes that see different members name different leaders.
//!
//! Work that only one member may do needs the lease. If [`Config::expected_nodes`](crate::Config::expected_nodes) is set, a
//! lease needs the votes of a majority, and no [`Election`] can cause two leases at once. The rule then gives the order in which
//! the members ask for votes: if its first choice does not reach a majority, the next one leads.

pub(crate) mod campaign;
mod candidates;
mod handover;
mod leader;
pub(crate) mod leadership;
mod quorum;
pub(crate) mod quorum_check;
mod roll_call;
mod sticky;
mod succession;
pub(crate) mod succession_state;
pub(crate) mod term;
pub(crate) mod voter;
mod voting;

pub use crate::values::lease::Lease;
pub use crate::values::quorum_problem::QuorumProblem;
pub use sticky::Sticky;

use crate::values::id::NodeId;
use crate::values::view::Member;
use std::fmt::Debug;
use std::time::Duration;

/// A member that may lead: confirmed, alive or suspect, and not draining. If some of these members
/// [can run the leader's task](crate::Command::AddLeaderTask), only they may lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderCandidate<'a> {
    /// The id of the member.
    pub id: &'a NodeId,
    /// Whether it claims to be the leader.
    pub claims_leadership: bool,
    /// The time between the first and the last heartbeat that arrived from it. For this node, it is the time since its start, or since
    /// it last lost its votes.
    ///
    /// **Each node has another value for the same member.** Compare it with a limit, as [`Bully`] does, and never with the uptime of
    /// another member. Each node has known itself for the longest time. Under the rule "the oldest member leads", every node therefore
    /// claims to lead, and none gets a lease. To order members by age, begin their ids with the time of their start.
    pub uptime: Duration,
}

/// A rule that elects the leader. All nodes of a mesh need the same one.
///
/// The default is [`Bully`], and [`Sticky`] keeps a healthy leader. A rule must give the same result on all nodes that see the same
/// members. So it should depend on ids, claims and [priorities](Election::priority), and use [`LeaderCandidate::uptime`] only as a threshold.
pub trait Election: Debug + Send {
    /// Returns the leader among `contenders`, or `None` if there are none. They are sorted by [priority](Election::priority) and
    /// then by id, the greatest first. They include this node if it may lead.
    ///
    /// A node calls this once in each gossip round, and when a contender fails, leaves or changes its claim. When a
    /// member joins, it calls this only if that member claims to lead or there is no leader. With `expected_nodes`, it calls this
    /// again without a contender that has not asked for votes in its turn.
    fn leader<'a>(
        &self,
        contenders: &mut dyn Iterator<Item = LeaderCandidate<'a>>,
    ) -> Option<&'a NodeId>;

    /// Ranks a member by what it publishes, such as its metadata, services or release. [`Election::leader`] gets the members with the
    /// highest priority first. By default, all members have the priority 0.
    ///
    /// Do not use the load of the member, of which each node has another value. This rule prefers the machine with the most cores:
    /// ```
    /// use maia::election::{Bully, Election, LeaderCandidate};
    /// use maia::{Member, NodeId};
    ///
    /// #[derive(Debug)]
    /// struct BiggestMachine(Bully);
    ///
    /// impl Election for BiggestMachine {
    ///     fn priority(&self, member: &Member) -> u64 {
    ///         member.metadata().get("cores").and_then(|cores| cores.parse().ok()).unwrap_or(0)
    ///     }
    ///
    ///     fn leader<'a>(&self, all: &mut dyn Iterator<Item = LeaderCandidate<'a>>) -> Option<&'a NodeId> {
    ///         self.0.leader(all)
    ///     }
    /// }
    /// ```
    fn priority(&self, _member: &Member) -> u64 {
        0
    }
}

/// Elects the member with the greatest id. If there is a leader, a member with a greater id replaces it only after it
/// has been up for some time, so that a node that crashes again and again does not cause a change each time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bully {
    stable_after: Duration,
}

impl Bully {
    /// A member with a greater id replaces the leader once it has been up for `stable_after`.
    pub fn new(stable_after: Duration) -> Self {
        Self { stable_after }
    }
}

impl Election for Bully {
    /// ```
    /// use maia::election::{Bully, LeaderCandidate, Election};
    /// use maia::NodeId;
    /// use std::time::Duration;
    ///
    /// let (ann, bob) = (NodeId::new("ann").unwrap(), NodeId::new("bob").unwrap());
    /// let leads = LeaderCandidate { id: &ann, claims_leadership: true, uptime: Duration::from_secs(60) };
    /// let came = LeaderCandidate { id: &bob, claims_leadership: false, uptime: Duration::from_secs(3) };
    /// let stayed = LeaderCandidate { uptime: Duration::from_secs(10), ..came };
    ///
    /// let bully = Bully::new(Duration::from_secs(10));
    /// assert_eq!(bully.leader(&mut [came, leads].into_iter()), Some(&ann));
    /// assert_eq!(bully.leader(&mut [stayed, leads].into_iter()), Some(&bob));
    /// assert_eq!(bully.leader(&mut [came].into_iter()), Some(&bob));
    /// ```
    fn leader<'a>(
        &self,
        contenders: &mut dyn Iterator<Item = LeaderCandidate<'a>>,
    ) -> Option<&'a NodeId> {
        let (mut greatest, mut steady) = (None, None);
        for contender in contenders {
            greatest = greatest.or(Some(contender.id));
            if contender.claims_leadership {
                return steady.or(Some(contender.id));
            }
            if contender.uptime >= self.stable_after {
                steady = steady.or(Some(contender.id));
            }
        }
        greatest
    }
}
