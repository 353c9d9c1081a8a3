//! The HTTP API: the table of routes, what happens to each request, and the handlers for agents, models, batches and gossip.

mod agents;
pub(crate) mod batches;
pub(crate) mod call;
mod gossip;
mod handler;
mod models;
mod openapi;
mod recorded_request;
mod request_count;
mod request_span;
pub(crate) mod routes;
mod slots;
