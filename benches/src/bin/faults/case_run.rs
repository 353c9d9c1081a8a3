//! What a case gets and returns.

use crate::findings::Findings;
use lab::NotRun;
use std::path::PathBuf;
use std::time::Duration;

/// The result of a run. A forbidden event panics.
pub(crate) type CaseResult = Result<Findings, NotRun>;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct CaseRun {
    /// The program of the daemon.
    pub(crate) program: PathBuf,
    /// Whether the run is a short one.
    pub(crate) is_slice: bool,
}

impl CaseRun {
    /// Returns this number of seconds, or fewer in a short run.
    pub(crate) fn seconds(&self, full: u64, slice: u64) -> Duration {
        Duration::from_secs(if self.is_slice { slice } else { full })
    }
}
