//! The tests of this package that need only its public items.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod node;
mod queries;
mod reference;
mod uploads;
