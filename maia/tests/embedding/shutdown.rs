//! `Mesh::serve_until_signal`, with real members on loopback.

use crate::load_balancing::client::servers::{Handler, Reply, member, post, read, text};
use hyper::Request;
use hyper::body::Incoming;
use maia::Mesh;
use maia::store::{Disk, Operation};
use maia::tokio::{SendErrorKind, ServeError, Shutdown};
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use wait::{PATIENCE, eventually};

/// A member whose responses wait for the test.
struct Instance {
    mesh: Mesh,
    /// Dropping this is the signal.
    signal: Option<oneshot::Sender<()>>,
    requests: mpsc::UnboundedReceiver<()>,
    /// Closing this lets the responses go.
    gate: Arc<Semaphore>,
    serving: JoinHandle<Result<Shutdown, ServeError>>,
}

impl Instance {
    async fn start(name: &str, seed: Option<&Mesh>, response_timeout: Duration) -> Self {
        let (mesh, listener) = member(name, seed, None).await;
        let (signal, signalled) = oneshot::channel();
        let (arrived, requests) = mpsc::unbounded_channel();
        let gate = Arc::new(Semaphore::new(0));
        let closed = Arc::clone(&gate);
        let respond = move |_: Request<Incoming>| {
            arrived.send(()).expect("the test runs");
            let closed = Arc::clone(&closed);
            async move {
                drop(closed.acquire().await);
                Reply::Ok(text("done".into()))
            }
        };
        let server = mesh.serve_until_signal(listener, Handler(respond));
        let server = server.signal(async { drop(signalled.await) });
        let serving = tokio::spawn(server.response_timeout(response_timeout).into_future());
        Self {
            mesh,
            signal: Some(signal),
            requests,
            gate,
            serving,
        }
    }

    async fn stop(&mut self) -> Result<Shutdown, ServeError> {
        self.signal = None;
        self.end().await
    }

    async fn end(&mut self) -> Result<Shutdown, ServeError> {
        eventually("the server ends", || self.serving.is_finished()).await;
        (&mut self.serving).await.expect("no panic")
    }
}

struct Folder(PathBuf);

