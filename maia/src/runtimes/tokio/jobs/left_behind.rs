//! What a member could not hand over when it left.

use std::io;

/// How many jobs no member that stays has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeftBehind {
    pub(crate) jobs: usize,
    /// The same, but without finished jobs if all members stop.
    pub(crate) at_risk: usize,
}

impl LeftBehind {
    /// Fails unless `count` is 0.
    pub(crate) fn check(count: usize) -> io::Result<()> {
        if count == 0 {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "jobs that no other member has taken over: {count}; keep the folder of this member"
        )))
    }
}
