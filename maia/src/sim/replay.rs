//! Earlier messages, which the network can replay.

use crate::values::message::{Caller, MeshRequest};
use crate::values::rng::Rng;

/// The number of messages that are kept.
const KEPT: usize = 64;

/// An earlier request.
#[derive(Clone, Debug)]
pub(super) struct Old {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) caller: Caller,
    pub(super) request: MeshRequest,
}

/// A random sample of earlier requests.
#[derive(Debug, Default)]
pub(super) struct Past {
    kept: Vec<Old>,
}

impl Past {
    /// Stores `new`, and returns a random one of the stored requests. Some of them stay for the whole run.
    pub(super) fn swap(&mut self, new: Old, rng: &mut Rng) -> Old {
        let old = self.kept.get(rng.below(self.kept.len())).cloned();
        if self.kept.len() < KEPT {
            self.kept.push(new.clone());
        } else {
            let place = rng.below(KEPT);
            self.kept[place] = new.clone();
        }
        old.unwrap_or(new)
    }

    /// Removes all requests.
    pub(super) fn clear(&mut self) {
        self.kept.clear();
    }
}
