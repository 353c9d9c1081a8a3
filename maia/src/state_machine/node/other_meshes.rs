//! The other meshes that this node has reported.

use crate::values::id::MeshNames;
use crate::values::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause between two reports of the same mesh.
const REPORTED_AGAIN: Duration = Duration::from_secs(60 * 60);
/// The caller chooses the names, so their number is limited.
const MOST_REPORTED: usize = 16;

/// Their names, and when each was reported.
#[derive(Debug, Default)]
pub(crate) struct OtherMeshes(BTreeMap<MeshNames, Instant>);

impl OtherMeshes {
    /// Whether a mesh is to be reported now.
    pub(crate) fn is_news(&mut self, mesh: &MeshNames, now: Instant) -> bool {
        self.0
            .retain(|_, reported| now.since(*reported) < REPORTED_AGAIN);
        let is_news = !self.0.contains_key(mesh) && self.0.len() < MOST_REPORTED;
        if is_news {
            self.0.insert(mesh.clone(), now);
        }
        is_news
    }
}
