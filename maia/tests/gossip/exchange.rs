//! Gossip with digests: its size, nodes that do not support it, and forged digests.

use maia::message::Digest;
use maia::message::{MeshRejection, MeshRequest, Reply, Sender};
use maia::node::{Input, Node, Output};
use maia::sim::{OlderNode, Process, Sim};
use maia::view::Status;
use maia::view::Status::{Alive, Left};
use maia::{Command, Config, Event, Instant, Invalid, Load, NodeId};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn mesh_of(nodes: usize) -> Sim {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.start("n0", &[]);
    for n in 1..nodes {
        mesh.start(&format!("n{n}"), &["n0"]);
    }
    mesh.run_for(secs(60));
    mesh
}

/// A whole member list in JSON has some 120 kB.
#[test]
#[ignore = "slow"]
fn an_idle_mesh_of_a_hundred_nodes_sends_few_bytes() {
    let mut mesh = mesh_of(100);
    mesh.weigh();
    mesh.run_for(secs(20));
    let bytes = mesh.bytes() / 100 / 20;
    assert!(bytes <= 800, "{bytes} bytes per second from each node");
}

/// Nodes that started at different times align their round numbers. Otherwise digests would be twice as large.
#[test]
#[ignore = "slow"]
fn different_start_times_do_not_make_digests_larger() {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.start("n0", &[]);
    for n in 1..100 {
        mesh.start(&format!("n{n}"), &["n0"]);
        mesh.run_for(secs(search_size(6, 30)));
    }
    mesh.run_for(secs(60));
    mesh.weigh();
    mesh.run_for(secs(20));
    let bytes = mesh.bytes() / 100 / 20;
    assert!(bytes <= 800, "{bytes} bytes per second from each node");
}

/// All nodes try to contact a dead member in each round. With a whole member list, this would take 8 kB per second.
#[test]
fn contacting_a_dead_member_takes_few_bytes() {
    let mut mesh = mesh_of(50);
    mesh.crash("n7");
    mesh.run_for(secs(45));
    assert_eq!(mesh.belief("n8", "n7"), Some(Status::Dead));
    mesh.weigh();
    mesh.run_for(secs(30));
    let bytes = mesh.bytes() / 49 / 30;
    assert!(bytes <= 1_200, "{bytes} bytes per second from each node");
}

/// Each node relays a new load only a few times, so some nodes may miss it. They get it when the load is sent again.
#[test]
fn a_new_load_reaches_most_nodes_in_seconds_and_all_in_minutes() {
    let mut mesh = mesh_of(30);
    let load = Load::new(42.0, 7.0, 123).expect("in range");
    mesh.command("n7", Command::Load(load));
    let id = mesh.id("n7").expect("it runs").clone();
    let nodes_with_load = |mesh: &Sim| {
        let has_load = |n: &usize| {
            let view = mesh.node(&format!("n{n}")).expect("it runs").view();
            view.member(&id).is_some_and(|seen| seen.load == load)
        };
        (0..30).filter(has_load).count()
    };
    assert!(
        mesh.run_until(secs(12), |mesh| nodes_with_load(mesh) >= 28)
            .is_some()
    );
    assert!(
        mesh.run_until(secs(300), |mesh| nodes_with_load(mesh) == 30)
            .is_some()
    );
    mesh.run_for(secs(60));
    assert_eq!(nodes_with_load(&mesh), 30, "a node lost the load");
}

#[test]
fn new_agents_reach_all_nodes() {
    let mut mesh = mesh_of(30);
    mesh.command(
        "n7",
        Command::Agents(vec!["coder".parse().expect("a label")]),
    );
    let id = mesh.id("n7").expect("it runs").clone();
    let known = |mesh: &Sim| {
        (0..30).all(|n| {
            let view = mesh.node(&format!("n{n}")).expect("it runs").view();
            view.with_agent(&"coder".parse().expect("a label"))
                .any(|seen| *seen.id() == id)
        })
    };
    assert!(mesh.run_until(secs(6), known).is_some());
}

/// A draining node offers no services. It offers them again when draining ends.
#[test]
fn services_and_draining_can_change_while_a_node_runs() {
    let mut mesh = mesh_of(3);
    let id = mesh.id("n1").expect("it runs").clone();
    let offers = |mesh: &Sim| -> (Vec<String>, bool) {
        let view = mesh.node("n2").expect("it runs").view();
        let member = view.member(&id).expect("it is a member");
        let services = member.record().info.services.iter();
        let services = services.map(ToString::to_string).collect();
        (services, member.takes_requests())
    };
    let rag = vec!["rag".parse().expect("a label")];
    mesh.command("n1", Command::Services(rag));
    mesh.run_for(secs(1));
    assert_eq!(offers(&mesh), (vec!["rag".to_owned()], true));
    mesh.command("n1", Command::Drain);
    mesh.run_for(secs(1));
    assert_eq!(offers(&mesh), (Vec::new(), false));
    mesh.command("n1", Command::Undrain);
    mesh.run_for(secs(1));
    assert_eq!(offers(&mesh), (vec!["rag".to_owned()], true));
    mesh.leave("n1");
    mesh.command("n1", Command::Undrain);
    mesh.run_for(secs(20));
    assert_eq!(mesh.belief("n2", "n1"), Some(Left));
}

