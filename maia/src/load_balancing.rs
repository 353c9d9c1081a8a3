//! Chooses members for requests, without I/O: the selectors, `Balancer` and `Choices`. It needs only a list of members, and no node.

pub(crate) mod balancer;
pub(crate) mod choice;
pub mod selector;
