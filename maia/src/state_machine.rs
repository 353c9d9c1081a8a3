//! The protocol of one node, without I/O: `Node` with its membership table, gossip, merge, failure detector, election, join and leave.
//!
//! `node.rs` has the state and the dispatcher. The other modules add its rules, and only they can touch its fields.

pub(crate) mod address_conflict;
pub(crate) mod cable;
pub mod election;
pub mod failure_detector;
pub(crate) mod forget;
pub(crate) mod gossip;
#[cfg(feature = "sim")]
mod inspect;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod legacy;
pub(crate) mod local_member;
pub(crate) mod membership_table;
pub(crate) mod merge;
#[doc(hidden)]
pub mod node;
