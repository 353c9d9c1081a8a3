//! What a node remembers between two checks of `expected_nodes`.

use crate::values::quorum_problem::QuorumProblem;
use crate::values::time::Instant;
use std::mem::Discriminant;
use std::sync::Arc;

/// The problems that this node has found.
#[derive(Debug, Default)]
pub(crate) struct QuorumCheck {
    /// The kinds of problem at the last check, and since when each has lasted.
    pub(super) found: Vec<(Discriminant<QuorumProblem>, Instant)>,
    /// The problems that have lasted for long enough. Views share the list.
    pub(crate) reported: Option<Arc<Vec<QuorumProblem>>>,
}

impl QuorumCheck {
    pub(super) fn reported(&self) -> &[QuorumProblem] {
        self.reported.as_deref().map_or(&[], Vec::as_slice)
    }
}
