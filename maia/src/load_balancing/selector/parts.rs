//! The parts of a load balancer, for programs that assemble their own.
//!
//! A [`RoutingTable`] holds the members that can run each kind of request, with their load and health. A
//! [`Selector`](crate::selector::Selector) chooses one of them, and a [`Selection`] chooses the next one if that fails.
//!
//! A member that runs only so many requests at once has a [`ConcurrencyLimit`], and its load counts per slot. If it has no free slot, it
//! declines a request. That waits in a [`WaitingList`] for the first slot of any member (late binding).
//!
//! A failed connection counts for the whole member. An answer counts for one *replica*: that member for that agent or service. A replica
//! that fails, is slow, or refuses requests that the others accept is ejected, and the member still gets its other requests.
//!
//! ```
//! use maia::{Label, Rng};
//! use maia::selector::parts::{Outcome, RoutingTable, Selection};
//! use maia::selector::{LeastConnections, RequestInfo};
//! use maia::view::Capability;
//! use std::time::Duration;
//!
//! # let mut mesh = maia::sim::Sim::new(1, &["ana", "bob"]);
//! # mesh.run_for(Duration::from_secs(10));
//! # let view = mesh.node("ana").expect("it runs").view();
//! let table = RoutingTable::default();
//! table.update(&view); // with every view: Driver::on_view
//!
//! let agent: Label = "echo".parse()?;
//! let candidates = table.candidates(Capability::Agent(&agent));
//! let mut selection = Selection::new(LeastConnections, Rng::from_seed(7));
//! let (request, mut tried) = (RequestInfo::default(), Vec::new());
//! while let Some(member) = selection.next(&candidates, &request, |_| true) {
//!     let in_flight = member.load.begin();
//!     let outcome = selection.begin(&candidates, &request, &member);
//!     // Send the request to `member.url()`, and report what came of it:
//! #   if tried.is_empty() {
//!     member.load.connection_failed();
//!     outcome.cancel();
//! #   } else {
//!     outcome.answered(Outcome::Success(Duration::from_millis(20)));
//! #   }
//!     tried.push(member.id().clone());
//! }
//! assert_eq!(tried.len(), 2);
//! # Ok::<(), maia::Invalid>(())
//! ```

pub use super::changes::Changes;
pub use super::concurrency_limit::{ConcurrencyLimit, Permit, QueueFull};
pub use super::failures::Failures;
pub use super::health::{LatencyBaseline, Outcome};
pub use super::held_slots::{HeldSlots, MAX_GRANT};
pub use super::load::{LoadTracker, RequestGuard, Running};
pub use super::replica_request::ReplicaRequest;
pub use super::replicas::{ReplicaStatus, Replicas};
pub use super::routing_table::{Candidates, MAX_SLOTS, RoutingTable};
pub use super::selection::Selection;
pub use super::size_limit::{RequestSize, SizeLimit};
pub use super::waiting_list::{LimitOffer, QueueKey, Reservation, WaitingList};
