//! Sleep and wake-up of this machine, and freeing it for its user.

pub(crate) mod free_machine;
pub(crate) mod sleep;
pub(crate) mod sleep_after;
mod suspend;
