//! Jobs that outlive the member that took them.
//!
//! Each job is a list with one line in a [`Store`]. This module has the files (`folder`), the calls between members (`calls`), and runs
//! the jobs (`backend`).

mod backend;
mod calls;
mod folder;
mod identity;
mod left_behind;
mod names;
mod placement;
mod start;

pub(super) use calls::PATH;
pub(super) use left_behind::LeftBehind;
pub(super) use names::JobsByName;
pub use start::JobsBuilder;

use super::{HttpTransport, SystemClock};
use crate::jobs::{
    Input, KeeperId, ListId, MAX_OBJECTS, MAX_UNFINISHED, Refusal, ResultId, RunId, Terms,
};
use crate::runtimes::driver::Handle;
use crate::store::{Backend, Store};
use crate::values::id::Label;
use crate::values::rng::Rng;
use crate::values::time::UnixTime;
use folder::Folder;
use std::fmt;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle as Runtime;
use tokio::sync::OnceCell;

/// How long a job and its result are kept.
const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The longest job, and the longest result.
const MAX_BYTES: usize = 4 * 1_024 * 1_024;

/// How long a member that leaves waits until others have its jobs. Kubernetes gives a pod 30 s to stop.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// How much of that time it waits for the calls of [`Jobs::add`] that have begun. After 5 s, a silent member no longer counts.
const LAST_ADDS: Duration = Duration::from_secs(7);

/// How long a new job waits for a copy on another member.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

type RunJob = dyn Fn(Vec<u8>) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send>> + Send + Sync;

/// Jobs that outlive the member that took them: see [`Mesh::jobs`](super::Mesh::jobs). Clones are cheap and share the jobs.
#[derive(Clone, Debug)]
pub struct Jobs(Arc<Keeper>);

/// What this member needs to keep and run the jobs with one name.
struct Keeper {
    name: Label,
    run: RunId,
    node: Handle,
    transport: HttpTransport,
    clock: SystemClock,
    folder: Folder,
    store: Arc<Store>,
    job: Box<RunJob>,
    /// The most jobs that run at once.
    limit: Option<usize>,
    /// The runtime of the program, on which jobs run. All else runs on the protocol thread.
    program: Runtime,
    record_bytes: usize,
    /// The members that will run the jobs which are being stored, once for each job.
    next_runners: Mutex<Vec<KeeperId>>,
    /// The last error of the disk for which no caller waited.
    disk_error: Mutex<Option<io::Error>>,
    /// How many jobs this member could not hand over, once it has tried.
    left_behind: OnceCell<LeftBehind>,
}

impl Jobs {
    /// Adds a job, and returns its id when another member has it, too. Any member can ask for the [`result`](Self::result) with the id.
    ///
    /// One copy is enough only if no other member could store a second one: there is none, or all are dead, full or leaving. If you drop
    /// this future, the job either runs or leaves no trace.
    ///
    /// # Errors
    /// | kind | cause |
    /// | --- | --- |
    /// | `InvalidInput` | The job is longer than 4 MiB, or the metadata of this member has no room for the pair by which others find its jobs. |
    /// | `NotConnected` | This member has begun to leave. Add the job at another one. |
    /// | `TimedOut` | The other members do not answer, or none has stored the job in 30 s. In rare cases it runs nevertheless. |
    /// | `QuotaExceeded` | This member has 10,000 jobs without a result, or 200,000 in all. |
    /// | others | The disk has failed, or this member has stopped. |
    pub async fn add(&self, job: impl Into<Vec<u8>>) -> io::Result<String> {
        let (keeper, job) = (&self.0, job.into());
        if job.len() > MAX_BYTES {
            let reason = format!(
                "expected a job of at most {MAX_BYTES} bytes, found {}",
                job.len()
            );
            return Err(io::Error::new(ErrorKind::InvalidInput, reason));
        }
        let _ticket = keeper.store.admit(&keeper.conditions()).map_err(refused)?;
        keeper.announce()?;
        let id = ListId(u128::from(draw()) << 64 | u128::from(draw()));
        let ends = keeper.wall().unix_millis() + KEPT_FOR.as_millis() as u64;
        let placement = keeper.place_job();
        let terms = Terms {
            lines: 1,
            ends: UnixTime::from_unix_millis(ends),
            keepers: placement.keepers.clone(),
        };
        keeper.store_job(id, terms, job, Input::Submit).await?;
        drop(placement);
        let confirmed = keeper.store.confirm(id, COPY_TIMEOUT).await;
        confirmed.map_err(refused)?;
        Ok(format!("{:032x}", id.0))
    }

