//! What runs a node: the driver for any async runtime, and `Mesh` with its client and server for tokio.

pub(crate) mod driver;
#[cfg(all(feature = "sim", feature = "tokio"))]
pub mod hosts;
#[cfg(feature = "tokio")]
pub mod tokio;
