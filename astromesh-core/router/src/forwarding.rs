//! Requests to other nodes, from sending one until none is in flight.

pub(crate) mod drain;
pub(crate) mod forward;
pub(crate) mod give_up;
