//! Nodes retry a missing seed, and do not suspect members because of one-way connection failures.

use maia::message::{MeshRequest, Sender};
use maia::node::{Input, Node, Output};
use maia::sim::{Process, Sim, WALL_AT_START};
use maia::view::Status;
use maia::view::Status::Alive;
use maia::{Config, Event, Identity, Instant, NodeId, Rng};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use wait::sample;

const FIVE: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A node that records the times of its join requests.
#[derive(Debug)]
struct Joiner(Node, Rc<RefCell<Vec<Instant>>>);

impl Process for Joiner {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let outputs = self.0.handle(now, input);
        let is_join = |output: &&Output| {
            let Output::Send { request, .. } = output else {
                return false;
            };
            matches!(request, MeshRequest::Join(_))
        };
        let joins = outputs.iter().filter(is_join).count();
        self.1.borrow_mut().extend(std::iter::repeat_n(now, joins));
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

    fn as_node(&self) -> Option<&Node> {
        Some(&self.0)
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.0.status(id)
    }
}

/// Two nodes start together, and their seed starts ten hours later. Until then, the nodes retry it at different times.
#[test]
fn nodes_retry_a_missing_seed_forever_at_random_intervals() {
    let mut mesh = Sim::empty(1, Config::default());
    mesh.reserve("seed");
    let attempts = [3, 4].map(|rng_seed| {
        let name = format!("node{rng_seed}");
        mesh.reserve(&name);
        let config = Config {
            seeds: vec![mesh.url("seed")],
            ..Config::default()
        };
        let (id, node_name) = (name.parse().expect("an id"), name.parse().expect("a name"));
        let me = Identity::new(id, node_name, mesh.url(&name));
        let rng = Rng::from_seed(rng_seed);
        let node = Node::new(config, me, mesh.now(), WALL_AT_START, rng).expect("valid settings");
        let attempts = Rc::new(RefCell::new(Vec::new()));
        mesh.place(&name, Joiner(node, Rc::clone(&attempts)));
        attempts
    });
    mesh.run_for(secs(36_000));
    let join_times: Vec<Vec<Instant>> = attempts.iter().map(|a| a.borrow().clone()).collect();
    for times in &join_times {
        let pauses: Vec<Duration> = times.windows(2).map(|w| w[1].since(w[0])).collect();
        let longest = pauses.iter().max().expect("it tried more than once");
        assert!(*longest <= secs(12), "a pause of {longest:?}");
        let mut different = pauses.clone();
        different.sort();
        different.dedup();
        assert!(
            different.len() > pauses.len() / 2,
            "the pauses are not random"
        );
    }
    let simultaneous = join_times[0]
        .iter()
        .skip(1)
        .filter(|at| join_times[1].contains(at));
    assert_eq!(simultaneous.count(), 0);

    mesh.start("seed", &[]);
    assert!(mesh.run_until(secs(15), Sim::is_whole).is_some());
}

fn failure_events(mesh: &Sim) -> Vec<String> {
    let failure_events = mesh
        .events()
        .iter()
        .filter(|r| matches!(r.event, Event::Suspected { .. } | Event::Dead { .. }));
    failure_events
        .map(|r| format!("{:?} {}: {}", r.at, r.by, r.event))
        .collect()
}

/// Between five nodes there are 20 one-way links. Each run cuts one or two of them.
#[test]
fn two_one_way_cuts_cause_no_suspicion() {
    let links: Vec<(&str, &str)> = FIVE
        .iter()
        .flat_map(|from| FIVE.iter().map(move |to| (*from, *to)))
        .filter(|(from, to)| from != to)
        .collect();
    for (place, one) in links.iter().enumerate() {
        for other in sample(&links[place..], 7) {
            let mut mesh = Sim::new(place as u64, &FIVE);
            mesh.run_for(secs(20));
            mesh.cut_one_way(one.0, one.1);
            mesh.cut_one_way(other.0, other.1);
            mesh.run_for(secs(60));
            assert_eq!(
                failure_events(&mesh),
                Vec::<String>::new(),
                "{one:?} {other:?}"
            );
        }
    }
}

/// First `eve` can only send, then it can only receive.
#[test]
fn a_member_stays_alive_while_its_messages_arrive() {
    let mut mesh = Sim::new(1, &FIVE);
    mesh.run_for(secs(20));
    for other in &FIVE[..4] {
        mesh.cut_one_way(other, "eve");
    }
    mesh.run_for(secs(300));
    for other in &FIVE[..4] {
        assert_eq!(mesh.belief(other, "eve"), Some(Alive), "{other}");
    }

    let mut mesh = Sim::new(2, &FIVE);
    mesh.run_for(secs(20));
    for other in &FIVE[..4] {
        mesh.cut_one_way("eve", other);
    }
    mesh.run_for(secs(25));
    for other in &FIVE[..4] {
        assert_eq!(mesh.belief("eve", other), Some(Alive), "{other}");
    }
    mesh.heal();
    assert!(mesh.run_until(secs(20), Sim::is_whole).is_some());
}
