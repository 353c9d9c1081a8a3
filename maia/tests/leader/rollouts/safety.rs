//! No rollout gives two leases at once. Random faults seldom find the scenes that matter, so each test here sets one up.

use super::{
    NAMES, empty, leader, millis, run, secs, start, start_all, start_as_last_release, vote_in,
};
use crate::intercepted;
use maia::message::{MemberUpdate, MeshRequest, Promise, Reply, Status, Vote};
use maia::node::Output;
use maia::sim::{OlderNode, Sim, WALL_AT_START};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use wait::sample;

/// No process that the new ones reach knows the longer lease, and they list only each other.
#[test]
fn a_majority_with_a_shorter_lease_waits_for_a_leader_that_it_does_not_know() {
    let mut mesh = empty(1, Some(3));
    start_all(&mut mesh, &NAMES[..3]);
    mesh.isolate("cid");
    mesh.set_rules(|node| node.lease_duration(secs(1)));
    mesh.start("ana", &[]);
    mesh.start("bob", &["ana"]);
    run(&mut mesh, secs(30));
    assert_eq!(leader(&mesh), "bob");
}

/// The new processes learn of the leader from the old ones, so their roll call lacks only its answer.
#[test]
fn a_majority_with_a_shorter_lease_waits_for_a_leader_that_does_not_answer() {
    let mut mesh = empty(1, Some(3));
    start_all(&mut mesh, &NAMES[..3]);
    mesh.isolate("cid");
    mesh.set_rules(|node| node.lease_duration(secs(1)));
    for name in ["ana", "bob"] {
        start(&mut mesh, name);
        run(&mut mesh, secs(1));
    }
    assert_eq!(mesh.belief("bob", "cid"), Some(Status::Alive));
    run(&mut mesh, secs(30));
    assert_eq!(leader(&mesh), "bob");
}

/// With the votes of both processes on dan, two machines would be a majority of five.
#[test]
fn a_new_process_does_not_renew_the_lease_of_a_minority() {
    let mut mesh = empty(1, Some(5));
    start_all(&mut mesh, &NAMES);
    mesh.split(&["dan", "eve"]);
    run(&mut mesh, secs(8));
    start(&mut mesh, "dan");
    run(&mut mesh, secs(30));
    assert_eq!(leader(&mesh), "cid");
}

/// Four of five members. The votes of dan, and of nodes that start later, last longer than those of the other three.
fn with_long_votes_of_dan() -> Sim {
    let mut mesh = empty(1, Some(5));
    mesh.config().failure_timeout = secs(6);
    start_all(&mut mesh, &NAMES[..3]);
    mesh.config().failure_timeout = secs(15);
    start(&mut mesh, "dan");
    mesh
}

#[test]
fn a_roll_call_ends_the_votes_of_earlier_processes() {
    let mut mesh = with_long_votes_of_dan();
    start_all(&mut mesh, &["eve"]);
    assert_eq!(leader(&mesh), "eve");
    start(&mut mesh, "dan");
    run(&mut mesh, secs(2));
    mesh.split(&["dan", "eve"]);
    run(&mut mesh, secs(30));
    assert_eq!(leader(&mesh), "cid");
}

