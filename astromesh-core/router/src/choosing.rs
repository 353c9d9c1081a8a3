//! Which node gets the next attempt of a request, and why.

pub(crate) mod chooser;
pub(crate) mod explanation;
mod waiting;
