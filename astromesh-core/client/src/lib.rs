//! A client of a node's HTTP API.

pub mod answer_stream;
pub mod batch;
pub mod client;
pub mod doctor;
pub mod error;
pub mod member_views;
pub mod status;