/// The last vote of the first process on dan arrives when the second one has voted.
#[test]
fn a_vote_of_an_earlier_process_does_not_count_if_it_arrives_after_the_roll_call() {
    #[derive(Clone, Copy, PartialEq)]
    enum Stage {
        Passing,
        Catching,
        Holding,
        Delivered,
    }
    let mut mesh = with_long_votes_of_dan();
    let stage = Rc::new(Cell::new(Stage::Passing));
    let (at_eve, mut held) = (Rc::clone(&stage), None);
    intercepted::start_configured(&mut mesh, "eve", "ana", move |node, now, mut input| {
        let vote = vote_in(&mut input).filter(|(_, vote)| !vote.valid_for.is_zero());
        match (at_eve.get(), vote) {
            (Stage::Catching, Some(("dan.1", _))) => {
                at_eve.set(Stage::Holding);
                held = Some(input);
                Vec::new()
            }
            (Stage::Holding, Some(("dan.2", _))) => {
                at_eve.set(Stage::Delivered);
                let mut outputs = node.handle(now, input);
                outputs.extend(node.handle(now, held.take().expect("it was caught")));
                outputs
            }
            _ => node.handle(now, input),
        }
    });
    run(&mut mesh, secs(30));
    assert_eq!(leader(&mesh), "eve");
    stage.set(Stage::Catching);
    let caught = mesh.run_until(secs(5), |_| stage.get() == Stage::Holding);
    assert!(caught.is_some());
    start(&mut mesh, "dan");
    run(&mut mesh, secs(1));
    assert!(stage.get() == Stage::Delivered);
    mesh.split(&["dan", "eve"]);
    run(&mut mesh, secs(30));
    assert_eq!(leader(&mesh), "cid");
}

/// The program checks the lease of the last view. It must not outlast the votes that remain after a roll call.
#[test]
fn a_lease_that_a_roll_call_shortens_is_published_at_once() {
    let mut mesh = empty(1, Some(3));
    mesh.config().failure_timeout = secs(6);
    start(&mut mesh, "ana");
    mesh.config().failure_timeout = secs(15);
    start(&mut mesh, "bob");
    let mut published = None;
    intercepted::start_configured(&mut mesh, "cid", "ana", move |node, now, input| {
        let outputs = node.handle(now, input);
        let lease = node.view().lease();
        if outputs
            .iter()
            .any(|output| matches!(output, Output::Changed))
        {
            published = lease;
        }
        let [shown, real] = [published, lease]
            .map(|lease| lease.is_some_and(|it| it.is_valid_at(now + secs(7), WALL_AT_START)));
        assert!(real || !shown, "{published:?} outlasts {lease:?}");
        outputs
    });
    run(&mut mesh, secs(30));
    mesh.config().failure_timeout = secs(6);
    start(&mut mesh, "bob");
    assert_eq!(run(&mut mesh, secs(10)), Duration::ZERO);
    assert_eq!(leader(&mesh), "cid");
}

/// Asserts that the members of a new mesh abstain for their whole time, and then elect a leader.
#[track_caller]
fn assert_all_abstain(mesh: &mut Sim) {
    assert_eq!(run(mesh, secs(15)), secs(15));
    assert!(run(mesh, secs(15)) < secs(15));
}

#[test]
fn only_the_listed_process_answers_a_roll_call() {
    let changes: [fn(u32) -> Option<u32>; 2] = [|number| Some(number ^ 1), |_| None];
    for change in changes {
        let mut mesh = empty(1, Some(3));
        start(&mut mesh, "ana");
        intercepted::start_configured(&mut mesh, "abe", "ana", move |node, now, input| {
            let mut outputs = node.handle(now, input);
            for output in &mut outputs {
                if let Output::Reply {
                    reply: Reply::Vote { vote, .. },
                    ..
                } = output
                    && let Some(promise) = &mut vote.promise
                {
                    promise.process = promise.process.and_then(change);
                }
            }
            outputs
        });
        start(&mut mesh, "cid");
        assert_all_abstain(&mut mesh);
    }
}

#[test]
fn a_member_that_is_missing_or_cannot_promise_leaves_the_roll_call_incomplete() {
    let third_members: [fn(&mut Sim); 4] = [
        |_| {},
        |mesh| start_as_last_release(mesh, "abe", "bob"),
        |mesh| mesh.start_without_candidacy("abe", &["bob"]),
        |mesh| {
            mesh.reserve("abe");
            let node = OlderNode::new("abe", &mesh.url("abe"), Some(mesh.url("bob")), 1);
            mesh.place("abe", node);
        },
    ];
    for start_third in third_members {
        let mut mesh = empty(1, Some(3));
        start(&mut mesh, "bob");
        start(&mut mesh, "cid");
        start_third(&mut mesh);
        assert_all_abstain(&mut mesh);
    }
}

