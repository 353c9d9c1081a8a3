//! A node on any async runtime, with a transport and a clock of your own.
//!
//! On tokio, use `Mesh`, which runs a [`Driver`] and gives you its [`Handle`]. [`Request`] and
//! [`Response`] are the messages between nodes, and not those of your service.

pub use crate::proto::exchange::{Request, Response};
pub use crate::runtimes::driver::{Driver, DriverBuilder, Handle, Transport};
pub use crate::values::clock::Clock;
pub use crate::values::rng::Rng;
pub use crate::values::time::{Instant, UnixTime};
