//! Nodes of `maia` in `maia::sim`.

use crate::simulated_mesh::{Settings, SimulatedMesh, StatusReport};
use benches::grouped;
use maia::message::Sender;
use maia::node::{Input, Node, Output};
use maia::sim::{Process, Sim, WALL_AT_START};
use maia::view::Status;
use maia::{
    Command, Config, Event, Identity, Instant, Label, Load, MemberEvent, Name, NodeId, Rng,
    UnixTime,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

pub(crate) struct MaiaMesh {
    sim: Sim,
    config: Config,
    running: Vec<usize>,
    ids: Vec<NodeId>,
    observed: Rc<RefCell<Observed>>,
    rng: Rng,
}

/// What the nodes report. The simulator would keep all events, which would use most of the memory.
#[derive(Debug)]
struct Observed {
    places: BTreeMap<NodeId, usize>,
    reports: Vec<StatusReport>,
}

#[derive(Debug)]
struct ObservedNode {
    node: Node,
    observed: Rc<RefCell<Observed>>,
}

impl MaiaMesh {
    pub(crate) fn new(mut config: Config, nodes: usize, seed: u64) -> Self {
        config.limits.nodes = config.limits.nodes.max(nodes);
        // As long as the ids of the daemon.
        let id = |node| NodeId::new(&format!("00000000-0000-4000-8000-{node:012x}"));
        let ids: Vec<_> = (0..nodes).map(|node| id(node).expect("an id")).collect();
        let observed = Observed {
            places: ids.iter().cloned().zip(0..).collect(),
            reports: Vec::new(),
        };
        Self {
            sim: Sim::empty(seed, config.clone()),
            config,
            running: Vec::new(),
            ids,
            observed: Rc::new(RefCell::new(observed)),
            rng: Rng::from_seed(seed ^ 0x1d5),
        }
    }

    fn node(&self, place: usize) -> &Node {
        let node = self.sim.node(&name(place));
        node.expect("it was started and not killed")
    }

    fn new_node(&mut self, place: usize) -> Node {
        let machine = name(place);
        self.sim.reserve(&machine);
        let (name, url) = (Name::new(&machine).expect("plain"), self.sim.url(&machine));
        let me = Identity {
            services: vec![Label::new("agents").expect("plain")],
            agents: vec![Label::new("echo").expect("plain")],
            ..Identity::new(self.ids[place].clone(), name, url)
        };
        let mut config = self.config.clone();
        if place > 0 {
            config.seeds = vec![self.sim.url(&self::name(0))];
        }
        let now = self.sim.now();
        let elapsed = u64::try_from(now.since_start().as_millis()).unwrap_or(0);
        let wall = UnixTime::from_unix_millis(WALL_AT_START.unix_millis() + elapsed);
        Node::new(config, me, now, wall, self.rng.split()).expect("default settings go together")
    }
}

/// Returns the settings that decide the figures.
pub(crate) fn settings(config: &Config) -> Settings {
    let seconds = |time: Duration| format!("{} s", time.as_secs_f64());
    let bytes = grouped(config.max_message_bytes as u64);
    vec![
        ("max_message_bytes", format!("{bytes} B")),
        ("gossip_interval", seconds(config.gossip_interval)),
        ("gossip_fanout", config.gossip_fanout.to_string()),
        ("failure_timeout", seconds(config.failure_timeout)),
        ("dead_timeout", seconds(config.dead_timeout)),
    ]
}

fn name(place: usize) -> String {
    format!("n{place:05}")
}

impl SimulatedMesh for MaiaMesh {
    fn now(&self) -> Duration {
        self.sim.now().since_start()
    }

    fn run_for(&mut self, time: Duration) {
        self.sim.run_for(time);
    }

    fn start(&mut self, node: usize) {
        let observed = Rc::clone(&self.observed);
        let started = ObservedNode {
            node: self.new_node(node),
            observed,
        };
        self.sim.place(&name(node), started);
        self.running.push(node);
    }

    fn crash(&mut self, node: usize) -> Duration {
        let own = self.node(node).view().members[0].record().version.heartbeat;
        let millis = own.unix_millis() - WALL_AT_START.unix_millis();
        self.sim.crash(&name(node));
        self.running.retain(|running| *running != node);
        Duration::from_millis(millis)
    }

    fn is_whole(&self) -> bool {
        let others = self.running.len() - 1;
        let nodes = || self.running.iter().map(|place| self.node(*place));
        let sees_all = |node: &Node| {
            let mut ids = self.running.iter().map(|place| &self.ids[*place]);
            ids.all(|id| node.status(id) == Some(Status::Alive))
        };
        // The quick check of the number avoids the slow one in most cases.
        nodes().all(|node| node.present() == others) && nodes().all(sees_all)
    }

    fn bytes(&mut self) -> u64 {
        if self.sim.bytes() == 0 {
            self.sim.weigh();
        }
        self.sim.bytes()
    }

    fn change_load(&mut self, node: usize, rng: &mut Rng) -> bool {
        let mut percent = || rng.below(101) as f64;
        let (cpu, memory) = (percent(), percent());
        let requests = u32::try_from(rng.below(100)).expect("below a hundred");
        let load = Load::new(cpu, memory, requests).expect("percentages");
        self.sim.command(&name(node), Command::Load(load));
        true
    }

    fn lose(&mut self, part: f64) {
        self.sim.network().loss = part;
    }

    fn cut(&mut self, before: Option<usize>) {
        let Some(before) = before else {
            return self.sim.heal();
        };
        let side: Vec<String> = (0..before).map(name).collect();
        self.sim
            .split(&Vec::from_iter(side.iter().map(String::as_str)));
    }

    fn take_reports(&mut self) -> Vec<StatusReport> {
        std::mem::take(&mut self.observed.borrow_mut().reports)
    }
}

impl Process for ObservedNode {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut outputs = self.node.handle(now, input);
        let mut observed = self.observed.borrow_mut();
        outputs.retain(|output| {
            let Output::Report(event) = output else {
                return true;
            };
            let (id, is_dead) = match event {
                Event::Suspected(MemberEvent { id, .. }) => (id, false),
                Event::Dead(MemberEvent { id, .. }) => (id, true),
                _ => return false,
            };
            if let Some(&about) = observed.places.get(id) {
                let at = now.since_start();
                observed.reports.push(StatusReport { at, about, is_dead });
            }
            false
        });
        outputs
    }

    fn deadline(&self) -> Instant {
        self.node.deadline()
    }

    fn speaks_as(&self) -> Option<Sender> {
        Some(self.node.sender())
    }

    fn id(&self) -> NodeId {
        self.node.id().clone()
    }

    fn as_node(&self) -> Option<&Node> {
        Some(&self.node)
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.node.status(id)
    }
}
