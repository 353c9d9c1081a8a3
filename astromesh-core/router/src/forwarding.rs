//! Requests to other nodes, from opening a connection until none is in flight.

pub(crate) mod ask;
pub(crate) mod drain;
pub(crate) mod forward;
pub(crate) mod give_up;
pub(crate) mod headers;
pub(crate) mod open_connection;
pub(crate) mod replay_body;
