//! The copies to this machine that run or wait.

use super::state::ListId;
use crate::values::time::Instant;
use std::collections::BTreeSet;

/// The copies to this machine.
#[derive(Debug, Default)]
pub(super) struct CopyQueue {
    /// The lists that are being copied, or of which results are.
    pub(super) running: BTreeSet<ListId>,
    /// The batches that wait until fewer copies run.
    pub(super) queued: BTreeSet<ListId>,
    /// When the bytes that have moved so far are within the limit on the bandwidth.
    pub(super) paced_until: Instant,
}
