//! A rollout pauses the leader's task only for some round trips.

mod safety;

use crate::intercepted;
use maia::message::{MeshRequest, ReceivedReply, Reply, Vote};
use maia::node::{Input, Output};
use maia::sim::Sim;
use maia::{Command, Config};
use std::time::Duration;
use wait::search_size;

/// In a mesh of the first few, the last one leads.
const NAMES: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn empty(seed: u64, expected_nodes: Option<usize>) -> Sim {
    let config = Config {
        expected_nodes,
        ..Config::default()
    };
    Sim::empty(seed, config)
}

/// Starts or restarts `name`, with all other running nodes as its seeds.
fn start(mesh: &mut Sim, name: &str) {
    let running = mesh.running();
    let others = running.iter().map(String::as_str);
    let seeds: Vec<&str> = others.filter(|other| *other != name).collect();
    mesh.start(name, &seeds);
}

/// Starts these nodes, and waits until all of them vote.
fn start_all(mesh: &mut Sim, names: &[&str]) {
    for name in names {
        start(mesh, name);
    }
    run(mesh, secs(30));
}

/// The same for an instance that has called `Mesh::lead`.
fn start_with_task(mesh: &mut Sim, name: &str) {
    start(mesh, name);
    mesh.command(name, Command::AddLeaderTask);
}

fn start_all_with_task(mesh: &mut Sim, names: &[&str]) {
    for name in names {
        start_with_task(mesh, name);
    }
    run(mesh, secs(30));
}

/// Starts a node that sends and reads the messages of 0.2.0, which have no promise and no clearance.
fn start_as_last_release(mesh: &mut Sim, name: &str, seed: &str) {
    intercepted::start_configured(mesh, name, seed, |node, now, mut input| {
        if let Some((_, vote)) = vote_in(&mut input) {
            vote.promise = None;
        }
        if let Input::Receive {
            request: MeshRequest::Vote { cleared, .. },
            ..
        } = &mut input
        {
            *cleared = None;
        }
        let mut outputs = node.handle(now, input);
        for output in &mut outputs {
            if let Output::Reply {
                reply: Reply::Vote { vote, .. },
                ..
            } = output
            {
                vote.promise = None;
            }
        }
        outputs
    });
}

/// The id of the voter and its vote, if `input` is an answer with one.
fn vote_in(input: &mut Input) -> Option<(&str, &mut Vote)> {
    let Input::Answer {
        answer: Ok(ReceivedReply { from, reply, .. }),
        ..
    } = input
    else {
        return None;
    };
    match reply {
        Reply::Vote { vote, .. } => Some((from.as_ref()?.as_str(), vote)),
        _ => None,
    }
}

/// Runs the mesh, and returns for how long it had no leader. Fails if it has two.
#[track_caller]
fn run(mesh: &mut Sim, time: Duration) -> Duration {
    let step = millis(10);
    let end = mesh.now() + time;
    let mut pause = Duration::ZERO;
    while mesh.now() < end {
        mesh.run_for(step);
        match mesh.acting_leaders()[..] {
            [] => pause += step,
            [_] => {}
            ref leaders => panic!("two leases at {:?}: {leaders:?}", mesh.now()),
        }
    }
    pause
}

#[track_caller]
fn leader(mesh: &Sim) -> &str {
    let leaders = mesh.acting_leaders();
    leaders.first().expect("the mesh has a leader").0
}

/// Shuts a node down gracefully, and returns for how long the mesh had no leader meanwhile.
fn stop(mesh: &mut Sim, name: &str) -> Duration {
    mesh.command(name, Command::Drain);
    mesh.leave(name);
    let pause = run(mesh, millis(200));
    mesh.crash(name);
    pause
}

/// How a rollout replaces an instance.
#[derive(Clone, Copy, Debug)]
enum Replacement {
    /// The new instance has the id and the address of the old one, as in a StatefulSet.
    InPlace,
    /// The new instance starts elsewhere, after the old one has stopped.
    Elsewhere,
    /// The new instance starts elsewhere, before the old one stops.
    Surge,
}

/// Replaces the instances `names` 3 s apart, and returns for how long the mesh had no leader.
fn roll_out(mesh: &mut Sim, names: &[&str], replacement: Replacement) -> Duration {
    let mut pause = Duration::ZERO;
    for old in names {
        match replacement {
            Replacement::InPlace => {
                let id = mesh.id(old).expect("it runs").to_string();
                pause += stop(mesh, old);
                let running = mesh.running();
                let seeds: Vec<&str> = running.iter().map(String::as_str).collect();
                mesh.start_as(old, &id, &seeds);
                mesh.command(old, Command::AddLeaderTask);
                pause += run(mesh, secs(3));
            }
            Replacement::Elsewhere => {
                pause += stop(mesh, old);
                start_with_task(mesh, &format!("{old}2"));
                pause += run(mesh, secs(3));
            }
            Replacement::Surge => {
                start_with_task(mesh, &format!("{old}2"));
                pause += run(mesh, secs(3));
                pause += stop(mesh, old);
            }
        }
    }
    pause + run(mesh, secs(20))
}

