//! Nodes that leave the mesh. Old gossip must not bring them back.

use maia::message::{Caller, Digest, LeaveTarget, MemberList, MeshRejection, MeshRequest, Reply};
use maia::node::{Input, Node, Output, RequestId};
use maia::sim::{OlderNode, Sim, WALL_AT_START};
use maia::view::Status::Alive;
use maia::{Config, Event, Identity, Instant, MemberEvent, NodeId, Rng, Url};
use std::time::Duration;
use wait::sample;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const FIVE: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

/// The node does not come back either.
#[test]
fn a_node_that_leaves_is_removed_within_a_round() {
    let mut mesh = Sim::new(1, &FIVE);
    mesh.run_for(secs(20));
    mesh.leave("bob");
    mesh.run_for(secs(2));
    let is_removed = |mesh: &Sim| {
        let others = FIVE.iter().filter(|name| **name != "bob");
        others.into_iter().all(|name| !lists(mesh, name, "bob"))
    };
    assert!(is_removed(&mesh));
    for _ in 0..600 {
        mesh.run_for(secs(1));
        assert!(is_removed(&mesh), "bob is back at {:?}", mesh.now());
    }
    let suspected = mesh
        .events()
        .iter()
        .filter(|r| matches!(r.event, Event::Suspected { .. } | Event::Dead { .. }));
    assert_eq!(suspected.count(), 0);
}

#[test]
fn a_node_that_left_can_rejoin() {
    let mut mesh = Sim::new(2, &FIVE);
    mesh.run_for(secs(20));
    mesh.leave("bob");
    mesh.run_for(secs(5));
    mesh.rejoin("bob");
    assert!(
        mesh.run_until(secs(6), Sim::is_whole).is_some(),
        "{:#?}",
        mesh.events()
    );

    mesh.leave("bob");
    mesh.run_for(secs(600));
    mesh.rejoin("bob");
    assert!(
        mesh.run_until(secs(20), Sim::is_whole).is_some(),
        "{:#?}",
        mesh.events()
    );
}

#[test]
#[ignore = "slow"]
fn gossip_spreads_a_leave_to_a_hundred_nodes() {
    let mut mesh = Sim::empty(3, Config::default());
    mesh.start("n0", &[]);
    for n in 1..100 {
        mesh.start(&format!("n{n}"), &["n0"]);
    }
    mesh.run_for(secs(20));
    mesh.leave("n50");
    let is_removed = |mesh: &Sim| {
        (0..100)
            .filter(|n| *n != 50)
            .all(|n| !lists(mesh, &format!("n{n}"), "n50"))
    };
    assert!(mesh.run_until(secs(6), is_removed).is_some());
}

/// Any client can report that a member left. The report is believed only if the member does not answer a probe.
#[test]
fn a_reported_leave_is_ignored_if_the_member_answers() {
    let mut mesh = Sim::new(4, &FIVE);
    mesh.watch();
    mesh.run_for(secs(20));
    let bob = mesh.id("bob").expect("it runs").clone();
    mesh.inject("ana", None, MeshRequest::Leave(LeaveTarget::Id(bob)));
    mesh.run_for(secs(10));
    assert!(mesh.is_whole());

    mesh.crash("bob");
    let bob = mesh.id("bob").expect("it ran").clone();
    mesh.inject("ana", None, MeshRequest::Leave(LeaveTarget::Id(bob)));
    mesh.run_for(secs(1));
    assert!(!lists(&mesh, "ana", "bob"), "ana still lists bob");
    assert!(mesh.violations().is_empty(), "{:#?}", mesh.violations());
}

#[test]
fn only_local_requests_can_make_a_node_leave() {
    let mut mesh = Sim::new(5, &["ana", "bob"]);
    mesh.run_for(secs(20));
    let ticket = mesh.inject("bob", None, MeshRequest::Leave(LeaveTarget::Recipient));
    mesh.run_for(secs(1));
    assert!(matches!(mesh.reply(ticket), Some(Reply::Refused(_))));
    assert!(mesh.is_whole());
}

/// An older node never stops relaying the records of dead and left members.
#[test]
fn old_gossip_does_not_bring_back_removed_members() {
    let hours = if cfg!(debug_assertions) { 1 } else { 10 };
    let mut mesh = Sim::new(6, &FIVE);
    let url: Url = "http://10.0.0.6:8000".parse().expect("a URL");
    let seed = mesh.url("ana");
    mesh.place("old", OlderNode::new("old", &url, Some(seed), 6));
    mesh.run_for(secs(30));
    let ticket = mesh.inject("ana", None, MeshRequest::Gossip(MemberList::default()));
    mesh.run_for(secs(1));
    let Some(Reply::Gossip(old_gossip)) = mesh.reply(ticket).cloned() else {
        panic!("gossip is answered with records");
    };
    mesh.leave("bob");
    mesh.run_for(secs(17));
    mesh.crash("cid");
    mesh.run_for(secs(60));
    for _ in 0..hours * 60 {
        mesh.run_for(secs(60));
        // Old records do not even make bob and cid unverified members, which would be probed.
        mesh.inject("ana", None, MeshRequest::Gossip(old_gossip.clone()));
        mesh.run_for(Duration::from_millis(1));
        assert_eq!(mesh.node("ana").expect("it runs").rows(), 3);
        for name in ["ana", "dan", "eve"] {
            assert!(
                !lists(&mesh, name, "bob"),
                "{name} has bob back at {:?}",
                mesh.now()
            );
            assert!(
                mesh.belief(name, "cid") != Some(Alive),
                "{name} has cid back at {:?}",
                mesh.now()
            );
            assert_eq!(
                mesh.belief(name, "old"),
                Some(Alive),
                "{name} at {:?}",
                mesh.now()
            );
        }
    }
}

