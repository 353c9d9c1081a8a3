//! Meshes with different names do not merge, and invented members do not fill the member list.

use maia::message::{Reply, Sender};
use maia::node::{Input, Node, Output};
use maia::sim::{OlderNode, Process, Sim, WALL_AT_START};
use maia::view::Status::{self, Alive};
use maia::{Config, Event, Identity, Instant, MeshNames, NodeId, Rng};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn names(text: &str) -> MeshNames {
    text.parse().expect("mesh names")
}

/// Starts the node `name` in the mesh `mesh_name`.
fn start(mesh: &mut Sim, mesh_name: &str, name: &str, seeds: &[&str]) {
    mesh.config().mesh = names(mesh_name);
    mesh.start(name, seeds);
}

/// Two meshes of two nodes. A node of the first mesh crashes, and a node of the second mesh starts at its address.
fn meshes_with_reused_address(first: &str, second: &str) -> Sim {
    let mut mesh = Sim::empty(3, Config::default());
    start(&mut mesh, first, "ana", &[]);
    start(&mut mesh, first, "lost", &["ana"]);
    start(&mut mesh, second, "bob", &[]);
    start(&mut mesh, second, "eve", &["bob"]);
    mesh.run_for(secs(10));
    mesh.crash("lost");
    mesh.config().mesh = names(second);
    // It is a different node, so it has a different name.
    mesh.start_named("lost", "new", &["bob"]);
    mesh.run_for(secs(300));
    mesh
}

fn is_other_mesh(event: &Event) -> bool {
    matches!(event, Event::OtherMesh { .. })
}

#[test]
fn a_reused_address_does_not_merge_two_meshes() {
    for (first, second, warnings) in [("default", "default", 0), ("staging", "prod", 1)] {
        let mesh = meshes_with_reused_address(first, second);
        for (one, other) in [
            ("ana", "bob"),
            ("ana", "lost"),
            ("bob", "ana"),
            ("lost", "ana"),
        ] {
            assert_eq!(mesh.belief(one, other), None, "{one} knows {other}");
        }
        assert_eq!(mesh.belief("bob", "lost"), Some(Alive));
        for by in ["ana", "lost"] {
            let events = mesh.events().iter().filter(|reported| reported.by == by);
            let warned = events.filter(|reported| is_other_mesh(&reported.event));
            let warned: Vec<String> = warned.map(|reported| reported.event.to_string()).collect();
            assert_eq!(warned.len(), warnings, "{by}: {warned:?}");
            let has_both = |text: &String| text.contains(first) && text.contains(second);
            assert!(warned.iter().all(has_both), "{warned:?}");
        }
    }
}

/// What keeps two deployments apart.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Identified {
    Not,
    ByNodeNames,
    ByMeshName,
}

/// Starts a replica on the machine `name`.
fn start_replica(mesh: &mut Sim, identified: Identified, name: &str, seeds: &[&str]) {
    if identified == Identified::ByMeshName {
        mesh.config().mesh = names("billing");
    }
    match identified {
        Identified::ByNodeNames => mesh.start(name, seeds),
        _ => mesh.start_named(name, "worker", seeds),
    }
}

/// The pauses after a crash: the member is then alive, suspect, dead, and removed.
const PAUSES: [u64; 4] = [0, 20, 40, 600];

#[test]
fn replicas_of_two_deployments_stay_apart_if_one_gets_an_address_of_the_other() {
    // The first node is a replica too, or another program.
    for (pause, first) in PAUSES
        .into_iter()
        .flat_map(|it| [(it, "worker"), (it, "api")])
    {
        let mut mesh = Sim::empty(pause, Config::default());
        mesh.start_named("ana", first, &[]);
        for (name, seeds) in [("lost", &["ana"][..]), ("ian", &["ana"]), ("bob", &[])] {
            start_replica(&mut mesh, Identified::Not, name, seeds);
        }
        mesh.run_for(secs(10));
        mesh.crash("lost");
        mesh.run_for(secs(pause));
        start_replica(&mut mesh, Identified::Not, "lost", &["bob"]);
        mesh.run_for(secs(300));
        for (one, other) in [("ana", "bob"), ("ian", "lost"), ("bob", "ian")] {
            let belief = mesh.belief(one, other);
            assert_eq!(belief, None, "{first}, {pause} s: {one} knows {other}");
        }
        assert_eq!(mesh.belief("bob", "lost"), Some(Alive));
    }
}

