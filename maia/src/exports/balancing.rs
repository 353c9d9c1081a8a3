//! Chooses members for requests that you send yourself, with another HTTP client or protocol.
//!
//! For HTTP and gRPC on tokio, use `Client`, which also has a timeout and retries.

pub use crate::load_balancing::balancer::Balancer;
pub use crate::load_balancing::choice::{Choice, Choices};
