//! Waiting for a slot, at a gateway and at the node that has it, and refusing requests under overload.

pub(crate) mod late_binding;
pub(crate) mod overload;
pub(crate) mod send_ahead;
pub(crate) mod slots;
