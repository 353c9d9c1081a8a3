//! What the [store](maia::store) needs of this node: its conditions, its files and its calls. Also the handover of a node that leaves.

use crate::head::wall;
use crate::nodes::NodeCall;
use crate::result_log::StoredResult;
use crate::run_line::NeedsOtherMachine;
use crate::{Batches, RunRequest};
use astromesh_core::config::settings::Service;
use astromesh_mesh::Phase;
use astromesh_models::ECHO;
use maia::UnixTime;
use maia::jobs::{Attempts, End, KeeperId, ListId, Message, ResultId, Terms};
use maia::store::{Backend, Conditions};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How many lines a server gets at once if nobody knows how many it can run.
const FEW: usize = 4;

/// The most lines that this node runs at once.
const MAX_PLACES: usize = 512;

/// If no request was in flight for so long, the requests of batches only wait for a retry. A node that leaves does not wait for them.
const QUIET: Duration = Duration::from_millis(250);

/// The most time that a node which leaves reserves for handing over its last results.
const LAST_RESULTS: Duration = Duration::from_secs(5);

/// How often it checks whether it may go on.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often it counts the batches without a copy, for which it looks at each batch.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// The lists of a node, and the way to run their requests.
struct Worker {
    batches: Arc<Batches>,
    run: RunRequest,
}

impl Batches {
    /// Keeps and runs lists, until it is dropped. `run` answers one line.
    pub async fn work(self: Arc<Self>, run: RunRequest) {
        let Some(outputs) = self.outputs.lock().take() else {
            return;
        };
        self.open_when_possible().await;
        let batches = Arc::clone(&self);
        let outputs = outputs.process(Arc::clone(&self.store), Arc::new(Worker { batches, run }));
        tokio::join!(outputs, self.erase_regularly());
    }

    /// Finishes the requests in flight of a node that is draining, and waits until two other machines have all its batches and results, or as
    /// many as there are. Takes at most `limit`. The node accepts replicas again when it is running again.
    pub async fn hand_over(&self, limit: Duration) {
        let start = Instant::now();
        // The other machines copy while the last requests run.
        self.store.begin_leaving(&self.conditions());
        if self.check_open().is_err() {
            return;
        }
        let finish_requests = async {
            let mut busy_at = start;
            while !self.store.jobs().is_idle() && busy_at.elapsed() < QUIET {
                sleep(POLL_INTERVAL).await;
                if self.context.loads.total() > 0 {
                    busy_at = Instant::now();
                }
            }
        };
        drop(timeout(limit - LAST_RESULTS.min(limit / 5), finish_requests).await);
        let left = limit.saturating_sub(start.elapsed());
        if !self.store.hand_over(left).await {
            log::warn!(
                "the other machines could not copy all batches in time: raise spec.limits.stop_timeout, or see their logs"
            );
        }
    }

    /// Waits until a member that stays has each batch, but not beyond `deadline`, and logs what remains only here.
    /// [`hand_over`](Self::hand_over) gives a member up after some seconds of silence, although it may only be slow.
    pub async fn wait_for_last_copies(&self, deadline: Instant) {
        let members = self.nodes.living_members(self.me());
        while members.iter().any(|id| self.nodes.is_staying(id)) {
            let left_behind = self.store.jobs().count_left_behind();
            if left_behind == 0 {
                return;
            }
            if Instant::now() >= deadline {
                log::warn!(
                    "batches and files that no other machine has confirmed in time: {left_behind}; they remain in the folder of this node: keep it, or raise spec.limits.stop_timeout to wait longer"
                );
                return;
            }
            sleep(COUNT_INTERVAL).await;
        }
        let unreplicated = self.store.jobs().unreplicated().len();
        if unreplicated > 0 {
            log::info!(
                "batches and files that no other machine has: {unreplicated}; they are lost if the folder of this node is"
            );
        }
    }

    /// Refuses new lists and deletions, and waits at most for `limit` until those that have begun have their replicas. Call this after
    /// [`hand_over`](Self::hand_over), just before the node leaves: the other nodes then no longer answer it.
    pub async fn close(&self, limit: Duration) {
        self.store.close(limit).await;
    }

