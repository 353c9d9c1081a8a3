//! The store below the jobs of this library and the batches of the daemon. It is the one driver of the state machine [`crate::jobs`].
//!
//! | file | what it does |
//! | --- | --- |
//! | this one | accepts an object or refuses it, keeps the state machine equal to the disk, and hands everything over |
//! | `absences` | whether an object that no member has may be on dead machines |
//! | `disk` | the atomic write, and the guard for staged files |
//! | `backend` | what differs between jobs and batches: the names of the files, the calls to other machines, and running a request |
//! | `event_loop` | carries out the outputs of the state machine, and reacts to a disk that fails |
//!
//! Each change of the disk and its [`Input`] happen in one blocking task, so a caller's future can be dropped at any await.

mod absences;
mod backend;
mod disk;
mod event_loop;

pub use backend::{Backend, Conditions};
pub use disk::{Disk, Operation, StagedFile, if_exists};
pub use event_loop::Outputs;

use crate::jobs::{
    Admission, End, Freshness, Input, Jobs, KeeperId, ListId, Message, Output, Refusal, RunId,
    Storage,
};
use crate::values::time::{Instant, UnixTime};
use absences::Absences;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How many objects can be written at once.
const WRITE_LOCKS: usize = 64;

/// How long a client waits until the other replicas have answered. After 5 s of silence, a machine no longer counts.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(7);

/// The objects of one machine: batches, files and jobs, which the state machine calls lists.
#[derive(Debug)]
pub struct Store {
    start: tokio::time::Instant,
    jobs: Mutex<Jobs>,
    outputs: mpsc::UnboundedSender<Output>,
    /// Messages do not queue behind the other outputs: a slow disk must not make this machine seem dead.
    messages: mpsc::UnboundedSender<(KeeperId, Message)>,
    /// Is notified after each input, and so at least each second.
    changed: watch::Sender<()>,
    write_locks: [Mutex<()>; WRITE_LOCKS],
    faults: Mutex<Faults>,
    absences: Mutex<Absences>,
    is_leaving: AtomicBool,
    intake: watch::Sender<Intake>,
}

/// What has gone wrong with the disk lately.
#[derive(Debug, Default)]
struct Faults {
    /// Until when this machine accepts no replicas, because it could not store one.
    full_until: Instant,
    /// Until when it leaves the requests to other machines, because it could not read one.
    paused_until: Instant,
    /// Whether results wait in memory, because they could not be written.
    has_unwritten_results: bool,
}

/// The clients that wait for the answer to a change.
#[derive(Debug, Default)]
struct Intake {
    tickets: usize,
    is_closed: bool,
}

/// The permission to add or end one object for a client. [`Store::close`] waits until it is dropped.
#[derive(Debug)]
pub struct Ticket(Arc<Store>);

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.intake.send_modify(|intake| intake.tickets -= 1);
    }
}

impl Store {
    /// An empty store of the machine `me` and its process `run`. Restore what is on the disk into [`jobs`](Self::jobs), and then pass the
    /// outputs to [`Outputs::process`].
    pub fn new(me: KeeperId, run: RunId, wall: UnixTime) -> (Arc<Self>, Outputs) {
        let (outputs, new_outputs) = mpsc::unbounded_channel();
        let (messages, new_messages) = mpsc::unbounded_channel();
        let store = Self {
            jobs: Mutex::new(Jobs::new(me, run, Instant::START, wall)),
            start: tokio::time::Instant::now(),
            outputs,
            messages,
            changed: watch::Sender::new(()),
            write_locks: std::array::from_fn(|_| Mutex::new(())),
            faults: Mutex::default(),
            absences: Mutex::default(),
            is_leaving: AtomicBool::new(false),
            intake: watch::Sender::default(),
        };
        (Arc::new(store), Outputs(new_outputs, new_messages))
    }