    /// Waits until a job is done, and returns its result, also if another member was given the job. It can be asked for again.
    ///
    /// # Errors
    /// | kind | cause |
    /// | --- | --- |
    /// | `NotFound` | No member has the job: it was added more than a day ago, or `id` is wrong. |
    /// | `NotConnected` | This member has left before the job was done, or members that may have the job do not answer. Ask again, at another member if this one has left. |
    /// | `Other` | The job has panicked or keeps ending its process, or this member has stopped. |
    pub async fn result(&self, id: &str) -> io::Result<Vec<u8>> {
        let unknown = || {
            let reason = format!("no member has the job {id:?}");
            io::Error::new(ErrorKind::NotFound, reason)
        };
        let list = u128::from_str_radix(id, 16).ok().filter(|_| id.len() == 32);
        let list = ListId(list.ok_or_else(unknown)?);
        loop {
            match self.0.find_result(list).await? {
                Found::Done(result, output) if result.is_failure => {
                    let reason = String::from_utf8_lossy(&output).into_owned();
                    return Err(io::Error::other(reason));
                }
                Found::Done(_, output) => return Ok(output),
                Found::NotYet => {}
                Found::Nothing => return Err(unknown()),
            }
        }
    }

    /// Takes the last error of this member's disk for which no call was waiting, such as a result that could not be written. The member
    /// tries again by itself, and other members do the jobs meanwhile. Call this regularly for your log or your health check.
    pub fn take_disk_error(&self) -> Option<io::Error> {
        let error = self.0.disk_error.lock();
        error.unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// What is known of a job.
enum Found {
    Nothing,
    NotYet,
    Done(ResultId, Vec<u8>),
}

fn refused(refusal: Refusal) -> io::Error {
    let (kind, reason) = match refusal {
        Refusal::TooManyObjects => (
            ErrorKind::QuotaExceeded,
            format!(
                "this member stores {MAX_OBJECTS} jobs, which is the limit: each stays for a day"
            ),
        ),
        Refusal::TooManyUnfinished => (
            ErrorKind::QuotaExceeded,
            format!(
                "this member has {MAX_UNFINISHED} jobs without a result, which is the limit: add the job later"
            ),
        ),
        Refusal::Leaving => (
            ErrorKind::NotConnected,
            "this member leaves the mesh: ask another one".to_owned(),
        ),
        Refusal::NoReplica | Refusal::Expired => (
            ErrorKind::TimedOut,
            "no other member has stored the job in time: add it again".to_owned(),
        ),
        Refusal::Stopped => (
            ErrorKind::Other,
            "this member has stopped, or another process uses the folder of its jobs".to_owned(),
        ),
    };
    io::Error::new(kind, reason)
}

#[expect(
    clippy::disallowed_methods,
    reason = "ids are drawn outside of the state machine"
)]
fn draw() -> u64 {
    Rng::random().draw()
}

impl Keeper {
    fn me(&self) -> KeeperId {
        self.store.jobs().me()
    }

    /// Refuses new jobs, stops those of this member, so that others start them at once, and waits until others have all jobs and results.
    /// Returns how many jobs no member that stays has.
    async fn hand_over(self: Arc<Self>) -> LeftBehind {
        let hand_over = async || {
            let start = self.store.now();
            self.store.close(LAST_ADDS).await;
            self.store.begin_leaving(&self.conditions());
            let left = HANDOVER_TIMEOUT.saturating_sub(self.store.now().since(start));
            self.store.hand_over(left).await;
            let jobs = self.store.jobs();
            LeftBehind {
                jobs: jobs.count_left_behind(),
                at_risk: jobs.count_at_risk(),
            }
        };
        *self.left_behind.get_or_init(hand_over).await
    }

    fn is_drained(&self) -> bool {
        self.node.view().me().is_some_and(|me| me.is_draining())
    }

    /// Stores a job, and gives the state machine the `input` for it.
    async fn store_job(
        self: &Arc<Self>,
        id: ListId,
        terms: Terms,
        job: Vec<u8>,
        input: fn(ListId, Terms) -> Input,
    ) -> io::Result<()> {
        let own = Arc::clone(self);
        let stored = self.store.write(id, move || {
            if own.store.jobs().get(id).is_none() {
                own.folder.store_job(id, &terms, &job)?;
                own.store.observe(&own.conditions());
                own.store.tell(input(id, terms));
            }
            Ok(())
        });
        stored.await
    }
}

impl fmt::Debug for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut keeper = f.debug_struct("Keeper");
        keeper.field("name", &self.name).finish_non_exhaustive()
    }
}
