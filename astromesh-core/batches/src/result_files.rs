//! The output file and the error file of a batch. Clients delete each of them separately, and both may expire before the batch does.
//!
//! The deletion of a file is recorded as a tombstone, with an id that is derived from the batch's id. The replicas exchange it like any
//! other deletion, also through nodes of earlier releases. Each replica then erases the texts of these results, and keeps their counts.

use crate::Batches;
use crate::head::{Kind, now};
use crate::store::ResultIndex;
use maia::jobs::{End, ListId, Terms};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How often the node looks for files to erase.
const ERASE_INTERVAL: Duration = Duration::from_secs(5);

/// The time of day may be wrong after a start. Until it has run for so long, a node only hides the files that have expired.
const CLOCK_IS_SET: Duration = Duration::from_secs(60 * 60);

/// The output file or the error file of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResultFile {
    pub(crate) batch: ListId,
    pub(crate) are_failures: bool,
}

/// When a file was made, and when it expires, in unix seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetime {
    pub(crate) created: u64,
    pub(crate) expires: u64,
}

impl ResultFile {
    /// The list that records its deletion.
    fn tombstone(self) -> ListId {
        ListId(self.batch.0 ^ if self.are_failures { 2 } else { 1 })
    }
}

impl Batches {
    /// Whether a batch gets no further results.
    pub(crate) fn has_ended(&self, batch: ListId) -> bool {
        let jobs = self.jobs.lock();
        jobs.open_lines(batch) == 0 || jobs.get(batch).is_some_and(|list| list.end.is_some())
    }

    /// `None` if the file or its batch is deleted, or the file has expired. While the batch runs, the file has the results so far.
    pub(crate) fn lifetime(&self, file: ResultFile) -> Option<Lifetime> {
        let (has_ended, end) = (
            self.has_ended(file.batch),
            self.jobs.lock().get(file.batch)?.end,
        );
        let lists = self.lists.lock();
        let list = lists.get(&file.batch)?;
        let Kind::Batch { output_seconds, .. } = list.head.kind else {
            return None;
        };
        let created = list.ended_at();
        let own_end = output_seconds.filter(|_| has_ended);
        let own_end = own_end.map(|seconds| created.saturating_add(seconds));
        let is_gone = end == Some(End::Deleted)
            || lists.contains_key(&file.tombstone())
            || own_end.is_some_and(|end| end < now());
        let expires = own_end.unwrap_or(u64::MAX).min(list.head.ends());
        (!is_gone).then_some(Lifetime { created, expires })
    }

    /// Deletes a file on all replicas. The batch and its other file stay.
    pub(crate) async fn delete_results(self: &Arc<Self>, file: ResultFile) {
        if let Some(head) = self.head(file.batch) {
            let terms = Terms {
                lines: 0,
                ..head.terms.clone()
            };
            self.end(file.tombstone(), Some(terms), End::Deleted).await;
            self.erase_results().await;
        }
    }

    /// Erases files that have expired or that were deleted at another node, until it is dropped.
    pub(crate) async fn erase_regularly(self: Arc<Self>) {
        loop {
            sleep(ERASE_INTERVAL).await;
            self.erase_results().await;
        }
    }

    async fn erase_results(self: &Arc<Self>) {
        let own = Arc::clone(self);
        let erased = spawn_blocking(move || {
            for file in own.files_to_erase() {
                if let Err(error) = own.erase(file) {
                    log::warn!("cannot erase the deleted results of a batch: {error}");
                }
            }
        });
        drop(erased.await);
    }

    fn files_to_erase(&self) -> Vec<ResultFile> {
        let trusts_clock = self.started.elapsed() >= CLOCK_IS_SET;
        let mut files = Vec::new();
        let lists = self.lists.lock();
        for (&batch, list) in lists.iter() {
            let may_expire = matches!(
                list.head.kind,
                Kind::Batch {
                    output_seconds: Some(_),
                    ..
                }
            );
            for are_failures in [false, true] {
                let file = ResultFile {
                    batch,
                    are_failures,
                };
                let may_be_gone =
                    may_expire && trusts_clock || lists.contains_key(&file.tombstone());
                if may_be_gone && list.index.has_texts(are_failures) {
                    files.push(file);
                }
            }
        }
        drop(lists);
        files.retain(|file| self.lifetime(*file).is_none());
        files
    }

    fn erase(&self, file: ResultFile) -> io::Result<()> {
        let _writing = self.writing.lock();
        let index: ResultIndex = match self
            .store
            .copy_results_without(file.batch, file.are_failures)
        {
            // The whole batch has been deleted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            index => index?,
        };
        // Readers open the file under this lock, so their places match it.
        if let Some(list) = self.lists.lock().get_mut(&file.batch) {
            self.store.replace_results(file.batch)?;
            list.index = index;
        }
        Ok(())
    }
}