    /// The state machine. Do not hold it across an await, and give it inputs only through [`tell`](Self::tell).
    pub fn jobs(&self) -> MutexGuard<'_, Jobs> {
        lock(&self.jobs)
    }

    /// The time since the store was made.
    pub fn now(&self) -> Instant {
        Instant::after_start(self.start.elapsed())
    }

    /// Gives the state machine an input. Its state has changed when this returns, and the event loop carries out the outputs in order.
    pub fn tell(&self, input: Input) {
        self.apply(self.jobs(), [input]);
    }

    fn apply(&self, mut jobs: MutexGuard<'_, Jobs>, inputs: impl IntoIterator<Item = Input>) {
        for input in inputs {
            for output in jobs.handle(self.now(), input) {
                // After the end of the event loop, nothing is run or sent.
                match output {
                    Output::Send(to, message) => drop(self.messages.send((to, message))),
                    output => drop(self.outputs.send(output)),
                }
            }
        }
        drop(jobs);
        self.changed.send_replace(());
    }

    /// Tells the state machine how this machine and its mesh are now.
    pub fn observe(&self, conditions: &Conditions) {
        // Under this lock, no thread can undo the beginning of a handover with what it has read before.
        let (jobs, now) = (self.jobs(), self.now());
        lock(&self.absences).observe(now, conditions);
        let (is_full, is_paused) = {
            let faults = lock(&self.faults);
            (
                faults.has_unwritten_results || now < faults.full_until,
                faults.has_unwritten_results || now < faults.paused_until,
            )
        };
        let is_leaving = conditions.has_left || self.is_leaving();
        let storage = if is_leaving {
            Storage::Leaving
        } else if is_full || conditions.is_full {
            Storage::Full
        } else {
            Storage::Available
        };
        let places = if is_leaving || is_paused {
            0
        } else {
            conditions.places
        };
        let (members, storage) = (
            Input::Members(conditions.members.clone()),
            Input::Storage(storage),
        );
        // A machine without places must not claim what the other inputs make its turn, and one with places needs them first.
        if places == 0 {
            self.apply(jobs, [Input::Places(0), members, storage]);
        } else {
            self.apply(jobs, [members, storage, Input::Places(places)]);
        }
    }

    /// Whether machines that this one cannot ask may have all replicas of an object. An unknown id is then no proof that there is none.
    pub fn may_miss_objects(&self, conditions: &Conditions) -> bool {
        let mut absences = lock(&self.absences);
        absences.observe(self.now(), conditions);
        conditions.has_suspects
            || conditions.is_joining
            || conditions.has_left
            || absences.hide_objects()
    }

    /// What another machine is told that asks for an object which this one lacks. It may have started later, and know fewer machines, so
    /// this is [`io::ErrorKind::NotFound`] only if no absent machine may have the object.
    pub fn lack_of_object(&self, conditions: &Conditions) -> io::ErrorKind {
        match self.may_miss_objects(conditions) {
            true => io::ErrorKind::NotConnected,
            false => io::ErrorKind::NotFound,
        }
    }

    /// The one check before a client's object is stored. Write the object with [`Input::Submit`], and then call
    /// [`confirm`](Self::confirm).
    pub fn admit(self: &Arc<Self>, conditions: &Conditions) -> Result<Ticket, Refusal> {
        let ticket = self.admit_end(conditions)?;
        self.jobs().check_admission(conditions.has_suspects)?;
        Ok(ticket)
    }

    /// The check before a client cancels or deletes an object, which needs no room. Call [`confirm_end`](Self::confirm_end) afterwards.
    pub fn admit_end(self: &Arc<Self>, conditions: &Conditions) -> Result<Ticket, Refusal> {
        if self.has_stopped() {
            return Err(Refusal::Stopped);
        }
        let is_open = !conditions.has_left
            && self.intake.send_if_modified(|intake| {
                intake.tickets += usize::from(!intake.is_closed);
                !intake.is_closed
            });
        let ticket = is_open.then(|| Ticket(Arc::clone(self)));
        self.observe(conditions);
        ticket.ok_or(Refusal::Leaving)
    }

    /// Changes the files of one object, and of no other. `change` tells the state machine what it has done. It runs to its end even if
    /// this future is dropped, and never beside another change of that object.
    pub async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        id: ListId,
        change: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = Arc::clone(self);
        blocking(move || {
            let _writing = lock(&store.write_locks[(id.0 % WRITE_LOCKS as u128) as usize]);
            change()
        })
        .await
    }

    /// Waits until a client may rely on the object that it has submitted, but at most for `limit`.
    ///
    /// # Errors
    /// The object is then never run here, and is deleted.
    pub async fn confirm(&self, id: ListId, limit: Duration) -> Result<(), Refusal> {
        let is_decided = self.wait_until(|jobs| jobs.admission(id) != Admission::Pending);
        if timeout(limit, is_decided).await == Ok(false) {
            return Err(Refusal::Stopped);
        }
        // This changes nothing if the object has been accepted.
        self.tell(Input::Reject(id));
        match self.jobs().admission(id) {
            Admission::Accepted => Ok(()),
            Admission::Rejected(refusal) => Err(refusal),
            Admission::Pending => Err(Refusal::NoReplica),
        }
    }

    /// Waits until the other replicas have stored that a client has ended an object.
    ///
    /// # Errors
    /// If other members have the object, and none of them has stored its end. This machine keeps telling them.
    pub async fn confirm_end(&self, id: ListId, end: End) -> Result<(), Refusal> {
        let have_answered = self.wait_until(|jobs| jobs.spread_of_end(id, end).awaited == 0);
        drop(timeout(REPLICA_TIMEOUT, have_answered).await);
        let is_confirmed = self.jobs().spread_of_end(id, end).is_confirmed();
        is_confirmed.then_some(()).ok_or(Refusal::NoReplica)
    }

    /// Waits some seconds until this machine knows whether its replica of an object is current, so that a client which asks one machine
    /// after the other never sees an earlier state.
    pub async fn freshness(&self, id: ListId) -> Freshness {
        let freshness = |jobs: &Jobs| jobs.freshness(self.now(), id);
        if freshness(&self.jobs()) == Freshness::Unknown {
            self.tell(Input::Compare(id));
            let is_known = self.wait_until(|jobs| freshness(jobs) != Freshness::Unknown);
            drop(timeout(REPLICA_TIMEOUT, is_known).await);
        }
        freshness(&self.jobs())
    }

    /// Returns true when `holds` does, and false if the event loop ends first.
    pub async fn wait_until(&self, holds: impl Fn(&Jobs) -> bool) -> bool {
        let mut changed = self.changed.subscribe();
        while !holds(&self.jobs()) {
            tokio::select! {
                _ = changed.changed() => {}
                () = self.outputs.closed() => return false,
            }
        }
        true
    }

    /// Whether the event loop has ended.
    pub fn has_stopped(&self) -> bool {
        self.outputs.is_closed()
    }

    /// Whether this machine hands its objects over, or has done so.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Starts no further request, and has other machines copy all objects. Until [`close`](Self::close), a new object is still accepted
    /// if machines that stay store it.
    pub fn begin_leaving(&self, conditions: &Conditions) {
        self.is_leaving.store(true, Ordering::Relaxed);
        self.observe(conditions);
    }

    /// Stops the requests of a machine that leaves, and waits until two other machines have all its objects, or as many as there are.
    /// Returns false if that takes longer than `limit`.
    pub async fn hand_over(&self, limit: Duration) -> bool {
        self.tell(Input::Abandon);
        timeout(limit, self.wait_until(Jobs::is_handed_over)).await == Ok(true)
    }

    /// Refuses all further changes by clients, and waits for those that have begun, but at most for `limit`.
    pub async fn close(&self, limit: Duration) {
        self.intake.send_modify(|intake| intake.is_closed = true);
        let mut intake = self.intake.subscribe();
        drop(timeout(limit, intake.wait_for(|intake| intake.tickets == 0)).await);
    }

    /// Undoes [`begin_leaving`](Self::begin_leaving) and [`close`](Self::close), for a machine that is a member again.
    pub fn reopen(&self) {
        if self.is_leaving.swap(false, Ordering::Relaxed) {
            self.intake.send_modify(|intake| intake.is_closed = false);
        }
    }
}

/// Runs operations of the disk on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    operations: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(operations).await.map_err(io::Error::other)?
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
