//! A job that one member does, over TCP connections on loopback. `election.rs` simulates partitions.

use maia::tokio::{Mesh, identity};
use maia::{Config, Event, Url};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use wait::eventually;

const TIMEOUT: Duration = wait::PATIENCE;

/// What a member says of its job: its name and the term, and whether the job runs.
type Said = (String, u64, bool);

/// Says that the job has ended.
struct Running(mpsc::UnboundedSender<Said>, String, u64);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.send((self.1.clone(), self.2, false)));
    }
}

/// A member that does not call `lead`. Its name is its id.
async fn join(name: &str, seed: Option<&Url>) -> Mesh {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    let config = Config {
        seeds: seed.cloned().into_iter().collect(),
        gossip_interval: Duration::from_millis(50),
        // A busy machine must not cause an election.
        failure_timeout: Duration::from_secs(6),
        dead_timeout: Duration::from_secs(7),
        stable_after: Duration::from_secs(60),
        ..Config::default()
    };
    let mut me = identity(name, address).expect("a valid name");
    me.id = name.parse().expect("a valid id");
    let mesh = Mesh::join(config, me).await.expect("a valid configuration");
    tokio::spawn(mesh.serve(listener));
    mesh
}

async fn start(name: &'static str, seed: Option<&Url>, said: &mpsc::UnboundedSender<Said>) -> Mesh {
    let mesh = join(name, seed).await;
    let said = said.clone();
    tokio::spawn(mesh.lead(move |term| {
        let said = said.clone();
        async move {
            drop(said.send((name.to_owned(), term, true)));
            let _running = Running(said, name.to_owned(), term);
            std::future::pending::<()>().await;
        }
    }));
    mesh
}

#[tokio::test]
async fn another_member_goes_on_with_the_job() {
    let (said, mut says) = mpsc::unbounded_channel();
    let mut next = async || {
        timeout(TIMEOUT, says.recv())
            .await
            .expect("it goes on")
            .expect("it is open")
    };
    let first = start("first", None, &said).await;
    let (leader, mut last, runs) = next().await;
    assert_eq!((leader.as_str(), runs), ("first", true));
    let url = first.me().url().clone();
    let mut others = [
        Some(start("second", Some(&url), &said).await),
        Some(start("third", Some(&url), &said).await),
    ];
    let all = || [&first].into_iter().chain(others.iter().flatten());
    let knows_all = |member: &Mesh| member.members().len() >= 3;
    eventually("all know each other", || all().all(knows_all)).await;
    first.leave().await;
    assert_eq!(
        next().await,
        ("first".to_owned(), last, false),
        "it ends first"
    );

    let (leader, term, runs) = next().await;
    assert!(runs && term > last, "{leader}: {term} after {last}");
    last = term;
    // Without a farewell, as if it had crashed.
    let place = usize::from(leader == "third");
    drop(others[place].take());
    assert_eq!(next().await, (leader.clone(), term, false));
    let (next_leader, term, runs) = next().await;
    assert!(
        runs && term > last && next_leader != leader,
        "{next_leader} {term} {runs} after {leader} {last}"
    );
}

async fn next_panic(events: &mut maia::Events) -> (String, Duration) {
    loop {
        let event = timeout(TIMEOUT, events.next()).await.expect("it panics");
        if let Event::LeaderTaskPanicked { message, pause } = event.expect("the node runs") {
            return (message, pause);
        }
    }
}

#[tokio::test]
async fn the_task_starts_again_after_a_panic() {
    let mesh = join("only", None).await;
    let (started, mut starts) = mpsc::unbounded_channel();
    let mut is_first = true;
    tokio::spawn(mesh.lead(move |term| {
        let (started, panics) = (started.clone(), std::mem::take(&mut is_first));
        async move {
            assert!(!panics, "the database has closed the connection");
            started.send(term).expect("the test waits");
        }
    }));
    let message = "the database has closed the connection".to_owned();
    let panic = next_panic(&mut mesh.events()).await;
    assert_eq!(panic, (message, Duration::from_millis(500)));
    let term = timeout(TIMEOUT, starts.recv()).await;
    assert!(term.expect("it starts again").is_some());
}

#[tokio::test]
async fn a_task_that_keeps_panicking_moves_to_another_member() {
    let broken = join("z-broken", None).await;
    let mut events = broken.events();
    let job = |term: u64| -> std::future::Ready<()> { panic!("no disk in term {term}") };
    tokio::spawn(broken.lead(job));
    assert!(
        next_panic(&mut events)
            .await
            .0
            .starts_with("no disk in term")
    );
    let (said, mut says) = mpsc::unbounded_channel();
    let _healthy = start("healthy", Some(broken.me().url()), &said).await;
    next_panic(&mut events).await;
    assert_eq!(next_panic(&mut events).await.1, Duration::from_secs(30));
    let started = timeout(TIMEOUT, says.recv()).await.expect("it moves");
    assert!(matches!(started, Some((name, _, true)) if name == "healthy"));
}

#[tokio::test]
async fn the_task_runs_on_a_member_that_has_it() {
    let web = join("z-web", None).await;
    let has_lease = |view: &maia::View| view.lease().is_some();
    let first = timeout(TIMEOUT, web.views().wait_for(has_lease)).await;
    assert!(first.expect("it leads alone").is_some());
    let (said, mut says) = mpsc::unbounded_channel();
    let _worker = start("worker", Some(web.me().url()), &said).await;
    let started = timeout(TIMEOUT, says.recv()).await.expect("the task runs");
    assert!(matches!(started, Some((name, _, true)) if name == "worker"));
}
