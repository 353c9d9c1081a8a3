//! The file in which the usage outlasts the process.

use super::UsageTable;
use super::last_days::LastDays;
use super::periods::{Key, Periods, Row};
use astromesh_core::api::{NodeUsage, UsageRow};
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::storage::{NodeFolder, State, StateFile};
use jiff::Timestamp;
use jiff::civil::Date;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::spawn_blocking;

/// Keeps a [`UsageTable`] on the disk, if the node has a place for it.
#[derive(Debug)]
pub struct UsageFile {
    table: Arc<UsageTable>,
    folder: Arc<NodeFolder>,
    file: OnceLock<StateFile<SavedUsage>>,
    /// Held from a look at the table until the file has it, so that an earlier table cannot replace a later one.
    updating: Mutex<()>,
    /// The clients that the file certainly does not have.
    erased: Mutex<Tombstones>,
}

/// The content of the file. Each of its days is valid.
#[derive(Debug)]
pub(super) struct SavedUsage(Fields);

#[derive(Debug, Deserialize, Serialize)]
struct Fields {
    #[serde(flatten)]
    usage: NodeUsage,
    /// The other nodes that serve models, with the last day on which each was in the mesh.
    #[serde(default)]
    last_days: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Tombstones::is_empty")]
    deleted: Tombstones,
}

impl State for SavedUsage {
    fn parse(text: &str) -> Result<Self, String> {
        let fields = Fields::parse(text)?;
        let mut days = fields.usage.rows.iter().map(|row| &row.day);
        match days.find(|day| day.parse::<Date>().is_err()) {
            Some(day) => Err(format!("{day:?} is no day")),
            None => Ok(Self(fields)),
        }
    }

    fn to_text(&self) -> String {
        self.0.to_text()
    }
}

impl UsageFile {
    /// Adds the usage in the file of this node to `table`. It blocks.
    pub fn open(table: Arc<UsageTable>, folder: Arc<NodeFolder>) -> Arc<Self> {
        let file = Self {
            table,
            folder,
            file: OnceLock::new(),
            updating: Mutex::default(),
            erased: Mutex::default(),
        };
        file.try_to_open();
        Arc::new(file)
    }

    /// Two nodes with one name would both report the rows in their folder. So a file there waits for the lock of the folder.
    fn try_to_open(&self) -> Option<&StateFile<SavedUsage>> {
        let path = self.folder.usage_file()?;
        if self.file.get().is_none() && path.parent() == self.folder.path() {
            self.folder.lock().ok()?;
        }
        Some(self.file.get_or_init(|| {
            let (file, stored) = self.folder.deletable_file::<SavedUsage>(path, "usage");
            if let Some(saved) = stored.ok() {
                self.erased.lock().clone_from(&saved.0.deleted);
                self.table.restore(saved);
            }
            file
        }))
    }

    /// Has the file follow the table. Returns the clients that it then lacks, and `None` if there is no file.
    async fn update(self: &Arc<Self>) -> Option<(&StateFile<SavedUsage>, Tombstones)> {
        let own = Arc::clone(self);
        // A full table has several megabytes.
        let deleted = spawn_blocking(move || {
            let _updating = own.updating.lock();
            let (file, saved) = (own.try_to_open()?, own.table.saved());
            file.set(&saved);
            Some(saved.0.deleted)
        });
        let deleted = deleted.await.ok()??;
        Some((self.file.get()?, deleted))
    }

    /// Replaces the file if the usage has changed. This may take as long as the disk needs.
    pub async fn save(self: &Arc<Self>) {
        if let Some((file, _)) = self.update().await {
            // The problems of the folder have the error.
            drop(file.flush().await);
        }
    }

    /// Removes the rows of deleted clients from the file, also on a full disk.
    ///
    /// # Errors
    /// If the file may still have them.
    pub async fn save_deletions(self: &Arc<Self>) -> Result<(), String> {
        let deleted = self.table.deleted();
        if *self.erased.lock() == deleted {
            return Ok(());
        }
        if let Some((file, deleted)) = self.update().await {
            file.flush_deletion().await?;
            *self.erased.lock() = deleted;
        }
        Ok(())
    }
}

impl UsageTable {
    /// The answered requests, for the file.
    pub(super) fn saved(&self) -> SavedUsage {
        let (mut usage, last_days, deleted) = {
            let rows = self.rows.lock();
            let usage = rows.list(rows.months.in_order(), rows.days.in_order());
            (usage, rows.last_days.save(), rows.deleted.clone())
        };
        usage.rows.retain(UsageRow::has_use);
        for row in &mut usage.rows {
            (row.running, row.queued) = (0, 0);
        }
        SavedUsage(Fields {
            usage,
            last_days,
            deleted,
        })
    }

