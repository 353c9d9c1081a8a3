//! Members whose program does not run: it computes, is frozen, or reads its events too slowly.

use http_body_util::{BodyExt, Full};
use hyper::Request;
use maia::tokio::{Mesh, identity};
use maia::{Command, Config, Event, Handle, Instant, Url};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A member that offers a service with its own name, and its listener, which nobody serves yet.
async fn start(name: &str, seed: Option<&Url>) -> (Mesh, TcpListener) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    let config = Config {
        seeds: seed.cloned().into_iter().collect(),
        gossip_interval: Duration::from_millis(100),
        failure_timeout: Duration::from_secs(2),
        dead_timeout: Duration::from_secs(3),
        ..Config::default()
    };
    let mut me = identity(name, address).expect("a valid name");
    me.services.push(name.parse().expect("a label"));
    let mesh = Mesh::join(config, me).await.expect("valid settings");
    (mesh, listener)
}

/// When `node` received the last heartbeat of the other member.
fn last_heartbeat(node: &Handle) -> Option<Instant> {
    let view = node.view();
    let other = view.members.iter().find(|member| !member.is_local);
    other.map(|member| member.heard)
}

/// Blocks the thread for longer than the 5 s after which another member takes a job over. Returns whether each of the two `nodes` has
/// received a heartbeat that late, before the thread is free again.
#[expect(clippy::disallowed_methods, reason = "the job occupies its thread")]
fn occupy_thread(nodes: &[Handle]) -> bool {
    const BUSY: Duration = Duration::from_secs(7);
    const PAUSE: Duration = Duration::from_millis(10);
    let before: Vec<_> = nodes.iter().map(last_heartbeat).collect();
    let is_late = |(node, before): (&Handle, &Option<Instant>)| {
        let times = last_heartbeat(node).zip(*before);
        times.is_some_and(|(last, before)| last.since(before) >= BUSY)
    };
    std::thread::sleep(BUSY);
    (0..TIMEOUT.as_millis() / PAUSE.as_millis()).any(|_| {
        std::thread::sleep(PAUSE);
        nodes.iter().zip(&before).all(is_late)
    })
}

/// Both members share the only thread of the test, as tasks do in a container with one processor.
///
/// The job itself looks for heartbeats. What the test sees afterwards depends on the order in which the blocked tasks continue: a protocol
/// that was blocked, too, may publish a new view and finish the job before the other member takes it over.
#[tokio::test]
async fn a_job_that_occupies_the_only_thread_runs_once_and_its_member_stays_alive() {
    let folder = std::env::temp_dir().join(format!("maia-busy-{}", std::process::id()));
    let (mut meshes, mut seed) = (Vec::new(), None);
    for name in ["ana", "bob"] {
        let (mesh, listener) = start(name, seed.as_ref()).await;
        seed = Some(mesh.me().url().clone());
        tokio::spawn(mesh.serve(listener));
        meshes.push(mesh);
    }
    let runs = Arc::new(AtomicUsize::new(0));
    let has_heartbeats = Arc::new(AtomicBool::new(false));
    let mut queues = Vec::new();
    for mesh in &meshes {
        let nodes: Vec<_> = meshes.iter().map(|mesh| mesh.node().clone()).collect();
        let (runs, has_heartbeats) = (Arc::clone(&runs), Arc::clone(&has_heartbeats));
        let folder = folder.join(mesh.me().name().as_str());
        let jobs = mesh.jobs("reports", folder, move |job| {
            runs.fetch_add(1, Ordering::Relaxed);
            has_heartbeats.store(occupy_thread(&nodes), Ordering::Relaxed);
            async { job }
        });
        queues.push(jobs.await.expect("a folder"));
    }
    let has_jobs = |member: &&maia::Member| member.metadata().get("jobs:reports").is_some();
    let sees_both = |mesh: &Mesh| mesh.members().iter().filter(has_jobs).count() == 2;
    eventually("they know each other", || meshes.iter().all(sees_both)).await;
    let id = queues[0].add("report").await.expect("it is stored");
    eventually("the task runs", || runs.load(Ordering::Relaxed) > 0).await;
    assert!(
        has_heartbeats.load(Ordering::Relaxed),
        "no heartbeats arrive while the job occupies the thread"
    );
    let result = timeout(TIMEOUT, queues[0].result(&id)).await;
    assert_eq!(result.expect("in time").expect("it is done"), b"report");
    assert_eq!(runs.load(Ordering::Relaxed), 1);
    assert_eq!(meshes[0].members().len(), 2);
    std::fs::remove_dir_all(folder).expect("a folder");
}

/// Passes the connections of the protocol on to `inner`. A request for `/half` gets the beginning of a response, and any other one
/// nothing. No connection is closed.
async fn serve_and_freeze(public: TcpListener, inner: SocketAddr) {
    while let Ok((stream, _)) = public.accept().await {
        tokio::spawn(async move {
            let mut stream = BufReader::new(stream);
            let request = stream.fill_buf().await?;
            if request.starts_with(b"POST /v1/mesh/") {
                let mut inner = TcpStream::connect(inner).await?;
                return tokio::io::copy_bidirectional(&mut stream, &mut inner).await;
            }
            if request.starts_with(b"GET /half") {
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\nhalf")
                    .await?;
            }
            std::future::pending().await
        });
    }
}

#[tokio::test]
async fn requests_to_a_frozen_member_end_when_it_is_dead() {
    let (ana, listener) = start("ana", None).await;
    tokio::spawn(ana.serve(listener));
    let (bob, public) = start("bob", Some(ana.me().url())).await;
    let inner = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .expect("a free port");
    tokio::spawn(serve_and_freeze(
        public,
        inner.local_addr().expect("an address"),
    ));
    tokio::spawn(bob.serve(inner));
    eventually("there are two members", || ana.members().len() == 2).await;
    let get = async |path| {
        let member = ana.choose_service("bob").next().await.expect("bob");
        let request = Request::get(path).body(Full::default());
        ana.send(member, request.expect("a valid path")).await
    };
    let half = get("/half").await.expect("it begins");
    let requests = async { tokio::join!(get("/silent"), half.into_body().collect()) };
    let mut requests = std::pin::pin!(requests);
    let while_alive = timeout(Duration::from_millis(500), &mut requests).await;
    assert!(while_alive.is_err(), "a member may take its time");

    drop(bob);
    let (silent, half) = timeout(TIMEOUT, requests).await.expect("both end");
    let error = silent.expect_err("no response");
    assert_eq!(error.kind(), maia::tokio::SendErrorKind::MemberEnded);
    let error = error.to_string();
    assert!(
        error.starts_with("no response from bob") && error.contains("is dead"),
        "{error}"
    );
    assert!(half.is_err(), "half a body is no body");
}

#[tokio::test]
async fn a_reader_that_lags_is_told_and_goes_on_with_new_events() {
    let (mesh, _listener) = start("ana", None).await;
    let mut events = mesh.events();
    // Each of these commands is rejected with an event.
    let forget = |id: &str| {
        mesh.node()
            .tell(Command::Forget(id.parse().expect("an id")));
    };
    (0..2_000).for_each(|_| forget("old"));
    mesh.node().tell(Command::Drain);
    eventually("it is drained", || mesh.me().is_draining()).await;
    let lagged = events.recv().await.expect("it runs");
    assert!(lagged.expect_err("it has missed events").missed() >= 2_000);
    forget("new");
    loop {
        let event = events.recv().await.expect("it runs").expect("it keeps up");
        if let Event::CommandRejected(reason) = event {
            assert!(reason.to_string().contains("new"), "{reason}");
            break;
        }
    }
}
