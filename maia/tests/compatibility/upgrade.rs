//! Rolling upgrade from release 0.40 to this release, and back.

use maia::message::{MemberUpdate, MeshRequest, Reply, Sender};
use maia::node::{Input, Node, Output};
use maia::record::{Record, Timestamp};
use maia::sim::{OlderNode, Process, Sim, WALL_AT_START};
use maia::view::Status;
use maia::{Config, Event, Identity, Instant, MemberEvent, NodeId, Rng, UnixTime, Url};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use wait::sample;

const EIGHT: [&str; 8] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"];

/// The time between two replacements.
const REPLACEMENT_INTERVAL: Duration = secs(40);

/// The time until all nodes know of a replacement.
const CONVERGENCE_TIME: Duration = secs(12);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The numbers of digests and of full member lists that new nodes have sent, by destination.
type Sent = Rc<RefCell<BTreeMap<Url, (u64, u64)>>>;

/// A node of this release that counts the messages it sends.
#[derive(Debug)]
struct CountingNode(Node, Sent);

impl Process for CountingNode {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let outputs = self.0.handle(now, input);
        let mut sent = self.1.borrow_mut();
        for output in &outputs {
            if let Output::Send { to, request, .. } = output {
                let (digests, full_lists) = sent.entry(to.clone()).or_default();
                match request {
                    MeshRequest::Digest(_) => *digests += 1,
                    MeshRequest::Gossip(_) => *full_lists += 1,
                    _ => {}
                }
            }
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

    fn as_node(&self) -> Option<&Node> {
        Some(&self.0)
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.0.status(id)
    }
}

/// A 0.40 node that reports its real start time. The model alone reports the start of the simulation.
#[derive(Debug)]
struct Older(OlderNode, Timestamp);

impl Older {
    fn set_start_time(&self, entries: &mut [MemberUpdate]) {
        for entry in entries.iter_mut().filter(|e| e.record.id == self.0.id()) {
            let mut record = Record::clone(&entry.record);
            record.version.incarnation = self.1;
            entry.record = Arc::new(record);
        }
    }

    fn correct_output(&self, output: &mut Output) {
        match output {
            Output::Send { request, .. } => match request {
                MeshRequest::Join(entry) | MeshRequest::Heartbeat { entry, .. } => {
                    self.set_start_time(std::slice::from_mut(entry));
                }
                MeshRequest::Gossip(table) => self.set_start_time(&mut table.entries),
                _ => {}
            },
            Output::Reply { reply, .. } => match reply {
                Reply::State(state) => self.set_start_time(&mut state.table.entries),
                Reply::Gossip(table) => self.set_start_time(&mut table.entries),
                _ => {}
            },
            _ => {}
        }
    }
}

impl Process for Older {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut outputs = self.0.handle(now, input);
        for output in &mut outputs {
            self.correct_output(output);
        }
        outputs
    }

    fn deadline(&self) -> Instant {
        self.0.deadline()
    }

    fn speaks_as(&self) -> Option<Sender> {
        self.0.speaks_as()
    }

    fn id(&self) -> NodeId {
        self.0.id()
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.0.belief(id)
    }
}

/// Eight machines. Each runs a 0.40 node or a node of this release, called a new node.
struct Mesh {
    sim: Sim,
    sent: Sent,
    is_new: [bool; 8],
    starts: u64,
}

impl Mesh {
    fn of_older_nodes(seed: u64) -> Self {
        let mut mesh = Self {
            sim: Sim::empty(seed, Config::default()),
            sent: Sent::default(),
            is_new: [false; 8],
            starts: 100 * seed,
        };
        EIGHT.iter().for_each(|name| mesh.sim.reserve(name));
        for place in 0..EIGHT.len() {
            mesh.start_older(place);
            mesh.sim.run_for(secs(1));
        }
        mesh.sim.run_for(REPLACEMENT_INTERVAL);
        mesh
    }

    /// The seed of a node is on the previous machine. It already runs, except when the very first node starts.
    fn seed(&self, place: usize) -> Url {
        self.sim.url(EIGHT[(place + 7) % 8])
    }

    fn wall(&self) -> UnixTime {
        let millis = self.sim.now().since_start().as_millis() as u64;
        UnixTime::from_unix_millis(WALL_AT_START.unix_millis() + millis)
    }

    fn start_older(&mut self, place: usize) {
        self.starts += 1;
        self.is_new[place] = false;
        let (url, seed) = (self.sim.url(EIGHT[place]), self.seed(place));
        let id = format!("{}-older-{}", EIGHT[place], self.starts);
        let older = OlderNode::new(&id, &url, Some(seed), self.starts);
        let joined = Timestamp::default().next(self.wall());
        let older = Older(older, joined.expect("before 2100"));
        self.sim.place(EIGHT[place], older);
    }

