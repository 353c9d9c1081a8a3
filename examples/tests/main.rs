//! Tests of the examples.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod embed;
mod own_rules;
mod schedule;
mod simulate;
mod without_network;