/// Checks the rollouts of 3 and 5 instances, in both orders. The descending one meets the leader first.
fn check_rollouts(is_expected: bool, prepare: impl Fn(&mut Sim)) {
    use Replacement::{Elsewhere, InPlace, Surge};
    for seed in 0..search_size(1, 20) {
        for (count, replacement, most) in [
            (3, InPlace, 3),
            (3, Elsewhere, 3),
            (3, Surge, 4),
            (5, InPlace, 5),
            (5, Elsewhere, 5),
            (5, Surge, 6),
        ] {
            let mut names = NAMES[..count].to_vec();
            for _ in 0..2 {
                let mut mesh = empty(seed, is_expected.then_some(most));
                prepare(&mut mesh);
                start_all_with_task(&mut mesh, &names);
                let pause = roll_out(&mut mesh, &names, replacement);
                assert!(
                    pause <= millis(500),
                    "seed {seed}, {names:?}, {replacement:?}: {pause:?}"
                );
                names.reverse();
            }
        }
    }
}

#[test]
fn a_rollout_with_a_short_lease_hardly_pauses_the_task() {
    check_rollouts(true, |mesh| {
        mesh.set_rules(|node| node.lease_duration(secs(2)));
    });
}

#[test]
fn a_rollout_with_the_default_lease_hardly_pauses_the_task() {
    check_rollouts(true, |_| {});
}

#[test]
fn a_rollout_without_expected_nodes_hardly_pauses_the_task() {
    check_rollouts(false, |_| {});
}

#[test]
fn a_rollout_on_a_slow_link_pauses_the_task_for_some_round_trips() {
    for expected in [Some(3), None] {
        for seed in 0..search_size(2, 20) {
            let mut mesh = empty(seed, expected);
            mesh.network().delay_at_least = millis(40);
            mesh.network().delay_at_most = millis(60);
            start_all_with_task(&mut mesh, &NAMES[..3]);
            let pause = roll_out(&mut mesh, &["cid", "bob", "ana"], Replacement::InPlace);
            assert!(pause < secs(3), "seed {seed}, {expected:?}: {pause:?}");
        }
    }
}

#[test]
fn a_complete_mesh_has_its_first_lease_without_abstaining() {
    for count in [2, 3, 5] {
        let mut mesh = empty(1, Some(count));
        for name in &NAMES[..count] {
            start(&mut mesh, name);
        }
        let pause = run(&mut mesh, secs(20));
        assert!(pause < secs(4), "{count} members: {pause:?}");
    }
}

/// The surge is over before the leader would renew its lease.
#[test]
fn a_short_surge_is_enough_for_a_roll_call() {
    for seed in 0..5 {
        let mut mesh = empty(seed, Some(4));
        start_all_with_task(&mut mesh, &NAMES[1..4]);
        start_with_task(&mut mesh, "ana");
        let mut pause = run(&mut mesh, millis(100));
        pause += stop(&mut mesh, "dan");
        pause += run(&mut mesh, secs(20));
        assert!(pause <= millis(500), "seed {seed}: {pause:?}");
    }
}

#[test]
fn a_leader_that_drains_or_is_replaced_hands_over_at_once() {
    let mut mesh = empty(1, None);
    start_all(&mut mesh, &NAMES[..3]);
    mesh.command("cid", Command::Drain);
    assert!(run(&mut mesh, secs(10)) <= millis(100));
    assert_eq!(leader(&mesh), "bob");
    start(&mut mesh, "eve");
    assert!(run(&mut mesh, secs(30)) <= millis(100));
    assert_eq!(leader(&mesh), "eve");
}

/// Such a program checks the lease before each action, so its last action may still run.
#[test]
fn with_votes_a_successor_without_a_task_waits_for_a_twentieth_of_the_lease() {
    let mut mesh = empty(1, Some(3));
    start_all(&mut mesh, &NAMES[..3]);
    mesh.command("cid", Command::Drain);
    let pause = run(&mut mesh, secs(10));
    assert!((millis(740)..millis(1_600)).contains(&pause), "{pause:?}");
}

#[test]
fn without_the_promise_of_a_member_the_successor_waits_and_asks_seldom() {
    let mut mesh = empty(1, None);
    start_all(&mut mesh, &NAMES[1..3]);
    start_as_last_release(&mut mesh, "ana", "bob");
    run(&mut mesh, secs(20));
    let calls = mesh.calls_to("ana");
    let pause = stop(&mut mesh, "cid") + run(&mut mesh, secs(5));
    assert!((millis(3_900)..millis(4_100)).contains(&pause), "{pause:?}");
    let calls = mesh.calls_to("ana") - calls;
    assert!(calls < 20, "{calls} calls");
}

/// The last leader may still run on the other side of a partition, where it learns of the successor only by gossip.
#[test]
fn the_successor_of_a_dead_leader_waits_for_a_rival() {
    let mut mesh = empty(1, None);
    start_all(&mut mesh, &NAMES[..3]);
    mesh.crash("cid");
    let elected = mesh.run_until(secs(40), |mesh| mesh.leader("bob") == Some("bob"));
    assert!(elected.is_some());
    assert!(run(&mut mesh, secs(10)) >= millis(3_900));
    assert_eq!(leader(&mesh), "bob");
}

#[test]
#[ignore = "slow"]
fn a_roll_call_and_a_handover_work_among_a_hundred_members() {
    let names: Vec<String> = (100..200).map(|number| format!("n{number}")).collect();
    let mut mesh = empty(1, Some(names.len()));
    mesh.start("n100", &[]);
    for name in &names[1..] {
        mesh.start(name, &["n100"]);
    }
    assert!(run(&mut mesh, secs(30)) < secs(12));
    let last = leader(&mesh).to_owned();
    let pause = stop(&mut mesh, &last) + run(&mut mesh, secs(10));
    assert!(pause < secs(4), "{pause:?}");
}
