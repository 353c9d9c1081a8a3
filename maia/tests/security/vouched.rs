//! New members are verified with few messages, and forged members are not added to the member list.

use maia::message::{MemberUpdate, MeshRequest};
use maia::sim::Sim;
use maia::{Config, Event, MemberEvent, NodeId, Reason};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn name(n: usize) -> String {
    format!("n{n}")
}

/// Starts this many nodes within a second. The seed of all others is the first one.
fn mass_join(nodes: usize) -> Sim {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.start("n0", &[]);
    for n in 1..nodes {
        mesh.start(&name(n), &["n0"]);
        mesh.run_for(secs(1) / nodes as u32);
    }
    mesh
}

fn all_see_all(mesh: &Sim, nodes: usize) -> bool {
    (0..nodes).all(|n| mesh.node(&name(n)).expect("it runs").present() == nodes - 1)
}

/// Each node sends its record to 64 members, and they probe it. All other exchanges are a few per round.
#[test]
#[ignore = "slow"]
fn a_mass_join_costs_each_node_a_limited_number_of_exchanges() {
    const NODES: usize = 256;
    let mut mesh = mass_join(NODES);
    let took = mesh.run_until(secs(4), |mesh| all_see_all(mesh, NODES));
    assert!(took.is_some(), "not converged after two rounds");
    // Each exchange is two messages.
    let each = mesh.messages() / 2 / NODES as u64;
    assert!(each <= 2 * 64 + 8, "{each} exchanges per node");
}

/// The number of nodes that verified this member directly, by a response from it.
fn direct_verifications(mesh: &Sim, member: &NodeId) -> usize {
    let answered = |event: &Event| matches!(event, Event::Joined(MemberEvent { id, reason: Reason::DirectAck, .. }) if id == member);
    let events = mesh.events().iter();
    events.filter(|reported| answered(&reported.event)).count()
}

#[test]
#[ignore = "slow"]
fn a_new_node_is_verified_directly_by_few_members() {
    let nodes = search_size(128, 256);
    let mut mesh = mass_join(nodes);
    mesh.run_for(secs(20));
    mesh.start("late", &["n7"]);
    mesh.run_for(secs(6));
    let late = mesh.id("late").expect("it runs").clone();
    assert!((0..nodes).all(|n| mesh.belief_in(&name(n), &late).is_some()));
    let verifications = direct_verifications(&mesh, &late);
    assert!(verifications <= 64 + 16, "{verifications} nodes");
}

/// `ana` asks `bob` for the reported members. `bob` does not know them.
#[test]
fn forged_gossip_in_the_name_of_a_member_adds_no_member() {
    let mut mesh = Sim::new(3, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    let usual = messages_in(&mut mesh, secs(10));
    let forged: Vec<MemberUpdate> = (0..1_024)
        .map(|n| Sim::forged(&format!("f{n}"), &format!("http://10.9.9.{}:80", n % 250)))
        .collect();
    let bob = mesh.id("bob").expect("it runs").clone();
    let pushes = [
        MeshRequest::Gossip(forged.clone().into()),
        MeshRequest::Reconcile {
            table: forged.into(),
            wanted: Vec::new(),
        },
    ];
    for push in pushes {
        mesh.inject("ana", Some(&bob), push);
        let messages = messages_in(&mut mesh, secs(10));
        assert!(
            messages <= usual + 2,
            "{messages} messages instead of {usual}"
        );
        assert_eq!(mesh.node("ana").expect("it runs").rows(), 2);
        assert!(mesh.is_whole());
    }
}

/// `ana` probes the sender, but not the members that it reports.
#[test]
fn gossip_from_an_unverified_node_does_not_add_other_members() {
    let mut mesh = Sim::new(4, &["ana", "bob"]);
    mesh.run_for(secs(20));
    let forged: Vec<MemberUpdate> = (0..100)
        .map(|n| Sim::forged(&format!("f{n}"), &format!("http://10.9.9.{n}:80")))
        .collect();
    let sender = NodeId::new("f0").expect("an id");
    mesh.inject("ana", Some(&sender), MeshRequest::Gossip(forged.into()));
    mesh.run_for(secs(1));
    assert!(
        mesh.node("ana").expect("it runs").rows() <= 2,
        "only bob and the unverified sender may be listed"
    );
    mesh.run_for(secs(60));
    assert_eq!(mesh.node("ana").expect("it runs").rows(), 1);
}

fn messages_in(mesh: &mut Sim, time: Duration) -> u64 {
    let before = mesh.messages();
    mesh.run_for(time);
    mesh.messages() - before
}
