//! [`Mesh::jobs`], its builder, and [`Mesh::try_leave`].

use super::calls::{announcement, check_room};
use super::folder::Folder;
use super::left_behind::LeftBehind;
use super::{Jobs, Keeper, RunJob, draw};
use crate::jobs::{KeeperId, RunId};
use crate::runtimes::tokio::{Mesh, SystemClock, protocol_thread};
use crate::store::{Disk, Store, blocking};
use crate::values::clock::Clock;
use crate::values::id::Label;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::runtime::Handle as Runtime;
use tokio::sync::OnceCell;

/// Starts a job queue with options: see [`Mesh::jobs_builder`].
#[derive(Debug)]
#[must_use = "the queue starts with `run`"]
pub struct JobsBuilder<'a> {
    mesh: &'a Mesh,
    name: &'a str,
    folder: PathBuf,
    limit: Option<usize>,
    disk: Disk,
}

impl Mesh {
    /// Runs jobs that outlive the member that took them. Call this on several members, with the same `name` and the same `job`. Each of
    /// them can then add jobs and ask for their results. A new job goes to a member that runs few.
    ///
    /// **Each job runs at least once**, and can run more than once: what it does must be right also if it is done twice. This queue is for
    /// services without a database. A service that has Postgres or Redis should keep its queue there, where a job and the service's
    /// data can change in one transaction.
    ///
    /// `job` does one job: it gets what was given to [`Jobs::add`], and returns the result. All jobs of a member run at once:
    /// [`Mesh::jobs_builder`] sets a limit. If it panics, the job has failed. Jobs run on the caller's runtime.
    /// A job that computes for long does not make its member seem dead, but it delays your other tasks unless it uses `spawn_blocking`.
    ///
    /// `folder` is for this member and this `name` alone. It is created if it is missing. It must outlive the process only if all members
    /// can stop at the same time.
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    /// # let me = maia::tokio::identity("billing", listener.local_addr()?)?;
    /// # let mesh = maia::tokio::Mesh::join(maia::Config::default(), me).await?;
    /// # tokio::spawn(mesh.serve(listener));
    /// # let folder = std::env::temp_dir().join(format!("reports-{}", std::process::id()));
    /// let reports = mesh.jobs("reports", &folder, |customer| async move {
    ///     format!("the report of {}", String::from_utf8_lossy(&customer))
    /// });
    /// let reports = reports.await?;
    /// let id = reports.add("customer 7").await?;
    /// // Later, on any member:
    /// assert_eq!(reports.result(&id).await?, b"the report of customer 7");
    /// # std::fs::remove_dir_all(folder)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// | what happens | the job |
    /// | --- | --- |
    /// | its member dies, or is silent for 5 s | begins anew on another one |
    /// | it ends its process, for example because it takes too much memory | fails with that reason after at most three crashes, or rarely more if several such jobs run at once |
    /// | its member leaves | is dropped there, and begins anew on another one at once |
    /// | its member is drained | goes on there. The member starts no further job, and still stores copies |
    /// | all members are replaced one by one, with empty folders | moves to the new ones, and so does its result |
    /// | all members are off | goes on when one that has it is back |
    /// | the network is cut | may run on both sides. Then the same one of the two results stays everywhere |
    /// | a day is over | is removed with its result, also if it has not run |
    ///
    /// Three members have a copy of a job and its result, or all members of a smaller mesh. [`Mesh::leave`] waits up to 20 s until two
    /// other members have them. If a member dies, the next one gets a copy after five minutes, or at once if only one would be left. So a
    /// job is lost only if all its copies are lost before another member has copied it. Each member has room for 200,000 jobs, of
    /// which 10,000 may be without a result.
    ///
    /// The other members count the crashes of a job, so the limit needs no supervisor. Jobs that only ran beside a poison job do not fail:
    /// after one crash they start again one after the other, up to 5 s apart, after two crashes alone, and only a job that crashed alone can
    /// fail. The last member of a mesh does not run a job that was running at the crashes of two others. That job fails if it crashed
    /// alone, and otherwise waits for a second member. Each exit without [`Mesh::leave`] counts as a crash, so repeated `kill -9` during
    /// one long job can fail it too.
    ///
    /// Members find each other by the pair `jobs:NAME` in their [`Metadata`](crate::Metadata). It takes 21 bytes and those of `name`.
    ///
    /// # Errors
    /// If `name` is not a valid [`Label`], if this member has called this with the same name before, if its metadata is full, or if the
    /// folder cannot be used.
    pub async fn jobs<J, F, R>(
        &self,
        name: &str,
        folder: impl AsRef<Path>,
        job: J,
    ) -> io::Result<Jobs>
    where
        J: Fn(Vec<u8>) -> F + Send + Sync + 'static,
        F: Future<Output = R> + Send + 'static,
        R: Into<Vec<u8>>,
    {
        self.jobs_builder(name, folder).run(job).await
    }

