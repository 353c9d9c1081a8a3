//! [`Deletions`]: the tombstones that a node has, for all its stores.

use crate::deletion::tombstones::Tombstones;
use crate::list_hash::ListHash;
use parking_lot::{RwLock, RwLockReadGuard};
use std::sync::atomic::{AtomicU64, Ordering};

/// What was deleted in the mesh, as far as this node knows. The session file stores it, also on a node without agents, and the usage file
/// has the part about clients.
#[derive(Debug, Default)]
pub struct Deletions {
    tombstones: RwLock<Tombstones>,
    hash: RwLock<ListHash>,
    revision: AtomicU64,
}

impl Deletions {
    /// The key of the [hash](Self::hash) in the metadata of a member.
    pub const METADATA_KEY: &str = "deleted";

    /// Reads the tombstones without copying them. Additions wait until the result is dropped.
    pub fn read(&self) -> RwLockReadGuard<'_, Tombstones> {
        self.tombstones.read()
    }

    /// Returns a copy of the tombstones.
    pub fn all(&self) -> Tombstones {
        self.read().clone()
    }

    /// Adds tombstones, and returns the new ones. The caller must delete their data.
    pub fn add(&self, tombstones: Tombstones) -> Tombstones {
        let mut all = self.tombstones.write();
        let new = all.merge(tombstones);
        self.hash.write().set(all.hash());
        if !new.is_empty() {
            self.revision.fetch_add(1, Ordering::Relaxed);
        }
        new
    }

    /// The hash by which nodes compare their tombstones.
    pub fn hash(&self) -> ListHash {
        self.hash.read().clone()
    }

    /// How often tombstones were added.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }
}