/// A program may set the fanout to all nodes.
#[test]
fn any_fanout_works() {
    let config = Config {
        gossip_fanout: usize::MAX,
        ..Config::default()
    };
    let mut mesh = Sim::empty(1, config);
    for name in ["ana", "bob", "eve"] {
        mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
    }
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
}

/// Digests also contain the heartbeats of older nodes, which have no round numbers.
#[test]
fn an_older_node_is_never_suspected() {
    let mut mesh = mesh_of(10);
    mesh.reserve("old");
    let old = OlderNode::new("old", &mesh.url("old"), Some(mesh.url("n0")), 40);
    mesh.place("old", old);
    mesh.run_for(secs(20));
    for _ in 0..120 {
        mesh.run_for(secs(1));
        for n in 0..10 {
            assert_eq!(
                mesh.belief(&format!("n{n}"), "old"),
                Some(Alive),
                "n{n} at {:?}",
                mesh.now()
            );
        }
    }
    assert_eq!(suspicions(&mesh), 0);
}

/// A node that rejects digests, as a node of another release may.
#[derive(Debug)]
struct WithoutDigests(Node);

impl Process for WithoutDigests {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        match input {
            Input::Receive {
                call,
                request: MeshRequest::Digest(_) | MeshRequest::Reconcile { .. },
                ..
            } => {
                let refusal = MeshRejection::Invalid(Invalid::new("path", "not known here"));
                vec![Output::Reply {
                    call,
                    reply: Reply::Refused(refusal),
                }]
            }
            input => self.0.handle(now, input),
        }
    }

    fn deadline(&self) -> Instant {
        self.0.deadline()
    }

    fn speaks_as(&self) -> Option<Sender> {
        Some(self.0.sender())
    }

    fn id(&self) -> NodeId {
        self.0.id().clone()
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.0.status(id)
    }
}

#[test]
fn a_node_that_rejects_digests_is_never_suspected() {
    let mut mesh = mesh_of(5);
    let config = Config {
        seeds: vec![mesh.url("n0")],
        ..Config::default()
    };
    mesh.reserve("plain");
    let (id, name) = ("plain".parse(), "plain".parse());
    let me = maia::Identity::new(id.expect("an id"), name.expect("a name"), mesh.url("plain"));
    let rng = maia::Rng::from_seed(5);
    let node =
        Node::new(config, me, mesh.now(), maia::sim::WALL_AT_START, rng).expect("valid settings");
    mesh.place("plain", WithoutDigests(node));
    mesh.run_for(secs(10));
    for _ in 0..200 {
        mesh.run_for(secs(1));
        for n in 0..5 {
            assert_eq!(mesh.belief(&format!("n{n}"), "plain"), Some(Alive));
            assert_eq!(mesh.belief("plain", &format!("n{n}")), Some(Alive));
        }
    }
    assert_eq!(suspicions(&mesh), 0);
}

/// Digests with round numbers that no member has reached, from an unknown sender and in the name of a member.
#[test]
fn forged_round_numbers_do_no_harm() {
    let mut mesh = mesh_of(5);
    let (sender, recipient) = (mesh.id("n1").expect("it runs").clone(), "n0");
    let ticket = mesh.inject(
        recipient,
        Some(&sender),
        MeshRequest::Digest(Digest::default()),
    );
    mesh.run_for(secs(1));
    let Some(Reply::Digest(maia::message::DigestReply::Other(hashes))) = mesh.reply(ticket) else {
        panic!(
            "expected the hashes of all records: {:?}",
            mesh.reply(ticket)
        );
    };
    assert_eq!(hashes.len(), 5);

    let fingerprint = mesh.node("n2").expect("it runs").fingerprint();
    for round in [1_000, 1_000_000_000, u64::MAX] {
        let forged = Digest {
            fingerprint,
            rounds: vec![round; 5],
            ..Digest::default()
        };
        mesh.inject(
            recipient,
            Some(&sender),
            MeshRequest::Digest(forged.clone()),
        );
        mesh.inject(recipient, None, MeshRequest::Digest(forged));
        mesh.run_for(secs(60));
        assert!(mesh.is_whole(), "{round}: {:#?}", mesh.events());
    }
}

fn suspicions(mesh: &Sim) -> usize {
    let suspected =
        |reported: &&maia::sim::Reported| matches!(reported.event, Event::Suspected { .. });
    mesh.events().iter().filter(suspected).count()
}
