//! What a node knows of one model server beside its health: how it is called, what it has, and how many requests it runs at once.

pub(crate) mod catalog;
pub(crate) mod endpoint;
pub(crate) mod halt;
pub(crate) mod slots;
