//! The five rules that you can replace: the source of members, admission, failure detection,
//! election and load balancing.
//!
//! The [guide](crate::guide#rules-of-your-own) lists their defaults, and has an example for each.
//! More ready-made rules are in [`election`](crate::election),
//! [`failure_detector`](crate::failure_detector) and [`selector`](crate::selector).

#[doc(inline)]
pub use crate::load_balancing::selector::{LeastConnections, Selector};
#[doc(inline)]
pub use crate::state_machine::election::Election;
#[doc(inline)]
pub use crate::state_machine::failure_detector::FailureDetector;
pub use crate::state_machine::merge::policy::{AdmitAll, MergePolicy};
pub use crate::values::membership::{Membership, StaticMembership};
