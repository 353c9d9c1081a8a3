//! Carries out the outputs of the state machine, and decides what each error of the disk means for this machine:
//!
//! | what fails | what happens |
//! | --- | --- |
//! | storing a replica | The machine counts as full for 30 s, so the next one gets the replica. |
//! | reading a request | It is tried again, and after 3 s left to the other replicas for a while. |
//! | storing results | They wait in memory. The other replicas run all requests until the disk has taken them. |
//! | storing attempts | The requests run all the same, and only other machines count their crash. |
//! | ending or removing an object | The next round repeats an end, and the next start a removal. |

use super::{Backend, Store, lock};
use crate::jobs::{Input, KeeperId, ListId, Message, Output, UNREADABLE_PAUSE};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{sleep, sleep_until};

/// How long a machine accepts no replicas after it could not store one.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(30);

/// The time between two attempts at an operation of the disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a request is read again before it is left to others.
const READ_RETRIES: usize = 3;

/// The most results that are written at once.
const MAX_GROUP: usize = 1_000;

/// The outputs of a store's state machine. The store has stopped when this is dropped.
#[derive(Debug)]
pub struct Outputs(
    pub(super) mpsc::UnboundedReceiver<Output>,
    pub(super) mpsc::UnboundedReceiver<(KeeperId, Message)>,
);

/// Results that are not on the disk yet.
struct NewResults<R> {
    list: ListId,
    results: Vec<R>,
    /// Whether another machine had them.
    are_copied: bool,
}

struct EventLoop<B: Backend> {
    store: Arc<Store>,
    backend: Arc<B>,
    results: mpsc::UnboundedSender<NewResults<B::Result>>,
    tasks: JoinSet<Option<(ListId, u32)>>,
    /// The tasks that run requests. Each returns its key when it ends.
    running: BTreeMap<(ListId, u32), AbortHandle>,
}

impl Outputs {
    /// Replicates the objects of `store` and runs their requests, until this future is dropped.
    ///
    /// # Panics
    /// If one of its tasks does. Otherwise a request would stay claimed, and never run.
    pub async fn process<B: Backend>(mut self, store: Arc<Store>, backend: Arc<B>) {
        let (results, new_results) = mpsc::unbounded_channel();
        let writer = write_results(Arc::clone(&store), Arc::clone(&backend), new_results);
        let sender = send_messages(Arc::clone(&backend), self.1);
        let rounds = tick(Arc::clone(&store), Arc::clone(&backend));
        let mut event_loop = EventLoop {
            store,
            backend,
            results,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
        };
        let outputs = async {
            loop {
                tokio::select! {
                    Some(output) = self.0.recv() => event_loop.carry_out(output).await,
                    Some(ended) = event_loop.tasks.join_next_with_id() => {
                        if let Some((task, Some(request))) = resume_panic(ended) {
                            event_loop.forget(request, task);
                        }
                    }
                }
            }
        };
        tokio::join!(outputs, writer, sender, rounds);
    }
}

async fn send_messages<B: Backend>(
    backend: Arc<B>,
    mut messages: mpsc::UnboundedReceiver<(KeeperId, Message)>,
) {
    let mut calls = JoinSet::new();
    loop {
        tokio::select! {
            Some((to, message)) = messages.recv() => {
                calls.spawn(Arc::clone(&backend).send(to, message));
            }
            Some(ended) = calls.join_next() => {
                resume_panic(ended);
            }
            else => return,
        }
    }
}

/// The result of a task, or `None` if it was aborted. Its panic goes on in the caller.
fn resume_panic<T>(ended: Result<T, JoinError>) -> Option<T> {
    match ended {
        Ok(result) => Some(result),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => None,
    }
}

/// Gives the state machine its rounds.
async fn tick<B: Backend>(store: Arc<Store>, backend: Arc<B>) {
    let mut changed = store.changed.subscribe();
    loop {
        let deadline = store.jobs().deadline();
        if store.now() < deadline {
            tokio::select! {
                () = sleep_until(store.start + deadline.since_start()) => {}
                // An input may bring the deadline forward.
                _ = changed.changed() => continue,
            }
        }
        store.observe(&backend.conditions());
        let wall = backend.wall();
        store.tell(Input::Tick { wall });
        tokio::task::yield_now().await;
    }
}

