//! Copied disks: of two members with the same id in their folders, one draws a new id. Otherwise the two would count as one replica.

use super::{Keeper, draw};
use crate::jobs::KeeperId;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How often the member looks for others with its id.
const INTERVAL: Duration = Duration::from_millis(500);

impl Keeper {
    /// Runs until it is dropped.
    pub(super) async fn watch_for_copies(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            if self.has_copy().await {
                let (own, new) = (Arc::clone(&self), KeeperId(draw()));
                // If this fails, the next process draws an id again.
                drop(spawn_blocking(move || own.folder.set_owner(new, own.run)).await);
                self.lists().rename(new);
                // `Jobs::add` reports the error.
                drop(self.announce());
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
