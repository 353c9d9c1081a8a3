//! Writes results, many at a time.

use crate::Batches;
use crate::store::StoredResult;
use maia::jobs::{Input, ListId};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How long a full disk is left alone.
const PAUSE: Duration = Duration::from_secs(1);

/// The most results that are written at once.
const MOST: usize = 1_000;

/// Results that are not on the disk yet.
#[derive(Debug)]
pub(crate) struct NewResults {
    pub(crate) list: ListId,
    pub(crate) results: Vec<StoredResult>,
    /// Whether another machine had them.
    pub(crate) are_copied: bool,
}

impl Batches {
    /// Writes what comes. A result that has no room stays in memory, and this machine leaves its requests to the others.
    pub(crate) async fn write_results(self: Arc<Self>, mut new: UnboundedReceiver<NewResults>) {
        let mut waiting = Vec::new();
        while new.recv_many(&mut waiting, MOST).await > 0 {
            let mut by_list = BTreeMap::<ListId, Vec<StoredResult>>::new();
            let mut copied = Vec::new();
            for new in waiting.drain(..) {
                by_list.entry(new.list).or_default().extend(new.results);
                copied.extend(new.are_copied.then_some(new.list));
            }
            for (list, results) in by_list {
                self.write_until_stored(list, results.into()).await;
            }
            for list in copied {
                let has_gained = true;
                self.tell(Input::Copied { list, has_gained });
            }
        }
    }

    async fn write_until_stored(self: &Arc<Self>, list: ListId, results: Arc<[StoredResult]>) {
        loop {
            let (own, new) = (Arc::clone(self), Arc::clone(&results));
            let written = spawn_blocking(move || own.write(list, &new)).await;
            let was_full = self.is_full.load(Ordering::Relaxed);
            match written {
                Ok(Err(error)) => {
                    if !was_full {
                        log::warn!(
                            "no batch runs on this machine, because it cannot store results: {error}"
                        );
                    }
                    self.is_full.store(true, Ordering::Relaxed);
                    self.tell(Input::Abandon);
                    sleep(PAUSE).await;
                }
                _ => {
                    self.is_full.store(false, Ordering::Relaxed);
                    let ids = results.iter().map(|result| (result.line, result.id));
                    return self.tell(Input::Results(list, ids.collect()));
                }
            }
        }
    }

    fn write(&self, id: ListId, results: &[StoredResult]) -> io::Result<()> {
        let _writing = self.writing.lock();
        let length = self.lists.lock().get(&id).map(|list| list.index.length);
        // It may be removed meanwhile.
        let Some(length) = length else {
            return Ok(());
        };
        let lengths = self.store.add_results(id, length, results)?;
        if let Some(list) = self.lists.lock().get_mut(&id) {
            for (result, length) in results.iter().zip(lengths) {
                list.index.add(result, length);
            }
        }
        Ok(())
    }
}
