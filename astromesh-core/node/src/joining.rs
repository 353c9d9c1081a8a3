//! How this node gets into a mesh and out of it: join codes, graceful leave, and the identity of its machine.

pub(crate) mod begin_mesh;
pub(crate) mod invitation;
pub(crate) mod leave_and_join;
pub(crate) mod machine;
pub(crate) mod machine_client;
