//! What the store needs of a job queue: it runs jobs, copies them, and writes their files.

use super::calls::Call;
use super::folder::{Kind, split};
use super::{Keeper, MAX_BYTES};
use crate::jobs::{Attempts, End, Input, KeeperId, ListId, Message, ResultId, Terms};
use crate::store::{Backend, Conditions};
use crate::values::clock::Clock;
use crate::values::time::UnixTime;
use std::io::{self, ErrorKind};
use std::sync::{Arc, PoisonError};
use tokio::task::{JoinError, JoinSet};

impl Backend for Keeper {
    type Result = (ResultId, Vec<u8>);

    fn conditions(&self) -> Conditions {
        let view = self.node.view();
        let is_drained = view.me().is_some_and(|me| me.is_draining());
        Conditions {
            places: if is_drained {
                0
            } else {
                self.limit.unwrap_or(usize::MAX)
            },
            ..Conditions::of_view(&view, self.me(), |member| self.announced_id(member))
        }
    }

    fn wall(&self) -> UnixTime {
        self.clock.wall()
    }

    fn report(&self, what: &str, error: &io::Error) {
        let reason = format!("this member cannot {what}: {error}");
        let last = self.disk_error.lock();
        *last.unwrap_or_else(PoisonError::into_inner) = Some(io::Error::new(error.kind(), reason));
    }

    async fn run(self: Arc<Self>, id: ListId, _: u32) -> io::Result<Self::Result> {
        let _running = self.node.running();
        let job = split::<Terms>(&self.read_file(id, Kind::Job).await?)?
            .1
            .to_vec();
        // A task of its own can panic alone. It ends with this one.
        let (own, mut task) = (Arc::clone(&self), JoinSet::new());
        task.spawn_on(async move { (own.job)(job).await }, &self.program);
        let output = match task.join_next().await {
            Some(Ok(output)) if output.len() > MAX_BYTES => Err(format!(
                "the result has {} bytes, and {MAX_BYTES} are possible",
                output.len()
            )),
            Some(Ok(output)) => Ok(output),
            Some(Err(error)) if error.is_panic() => Err(reason(error)),
            // The runtime of the program has shut down, so this member never runs a job again.
            _ => {
                self.store.begin_leaving(&self.conditions());
                self.store.tell(Input::Abandon);
                return Err(ErrorKind::Interrupted.into());
            }
        };
        Ok(self.result_of(id, output))
    }

    async fn fail(self: Arc<Self>, id: ListId, _: u32, crashes: usize) -> io::Result<Self::Result> {
        let reason =
            format!("the job ends its process: {crashes} processes have crashed while they ran it");
        Ok(self.result_of(id, Err(reason)))
    }

    async fn copy_list(
        self: Arc<Self>,
        id: ListId,
        terms: Terms,
        from: KeeperId,
    ) -> io::Result<()> {
        let bytes = self.download(id, from, Call::Job(id)).await;
        let file = bytes.as_ref().and_then(|bytes| split::<Terms>(bytes).ok());
        let file = file.filter(|(found, _)| *found == terms);
        let (_, job) = file.ok_or(ErrorKind::NotConnected)?;
        self.store_job(id, terms, job.to_vec(), Input::List).await
    }

    async fn fetch_results(
        self: Arc<Self>,
        id: ListId,
        _: Vec<u32>,
        from: KeeperId,
    ) -> Vec<Self::Result> {
        let bytes = self.download(id, from, Call::Result(id)).await;
        let file = bytes.as_ref().and_then(|bytes| split(bytes).ok());
        Vec::from_iter(file.map(|(result, output)| (result, output.to_vec())))
    }

    async fn send(self: Arc<Self>, to: KeeperId, message: Message) {
        let from = self.me();
        drop(self.ask_keeper(to, Call::Tell { from, message }).await);
    }

    fn write_results(
        &self,
        id: ListId,
        results: &[Self::Result],
    ) -> io::Result<Vec<(u32, ResultId)>> {
        let is_stored = (self.store.jobs().get(id)).is_some_and(|job| job.end.is_none());
        let results = results.iter().filter(|_| is_stored);
        let written = results.map(|(result, output)| {
            self.folder.store_result(id, *result, output)?;
            Ok((0, *result))
        });
        written.collect()
    }

    fn write_attempts(&self, id: ListId, attempts: &Attempts) -> io::Result<()> {
        self.folder.store_attempts(id, attempts)
    }

    /// Only a job that was refused ends. Nobody has its id, so its tombstone need not outlive the process.
    fn end(&self, id: ListId, terms: &Terms, _: End) -> io::Result<()> {
        self.folder.remove(id)?;
        self.store.tell(Input::Tombstone(id, terms.clone()));
        Ok(())
    }

    fn remove(&self, id: ListId) -> io::Result<()> {
        self.folder.remove(id)
    }
}

impl Keeper {
    /// The result with the output of a job, or with the reason why it has failed.
    fn result_of(&self, id: ListId, output: Result<Vec<u8>, String>) -> (ResultId, Vec<u8>) {
        let result = self.store.jobs().result_id(id, output.is_err());
        (result, output.unwrap_or_else(String::into_bytes))
    }
}

/// With which words a job has panicked.
fn reason(error: JoinError) -> String {
    let panic = error.try_into_panic().ok();
    let text = panic.as_ref().and_then(|panic| {
        let text = panic.downcast_ref::<&str>().copied();
        text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
    });
    format!("the job has panicked: {}", text.unwrap_or("no reason"))
}
