//! Nodes with too little processor time do not suspect other members, and do not act as leader on outdated data.

use maia::message::{MemberList, MemberUpdate, MeshRequest, Reply};
use maia::sim::Sim;
use maia::{Event, NodeId};
use std::time::Duration;
use wait::search_size;

const EIGHT: [&str; 8] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Runs the node `name` for only 5 % of each `period`.
fn throttle(mesh: &mut Sim, name: &str, period: Duration, time: Duration) {
    let end = mesh.now() + time;
    while mesh.now() < end {
        mesh.pause(name);
        mesh.run_for(period.mul_f64(0.95));
        mesh.resume(name);
        mesh.run_for(period.mul_f64(0.05));
    }
}

fn suspicions(mesh: &Sim) -> Vec<String> {
    let events = mesh
        .events()
        .iter()
        .filter(|r| matches!(r.event, Event::Suspected { .. } | Event::Dead { .. }));
    events
        .map(|r| format!("{:?} {}: {}", r.at, r.by, r.event))
        .collect()
}

/// The node has 5 % of a processor for ten minutes. The shortest period is the usual one of a CPU quota.
#[test]
fn a_node_short_of_processor_time_suspects_no_member() {
    for period in [Duration::from_millis(100), secs(1), secs(10)] {
        for seed in 0..search_size(1, 3) {
            let mut mesh = Sim::new(seed, &EIGHT);
            mesh.run_for(secs(20));
            throttle(&mut mesh, "n7", period, secs(600));
            let suspicions = suspicions(&mesh);
            let by_throttled: Vec<_> = suspicions.iter().filter(|c| c.contains(" n7: ")).collect();
            assert!(
                by_throttled.is_empty(),
                "{period:?}, seed {seed}: {by_throttled:#?}"
            );
            assert!(mesh.run_until(secs(20), Sim::is_whole).is_some());
        }
    }
}

/// The node runs once a second, which is often enough for its rounds.
#[test]
fn a_node_short_of_processor_time_is_not_suspected() {
    for seed in 0..3 {
        let mut mesh = Sim::new(seed, &EIGHT);
        mesh.run_for(secs(20));
        throttle(&mut mesh, "n3", secs(1), secs(600));
        assert_eq!(suspicions(&mesh), Vec::<String>::new(), "seed {seed}");
    }
}

/// After a pause of a minute, no response of the former leader names it as leader.
#[test]
fn a_leader_does_not_claim_leadership_after_a_long_pause() {
    for seed in 0..10 {
        let mut mesh = Sim::new(seed, &EIGHT);
        mesh.run_for(secs(20));
        assert_eq!(mesh.leader("n0"), Some("n7"));
        let former_leader = mesh.id("n7").expect("it runs").clone();
        let known = mesh.id("n1").expect("it runs").clone();
        let record = mesh.node("n1").expect("it runs").view().members[0]
            .record()
            .clone();
        let entry = MemberUpdate {
            record,
            ..Sim::forged("n1", "http://10.0.0.2:8000")
        };
        mesh.pause("n7");
        mesh.run_for(secs(60));
        assert_eq!(mesh.leader("n0"), Some("n6"));
        let requests = [
            MeshRequest::Election,
            MeshRequest::State,
            MeshRequest::Join(entry.clone()),
            MeshRequest::Gossip(vec![entry.clone()].into()),
            MeshRequest::Heartbeat { entry, ask: None },
            MeshRequest::Reconcile {
                table: MemberList::default(),
                wanted: vec![maia::record::id_hash(&former_leader)],
            },
        ];
        let tickets = requests.map(|request| mesh.inject("n7", Some(&known), request));
        mesh.run_for(Duration::ZERO);
        assert!(tickets.iter().all(|ticket| mesh.reply(*ticket).is_none()));
        mesh.resume("n7");
        mesh.run_for(Duration::ZERO);
        for ticket in tickets {
            let reply = mesh.reply(ticket).expect("an immediate response");
            assert!(
                !names_leader(reply, &former_leader),
                "seed {seed}: {reply:?}"
            );
        }
        assert!(mesh.run_until(secs(20), Sim::is_whole).is_some());
    }
}

/// Whether this response names `id` as leader.
fn names_leader(reply: &Reply, id: &NodeId) -> bool {
    let in_table = |table: &MemberList| {
        let mut own = table.entries.iter().filter(|entry| entry.record.id == *id);
        own.any(|entry| entry.leader || entry.record.claims_leadership())
    };
    match reply {
        Reply::State(state) => state.leader.as_ref() == Some(id) || in_table(&state.table),
        Reply::Gossip(table) => in_table(table),
        Reply::Heartbeat { node, .. } => in_table(&node.iter().cloned().collect::<Vec<_>>().into()),
        Reply::Election(leader) | Reply::Vote { leader, .. } => leader.as_ref() == Some(id),
        Reply::Digest(_) | Reply::Leave | Reply::Refused(_) => false,
    }
}

/// The request arrives during a pause, so the node handles it before its overdue tick.
#[test]
fn a_request_before_an_overdue_tick_does_not_get_a_stale_leader() {
    let mut mesh = Sim::new(5, &["ana", "bob", "eve"]);
    mesh.run_for(Duration::from_secs(20));
    assert_eq!(mesh.leader("ana"), Some("eve"));
    mesh.pause("eve");
    mesh.run_for(Duration::from_secs(60));
    let ticket = mesh.inject("eve", None, MeshRequest::Election);
    mesh.resume("eve");
    mesh.run_for(Duration::ZERO);
    assert_eq!(mesh.reply(ticket), Some(&Reply::Election(None)));
}
