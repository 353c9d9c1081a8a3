//! What all stores need to delete data for good, also on a full disk or while a node is off.

pub mod deletions;
pub mod spare_space;
pub mod tombstones;
