//! What this node keeps in memory of its lists, with the sums and indexes that spare a look at each of them.

use crate::head::{Head, Kind, PublicId};
use crate::result_log::ResultIndex;
use maia::jobs::ListId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the folder and the small files of a list take.
pub(crate) const FOLDER_BYTES: u64 = 16 * 1_024;

/// The lists on the disk of this machine.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    lists: BTreeMap<ListId, List>,
    /// The files and batches that are not deleted.
    listed: BTreeSet<ListId>,
    /// The lists that have texts on the disk which are deleted, or will expire before the list does.
    pub(crate) erasable: BTreeSet<ListId>,
    /// The lengths of the requests of batches, by their input files. They share the disk space of that file while it exists.
    linked_bytes: BTreeMap<ListId, i64>,
    used_bytes: i64,
}

/// A list on the disk of this machine.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) head: Arc<Head>,
    pub(crate) index: ResultIndex,
    pub(crate) is_deleted: bool,
    /// The length of the client's file. 0 if it is deleted.
    pub(crate) input_bytes: u64,
    /// When it was cancelled, in unix seconds, or 0.
    pub(crate) cancelled_at: u64,
    /// Where each line begins. Empty if none is left to run.
    pub(crate) starts: Vec<u64>,
}

impl Catalog {
    pub(crate) fn get(&self, id: ListId) -> Option<&List> {
        self.lists.get(&id)
    }

    /// All lists that are not deleted.
    pub(crate) fn live(&self) -> impl Iterator<Item = (ListId, &List)> {
        let live = self.lists.iter().filter(|(_, list)| !list.is_deleted);
        live.map(|(id, list)| (*id, list))
    }

    /// All lists that name their client, also deleted ones.
    pub(crate) fn owned(&self) -> impl Iterator<Item = (ListId, &List)> {
        let all = self.lists.iter().map(|(id, list)| (*id, list));
        all.filter(|(_, list)| !list.is_deleted || !list.head.owner.as_str().is_empty())
    }

    /// The files and batches that are not deleted.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (ListId, &List)> {
        (self.listed.iter()).filter_map(|id| Some((*id, self.get(*id)?)))
    }

    /// The disk space of all lists.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.try_into().unwrap_or_default()
    }

    pub(crate) fn insert(&mut self, id: ListId, list: List) {
        self.remove(id);
        self.lists.insert(id, list);
        self.count(id, 1);
    }

    /// Changes a list, if this machine has it.
    pub(crate) fn update(&mut self, id: ListId, change: impl FnOnce(&mut List)) {
        self.count(id, -1);
        self.lists.get_mut(&id).map(change);
        self.count(id, 1);
    }

    pub(crate) fn remove(&mut self, id: ListId) {
        self.count(id, -1);
        self.lists.remove(&id);
    }

    /// Adds a list to the sums and indexes if `sign` is 1, and takes it out if that is -1.
    fn count(&mut self, id: ListId, sign: i64) {
        let Some(list) = self.lists.get(&id) else {
            return;
        };
        let input = sign * list.input_bytes as i64;
        self.used_bytes += sign * (FOLDER_BYTES + list.index.length) as i64 + input;
        if list.is_deleted {
            return;
        }
        match &list.head.kind {
            Kind::File { .. } => {
                self.used_bytes -= sign * self.linked_bytes.get(&id).unwrap_or(&0);
            }
            Kind::Batch { input_file, .. } => {
                let file = PublicId::parse(input_file).map_or(id, PublicId::list);
                let linked = self.linked_bytes.entry(file).or_default();
                *linked += input;
                if *linked == 0 {
                    self.linked_bytes.remove(&file);
                }
                let is_file = |it: &List| matches!(it.head.kind, Kind::File { .. });
                if (self.lists.get(&file)).is_some_and(|it| is_file(it) && !it.is_deleted) {
                    self.used_bytes -= input;
                }
            }
            Kind::Response { .. } | Kind::Run { .. } => return,
        }
        if sign > 0 {
            self.listed.insert(id);
        } else {
            self.listed.remove(&id);
        }
    }
}

impl List {
    pub(crate) fn new(head: Head, input_bytes: u64, starts: Vec<u64>) -> Self {
        Self {
            head: Arc::new(head),
            index: ResultIndex::default(),
            is_deleted: false,
            input_bytes,
            cancelled_at: 0,
            starts,
        }
    }

    /// Forgets all but its head.
    pub(crate) fn delete(&mut self) {
        (self.index, self.input_bytes, self.starts) = Default::default();
        self.is_deleted = true;
    }

    /// When its last result came or it was cancelled, in unix seconds.
    pub(crate) fn ended_at(&self) -> u64 {
        let cancelled_at = if self.index.is_complete(self.head.terms.lines) {
            0
        } else {
            self.cancelled_at
        };
        self.head.created.max(self.index.last_at).max(cancelled_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::identity::client_name::ClientName;

    fn list(kind: Kind) -> List {
        let head = Head::new(ClientName::default(), 0, Vec::new(), None, kind);
        List::new(head, 1_000_000, Vec::new())
    }

    fn file() -> List {
        list(Kind::File {
            name: String::new(),
            purpose: String::new(),
            bytes: 1_000_000,
        })
    }

    fn batch() -> List {
        list(Kind::Batch {
            input_file: format!("file-{:032x}", 1),
            endpoint: String::new(),
            window: String::new(),
            metadata: None,
            errors: Vec::new(),
            output_seconds: None,
        })
    }

    #[test]
    fn a_batch_shares_the_space_of_its_input_file_while_that_exists() {
        let mut catalog = Catalog::default();
        catalog.insert(ListId(2), batch());
        assert_eq!(catalog.used_bytes(), FOLDER_BYTES + 1_000_000);
        catalog.insert(ListId(1), file());
        catalog.insert(ListId(3), batch());
        assert_eq!(catalog.used_bytes(), 3 * FOLDER_BYTES + 1_000_000);
        catalog.update(ListId(3), List::delete);
        catalog.update(ListId(1), List::delete);
        assert_eq!(catalog.used_bytes(), 3 * FOLDER_BYTES + 1_000_000);
        assert_eq!(catalog.listed().count(), 1);
        (1..=3).for_each(|id| catalog.remove(ListId(id)));
        assert_eq!((catalog.used_bytes, catalog.linked_bytes.len()), (0, 0));
    }
}