#[test]
fn a_node_that_restarts_without_a_seed_is_found_again_if_a_name_identifies_it() {
    for identified in [Identified::ByNodeNames, Identified::ByMeshName] {
        for pause in PAUSES {
            let mut mesh = Sim::empty(pause, Config::default());
            for (name, seeds) in [("seed", &[][..]), ("ana", &["seed"]), ("bob", &["seed"])] {
                start_replica(&mut mesh, identified, name, seeds);
            }
            mesh.run_for(secs(10));
            mesh.crash("seed");
            mesh.crash("bob");
            mesh.run_for(secs(pause));
            start_replica(&mut mesh, identified, "bob", &["seed"]);
            mesh.run_for(secs(300));
            let beliefs = [mesh.belief("ana", "bob"), mesh.belief("bob", "ana")];
            assert_eq!(beliefs, [Some(Alive); 2], "{identified:?}, {pause} s");
        }
    }
}

#[test]
fn a_running_mesh_can_be_renamed() {
    let nodes = ["ana", "bob", "eve", "ian"];
    let mut mesh = Sim::empty(4, Config::default());
    start(&mut mesh, "default", "ana", &[]);
    for name in &nodes[1..] {
        start(&mut mesh, "default", name, &["ana"]);
    }
    mesh.run_for(secs(10));
    for step in ["default,prod", "prod"] {
        for name in ["eve", "ana", "ian", "bob"] {
            mesh.leave(name);
            mesh.run_for(secs(1));
            let seeds: Vec<&str> = nodes.into_iter().filter(|seed| *seed != name).collect();
            start(&mut mesh, step, name, &seeds);
            mesh.run_for(secs(3));
            for (one, other) in nodes
                .iter()
                .flat_map(|one| nodes.map(|other| (*one, other)))
            {
                assert_eq!(
                    mesh.belief(one, other),
                    Some(Alive),
                    "{step}: {other} on {one}"
                );
            }
        }
    }
    let is_unexpected =
        |event: &Event| matches!(event, Event::Suspected { .. }) || is_other_mesh(event);
    assert!(
        !mesh
            .events()
            .iter()
            .any(|reported| is_unexpected(&reported.event))
    );
}

#[test]
fn a_node_of_release_0_40_belongs_to_the_mesh_default() {
    for (name, expected) in [
        ("default", Some(Alive)),
        ("prod", None),
        ("prod,default", Some(Alive)),
    ] {
        let mut mesh = Sim::empty(5, Config::default());
        start(&mut mesh, name, "ana", &[]);
        mesh.reserve("old");
        let (url, seed) = (mesh.url("old"), mesh.url("ana"));
        mesh.place("old", OlderNode::new("old", &url, Some(seed), 7));
        mesh.run_for(secs(20));
        assert_eq!(mesh.belief("ana", "old"), expected, "{name}");
    }
}

/// A node that adds invented members to its responses.
#[derive(Debug)]
struct Inventor(Node);

impl Process for Inventor {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut outputs = self.0.handle(now, input);
        for output in &mut outputs {
            let table = match output {
                Output::Reply {
                    reply: Reply::State(state),
                    ..
                } => &mut state.table,
                Output::Reply {
                    reply: Reply::Gossip(table),
                    ..
                } => table,
                _ => continue,
            };
            let invented = |n: usize| {
                let url = format!("http://10.9.{}.{}:8000", n / 250, n % 250 + 1);
                Sim::forged(&format!("ghost-{n}"), &url)
            };
            table.entries.extend((0..3_000).map(invented));
        }
        outputs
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

    fn lies(&self) -> bool {
        true
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.0.status(id)
    }
}

#[test]
fn a_node_that_invents_members_does_not_fill_the_member_list() {
    let mut mesh = Sim::new(6, &["ana", "bob"]);
    mesh.reserve("liar");
    let (url, seed) = (mesh.url("liar"), mesh.url("ana"));
    let me = Identity::new(
        "liar".parse().expect("an id"),
        "liar".parse().expect("a name"),
        url,
    );
    let config = Config {
        seeds: vec![seed],
        ..Config::default()
    };
    let node = Node::new(config, me, mesh.now(), WALL_AT_START, Rng::from_seed(1));
    mesh.place("liar", Inventor(node.expect("a valid node")));
    mesh.run_for(secs(30));
    let rows = mesh.node("ana").expect("it runs").rows();
    assert!((4..1_100).contains(&rows), "{rows} members");
    mesh.start("late", &["ana"]);
    mesh.run_for(secs(5));
    assert_eq!(mesh.belief("ana", "late"), Some(Alive));
}
