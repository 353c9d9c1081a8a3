//! Cancellation and deletion. A client is told of either only when the other replicas that answer have stored it too.

use crate::Batches;
use crate::catalog::List;
use crate::head::{Head, now};
use crate::rejection::{Rejection, of_disk, of_refusal, reject};
use astromesh_core::deletion::tombstones::{DataId, Tombstones};
use astromesh_core::identity::client_name::ClientName;
use hyper::StatusCode;
use maia::jobs::{End, Input, ListId, Terms};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

impl Batches {
    /// Ends a list for its client. This machine may not have had it.
    pub(crate) async fn end_for_client(
        self: &Arc<Self>,
        id: ListId,
        terms: Terms,
        end: End,
    ) -> Result<(), Rejection> {
        let unavailable = |reason: &str| reject(StatusCode::SERVICE_UNAVAILABLE, reason);
        let ticket = self.store.admit_end(&self.conditions());
        let _ticket = ticket.map_err(of_refusal)?;
        self.end(id, terms, end).await.map_err(of_disk)?;
        let confirmed = self.store.confirm_end(id, end).await;
        confirmed.map_err(|_| {
            unavailable("this node has stored the change, but the machines with the other copies have not confirmed it: repeat the request")
        })
    }

    async fn end(self: &Arc<Self>, id: ListId, terms: Terms, end: End) -> io::Result<()> {
        let own = Arc::clone(self);
        let ended = (self.store).write(id, move || own.end_list(id, &terms, end));
        ended.await
    }

    /// Stores that a list has ended, and tells the state machine. The caller has the write lock of the list.
    pub(crate) fn end_list(&self, id: ListId, terms: &Terms, end: End) -> io::Result<()> {
        let stored = {
            let catalog = self.catalog.lock();
            (catalog.get(id)).map(|list| (list.is_deleted, list.cancelled_at > 0))
        };
        match (stored, end) {
            (None | Some((true, _) | (_, true)), End::Cancelled) => Ok(()),
            (Some(_), End::Cancelled) => {
                self.folder.end(id, end)?;
                (self.catalog.lock()).update(id, |list| list.cancelled_at = now().max(1));
                self.store.tell(Input::End(id, end));
                Ok(())
            }
            (None, End::Deleted) => {
                let head = Head::of_deleted(terms.clone());
                self.folder.add_tombstone(id, &head)?;
                let mut list = List::new(head, 0, Vec::new());
                list.delete();
                self.insert(id, list);
                self.store.tell(Input::Tombstone(id, terms.clone()));
                Ok(())
            }
            (Some((is_deleted, _)), End::Deleted) => {
                if !is_deleted {
                    self.folder.end(id, end)?;
                    self.catalog.lock().update(id, List::delete);
                }
                self.store.tell(Input::Tombstone(id, terms.clone()));
                // This needs space, so it must not keep the other files from being removed.
                if self.folder.erase_head(id).is_err() {
                    self.catalog.lock().erasable.insert(id);
                }
                let purged = self.folder.purge(id);
                purged.inspect_err(|_| self.catalog.lock().erasable.extend([id]))
            }
        }
    }

    /// Deletes a list, and the name of its client. An ordinary deletion keeps the name, because the client may repeat the request, or ask
    /// for the page after that list. The caller has the write lock of the list.
    pub(crate) fn forget_list(&self, id: ListId, terms: &Terms) -> io::Result<()> {
        self.end_list(id, terms, End::Deleted)?;
        let head = Head::of_deleted(terms.clone());
        self.folder.replace_head(id, &head)?;
        // After an error, the next attempt finds the list by the name in memory.
        self.catalog
            .lock()
            .update(id, |list| list.head = Arc::new(head));
        Ok(())
    }

    /// Deletes all lists of a client on this node, and returns how many there were.
    ///
    /// # Errors
    /// If the disk fails, or the folder is not open yet. The other lists are deleted all the same.
    pub async fn delete_all_of(self: &Arc<Self>, client: &ClientName) -> io::Result<usize> {
        let machines = self.machine_clients();
        self.delete_where(|head| {
            head.is_from_host(client) || head.owner_among(&machines) == *client
        })
        .await
    }

    /// Deletes the lists that their clients had before these tombstones, and returns how many there were. Replicas of such lists that
    /// arrive later are deleted too.
    ///
    /// # Errors
    /// As [`delete_all_of`](Self::delete_all_of).
    pub async fn forget(self: &Arc<Self>, tombstones: Tombstones) -> io::Result<usize> {
        let tombstones = {
            let mut known = self.tombstones.lock();
            known.merge(tombstones);
            known.clone()
        };
        let (machines, mut ids) = (self.machine_clients(), BTreeMap::new());
        self.delete_where(|head| {
            [head.owner.clone(), head.owner_among(&machines)]
                .into_iter()
                .any(|name| {
                    let id = ids.entry(name).or_insert_with_key(DataId::of_client);
                    tombstones.deletes(id, head.created, head.last_tombstone)
                })
        })
        .await
    }

    /// Whether a tombstone of its client deletes a list.
    pub(crate) fn is_forgotten(&self, head: &Head) -> bool {
        [&head.owner, &self.owner(head)].into_iter().any(|name| {
            let id = DataId::of_client(name);
            (self.tombstones.lock()).deletes(&id, head.created, head.last_tombstone)
        })
    }

    async fn delete_where(
        self: &Arc<Self>,
        mut is_wanted: impl FnMut(&Head) -> bool,
    ) -> io::Result<usize> {
        let is_open = self.check_open();
        is_open.map_err(|(_, reason)| io::Error::other(reason))?;
        let (mut live, mut earlier) = (Vec::new(), Vec::new());
        for (id, list) in self.catalog.lock().owned() {
            if is_wanted(&list.head) {
                let lists = if list.is_deleted {
                    &mut earlier
                } else {
                    &mut live
                };
                lists.push((id, list.head.terms.clone()));
            }
        }
        let mut deleted = Ok(live.len());
        for (id, terms) in live.into_iter().chain(earlier) {
            let own = Arc::clone(self);
            let forgotten = self.store.write(id, move || own.forget_list(id, &terms));
            if let Err(error) = forgotten.await {
                let folder = self.folder.folder_of(id);
                deleted = Err(io::Error::other(format!("{}: {error}", folder.display())));
            }
        }
        deleted
    }
}
