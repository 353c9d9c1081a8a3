//! Takes the folder of a node from the process that uses it.

use super::error::{ServiceError, failed};
use super::step::System;
use astromesh_core::storage::{STOP_REQUEST, try_existing_locks};
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

/// A node looks for the request each second.
const CONFIRM_SECONDS: u32 = 10;

/// Longer than a graceful shutdown with the default `stop_timeout`.
const STOP_SECONDS: u32 = 90;

pub(super) fn is_in_use(node_folder: &Path) -> bool {
    try_existing_locks(node_folder).is_none()
}

/// Has the node shut down gracefully if it runs. No node stores data in the folder until the result is dropped.
pub(super) fn stop_and_lock(
    node_folder: &Path,
    system: &mut impl System,
) -> Result<Vec<File>, ServiceError> {
    let request = node_folder.join(STOP_REQUEST);
    drop(fs::remove_file(&request));
    let mut locks = try_existing_locks(node_folder);
    if locks.is_none() {
        File::create_new(&request).map_err(|error| failed("write", &request, &error))?;
    }
    for second in 0..STOP_SECONDS {
        if locks.is_some() || second == CONFIRM_SECONDS && request.exists() {
            break;
        }
        system.sleep(Duration::from_secs(1));
        locks = try_existing_locks(node_folder);
    }
    drop(fs::remove_file(&request));
    locks.ok_or_else(|| {
        ServiceError(format!(
            "a node still uses {}, so nothing was moved: end it with Ctrl-C in its window, and run the command again",
            node_folder.display()
        ))
    })
}