impl Folder {
    fn new(test: &str) -> Self {
        Self(std::env::temp_dir().join(format!("maia-{test}-{}", std::process::id())))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

#[tokio::test]
async fn a_member_leaves_before_it_finishes_its_last_response() {
    let ana = Instance::start("ana", None, PATIENCE).await;
    let mut bob = Instance::start("bob", Some(&ana.mesh), PATIENCE).await;
    eventually("ana knows bob", || ana.mesh.members().len() == 2).await;
    let client = ana.mesh.client("bob");
    let response = tokio::spawn(client.send(post("job")));
    bob.requests.recv().await;
    bob.signal = None;
    eventually("bob has left", || ana.mesh.members().len() == 1).await;
    let late = client.send(post("job")).await.expect_err("bob has left");
    assert_eq!(late.kind(), SendErrorKind::NoMember);
    assert!(!bob.serving.is_finished());
    bob.gate.close();
    assert_eq!(read(response.await.expect("no panic")).await, "done");
    assert!(bob.end().await.expect("no jobs").has_finished_responses);
}

#[tokio::test]
async fn a_response_that_takes_too_long_is_cut_off() {
    let mut ana = Instance::start("ana", None, Duration::ZERO).await;
    let response = tokio::spawn(ana.mesh.client("ana").send(post("job")));
    ana.requests.recv().await;
    assert!(!ana.stop().await.expect("no jobs").has_finished_responses);
    let error = response
        .await
        .expect("no panic")
        .expect_err("it is cut off");
    assert_eq!(error.kind(), SendErrorKind::NoResponse);
}

/// Reports whether its member drains, at the moment at which a job is stopped.
struct Witness(maia::Handle, mpsc::UnboundedSender<bool>);

impl Drop for Witness {
    fn drop(&mut self) {
        let view = self.0.view();
        let is_draining = view.me().is_some_and(maia::Member::is_draining);
        let _ = self.1.send(is_draining);
    }
}

#[tokio::test]
async fn a_member_drains_and_hands_its_job_over_before_it_leaves() {
    let folder = Folder::new("graceful");
    let mut ana = Instance::start("ana", None, PATIENCE).await;
    let (node, (witness, mut stopped)) = (ana.mesh.node().clone(), mpsc::unbounded_channel());
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let jobs = ana.mesh.jobs("q", folder.0.join("ana"), move |_| {
        let witness = Witness(node.clone(), witness.clone());
        begun.send(()).expect("the test runs");
        async move {
            let _witness = witness;
            pending::<&str>().await
        }
    });
    let id = jobs
        .await
        .expect("a folder")
        .add("job")
        .await
        .expect("stored");
    has_begun.recv().await;
    let bob = Instance::start("bob", Some(&ana.mesh), PATIENCE).await;
    let at_bob = bob.mesh.jobs("q", folder.0.join("bob"), async |_| "bob");
    let at_bob = at_bob.await.expect("a folder");
    let has_jobs = |it: &&maia::Member| it.metadata().get("jobs:q").is_some();
    let knows_all = |mesh: &Mesh| mesh.members().iter().filter(has_jobs).count() == 2;
    eventually("both keep jobs", || {
        knows_all(&ana.mesh) && knows_all(&bob.mesh)
    })
    .await;
    ana.stop().await.expect("bob has the job");
    assert!(
        stopped.recv().await.expect("the job is stopped"),
        "ana drains first"
    );
    assert!(ana.mesh.node().view().left);
    assert_eq!(at_bob.result(&id).await.expect("it has run"), b"bob");
}

#[tokio::test]
async fn a_job_without_a_copy_is_an_error() {
    let folder = Folder::new("graceful-alone");
    let mut ana = Instance::start("ana", None, PATIENCE).await;
    let jobs = ana.mesh.jobs("q", &folder.0, |_| pending::<&str>()).await;
    jobs.expect("a folder").add("job").await.expect("stored");
    let error = ana.stop().await.expect_err("it is alone");
    assert!(matches!(error, ServeError::Handover(_)), "{error}");
    assert!(ana.mesh.node().view().left);
}

#[tokio::test]
async fn all_members_stop_without_an_error_if_their_jobs_are_done() {
    let folder = Folder::new("graceful-all");
    let mut ana = Instance::start("ana", None, PATIENCE).await;
    let mut bob = Instance::start("bob", Some(&ana.mesh), PATIENCE).await;
    let at_ana = ana.mesh.jobs("q", folder.0.join("ana"), async |job| job);
    let at_bob = bob.mesh.jobs("q", folder.0.join("bob"), async |job| job);
    let queues = [at_ana.await, at_bob.await].map(|it| it.expect("a folder"));
    let has_jobs = |it: &&maia::Member| it.metadata().get("jobs:q").is_some();
    let knows_all = |it: &Instance| it.mesh.members().iter().filter(has_jobs).count() == 2;
    eventually("both keep jobs", || knows_all(&ana) && knows_all(&bob)).await;
    let id = queues[0].add("job").await.expect("stored");
    for jobs in &queues {
        jobs.result(&id).await.expect("it has run");
    }
    let (first, second) = tokio::join!(ana.stop(), bob.stop());
    let shutdowns = [first, second].map(|it| it.expect("no work is at risk"));
    assert!(shutdowns.iter().any(|it| !it.has_handed_over));
}

#[tokio::test]
async fn the_server_ends_when_the_program_leaves() {
    let mut ana = Instance::start("ana", None, PATIENCE).await;
    ana.mesh.leave().await;
    assert!(ana.end().await.expect("no jobs").has_finished_responses);
}

#[tokio::test]
async fn a_node_that_stops_by_itself_is_an_error() {
    let mut ana = Instance::start("ana", None, PATIENCE).await;
    ana.mesh.node().shutdown();
    assert!(matches!(ana.end().await, Err(ServeError::Stopped)));
}

/// An error that makes a task of the store panic, because the task reports it.
#[derive(Debug)]
struct Unprintable;

impl fmt::Display for Unprintable {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        panic!("a bug")
    }
}

impl std::error::Error for Unprintable {}

#[tokio::test]
async fn a_member_stops_with_an_error_after_a_panic_of_its_store() {
    let folder = Folder::new("store-panics");
    let mut ana = Instance::start("ana", None, PATIENCE).await;
    let disk = Disk::with_hook(|operation, path| {
        if operation == Operation::Read && path.extension().is_some_and(|it| it == "job") {
            return Err(io::Error::other(Unprintable));
        }
        Ok(())
    });
    let jobs = ana.mesh.jobs_builder("q", &folder.0).disk(disk);
    let jobs = jobs.run(async |job| job).await.expect("a folder");
    let id = jobs.add("job").await.expect("stored");
    assert!(matches!(ana.end().await, Err(ServeError::Stopped)));
    let errors = [jobs.result(&id).await.err(), jobs.add("next").await.err()];
    for error in errors {
        let error = error.expect("the call fails").to_string();
        assert!(error.starts_with("this member has stopped"), "{error}");
    }
}