    fn start_new(&mut self, place: usize) {
        self.starts += 1;
        self.is_new[place] = true;
        let config = Config {
            seeds: vec![self.seed(place)],
            ..Config::default()
        };
        let id = format!("{}-ours-{}", EIGHT[place], self.starts);
        let me = Identity::new(
            id.parse().expect("an id"),
            EIGHT[place].parse().expect("a name"),
            self.sim.url(EIGHT[place]),
        );
        let (now, wall) = (self.sim.now(), self.wall());
        let rng = Rng::from_seed(self.starts);
        let node = Node::new(config, me, now, wall, rng).expect("valid settings");
        self.sim
            .place(EIGHT[place], CountingNode(node, Rc::clone(&self.sent)));
    }

    /// Replaces the node at `place` with one of the other release. Then all new nodes must see all nodes as alive.
    fn replace(&mut self, place: usize, down: Duration) {
        self.sim.crash(EIGHT[place]);
        self.sim.run_for(down);
        match self.is_new[place] {
            true => self.start_older(place),
            false => self.start_new(place),
        }
        self.sim.run_for(CONVERGENCE_TIME);
        let until = self.sim.now() + REPLACEMENT_INTERVAL;
        while self.sim.now() < until {
            self.assert_new_nodes_see_all();
            self.sim.run_for(secs(1));
        }
    }

    fn assert_new_nodes_see_all(&self) {
        for by in (0..8).filter(|place| self.is_new[*place]) {
            for of in EIGHT {
                let belief = self.sim.belief(EIGHT[by], of);
                let now = self.sim.now();
                assert_eq!(
                    belief,
                    Some(Status::Alive),
                    "{of} on {} at {now:?}",
                    EIGHT[by]
                );
            }
        }
    }

    /// Only nodes that have been replaced may have been suspected.
    fn assert_no_false_suspicion(&self) {
        let running: Vec<&NodeId> = EIGHT.iter().filter_map(|name| self.sim.id(name)).collect();
        for reported in self.sim.events() {
            if let Event::Suspected(MemberEvent { id, .. }) | Event::Dead(MemberEvent { id, .. }) =
                &reported.event
            {
                assert!(
                    !running.contains(&id),
                    "{} by {}",
                    reported.event,
                    reported.by
                );
            }
        }
    }

    /// The numbers of digests and full member lists that new nodes send in this time: to new nodes, and to 0.40 nodes.
    fn sent_in(&mut self, time: Duration) -> [(u64, u64); 2] {
        self.sent.borrow_mut().clear();
        self.sim.run_for(time);
        let mut sums = [(0, 0); 2];
        for (url, (digests, full_lists)) in self.sent.borrow().iter() {
            let place = EIGHT.iter().position(|name| self.sim.url(name) == *url);
            let is_new = self.is_new[place.expect("there are no other addresses")];
            let sum = &mut sums[usize::from(!is_new)];
            *sum = (sum.0 + digests, sum.1 + full_lists);
        }
        sums
    }
}

#[test]
fn a_rolling_upgrade_and_downgrade_lose_no_member() {
    for (seed, down) in sample([(1, secs(0)), (2, secs(5)), (3, secs(40))], 2) {
        let mut mesh = Mesh::of_older_nodes(seed);
        for place in 0..8 {
            mesh.replace(place, down);
            mesh.assert_no_false_suspicion();
            let [_, (digests, full_lists)] = mesh.sent_in(secs(60));
            assert_eq!(digests, 0, "0.40 nodes do not support digests");
            assert!(
                full_lists > 0 || place == 7,
                "0.40 nodes got no member list"
            );
        }
        let [(digests, full_lists), _] = mesh.sent_in(secs(120));
        // Eight nodes with three peers each, for 60 rounds. Full member lists are only sent to find removed members again.
        assert!(digests > 8 * 60 * 2, "{digests} digests");
        assert!(full_lists <= digests / 4, "{full_lists} full member lists");
        assert!(mesh.sim.is_whole());

        for place in (0..8).rev() {
            mesh.replace(place, down);
            mesh.assert_no_false_suspicion();
            let [(to_new_nodes, _), (digests, full_lists)] = mesh.sent_in(secs(60));
            assert_eq!(digests, 0, "0.40 nodes do not support digests");
            assert!(
                full_lists > 0 || place == 0,
                "0.40 nodes got no member list"
            );
            assert!(
                to_new_nodes > 0 || place <= 1,
                "new nodes sent each other no digests"
            );
        }
        for by in EIGHT {
            for of in EIGHT {
                let belief = mesh.sim.belief(by, of);
                assert_eq!(belief, Some(Status::Alive), "{of} on {by}, seed {seed}");
            }
        }
    }
}
