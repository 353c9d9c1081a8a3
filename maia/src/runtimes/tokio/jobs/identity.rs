//! Two processes with one identity. Of two that use the same folder, the earlier one stops, because they would do each job twice.
//!
//! Copied disks: of two members with the same id in their folders, one draws a new id. Otherwise the two would count as one replica.

use super::{Keeper, draw};
use crate::jobs::KeeperId;
use crate::store::{Backend, blocking};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often the member looks for others with its id.
const INTERVAL: Duration = Duration::from_millis(500);

impl Keeper {
    /// Keeps the id of this member announced and unique. Returns when a later process uses the folder.
    pub(super) async fn watch_identity(self: Arc<Self>) {
        loop {
            // `Jobs::add` reports the error.
            drop(self.announce());
            sleep(INTERVAL).await;
            let own = Arc::clone(&self);
            let is_replaced = blocking(move || Ok(!own.folder.belongs_to(own.run)));
            if is_replaced.await.unwrap_or(true) {
                return;
            }
            if self.has_copy().await {
                let (own, new) = (Arc::clone(&self), KeeperId(draw()));
                // If this fails, the next process draws an id again.
                if let Err(error) = blocking(move || own.folder.set_owner(new, own.run)).await {
                    self.report("store its new id", &error);
                }
                self.store.jobs().rename(new);
            }
        }
    }

    /// Whether a member with a smaller node id has the id of this one. It must answer, because the member list also has the earlier
    /// process of this machine for a while.
    async fn has_copy(&self) -> bool {
        let (view, me) = (self.node.view(), self.me());
        let own = view.me().map(|own| own.id());
        for member in &view.members {
            let has_same_id = self.id_of(member) == Some(me) && Some(member.id()) < own;
            if has_same_id && self.node.verify(member.id()).await {
                return true;
            }
        }
        false
    }
}