/// A request can arrive late, when another process has the address.
#[test]
fn a_clearance_is_for_one_process() {
    let mut mesh = empty(1, Some(3));
    start(&mut mesh, "ana");
    start(&mut mesh, "bob");
    run(&mut mesh, secs(5));
    let name = mesh.leader("ana").expect("one of them claims to lead");
    let (candidate, voter) = match name {
        "ana" => ("ana", "bob"),
        _ => ("bob", "ana"),
    };
    let view = mesh.node(candidate).expect("it runs").view();
    let record = Arc::new(view.me().expect("a member").newest_record());
    let mut ask = |cleared: Option<u32>| -> Vote {
        let candidate = MemberUpdate {
            record: Arc::clone(&record),
            status: Status::Alive,
            leader: true,
        };
        let request = MeshRequest::Vote {
            candidate,
            term: 1,
            cleared,
        };
        let ticket = mesh.inject(voter, Some(&record.id), request);
        mesh.run_for(Duration::ZERO);
        match mesh.reply(ticket) {
            Some(Reply::Vote { vote, .. }) => *vote,
            other => panic!("expected a vote: {other:?}"),
        }
    };
    let Some(Promise {
        process: Some(number),
        ..
    }) = ask(None).promise
    else {
        panic!("a process that abstains promises its vote")
    };
    assert_eq!(ask(Some(number ^ 1)).valid_for, Duration::ZERO);
    assert_eq!(ask(Some(number)).valid_for, secs(15));
}

/// A leader is cut off with the largest minority, while other members restart with a shorter lease.
#[derive(Clone, Copy, Debug)]
struct Scene {
    members: usize,
    /// A bit for each member that restarts.
    restarted: u32,
    /// How many of the members are replaced before the partition begins.
    before_partition: usize,
    /// The time after each restart.
    gap: Duration,
    /// Whether ana returns as a node of the last release.
    has_last_release: bool,
}

impl Scene {
    fn all() -> Vec<Self> {
        let mut scenes = Vec::new();
        for members in [3, 5] {
            for restarted in 1..1 << (members - 1) {
                for before_partition in [0, 1] {
                    for gap in [Duration::ZERO, millis(300), secs(4)] {
                        scenes.extend([false, true].map(|has_last_release| Self {
                            members,
                            restarted,
                            before_partition,
                            gap,
                            has_last_release,
                        }));
                    }
                }
            }
        }
        scenes
    }

    fn play(self, seed: u64) {
        let names = &NAMES[..self.members];
        let mut mesh = empty(seed, Some(self.members));
        start_all(&mut mesh, names);
        mesh.set_rules(|node| node.lease_duration(secs(1)));
        let minority = &names[self.members.div_ceil(2)..];
        let places = (0..self.members).filter(|place| self.restarted >> place & 1 == 1);
        for (count, place) in places.enumerate() {
            if count == self.before_partition {
                mesh.split(minority);
            }
            match names[place] {
                "ana" if self.has_last_release => start_as_last_release(&mut mesh, "ana", "bob"),
                name => start(&mut mesh, name),
            }
            run(&mut mesh, self.gap);
        }
        mesh.split(minority);
        run(&mut mesh, secs(20));
        mesh.heal();
        run(&mut mesh, secs(20));
        assert_eq!(mesh.acting_leaders().len(), 1);
    }
}

#[test]
fn restarts_during_a_partition_give_no_second_lease() {
    for (seed, scene) in sample((0..).zip(Scene::all()), 13) {
        let outcome = std::panic::catch_unwind(|| scene.play(seed));
        assert!(outcome.is_ok(), "seed {seed}: {scene:?}");
    }
}
