//! The limit on the disk space of batches, their files and background requests: `spec.limits.batch_disk_bytes`, or the size of
//! the volume.

use crate::Batches;
use crate::catalog::FOLDER_BYTES;
use crate::rejection::{Rejection, reject};
use astromesh_core::storage::write_warning;
use hyper::StatusCode;
use std::sync::atomic::{AtomicU64, Ordering};

/// What new files leave free on the volume, for results, sessions and the node's other files.
const SPARE_BYTES: u64 = 16 * 1_024 * 1_024;

/// Whether a volume with so much free space takes a new list.
pub(crate) fn is_enough(free_bytes: u64) -> bool {
    free_bytes >= SPARE_BYTES + FOLDER_BYTES
}

/// Disk space for a file that is being written. It is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation<'a> {
    all: &'a AtomicU64,
    bytes: u64,
}

impl Reservation<'_> {
    /// Releases the space now.
    pub(crate) fn release(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

impl Batches {
    /// Reserves disk space for a new file with this length.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<Reservation<'_>, Rejection> {
        let bytes = bytes + FOLDER_BYTES;
        self.check_volume(bytes)?;
        let all = &self.reserved_bytes;
        let others = all.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation { all, bytes };
        let (used, limit) = (self.used_bytes() + others, self.disk_limit());
        if used + bytes < limit {
            return Ok(reservation);
        }
        let reason = format!(
            "the batches and files on this node take {used} of {limit} bytes, which leaves no room for {bytes} more: delete some, or raise spec.limits.batch_disk_bytes"
        );
        Err(reject(StatusCode::INSUFFICIENT_STORAGE, reason))
    }

    /// Rejects a file for which the file system has no room. A container's volume may be much smaller than the limit.
    fn check_volume(&self, bytes: u64) -> Result<(), Rejection> {
        match self.context.folder.free_bytes() {
            Some(free) if free < bytes.saturating_add(SPARE_BYTES) => {
                let reason = format!(
                    "the volume with the folder of this node is full: {free} bytes are free, the request needs {bytes}, and {SPARE_BYTES} stay free for results and sessions; delete batches and files, or give the node a larger volume"
                );
                Err(reject(StatusCode::INSUFFICIENT_STORAGE, reason))
            }
            _ => Ok(()),
        }
    }

    /// Says why this node cannot store batches or their results, for as long as that lasts. The text has no changing figure, because the
    /// other nodes fetch each change.
    pub fn write_warning(&self) -> Option<String> {
        self.disk_warning().or_else(|| {
            let is_stopped = self.used_bytes() >= self.disk_limit()
                && self.store.jobs().open_lists().next().is_some();
            is_stopped.then(|| {
                format!(
                    "this node runs no batches, because {} has reached spec.limits.batch_disk_bytes: delete some, or raise the limit",
                    self.folder.path().display()
                )
            })
        })
    }

    /// The same if the disk is the cause, and not a limit in the settings.
    pub fn disk_warning(&self) -> Option<String> {
        let folder = self.folder.path();
        if let Some(error) = self.write_errors.lock().values().next() {
            return Some(write_warning("batches", folder, error));
        }
        if self.is_volume_full() {
            let cause = format!(
                "the volume is full, and {} MiB must stay free",
                SPARE_BYTES >> 20
            );
            return Some(write_warning("batches", folder, cause));
        }
        None
    }

    /// A node without batches may have a small volume on purpose. There, only a volume that has filled up completely counts.
    fn is_volume_full(&self) -> bool {
        let Some(free) = self.context.folder.free_bytes() else {
            return false;
        };
        if self.had_room && free < FOLDER_BYTES {
            return true;
        }
        !is_enough(free) && self.catalog.lock().live().next().is_some()
    }

    /// Whether results and replicas of other nodes have filled the space. Logs when that begins.
    pub(crate) fn is_over_disk_limit(&self) -> bool {
        let is_over = self.used_bytes() >= self.disk_limit();
        let was_over = self.was_over_disk_limit.swap(is_over, Ordering::Relaxed);
        if is_over && !was_over {
            log::warn!(
                "this node runs no batches, because they have reached spec.limits.batch_disk_bytes: delete some, or raise the limit"
            );
        }
        is_over
    }

    pub(crate) fn disk_limit(&self) -> u64 {
        self.context.settings.limits.batch_disk_bytes
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.catalog.lock().used_bytes()
    }
}
