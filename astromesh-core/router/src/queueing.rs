//! Waiting for a slot, at a gateway and at the node that has it.

pub(crate) mod late_binding;
pub(crate) mod send_ahead;
pub(crate) mod slots;
