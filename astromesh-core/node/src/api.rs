//! The HTTP API: the table of routes, what happens to each request, and the handlers for agents, models, batches and gossip.

pub(crate) mod batches;
pub(crate) mod call;
pub(crate) mod gossip;
mod handler;
pub(crate) mod models;
mod request_span;
pub(crate) mod routes;
