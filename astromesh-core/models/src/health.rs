//! The health of a model server.

pub(crate) mod busy_watch;
pub(crate) mod check;
pub(crate) mod give_up;
pub(crate) mod record;
pub(crate) mod replicas;
pub(crate) mod verdict;
