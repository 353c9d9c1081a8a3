//! The simulator itself, and its searches for violated invariants.

mod faults;
mod model;
mod planted;
mod random;
mod three;
