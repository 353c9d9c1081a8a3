//! A job that one member does, over TCP connections on loopback. `election.rs` simulates partitions.

use maia::tokio::{Mesh, identity};
use maia::{Config, Url};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(20);

/// What a member says of its job: its name and the term, and whether the job runs.
type Said = (String, u64, bool);

/// Says that the job has ended.
struct Running(mpsc::UnboundedSender<Said>, String, u64);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.send((self.1.clone(), self.2, false)));
    }
}

async fn start(name: &'static str, seed: Option<&Url>, said: &mpsc::UnboundedSender<Said>) -> Mesh {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    let config = Config {
        seeds: seed.cloned().into_iter().collect(),
        gossip_interval: Duration::from_millis(50),
        failure_timeout: Duration::from_millis(800),
        dead_timeout: Duration::from_millis(1_600),
        stable_after: Duration::from_secs(60),
        ..Config::default()
    };
    let me = identity(name, address).expect("a valid name");
    let mesh = Mesh::join(config, me).await.expect("a valid configuration");
    tokio::spawn(mesh.serve(listener));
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
