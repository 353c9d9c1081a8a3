//! The guide's recipes for a broadcast and for the leader's task, while members pause, crash and leave.

use super::pausable::Pausable;
use crate::load_balancing::client::servers::member;
use broadcast::reload_all;
use leader::{Store, compact_while_leading};
use maia::{Config, Mesh};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wait::{eventually, throughout};

mod broadcast {
    // The example:
    use maia::{Member, Mesh};
    use tokio::task::JoinSet;

    /// Tells all members at once to read their settings again. Returns those that may not have done so.
    pub(super) async fn reload_all(mesh: &Mesh) -> Vec<Member> {
        let admin = mesh.client("admin");
        let mut calls = JoinSet::new();
        for member in mesh.members() {
            let client = admin.to_member(member.id());
            calls.spawn(async move {
                let request = http::Request::post("/reload").body(String::new());
                match client.send(request.expect("a valid path")).await {
                    Ok(response) if response.status().is_success() => None,
                    _ => Some(member),
                }
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }
    // The example ends.
}

mod leader {
    // The example:
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::task::block_in_place;

    pub(super) trait Store: Send + Sync + 'static {
        /// Blocks its thread.
        fn compact(&self, term: u64);
    }

    pub(super) fn compact_while_leading(mesh: &maia::Mesh, store: Arc<impl Store>) {
        tokio::spawn(mesh.lead(move |term| {
            // The closure is called for each term, so each task needs a clone of its own.
            let store = Arc::clone(&store);
            async move {
                loop {
                    block_in_place(|| store.compact(term));
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }));
    }
    // The example ends.
}

#[test]
fn the_examples_are_in_the_guide() {
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let guide = without_spaces(include_str!("../../GUIDE.md"));
    let source = include_str!("recipes.rs").replace("pub(super) ", "");
    for part in source.split("// The example:").skip(1).take(2) {
        let (example, _) = part.split_once("// The example ends.").expect("its end");
        assert!(guide.contains(&without_spaces(example)), "{example}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_broadcast_reaches_the_living_members_and_names_the_others() {
    let (sender, listener) = member("sender", None, None).await;
    let sender = Pausable::serve(sender, listener);
    let mut others = Vec::new();
    // The members are sorted by id, so these two come first.
    for name in ["crashed", "frozen", "leaving", "living"] {
        let (mesh, listener) = member(name, Some(&sender.mesh), None).await;
        others.push(Pausable::serve(mesh, listener));
    }
    eventually("all are members", || sender.mesh.members().len() == 5).await;
    assert_eq!(reload_all(&sender.mesh).await, []);

    others[2].mesh.leave().await;
    eventually("one has left", || sender.mesh.members().len() == 4).await;
    drop(others.remove(0));
    let pause = others[0].pause().await;
    let mut missed = reload_all(&sender.mesh).await;
    drop(pause);
    missed.sort_by_key(|member| member.id().clone());
    let missed: Vec<&str> = missed.iter().map(|member| member.id().as_str()).collect();
    assert_eq!(missed, ["crashed", "frozen"]);
    assert_eq!((sender.requests(), others[2].requests()), (2, 2));
}

/// Its steps block for as long as `gate` is locked.
#[derive(Default)]
struct Steps {
    gate: tokio::sync::Mutex<()>,
    running: AtomicUsize,
    terms: Mutex<Vec<u64>>,
}

impl Store for Steps {
    fn compact(&self, term: u64) {
        self.running.fetch_add(1, Ordering::SeqCst);
        let mut terms = self.terms.lock().expect("no panic");
        terms.push(term);
        terms.dedup();
        drop(terms);
        drop(self.gate.blocking_lock());
        self.running.fetch_sub(1, Ordering::SeqCst);
    }
}

async fn leader_candidate(name: &str, seed: Option<&Mesh>, steps: &Arc<Steps>) -> Mesh {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    let config = Config {
        seeds: seed.map(|it| it.me().url().clone()).into_iter().collect(),
        gossip_interval: Duration::from_millis(50),
        // A busy machine must not cause an election.
        failure_timeout: Duration::from_secs(6),
        dead_timeout: Duration::from_secs(7),
        stable_after: Duration::from_secs(600),
        ..Config::default()
    };
    let me = maia::identity(name, address).expect("a valid name");
    let mesh = Mesh::join(config, me).await.expect("valid settings");
    tokio::spawn(mesh.serve(listener));
    compact_while_leading(&mesh, Arc::clone(steps));
    mesh
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_blocking_step_of_the_leader_ends_before_the_next_leader_begins() {
    let steps = Arc::new(Steps::default());
    let terms = || steps.terms.lock().expect("no panic").clone();
    let is_alone = async || terms().len() == 1 && steps.running.load(Ordering::SeqCst) == 1;
    let closed = steps.gate.lock().await;
    let first = leader_candidate("first", None, &steps).await;
    eventually("a step has begun", || terms().len() == 1).await;
    let second = leader_candidate("second", Some(&first), &steps).await;
    let third = leader_candidate("third", Some(&first), &steps).await;
    let knows_all = || [&first, &second, &third].map(|it| it.members().len()) == [3; 3];
    eventually("all know each other", knows_all).await;

    throughout(Duration::from_secs(1), "it leads in a pause", is_alone).await;
    assert_eq!(first.term(), Some(terms()[0]));
    let handover = async {
        throughout(Duration::from_secs(1), "the next one waits", is_alone).await;
        drop(closed);
    };
    tokio::join!(first.leave(), handover);
    eventually("the next leader has begun", || terms().len() == 2).await;
    assert!(!first.is_leader());

    let (leader, last) = match second.is_leader() {
        true => (second, third),
        false => (third, second),
    };
    leader.node().shutdown();
    eventually("the last one goes on", || terms().len() == 3).await;
    assert_eq!((leader.term(), last.term()), (None, Some(terms()[2])));
    assert!(terms().is_sorted());
}