impl<B: Backend> EventLoop<B> {
    async fn carry_out(&mut self, output: Output) {
        let (store, backend) = (Arc::clone(&self.store), Arc::clone(&self.backend));
        match output {
            Output::Attempts(id, attempts) => {
                let written = store.write(id, move || backend.write_attempts(id, &attempts));
                self.report("store which requests run", written.await);
            }
            Output::Run(id, line) => self.start(id, line, None),
            Output::Fail(id, line, crashes) => self.start(id, line, Some(crashes)),
            Output::Stop(id) => {
                let requests = self.running.range((id, 0)..=(id, u32::MAX));
                for request in requests.map(|(request, _)| *request).collect::<Vec<_>>() {
                    self.running.remove(&request).inspect(AbortHandle::abort);
                }
            }
            Output::CopyList(list, terms, from) => self.spawn(async move {
                let copied = Arc::clone(&backend).copy_list(list, terms, from).await;
                let error = copied.as_ref().err();
                if let Some(error) = error.filter(|it| it.kind() != io::ErrorKind::NotConnected) {
                    backend.report("store a copy", error);
                    lock(&store.faults).full_until = store.now() + FULL_DISK_PAUSE;
                    store.observe(&backend.conditions());
                }
                let has_gained = copied.is_ok();
                store.tell(Input::Copied { list, has_gained });
            }),
            Output::CopyResults(list, lines, from) => {
                let new_results = self.results.clone();
                self.spawn(async move {
                    let results = backend.fetch_results(list, lines, from).await;
                    if results.is_empty() {
                        let has_gained = false;
                        return store.tell(Input::Copied { list, has_gained });
                    }
                    drop(new_results.send(NewResults {
                        list,
                        results,
                        are_copied: true,
                    }));
                });
            }
            Output::End(list, terms, end) => self.spawn(async move {
                let ending = Arc::clone(&backend);
                let ended = store.write(list, move || ending.end(list, &terms, end));
                if let Err(error) = ended.await {
                    backend.report("store a cancellation or a deletion", &error);
                }
                let has_gained = false;
                store.tell(Input::Copied { list, has_gained });
            }),
            // The object may be copied again, so its files must be gone first.
            Output::Remove(id) => {
                let removed = store.write(id, move || backend.remove(id));
                self.report("remove old files", removed.await);
            }
            Output::Send(to, message) => self.spawn(backend.send(to, message)),
        }
    }

    fn report(&self, what: &str, done: io::Result<()>) {
        if let Err(error) = done {
            self.backend.report(what, &error);
        }
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(async {
            task.await;
            None
        });
    }

    /// Runs a request, or fails it if it has this number of `crashes`.
    fn start(&mut self, list: ListId, line: u32, crashes: Option<usize>) {
        let (store, backend) = (Arc::clone(&self.store), Arc::clone(&self.backend));
        let new_results = self.results.clone();
        let task = self.tasks.spawn(async move {
            if let Some(result) = run(&store, &backend, list, line, crashes).await {
                drop(new_results.send(NewResults {
                    list,
                    results: vec![result],
                    are_copied: false,
                }));
            }
            Some((list, line))
        });
        self.running.insert((list, line), task);
    }

    /// Forgets a task that has ended, unless its request runs again.
    fn forget(&mut self, request: (ListId, u32), task: tokio::task::Id) {
        if self.running.get(&request).is_some_and(|it| it.id() == task) {
            self.running.remove(&request);
        }
    }
}

/// `None` if the request cannot be read, or is no longer this machine's to run.
async fn run<B: Backend>(
    store: &Store,
    backend: &Arc<B>,
    id: ListId,
    line: u32,
    crashes: Option<usize>,
) -> Option<B::Result> {
    let mut retries = 0;
    loop {
        let result = match crashes {
            Some(crashes) => Arc::clone(backend).fail(id, line, crashes).await,
            None => Arc::clone(backend).run(id, line).await,
        };
        let error = match result {
            Ok(result) => return Some(result),
            Err(error) => error,
        };
        if !store.jobs().is_claimed(id, line) {
            return None;
        }
        if retries == READ_RETRIES {
            backend.report("read a request", &error);
            // The others run an object only while this machine runs none.
            if store.jobs().has_other_replica(id) {
                lock(&store.faults).paused_until = store.now() + UNREADABLE_PAUSE;
                store.observe(&backend.conditions());
            }
            store.tell(Input::Unreadable(id));
            return None;
        }
        retries += 1;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes the results that come, many with one sync.
async fn write_results<B: Backend>(
    store: Arc<Store>,
    backend: Arc<B>,
    mut new: mpsc::UnboundedReceiver<NewResults<B::Result>>,
) {
    let mut waiting = Vec::new();
    while new.recv_many(&mut waiting, MAX_GROUP).await > 0 {
        let mut groups = BTreeMap::<ListId, (Vec<B::Result>, bool)>::new();
        for new in waiting.drain(..) {
            let (results, are_copied) = groups.entry(new.list).or_default();
            results.extend(new.results);
            *are_copied |= new.are_copied;
        }
        let mut writes = JoinSet::new();
        for (list, (results, are_copied)) in groups {
            let (store, backend) = (Arc::clone(&store), Arc::clone(&backend));
            writes.spawn(async move {
                write_until_stored(&store, &backend, list, results.into()).await;
                if are_copied {
                    let has_gained = true;
                    store.tell(Input::Copied { list, has_gained });
                }
            });
        }
        while let Some(ended) = writes.join_next().await {
            resume_panic(ended);
        }
        lock(&store.faults).has_unwritten_results = false;
    }
}

async fn write_until_stored<B: Backend>(
    store: &Arc<Store>,
    backend: &Arc<B>,
    id: ListId,
    results: Arc<[B::Result]>,
) {
    loop {
        let (own, writer, new) = (Arc::clone(store), Arc::clone(backend), Arc::clone(&results));
        let written = store.write(id, move || {
            let ids = writer.write_results(id, &new)?;
            own.tell(Input::Results(id, ids));
            Ok(())
        });
        let Err(error) = written.await else {
            return;
        };
        if !std::mem::replace(&mut lock(&store.faults).has_unwritten_results, true) {
            backend.report("store results, so it starts no requests", &error);
            store.observe(&backend.conditions());
        }
        // Without another replica, the requests in flight would only have to begin again.
        if store.jobs().has_other_replica(id) {
            store.tell(Input::Abandon);
        }
        sleep(RETRY_INTERVAL).await;
    }
}