    /// Puts what an earlier process has counted before what this one has.
    pub(super) fn restore(&self, SavedUsage(mut saved): SavedUsage) {
        let rows = &mut *self.rows.lock();
        let since = Timestamp::from_millisecond((saved.usage.since * 1_000.0) as i64);
        rows.since = rows.since.min(since.unwrap_or(rows.since));
        rows.last_days = LastDays::load(saved.last_days);
        let deleted_since = saved.deleted.merge(mem::take(&mut rows.deleted));
        rows.deleted = saved.deleted;

        let (mut days, mut months) = (Periods::default(), Periods::default());
        for row in saved.usage.rows {
            let Ok(day) = row.day.parse() else { continue };
            let key: Key = (day, row.client.as_str().into(), row.model.into());
            if !deleted_since.is_empty() && deleted_since.deletes_requests_of(&key.1) {
                continue;
            }
            let periods = if row.month { &mut months } else { &mut days };
            let time = Duration::try_from_secs_f64(row.server_seconds);
            periods.row(key).add(&Row {
                requests: row.requests,
                prompt_tokens: row.prompt_tokens,
                completion_tokens: row.completion_tokens,
                time: time.unwrap_or_default(),
                ..Row::default()
            });
        }
        rows.days.prepend(days);
        rows.months.prepend(months);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::tests::ask;
    use astromesh_core::config::settings::{Environment, Flags, Settings};
    use astromesh_core::deletion::tombstones::DataId;
    use tempfile::TempDir;

    fn start(home: &TempDir) -> Arc<UsageFile> {
        let environment = Environment::empty().with_own_file(home.path().join("runtime.yaml"));
        let settings = Settings::load(&Flags::default(), &environment).expect("a profile");
        let folder = NodeFolder::open(&settings).expect("it is the only node");
        UsageFile::open(Arc::default(), Arc::new(folder))
    }

    async fn stop(node: &Arc<UsageFile>) {
        node.save().await;
        node.folder.close();
    }

    fn requests(node: &UsageFile) -> Vec<String> {
        let rows = node.table.read(1).rows.into_iter();
        rows.map(|row| format!("{} {}", row.client, row.requests))
            .collect()
    }

    fn tombstone(client: &str) -> Tombstones {
        Tombstones::default().next(DataId::of_client(&client.into()))
    }

    #[tokio::test]
    async fn a_file_keeps_what_was_counted() {
        let home = TempDir::new().expect("a folder");
        let before = start(&home);
        ask(&before.table, "ana", "m", 7);
        let _waits = before.table.begin("bob".into(), "m");
        stop(&before).await;

        let after = start(&home);
        ask(&after.table, "ana", "m", 5);
        let used = after.table.read(1);
        assert_eq!(used.since, before.table.read(1).since);
        assert_eq!(requests(&after), ["ana 2"]);
        let row = &used.rows[0];
        assert_eq!((row.prompt_tokens, row.completion_tokens), (12, 2));
    }

    #[tokio::test]
    async fn what_a_client_has_used_is_deleted_once() {
        let home = TempDir::new().expect("a folder");
        let (before, ana) = (start(&home), tombstone("ana"));
        for client in ["ana", "ana", "ben"] {
            ask(&before.table, client, "m", 1);
        }
        assert_eq!(before.table.delete(ana.clone()), 2);
        ask(&before.table, "ana", "m", 1);
        stop(&before).await;
        // A node that was off hears of it again from each other one.
        let after = start(&home);
        assert_eq!(after.table.delete(ana.clone()), 0);
        assert_eq!(after.table.deleted(), ana);
        assert_eq!(requests(&after), ["ana 1", "ben 1"]);
    }

    #[tokio::test]
    async fn a_node_takes_the_file_over_from_its_predecessor() {
        let home = TempDir::new().expect("a folder");
        let (old, new) = (start(&home), start(&home));
        for (node, client) in [(&old, "ana"), (&old, "ben"), (&new, "ben")] {
            ask(&node.table, client, "m", 1);
        }
        stop(&old).await;
        new.table.delete(tombstone("ana"));
        assert_eq!(new.save_deletions().await, Ok(()));
        assert_eq!(requests(&new), ["ben 2"]);
        new.folder.close();
        assert_eq!(requests(&start(&home)), ["ben 2"]);
    }
}