    /// As [`Mesh::jobs`], with a limit on the jobs that this member runs at once.
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    /// # let me = maia::tokio::identity("billing", listener.local_addr()?)?;
    /// # let mesh = maia::tokio::Mesh::join(maia::Config::default(), me).await?;
    /// # let folder = std::env::temp_dir().join(format!("limited-{}", std::process::id()));
    /// let reports = mesh.jobs_builder("reports", &folder).concurrency_limit(8);
    /// let reports = reports.run(async |customer| customer).await?;
    /// # std::fs::remove_dir_all(folder)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn jobs_builder<'a>(&'a self, name: &'a str, folder: impl AsRef<Path>) -> JobsBuilder<'a> {
        JobsBuilder {
            mesh: self,
            name,
            folder: folder.as_ref().to_owned(),
            limit: None,
            disk: Disk::default(),
        }
    }

    /// Leaves the mesh as [`Mesh::leave`] does, and says whether all [jobs](Self::jobs) were handed over.
    ///
    /// # Errors
    /// If no member that stays has confirmed some jobs or results: there is none, or they could not copy them in 20 s. This member has
    /// left all the same. The jobs are still in its folder, and go on when a member starts with that folder.
    pub async fn try_leave(&self) -> io::Result<()> {
        self.leave().await;
        let left_behind = self.0.jobs.hand_over().await;
        LeftBehind::check(left_behind.jobs)
    }
}

impl JobsBuilder<'_> {
    /// Runs at most `limit` jobs at once on this member. With 0, it stores jobs and runs none. Defaults to no limit.
    ///
    /// The other jobs wait, the oldest first, and go to whichever member has a free place. That includes members that join later, if they
    /// have a limit too. A job that waits for the result of another one keeps its place.
    pub fn concurrency_limit(mut self, limit: usize) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Replaces the disk, for tests.
    #[doc(hidden)]
    pub fn disk(mut self, disk: Disk) -> Self {
        self.disk = disk;
        self
    }

    /// Starts the queue. `job` does one job, as in [`Mesh::jobs`].
    ///
    /// # Errors
    /// As [`Mesh::jobs`].
    pub async fn run<J, F, R>(self, job: J) -> io::Result<Jobs>
    where
        J: Fn(Vec<u8>) -> F + Send + Sync + 'static,
        F: Future<Output = R> + Send + 'static,
        R: Into<Vec<u8>>,
    {
        self.start(Box::new(move |input| {
            let output = job(input);
            Box::pin(async move { output.await.into() })
        }))
        .await
    }

    async fn start(self, job: Box<RunJob>) -> io::Result<Jobs> {
        let (mesh, path, disk) = (&self.mesh.0, self.folder, self.disk);
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
        // Members also find each other by it, in their metadata.
        let name = Label::new(&format!("jobs:{}", self.name)).map_err(invalid)?;
        // Opening the folder would stop a queue that has this name and folder already.
        let reservation = mesh.jobs.reserve(&name)?;
        let (run, new_keeper) = (RunId(draw()), KeeperId(draw()));
        let record_bytes = mesh.config.limits.record_bytes;
        check_room(&mesh.node, &announcement(&name, new_keeper), record_bytes)?;
        let clock = SystemClock::start();
        let opened = blocking(move || {
            let (folder, me) = Folder::open(disk, path, run, new_keeper)?;
            let stored = folder.read_all()?;
            let (store, outputs) = Store::new(me, run, clock.wall());
            let (mut jobs, mut all_attempts) = (store.jobs(), Vec::new());
            for (id, state, attempts) in stored {
                jobs.restore(store.now(), id, state, true);
                all_attempts.extend(attempts.map(|attempts| (id, attempts)));
            }
            jobs.recover(all_attempts);
            drop(jobs);
            Ok((reservation, folder, store, outputs))
        });
        let (reservation, folder, store, outputs) = opened.await?;
        if self.limit.is_some() {
            store.jobs().limit_concurrency();
        }
        let keeper = Arc::new(Keeper {
            name,
            run,
            node: mesh.node.clone(),
            transport: mesh.transport.clone(),
            clock,
            folder,
            store: Arc::clone(&store),
            job,
            limit: self.limit,
            program: Runtime::current(),
            record_bytes,
            next_runners: Mutex::default(),
            disk_error: Mutex::default(),
            left_behind: OnceCell::new(),
        });
        reservation.fill(Arc::clone(&keeper));
        let (own, mut has_left) = (Arc::clone(&keeper), mesh.has_left.subscribe());
        let running = protocol_thread::runtime().spawn(async move {
            tokio::select! {
                () = outputs.process(store, Arc::clone(&own)) => {}
                () = own.watch_identity() => {}
                // The mesh was dropped.
                _ = has_left.wait_for(|_| false) => {}
            }
        });
        let node = mesh.node.clone();
        protocol_thread::runtime().spawn(async move {
            // After a panic of the store, this member would keep its jobs and never run them.
            if running.await.is_err() {
                node.shutdown();
            }
        });
        Ok(Jobs(keeper))
    }
}
