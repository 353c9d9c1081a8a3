//! The event loop around [`maia::jobs`]: it describes this node to the state machine, and carries out its outputs.

use crate::head::wall;
use crate::nodes::NodeCall;
use crate::{Batches, RunRequest};
use astromesh_core::settings::Service;
use astromesh_models::ECHO;
use astromesh_router::Phase;
use maia::jobs::{Input, ListId, Output, Storage};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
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

impl Batches {
    /// Keeps and runs lists, until it is dropped. `run` answers one line.
    pub async fn work(self: Arc<Self>, run: RunRequest) {
        let Some((mut inputs, results)) = self.receivers.lock().take() else {
            return;
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&self).write_results(results));
        tasks.spawn(Arc::clone(&self).erase_regularly());
        loop {
            let deadline = self.jobs.lock().deadline();
            let input = tokio::select! {
                Some(input) = inputs.recv() => input,
                () = sleep(deadline.since(self.now())) => Input::Tick { wall: wall() },
            };
            if matches!(input, Input::Tick { .. } | Input::List(..)) {
                for input in [
                    Input::Members(self.nodes.replica_ids()),
                    Input::Storage(self.storage()),
                    Input::Places(self.places()),
                ] {
                    self.process(input, &run, &mut tasks).await;
                }
            }
            self.process(input, &run, &mut tasks).await;
            while tasks.try_join_next().is_some() {}
        }
    }

    /// Finishes the requests in flight of a node that is draining, and waits until two other machines have all its batches and results, or as
    /// many as there are. Takes at most `limit`. The node accepts replicas again when it is running again.
    pub async fn hand_over(&self, limit: Duration) {
        let start = Instant::now();
        self.is_leaving.store(true, Ordering::Relaxed);
        // The other machines copy while the last requests run.
        self.tell(Input::Tick { wall: wall() });
        let finish_requests = async {
            let mut busy_at = start;
            while !self.jobs.lock().is_idle() && busy_at.elapsed() < QUIET {
                sleep(POLL_INTERVAL).await;
                if self.nodes.router.loads.total() > 0 {
                    busy_at = Instant::now();
                }
            }
        };
        drop(timeout(limit - LAST_RESULTS.min(limit / 5), finish_requests).await);
        self.tell(Input::Abandon);
        let handed_over = async {
            while !self.jobs.lock().is_handed_over() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let left = limit.saturating_sub(start.elapsed());
        if timeout(left, handed_over).await.is_err() {
            log::warn!(
                "the other machines could not copy all batches in time: raise spec.limits.stop_timeout, or see their logs"
            );
        }
        let unreplicated = self.jobs.lock().unreplicated().count();
        if unreplicated > 0 && self.nodes.router.mesh.is_some() {
            log::info!(
                "batches and files that no other machine has: {unreplicated}; they are lost if the folder of this node is"
            );
        }
    }

    async fn process(self: &Arc<Self>, input: Input, run: &RunRequest, tasks: &mut JoinSet<()>) {
        let outputs = self.jobs.lock().handle(self.now(), input);
        self.changed.notify_waiters();
        for output in outputs {
            let own = Arc::clone(self);
            match output {
                Output::Attempts(list, attempts) => {
                    // With a full disk, the requests run all the same, and only other machines count their crash.
                    drop(spawn_blocking(move || own.store.write_attempts(list, &attempts)).await);
                }
                Output::Run(list, line) => {
                    if let Some(stopped) = self.stopped(list) {
                        tasks.spawn(own.run_line(list, line, Arc::clone(run), stopped));
                    }
                }
                Output::Fail(list, line, crashes) => {
                    tasks.spawn(own.fail_poison_request(list, line, crashes));
                }
                Output::Stop(list) => self.stop(list),
                Output::CopyList(list, terms, from) => {
                    tasks.spawn(own.copy_list(list, terms, from));
                }
                Output::CopyResults(list, lines, from) => {
                    tasks.spawn(own.copy_results(list, lines, from));
                }
                Output::End(list, terms, end) => {
                    tasks.spawn(async move {
                        own.end(list, Some(terms), end).await;
                        let has_gained = false;
                        own.tell(Input::Copied { list, has_gained });
                    });
                }
                // The batch may be copied again, so its files must be gone first.
                Output::Remove(list) => drop(spawn_blocking(move || own.remove(list)).await),
                Output::Send(to, message) => {
                    let from = self.me();
                    tasks.spawn(async move {
                        own.nodes.call(to, &NodeCall::Tell { from, message }).await;
                    });
                }
            }
        }
    }

    fn storage(&self) -> Storage {
        if self.nodes.router.lifecycle.phase() == Phase::Running {
            self.is_leaving.store(false, Ordering::Relaxed);
        }
        if self.is_leaving.load(Ordering::Relaxed) {
            Storage::Leaving
        } else if self.has_disk_fault()
            || self.now() < *self.full_until.lock()
            || self.reserve(0).is_err()
        {
            Storage::Full
        } else {
            Storage::Available
        }
    }

    fn has_disk_fault(&self) -> bool {
        self.is_full.load(Ordering::Relaxed) || self.is_broken.load(Ordering::Relaxed)
    }

    /// How many lines this node may run at once. Some of them wait on the node, so that servers never do. Requests of people do not wait for
    /// these: see `fair_order` in the router.
    fn places(&self) -> usize {
        let is_running = self.nodes.router.lifecycle.phase() == Phase::Running;
        let has_clients = self.nodes.router.settings.services.contains(&Service::Api);
        if !is_running || !has_clients || self.has_disk_fault() || self.is_over_disk_limit() {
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

    /// Becomes true when a request of this batch that starts now must stop.
    fn stopped(&self, id: ListId) -> Option<watch::Receiver<bool>> {
        Some(self.lists.lock().get(&id)?.stopped.subscribe())
    }

    fn stop(&self, id: ListId) {
        if let Some(list) = self.lists.lock().get_mut(&id) {
            std::mem::take(&mut list.stopped).send_replace(true);
        }
    }

    fn remove(&self, id: ListId) {
        let _writing = self.writing.lock();
        self.lists.lock().remove(&id);
        // What stays is removed after the next start.
        drop(self.store.remove(id));
    }
}
