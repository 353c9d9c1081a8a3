//! Reads and changes the answer of a model server. The reader in the core says how it ends.

pub(crate) mod assemble;
pub(crate) mod events;
pub(crate) mod response_id;
pub(crate) mod stream_usage;
