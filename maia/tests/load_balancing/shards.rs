//! The guide's example of a service that keeps state by key.

use crate::embedding::pausable::Pausable;
use crate::load_balancing::client::servers::member;
use maia::Command;
use std::sync::{Arc, Mutex};
use wait::eventually;

// The example:
use maia::{Event, Member, Mesh};

/// Calls `rebalance` with the members of the ring whenever one of them may lack keys, and again until it returns true.
async fn follow<F: Future<Output = bool>>(mesh: Mesh, rebalance: impl Fn(Vec<Member>) -> F) {
    let (mut views, mut events) = (mesh.views(), mesh.events());
    let mut balanced = None;
    loop {
        tokio::select! {
            Some(view) = views.next() => {
                let mut ring = view.members.clone();
                ring.retain(|member| member.confirmed && member.takes_requests());
                let ids: Vec<_> = ring.iter().map(|member| member.id().clone()).collect();
                if balanced.as_ref() != Some(&ids) {
                    balanced = rebalance(ring).await.then_some(ids);
                }
            }
            Some(event) = events.recv() => match event {
                // The ring may look the same, but a member is empty. After lost events, that is unknown.
                Ok(Event::Updated { may_have_restarted: true, .. } | Event::Joined(_)) | Err(_) => balanced = None,
                Ok(_) => {}
            },
            else => return,
        }
    }
}
// The example ends.

#[test]
fn the_example_is_in_the_guide() {
    let example = include_str!("shards.rs").split("// The example").nth(1);
    assert!(include_str!("../../GUIDE.md").contains(&example.expect("it is above")[1..]));
}

#[tokio::test]
async fn keys_are_sent_again_after_a_join_a_restart_and_a_drain() {
    let (ana, listener) = member("ana", None, None).await;
    tokio::spawn(ana.serve(listener));
    let filled = Arc::new(Mutex::new(Vec::new()));
    let last = Arc::clone(&filled);
    tokio::spawn(follow(ana.clone(), move |ring| {
        *last.lock().expect("no panic") = ring.iter().map(|it| it.url().clone()).collect();
        async { true }
    }));
    let are_filled = |ring: &[&Mesh]| {
        let urls: Vec<_> = ring.iter().map(|it| it.me().url().clone()).collect();
        *filled.lock().expect("no panic") == urls
    };
    let (mut bob, mut listener) = member("bob", Some(&ana), None).await;
    tokio::spawn(bob.serve(listener));
    eventually("bob has keys", || are_filled(&[&ana, &bob])).await;
    // At the first restart, the event of the join may still ask for a rebalance.
    for _ in 0..2 {
        drop(bob);
        (bob, listener) = member("bob", Some(&ana), None).await;
        tokio::spawn(bob.serve(listener));
        eventually("the new process has keys", || are_filled(&[&ana, &bob])).await;
    }
    bob.node().tell(Command::Drain);
    eventually("ana has all keys", || are_filled(&[&ana])).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_keys_of_a_member_move_while_it_pauses_and_when_it_crashes_or_leaves() {
    let (ana, listener) = member("ana", None, None).await;
    tokio::spawn(ana.serve(listener));
    let filled = Arc::new(Mutex::new(String::new()));
    let last = Arc::clone(&filled);
    tokio::spawn(follow(ana.clone(), move |ring| {
        let ids: Vec<_> = ring.iter().map(|it| it.id().as_str()).collect();
        *last.lock().expect("no panic") = ids.join(" ");
        async { true }
    }));
    let ring_is =
        async |ids: &str| eventually(ids, || *filled.lock().expect("no panic") == ids).await;
    let start = async |name| {
        let (mesh, listener) = member(name, Some(&ana), None).await;
        Pausable::serve(mesh, listener)
    };
    let (bob, eve) = (start("bob").await, start("eve").await);
    ring_is("ana bob eve").await;
    let pause = bob.pause().await;
    ring_is("ana eve").await;
    drop(pause);
    ring_is("ana bob eve").await;
    drop(bob);
    ring_is("ana eve").await;
    eve.mesh.leave().await;
    ring_is("ana").await;
}
