//! A load balancer over any source of members.

use crate::load_balancing::choice::{CandidateSource, Choices};
use crate::load_balancing::selector::{BoundedAffinity, RoutingTable, Selector};
use crate::values::clock::{Clock, ReadClock};
use crate::values::membership::Membership;
use crate::values::rng::Rng;
use crate::values::time::Instant;
use crate::values::view::{Capability, View};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How often the health of members is reviewed while their list does not change.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Chooses the members for requests, from any [`Membership`]. Clones are cheap, and share the load and health of the members.
///
/// Code that takes a `Balancer` works with a mesh (`Mesh::balancer`, [`Handle::balancer`](crate::Handle::balancer)), with a fixed list, and with a fake in a test.
/// ```
/// use maia::{Balancer, Clock, Identity, Invalid, StaticMembership};
///
/// /// Balances requests for the service `mail` over one server that runs no node.
/// fn fixed(clock: impl Clock) -> Result<Balancer, Invalid> {
///     let mut server = Identity::new("mail-1".parse()?, "mail-1".parse()?, "http://10.0.0.7:8025".parse()?);
///     server.services.push("mail".parse()?);
///     Ok(Balancer::new(StaticMembership::new([server]), clock))
/// }
/// ```
#[derive(Clone)]
pub struct Balancer {
    pub(crate) source: Arc<dyn CandidateSource>,
    pub(crate) selector: Arc<dyn Selector>,
}

impl Balancer {
    /// A balancer over `members`, with the selector [`BoundedAffinity`]. It starts no task and opens no socket. `clock` measures
    /// latencies, and the time after which an ejected member is tried again.
    pub fn new(members: impl Membership + 'static, clock: impl Clock) -> Self {
        let source = PolledSource {
            members: Box::new(members),
            routing: RoutingTable::default(),
            now: Arc::new(move || clock.now()),
            last_update: Mutex::default(),
        };
        Self {
            source: Arc::new(source),
            selector: Arc::new(BoundedAffinity::default()),
        }
    }

    /// Replaces the rule that chooses a member. Other clones keep their rule.
    #[must_use]
    pub fn with_selector(self, selector: impl Selector) -> Self {
        let selector = Arc::new(selector);
        Self { selector, ..self }
    }

    /// The members that offer a service or an agent, for one request: see [`Handle::choose`](crate::Handle::choose).
    pub fn choose<'a>(&'a self, capability: Capability<'a>) -> Choices<'a> {
        Choices::new(&*self.source, &self.selector, capability)
    }

    /// As [`Balancer::choose`], for a service by its name.
    pub fn choose_service(&self, name: &str) -> Choices<'_> {
        Choices::for_service(&*self.source, &self.selector, name)
    }

    #[cfg(feature = "tokio")]
    pub(crate) fn members(&self) -> &dyn Membership {
        self.source.members()
    }

    /// Whether the members come from a node that has stopped without leaving.
    #[cfg(feature = "tokio")]
    pub(crate) fn is_frozen(&self) -> bool {
        self.source.is_frozen()
    }
}

impl fmt::Debug for Balancer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Balancer").finish_non_exhaustive()
    }
}

/// A routing table that requests keep current, because no driver does.
struct PolledSource {
    members: Box<dyn Membership>,
    routing: RoutingTable,
    now: ReadClock,
    last_update: Mutex<Option<(Arc<View>, Instant)>>,
}

impl CandidateSource for PolledSource {
    fn members(&self) -> &dyn Membership {
        &*self.members
    }

    fn routing(&self) -> &RoutingTable {
        // The view is read under the lock. Otherwise a slow thread could replace a newer one.
        let last = self.last_update.lock();
        let mut last = last.unwrap_or_else(PoisonError::into_inner);
        let (view, now) = (self.members.view(), (self.now)());
        let is_current = last.as_ref().is_some_and(|(before, updated)| {
            Arc::ptr_eq(before, &view) && now.since(*updated) < REVIEW_INTERVAL
        });
        if !is_current {
            self.routing.update_at(&view, now);
            *last = Some((view, now));
        }
        &self.routing
    }

    fn clock(&self) -> ReadClock {
        Arc::clone(&self.now)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "without a driver, there is no seed"
    )]
    fn rng(&self) -> Rng {
        Rng::random()
    }
}
