//! The rules of a driver, before it is created.

use super::{Clock, Driver, Handle, Transport};
use crate::load_balancing::selector::{BoundedAffinity, Selector};
use crate::proto::{Node, NodeBuilder};
use crate::state_machine::election::Election;
use crate::state_machine::failure_detector::FailureDetector;
use crate::state_machine::join::former::FormerMember;
use crate::state_machine::merge::policy::MergePolicy;
use crate::values::config::Config;
use crate::values::error::BuildError;
use crate::values::identity::Identity;
use crate::values::rng::Rng;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Chooses the rules of a [`Driver`]. Made by [`Driver::builder`].
/// ```
/// use maia::election::Sticky;
/// use maia::failure_detector::FastFail;
/// use maia::{BuildError, Clock, Config, Driver, Handle, Identity, Rng, Transport};
///
/// fn start(
///     me: Identity,
///     transport: impl Transport,
///     clock: impl Clock,
/// ) -> Result<(impl Future<Output = ()> + Send, Handle), BuildError> {
///     let (driver, handle) = Driver::builder(Config::default().quick(), me)
///         .failure_detector(FastFail)
///         .election(Sticky)
///         .build(transport, clock, Rng::random())?;
///     Ok((driver.run(), handle)) // spawn the first, keep the second
/// }
/// ```
#[must_use = "`build` creates the driver"]
pub struct DriverBuilder {
    pub(crate) node: NodeBuilder,
    selector: Arc<dyn Selector>,
}

// Transport and clock are chosen later. With type parameters here, the compiler could not infer them.
impl Driver<(), ()> {
    /// Prepares a driver whose rules you can replace. [`Driver::new`] creates one with the default rules.
    pub fn builder(config: Config, me: Identity) -> DriverBuilder {
        DriverBuilder {
            node: Node::builder(config, me),
            selector: Arc::new(BoundedAffinity::default()),
        }
    }
}

impl DriverBuilder {
    /// Sets the rule that decides which nodes are admitted. Defaults to [`AdmitAll`](crate::AdmitAll).
    pub fn merge_policy(mut self, policy: impl MergePolicy + 'static) -> Self {
        self.node = self.node.merge_policy(policy);
        self
    }

    /// Sets the rule that says when a silent member is suspect and dead. Defaults to
    /// [`FixedTimeouts`](crate::failure_detector::FixedTimeouts).
    pub fn failure_detector(mut self, detector: impl FailureDetector + 'static) -> Self {
        self.node = self.node.failure_detector(detector);
        self
    }

    /// Sets the rule that names the leader. Defaults to [`Bully`](crate::election::Bully) with [`Config::stable_after`].
    pub fn election(mut self, election: impl Election + 'static) -> Self {
        self.node = self.node.election(election);
        self
    }

    /// Sets how soon a failed leader is replaced: see [`NodeBuilder::lease_duration`](crate::proto::NodeBuilder::lease_duration).
    pub fn lease_duration(mut self, duration: Duration) -> Self {
        self.node = self.node.lease_duration(duration);
        self
    }

    /// Sets the members that this node had before its restart: see [`NodeBuilder::former_members`](crate::proto::NodeBuilder::former_members).
    pub fn former_members(mut self, members: impl IntoIterator<Item = FormerMember>) -> Self {
        self.node = self.node.former_members(members);
        self
    }

    /// Sets the members of a mesh that this node has left for good: see
    /// [`NodeBuilder::members_left_behind`](crate::proto::NodeBuilder::members_left_behind).
    pub fn members_left_behind(mut self, members: impl IntoIterator<Item = FormerMember>) -> Self {
        self.node = self.node.members_left_behind(members);
        self
    }

    /// Sets the rule of [`Handle::choose`]. Defaults to [`BoundedAffinity`], which is least connections for requests without a key.
    pub fn selector(mut self, selector: impl Selector) -> Self {
        self.selector = Arc::new(selector);
        self
    }

    /// Creates a node that joins the mesh as soon as the driver runs. All its random numbers come from `rng`.
    ///
    /// # Errors
    /// If the settings, the identity or the time of day are not valid.
    pub fn build<T: Transport, C: Clock>(
        self,
        transport: T,
        clock: C,
        rng: Rng,
    ) -> Result<(Driver<T, C>, Handle), BuildError> {
        Driver::assemble(self.node, self.selector, transport, clock, rng)
    }
}

impl fmt::Debug for DriverBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut builder = f.debug_struct("DriverBuilder");
        builder.field("node", &self.node).finish_non_exhaustive()
    }
}
