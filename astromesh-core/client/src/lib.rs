//! A client of a node's HTTP API, on `hyper`. It prints nothing, and needs no part of the daemon.
//!
//! [`client::DaemonClient`] sends the requests, with one deadline and the credentials, and [`api`] gives it a method for each simple route.
//! The other modules are operations with several requests or a stream.

pub mod answer_stream;
pub mod api;
pub mod batch;
pub mod client;
pub mod daemon_url;
pub mod doctor;
pub mod drain;
pub mod error;
pub mod events;
pub mod member_views;
pub mod pull;
mod releases;
mod run_response;
pub mod spreadsheet;
pub mod status;
