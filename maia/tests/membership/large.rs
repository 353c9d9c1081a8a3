//! Joins and failure detection in meshes of hundreds and thousands of nodes.

use maia::message::{MeshRequest, Reply};
use maia::sim::{Sim, WALL_AT_START};
use maia::{Config, Event, Instant, MemberEvent};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A node checks its members for silence this often.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// The most rounds by which gossip may delay a heartbeat.
const LONGEST_DELAY: u32 = 4;

fn name(n: usize) -> String {
    format!("n{n}")
}

/// Starts this number of nodes within `spread`. The first node is the seed of the others.
fn start_all(seed: u64, nodes: usize, spread: Duration) -> Sim {
    let mut mesh = Sim::empty(seed, Config::default());
    mesh.start("n0", &[]);
    for n in 1..nodes {
        mesh.start(&name(n), &["n0"]);
        mesh.run_for(spread / nodes as u32);
    }
    mesh
}

/// Whether each node lists all others.
fn is_complete(mesh: &Sim, nodes: usize) -> bool {
    (0..nodes).all(|n| {
        let node = mesh.node(&name(n)).expect("it runs");
        node.present() == nodes - 1
    })
}

/// Each node lists all others within `rounds` gossip rounds after the last start.
fn all_nodes_join_through_one_seed(nodes: usize, rounds: u32) {
    for spread in [Duration::ZERO, secs(1)] {
        let mut mesh = start_all(1, nodes, spread);
        let took = mesh.run_until(rounds * secs(2), |mesh| is_complete(mesh, nodes));
        assert!(
            took.is_some(),
            "{nodes} nodes, started within {spread:?}, did not join in {rounds} rounds"
        );
        mesh.run_for(secs(20));
        assert!(is_complete(&mesh, nodes) && mesh.is_whole());
        let crowded_out = mesh.node("n0").expect("it runs").counters().crowded_out;
        assert_eq!(crowded_out, 0, "{nodes} nodes, started within {spread:?}");

        let ticket = mesh.inject("n0", None, MeshRequest::State);
        mesh.run_for(Duration::ZERO);
        let Some(Reply::State(state)) = mesh.reply(ticket) else {
            panic!("no answer");
        };
        assert_eq!(state.table.entries.len(), nodes);
    }
}

#[test]
#[ignore = "slow"]
fn many_nodes_join_through_one_seed() {
    all_nodes_join_through_one_seed(search_size(80, 150), 3);
}

#[test]
#[ignore = "huge"]
fn a_thousand_nodes_join_through_one_seed() {
    all_nodes_join_through_one_seed(1_000, 6);
}

/// Although 5% of the messages are lost, each node marks a crashed node as dead within `dead_timeout` and one check after the last
/// heartbeat has reached it. All do so within `total` after that heartbeat was sent, and no other node becomes suspect.
fn all_nodes_detect_a_failure(nodes: usize, total: Duration) {
    let mut mesh = start_all(2, nodes, secs(1));
    mesh.network().loss = 0.05;
    mesh.run_for(secs(40));
    assert!(mesh.is_whole());
    let view = mesh.node("n7").expect("it runs").view();
    let last_heartbeat = view.members[0].record().version.heartbeat.unix_millis();
    let last_heartbeat = Instant::after_start(Duration::from_millis(
        last_heartbeat - WALL_AT_START.unix_millis(),
    ));
    let crashed = mesh.id("n7").expect("it runs").clone();
    mesh.crash("n7");
    mesh.run_for(total + secs(3));
    let mut deaths = Vec::new();
    for reported in mesh.events() {
        match &reported.event {
            Event::Dead(MemberEvent { id, .. }) if *id == crashed => {
                deaths.push(reported.at.since(last_heartbeat));
                let view = mesh.node(&reported.by).expect("it runs").view();
                let member = view.members.iter().find(|it| it.record().id == crashed);
                let silence = reported.at.since(member.expect("it is still listed").heard);
                let limit = Config::default().dead_timeout + CHECK_PAUSE;
                assert!(silence <= limit, "{} waited {silence:?}", reported.by);
            }
            Event::Dead(MemberEvent { id, .. }) | Event::Suspected(MemberEvent { id, .. }) => {
                assert_eq!(*id, crashed, "{} by {}", reported.event, reported.by);
            }
            _ => {}
        }
    }
    assert_eq!(
        deaths.len(),
        nodes - 1,
        "some nodes did not detect the failure"
    );
    let (first, last) = (deaths.iter().min(), deaths.iter().max());
    assert!(first >= Some(&Duration::from_millis(29_900)), "{first:?}");
    assert!(last <= Some(&total), "{last:?}");
}

#[test]
fn a_failure_is_detected_in_time_by_many_nodes() {
    all_nodes_detect_a_failure(search_size(70, 200), secs(33));
}

#[test]
#[ignore = "huge"]
fn a_failure_is_detected_in_time_by_a_thousand_nodes() {
    all_nodes_detect_a_failure(1_000, secs(33));
}

/// A node cannot tell the shortest travel time of gossip from a difference of clocks, and that time grows with the mesh.
/// This takes 6 GB of memory, and 20 minutes or more.
#[test]
#[ignore = "huge"]
fn a_failure_is_detected_in_time_in_the_largest_mesh() {
    let config = Config::default();
    let total = config.dead_timeout + LONGEST_DELAY * config.gossip_interval;
    all_nodes_detect_a_failure(config.limits.nodes, total);
}
