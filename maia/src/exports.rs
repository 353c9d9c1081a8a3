//! The public modules that only list items of the layers, each for one kind of user.

pub mod balancing;
pub mod rules;
pub mod runtime;
pub mod types;
