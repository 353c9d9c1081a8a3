//! Load balancing among the members of a running node.

use super::Handle;
use crate::load_balancing::balancer::Balancer;
use crate::load_balancing::choice::{CandidateSource, Choices};
use crate::load_balancing::selector::{ConcurrencyLimit, RoutingTable, Running, SLOTS_KEY};
use crate::values::clock::ReadClock;
use crate::values::identity::{Command, Metadata};
use crate::values::membership::Membership;
use crate::values::rng::Rng;
use crate::values::view::Capability;
use std::sync::Arc;

impl Handle {
    /// The members that offer a service or an agent, for one request: those with the fewest requests in flight first. They are
    /// chosen one by one, so that each choice knows the current load. This node is one of them, if it offers the same. The builder
    /// can replace this rule with another [`Selector`](crate::Selector).
    /// ```
    /// use maia::view::Capability;
    /// use maia::{Handle, Label};
    ///
    /// # async fn send(job: &str, to: &maia::Url) -> Result<String, std::io::Error> { Ok(format!("{job}{to}")) }
    /// async fn run(node: &Handle, jobs: &Label, job: &str) -> Option<String> {
    ///     let mut members = node.choose(Capability::Service(jobs));
    ///     while let Some(member) = members.next().await {
    ///         match send(job, member.url()).await {
    ///             Ok(result) => {
    ///                 member.answered();
    ///                 return Some(result);
    ///             }
    ///             Err(_) => member.unreachable(), // the next one may be able to run it
    ///         }
    ///     }
    ///     None
    /// }
    /// ```
    pub fn choose<'a>(&'a self, capability: Capability<'a>) -> Choices<'a> {
        Choices::new(self, self.selector(), capability)
    }

    /// As [`Handle::choose`], for a service by its name: `node.choose_service("reports")`.
    pub fn choose_service(&self, name: &str) -> Choices<'_> {
        Choices::for_service(self, self.selector(), name)
    }

    /// Counts a request that this node runs, until the result is dropped. The other members learn the number with the next
    /// heartbeat. Call this for each request of a service that other members choose.
    pub fn running(&self) -> Running {
        self.own_load().run()
    }

    /// Like [`Handle::running`], for a node that runs at most `slots` requests at once and lets `max_queued` more wait. Each request that
    /// has a [`Permit`](crate::selector::Permit) or waits for one counts as load. The other members learn the number of slots from the
    /// [metadata](SLOTS_KEY), and compare loads per slot.
    ///
    /// Call this once. [`ConcurrencyLimit::set_slots`] changes the number, and publishes it too.
    pub fn limit(&self, slots: u32, max_queued: usize) -> Arc<ConcurrencyLimit> {
        let tell = self.weak_tell();
        let publish = move |slots: usize| {
            // Other members would take 0 for no limit, and queue their requests here.
            let slots = u32::try_from(slots).unwrap_or(u32::MAX).max(1);
            let metadata = Metadata::new([(SLOTS_KEY, &*slots.to_string())]);
            tell(Command::UpdateMetadata(metadata.expect("digits are valid")));
        };
        publish(slots as usize);
        let load = Arc::clone(self.own_load());
        ConcurrencyLimit::of_member(slots as usize, max_queued, self.clock(), load, publish)
    }

    /// A balancer that chooses as [`Handle::choose`] does, and shares the load and health of the members with it. It contains a clone of
    /// this handle.
    pub fn balancer(&self) -> Balancer {
        Balancer {
            source: Arc::new(self.clone()),
            selector: Arc::clone(self.selector()),
        }
    }
}

impl CandidateSource for Handle {
    fn members(&self) -> &dyn Membership {
        self
    }

    fn routing(&self) -> &RoutingTable {
        Self::routing(self)
    }

    fn clock(&self) -> ReadClock {
        Self::clock(self)
    }

    fn rng(&self) -> Rng {
        self.request_rng()
    }

    #[cfg(feature = "tokio")]
    fn is_frozen(&self) -> bool {
        // After leaving, the last handlers of a program may still send requests.
        self.has_ended() && !self.view().left
    }
}
