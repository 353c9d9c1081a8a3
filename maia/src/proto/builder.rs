//! The rules of a node, before it is created.

use crate::state_machine::election::Election;
use crate::state_machine::failure_detector::FailureDetector;
use crate::state_machine::join::former::FormerMember;
use crate::state_machine::merge::policy::{Admission, MergePolicy};
use crate::state_machine::node;
use crate::values::config::Config;
use crate::values::error::BuildError;
use crate::values::identity::Identity;
use crate::values::rng::Rng;
use crate::values::time::{Instant, UnixTime};
use std::time::Duration;

/// Chooses the rules of a [`Node`](super::Node). Made by [`Node::builder`](super::Node::builder).
#[derive(Debug)]
#[must_use = "`build` creates the node"]
pub struct NodeBuilder {
    pub(crate) config: Config,
    pub(crate) me: Identity,
    admission: Admission,
    detector: Option<Box<dyn FailureDetector>>,
    election: Option<Box<dyn Election>>,
    lease_duration: Option<Duration>,
    former: Vec<FormerMember>,
    left_behind: Vec<FormerMember>,
}

impl NodeBuilder {
    pub(crate) fn new(config: Config, me: Identity) -> Self {
        Self {
            config,
            me,
            admission: Admission::default(),
            detector: None,
            election: None,
            lease_duration: None,
            former: Vec::new(),
            left_behind: Vec::new(),
        }
    }

    /// Sets the rule that decides which nodes are admitted. Defaults to [`AdmitAll`](crate::AdmitAll).
    pub fn merge_policy(mut self, policy: impl MergePolicy + 'static) -> Self {
        self.admission = Admission::new(policy);
        self
    }

    /// Narrows the merge policy that is set to members at loopback addresses.
    #[cfg(feature = "tokio")]
    pub(crate) fn admit_only_loopback(mut self) -> Self {
        self.admission = self.admission.only_loopback();
        self
    }

    /// Sets the rule that says when a silent member is suspect and dead. Defaults to
    /// [`FixedTimeouts`](crate::failure_detector::FixedTimeouts).
    pub fn failure_detector(mut self, detector: impl FailureDetector + 'static) -> Self {
        self.detector = Some(Box::new(detector));
        self
    }

    /// Sets the rule that names the leader. Defaults to [`Bully`](crate::election::Bully) with [`Config::stable_after`].
    pub fn election(mut self, election: impl Election + 'static) -> Self {
        self.election = Some(Box::new(election));
        self
    }

    /// Sets the duration of the lease that this node asks for when it leads, from 100 ms to 15 s. If the leader fails, the next one begins
    /// after about that time. This needs [`Config::expected_nodes`]. Defaults to [`Config::failure_timeout`], and to 15 s at most.
    ///
    /// The leader asks each member for its vote ten times in this duration; gossip and the timeouts of members stay as they are. Choose
    /// at least four times the longest round trip, and twice the longest pause of a healthy process: a leader that misses its lease
    /// loses its task. Members may have different values. While a member is a 0.40 node, a failed leader is
    /// replaced only after [`Config::dead_timeout`].
    pub fn lease_duration(mut self, duration: Duration) -> Self {
        self.lease_duration = Some(duration);
        self
    }

    /// Sets the members that this node had before its restart, the latest first. Up to 64 are used. Defaults to none.
    ///
    /// The node calls them as well as its seeds. A node without seeds has [joined](crate::View::joined) only when all of them have
    /// answered or failed, so it does not take itself for the whole mesh. It keeps looking for those that are missing, until it reports
    /// [`Event::AddressForgotten`](crate::Event::AddressForgotten).
    pub fn former_members(mut self, members: impl IntoIterator<Item = FormerMember>) -> Self {
        self.former = members.into_iter().collect();
        self
    }

    /// Sets the members of a mesh that this node [left for good](crate::Command::Decommission) before its restart. Defaults to none.
    ///
    /// While the node has other members or seeds, it rejects these when they look for it, so that the two meshes do not merge.
    pub fn members_left_behind(mut self, members: impl IntoIterator<Item = FormerMember>) -> Self {
        self.left_behind = members.into_iter().collect();
        self
    }

    /// Creates the node without its public inputs and outputs.
    pub(crate) fn build_core(
        self,
        now: Instant,
        wall: UnixTime,
        rng: Rng,
    ) -> Result<node::Node, BuildError> {
        self.config.check().map_err(BuildError::Config)?;
        self.me.check(&self.config).map_err(BuildError::Identity)?;
        // Only the time of day is left that can be invalid.
        let node = node::Node::new(self.config, self.me, now, wall, rng);
        let mut node = node.map_err(BuildError::Clock)?;
        node.set_admission(self.admission);
        node.set_failure_detector(self.detector);
        if let Some(duration) = self.lease_duration {
            node.set_lease_duration(duration)
                .map_err(BuildError::Config)?;
        }
        if let Some(election) = self.election {
            node.set_election(election);
        }
        node.set_former_members(self.former, self.left_behind);
        Ok(node)
    }
}