/// H4: `dan` missed that `bob` left, and still sends the old record of `bob`. The others have only a tombstone.
#[test]
fn a_node_that_missed_a_leave_does_not_bring_the_member_back() {
    // With the default timeouts, the record is also ignored because it is stale. With long ones, only the tombstone blocks it.
    for failure_timeout in [15, 40] {
        miss_a_leave(Config {
            forget_after: secs(1),
            failure_timeout: secs(failure_timeout),
            dead_timeout: secs(2 * failure_timeout),
            ..Config::default()
        });
    }
}

fn miss_a_leave(config: Config) {
    let mut mesh = Sim::empty(7, config);
    for name in FIVE {
        mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
    }
    mesh.run_for(secs(20));
    mesh.isolate("dan");
    mesh.leave("bob");
    mesh.run_for(secs(10));
    let left = mesh.events().len();
    mesh.crash("bob");
    mesh.heal();
    mesh.run_for(secs(60));
    let bob = mesh.id("bob").expect("it ran");
    let is_back =
        |event: &Event| matches!(event, Event::Joined(MemberEvent { id, .. }) if id == bob);
    let back = mesh.events()[left..].iter().filter(|r| is_back(&r.event));
    assert_eq!(back.count(), 0, "{:#?}", &mesh.events()[left..]);
}

fn lists(mesh: &Sim, by: &str, of: &str) -> bool {
    let id = mesh.id(of).expect("it ran");
    let view = mesh.node(by).expect("it runs").view();
    view.member(id).is_some_and(|seen| seen.confirmed)
}

/// All leave messages of the node are lost. The other nodes learn that it left only because it rejects their requests.
#[test]
fn old_round_numbers_do_not_bring_back_a_node_that_left() {
    for seed in sample(0..40, 7) {
        let names: Vec<String> = (0..21).map(|n| format!("n{n:02}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let (bob, mut mesh) = ("n20", Sim::new(seed, &names));
        mesh.run_for(Duration::from_millis(20_000 + 53 * seed));
        mesh.isolate(bob);
        mesh.leave(bob);
        mesh.run_for(Duration::from_millis(5));
        mesh.heal();
        mesh.run_for(secs(20));
        let id = mesh.id(bob).expect("it ran").clone();
        let back = |reported: &&maia::sim::Reported| matches!(&reported.event, Event::Recovered(MemberEvent { id: member, .. }) if *member == id);
        assert_eq!(mesh.events().iter().filter(back).count(), 0, "seed {seed}");
    }
}

/// Otherwise a record with a wrong address would make others believe that its owner has left.
#[test]
fn a_node_that_has_left_does_not_answer_for_another_one() {
    let id = |name: &str| NodeId::new(name).expect("a valid id");
    let url = "http://10.0.0.1:8000".parse().expect("a valid URL");
    let me = Identity::new(id("ana"), "ana".parse().expect("a valid name"), url);
    let (start, rng) = (Instant::START, Rng::from_seed(1));
    let node = Node::new(Config::default(), me, start, WALL_AT_START, rng);
    let mut node = node.expect("valid settings");
    let mut ask = |recipient: Option<&str>, request| {
        let caller = Caller {
            recipient: recipient.map(id),
            is_local: true,
            ..Caller::default()
        };
        let call = RequestId::default();
        let input = Input::Receive {
            call,
            caller,
            request,
        };
        let mut outputs = node.handle(start, input).into_iter();
        outputs.find_map(|output| match output {
            Output::Reply { reply, .. } => Some(reply),
            _ => None,
        })
    };
    let left = ask(None, MeshRequest::Leave(LeaveTarget::Recipient));
    assert_eq!(left, Some(Reply::Leave));
    let digest = || MeshRequest::Digest(Digest::default());
    for recipient in [None, Some("ana")] {
        let refused = Reply::Refused(MeshRejection::Left);
        assert_eq!(ask(recipient, digest()), Some(refused));
    }
    match ask(Some("bob"), digest()) {
        Some(Reply::Refused(MeshRejection::OtherNode(own))) => assert_eq!(own.record.id, id("ana")),
        other => panic!("{other:?}"),
    }
}
