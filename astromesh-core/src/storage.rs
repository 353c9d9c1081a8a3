//! The folder in which a node stores its data.

pub mod disk;
pub mod group_commit;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod warning;
