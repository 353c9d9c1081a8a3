//! Notices another running process with the id of this node.
//!
//! One record with a later incarnation may be left from the last process, whose clock was ahead. Only a process that runs answers each
//! refutation with another one.

use crate::values::time::Instant;
use std::time::Duration;

/// So many later incarnations in a row show a running process.
const CERTAIN: u32 = 3;

/// The later incarnations of this node's id that it has had to refute.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    in_a_row: u32,
    last: Instant,
}

impl Duplicates {
    /// Counts one more. True once in each row, which a pause of `gap` ends.
    pub(crate) fn count(&mut self, now: Instant, gap: Duration) -> bool {
        if now.since(self.last) > gap {
            self.in_a_row = 0;
        }
        (self.in_a_row, self.last) = (self.in_a_row.saturating_add(1), now);
        self.in_a_row == CERTAIN
    }
}
