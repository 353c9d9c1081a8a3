//! The operating system of the machine that runs a node: Linux, macOS or Windows.

pub mod processes;
pub mod service;