    /// How this node and its mesh are now.
    pub(crate) fn conditions(&self) -> Conditions {
        let phase = self.context.lifecycle.phase();
        if phase == Phase::Running {
            self.store.reopen();
        }
        let mesh = self.nodes.conditions(self.me());
        Conditions {
            has_left: mesh.has_left || phase == Phase::Left,
            is_full: self.reserve(0).is_err(),
            places: self.places(),
            ..mesh
        }
    }

    /// How many lines this node may run at once. Some of them wait on the node, so that servers never do. Requests of people do not wait for
    /// these: see `ConcurrencyLimit` in `maia`.
    fn places(&self) -> usize {
        let is_running = self.context.lifecycle.phase() == Phase::Running;
        let has_clients = self.context.settings.services.contains(&Service::Api);
        if !is_running || !has_clients || self.is_over_disk_limit() {
            return 0;
        }
        let (own, others) = (
            self.models.providers_here().servers(),
            self.nodes.router.inventory.others(),
        );
        let others = others.lists().flat_map(|(_, node, _)| &node.models);
        let places = others
            .chain(&own)
            // Each node has it, and it would only lengthen the queue at the real servers.
            .filter(|server| server.name != ECHO)
            .map(|server| server.parallel.unwrap_or(FEW));
        let places = places.fold(0, usize::saturating_add);
        places.saturating_add(places / 2).clamp(1, MAX_PLACES)
    }
}

impl Backend for Worker {
    type Result = StoredResult;

    fn conditions(&self) -> Conditions {
        self.batches.conditions()
    }

    fn wall(&self) -> UnixTime {
        wall()
    }

    fn report(&self, what: &str, error: &io::Error) {
        // That is no fault of the disk.
        if !error
            .get_ref()
            .is_some_and(|cause| cause.is::<NeedsOtherMachine>())
        {
            self.batches.report(what, error);
        }
    }

    async fn run(self: Arc<Self>, id: ListId, line: u32) -> io::Result<StoredResult> {
        self.batches.run_line(id, line, &self.run).await
    }

    async fn fail(
        self: Arc<Self>,
        id: ListId,
        line: u32,
        crashes: usize,
    ) -> io::Result<StoredResult> {
        self.batches.fail_poison_request(id, line, crashes).await
    }

    async fn copy_list(
        self: Arc<Self>,
        id: ListId,
        terms: Terms,
        from: KeeperId,
    ) -> io::Result<()> {
        self.batches.copy_list(id, &terms, from).await
    }

    async fn fetch_results(
        self: Arc<Self>,
        id: ListId,
        lines: Vec<u32>,
        from: KeeperId,
    ) -> Vec<StoredResult> {
        self.batches.fetch_results(id, lines, from).await
    }

    async fn send(self: Arc<Self>, to: KeeperId, message: Message) {
        let from = self.batches.me();
        let call = NodeCall::Tell { from, message };
        self.batches.nodes.call(to, &call).await;
    }

    fn write_results(
        &self,
        id: ListId,
        results: &[StoredResult],
    ) -> io::Result<Vec<(u32, ResultId)>> {
        let Batches {
            catalog,
            folder,
            write_errors,
            ..
        } = &*self.batches;
        let length = (catalog.lock().get(id))
            .and_then(|list| (!list.is_deleted).then_some(list.index.length));
        let Some(length) = length else {
            write_errors.lock().remove(&id);
            return Ok(Vec::new());
        };
        let lengths = folder
            .add_results(id, length, results)
            .inspect_err(|error| {
                write_errors.lock().insert(id, error.to_string());
            })?;
        write_errors.lock().remove(&id);
        catalog.lock().update(id, |list| {
            for (result, length) in results.iter().zip(lengths) {
                list.index.add(result, length);
            }
            if list.index.is_complete(list.head.terms.lines) {
                list.starts = Vec::new();
            }
        });
        self.batches.watch_for_erasure(id);
        Ok(results.iter().map(|it| (it.line, it.id)).collect())
    }

    fn write_attempts(&self, id: ListId, attempts: &Attempts) -> io::Result<()> {
        self.batches.folder.write_attempts(id, attempts)
    }

    fn end(&self, id: ListId, terms: &Terms, end: End) -> io::Result<()> {
        self.batches.end_list(id, terms, end)
    }

    fn remove(&self, id: ListId) -> io::Result<()> {
        self.batches.catalog.lock().remove(id);
        self.batches.folder.remove(id)
    }
}
