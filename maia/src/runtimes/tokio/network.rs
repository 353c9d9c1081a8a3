//! The connections of the protocol: HTTP, TLS, and ways to find the address of a node.

pub(super) mod body;
#[cfg(feature = "tls")]
mod cable;
mod linger;
mod seed_search;
#[cfg(feature = "tls")]
pub(super) mod tls;
pub(super) mod transport;
