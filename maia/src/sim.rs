//! A simulator that runs a whole mesh in one thread, on virtual time.
//!
//! The nodes are real, and the network is simulated. Messages can be delayed, lost, duplicated, reordered, replayed or
//! damaged. Links can fail. Nodes can crash, restart, pause, get too little processor time, or send forged records.
//! Names can take long to resolve, and connections to open. Clocks can be wrong or stop. All random choices come from one seed, and the same seed gives the same run. Use it to
//! test your own timeouts:
//!
//! ```
//! use maia::view::Status;
//! use maia::sim::Sim;
//! use std::time::Duration;
//!
//! let mut mesh = Sim::new(7, &["ana", "bob", "eve"]);
//! mesh.run_for(Duration::from_secs(10));
//! assert_eq!(mesh.belief("ana", "eve"), Some(Status::Alive));
//!
//! mesh.crash("eve");
//! mesh.run_for(Duration::from_secs(40));
//! assert_eq!(mesh.belief("ana", "eve"), Some(Status::Dead));
//! ```

pub mod chaos;
mod connections;
mod damage;
mod deny_lists;
mod faults;
mod guarantees;
mod history;
#[cfg(feature = "tokio")]
pub use crate::runtimes::hosts;
mod inspect;
mod liar;
mod lies;
mod liveness;
mod message_size;
mod network;
mod older;
mod outsider;
mod probes;
mod process;
mod replay;
mod routing;
mod snapshot;
mod traffic;
mod watch;
mod whole_mesh;
mod world;

pub use liar::{Liar, Lie};
pub use network::Network;
pub use older::OlderNode;
pub use outsider::Outsider;
pub use process::Process;
pub use world::{Reported, WALL_AT_START};

use crate::proto::NodeBuilder;
use crate::state_machine::node::Node;
use crate::values::address::Url;
use crate::values::config::Config;
use crate::values::id::NodeId;
use crate::values::identity::Command;
use crate::values::message::{Caller, LeaveTarget, MemberUpdate, MeshRequest, Reply, Status};
use crate::values::time::Instant;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use watch::Watch;
use world::{Machine, MachineEvent, World};

/// A simulated mesh.
#[derive(Debug)]
pub struct Sim {
    world: World,
}

impl Sim {
    /// A mesh of nodes with these names and default settings, all started at once. The first node is the seed of the
    /// others.
    pub fn new(seed: u64, names: &[&str]) -> Self {
        let mut sim = Self::empty(seed, Config::default());
        for name in names {
            let seeds: &[&str] = if *name == names[0] { &[] } else { &names[..1] };
            sim.start(name, seeds);
        }
        sim
    }

    /// A simulation without nodes. Nodes that are started later get `config`, with their own seeds.
    pub fn empty(seed: u64, config: Config) -> Self {
        Self {
            world: World::new(seed, config),
        }
    }

    /// The network, to change its properties from now on.
    pub fn network(&mut self) -> &mut Network {
        &mut self.world.network
    }

    /// The settings of nodes that are started from now on.
    pub fn config(&mut self) -> &mut Config {
        &mut self.world.config
    }

    /// Sets the rules of nodes that are started from now on: `mesh.set_rules(|node| node.election(Sticky))`.
    pub fn set_rules(&mut self, rules: fn(NodeBuilder) -> NodeBuilder) {
        self.world.rules = rules;
    }

    /// The virtual time.
    pub fn now(&self) -> Instant {
        self.world.now
    }

    /// All events that nodes reported, in order.
    pub fn events(&self) -> &[Reported] {
        &self.world.events
    }

    /// A hash of the whole run. Two runs with the same hash were identical.
    pub fn trace_hash(&self) -> u64 {
        self.world.trace
    }

    /// Checks the invariants of the protocol after each event from now on, and records violations. Do not change the
    /// settings after this call.
    pub fn watch(&mut self) {
        self.world.watch = Some(Watch::new(self.world.config.clone()));
    }

    /// Discards the messages that the network has kept for [`Network::replay`].
    pub fn forget_the_past(&mut self) {
        self.world.past.clear();
    }

    /// The violations of invariants since [`Sim::watch`].
    pub fn violations(&self) -> &[String] {
        self.world.watch.as_ref().map_or(&[], Watch::violations)
    }

    /// The number of events so far.
    pub fn happened(&self) -> u64 {
        self.world.happened
    }

    /// Counts the bytes of all messages from now on, which makes the simulation slower.
    pub fn weigh(&mut self) {
        self.world.bytes = Some(0);
    }

    /// The bytes that all nodes together have sent since [`Sim::weigh`]: bodies as the real encoders write them, with
    /// HTTP headers.
    pub fn bytes(&self) -> u64 {
        self.world.bytes.unwrap_or(0)
    }

    /// The number of messages so far, including answers.
    pub fn messages(&self) -> u64 {
        self.world.messages
    }

    /// The number of requests that were sent to the address of this machine so far.
    pub fn calls_to(&self, name: &str) -> u64 {
        self.world.machines[self.world.place_of(name)].called_times
    }

    /// Starts a node on the machine `name`, and creates the machine if it does not exist. `seeds` are the names of the
    /// machines of its seeds. A node that runs there is killed first. Each start has its own id: `eve.1`, then `eve.2`.
    pub fn start(&mut self, name: &str, seeds: &[&str]) {
        let machine = self.world.machine(name);
        self.world.set_seeds(machine, seeds);
        self.world.boot(machine, None);
    }

    /// Starts a node with this id.
    pub fn start_as(&mut self, name: &str, id: &str, seeds: &[&str]) {
        let machine = self.world.machine(name);
        self.world.set_seeds(machine, seeds);
        self.world.boot(
            machine,
            Some(NodeId::new(id).expect("a test uses valid ids")),
        );
    }

    /// Starts a node whose name is `called` instead of that of the machine.
    pub fn start_named(&mut self, name: &str, called: &str, seeds: &[&str]) {
        self.set_name(name, called);
        self.start(name, seeds);
    }

    /// Gives the nodes that start on the machine `name` from now on the name `called`.
    pub fn set_name(&mut self, name: &str, called: &str) {
        let machine = self.world.machine(name);
        self.world.machines[machine].called = called.to_owned();
    }

    /// Starts a node that elects as one does whose record is full: it publishes nothing for the election, chooses the duration of its
    /// votes itself, and votes only for the leader that its own rule names.
    pub fn start_without_candidacy(&mut self, name: &str, seeds: &[&str]) {
        let machine = self.world.machine(name);
        self.world.set_seeds(machine, seeds);
        let mut node = self.world.fresh_node(machine, None);
        node.hide_candidacy();
        self.world.put(machine, Box::new(node));
    }

    /// Creates a machine without a process, so that its address is known.
    pub fn reserve(&mut self, name: &str) {
        self.world.machine(name);
    }

    /// Creates a machine name `alias` whose address leads to the machine `name`.
    pub fn alias(&mut self, alias: &str, name: &str) {
        let machine = self.world.machine(name);
        let other = self.world.machine(alias);
        self.world
            .by_url
            .insert(self.world.machines[other].url.clone(), machine);
    }

    /// Runs another process than a [`Node`] on this machine.
    pub fn place(&mut self, name: &str, process: impl Process + 'static) {
        let machine = self.world.machine(name);
        self.world.put(machine, Box::new(process));
    }

    /// Makes a node leave the mesh, as it does in a shutdown. To leave for good, send [`Command::Decommission`] first.
    pub fn leave(&mut self, name: &str) {
        self.world
            .call_locally(name, MeshRequest::Leave(LeaveTarget::Recipient));
    }

    /// Makes a node that left rejoin the mesh.
    pub fn rejoin(&mut self, name: &str) {
        self.world.call_locally(name, MeshRequest::Rejoin);
    }

    /// Sends a command to a node. It is delivered when time passes. A paused node gets it when it resumes, and a
    /// suspended machine loses it.
    pub fn command(&mut self, name: &str, command: Command) {
        let machine = self.world.place_of(name);
        let now = self.world.now;
        self.world
            .plan(now, machine, MachineEvent::Command(command));
    }

    /// Sends a request to a node from an address outside the mesh. `claim` is the id that the sender claims to have.
    /// Returns a ticket for [`Sim::reply`].
    pub fn inject(&mut self, name: &str, claim: Option<&NodeId>, request: MeshRequest) -> u64 {
        let caller = Caller {
            id: claim.cloned(),
            address: Some(IpAddr::V4(Ipv4Addr::new(10, 255, 255, 254))),
            is_local: false,
            ..Caller::default()
        };
        if let Some(watch) = &mut self.world.watch {
            watch.note_injected(&request);
        }
        self.world.call(name, caller, request)
    }

    /// The reply to an injected request, if it has arrived.
    pub fn reply(&self, ticket: u64) -> Option<&Reply> {
        self.world.outside.get(&ticket).and_then(Option::as_ref)
    }

    /// Runs the simulation for this time.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.world.now + time;
        while self.world.step(end) {}
    }

    /// Runs the simulation until `holds` is true, which is checked every 10 ms. Returns the time that this took, or
    /// `None` if it takes longer than `most`.
    pub fn run_until(
        &mut self,
        most: Duration,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.world.now;
        while self.world.now.since(start) <= most {
            if holds(self) {
                return Some(self.world.now.since(start));
            }
            self.run_for(Duration::from_millis(10));
        }
        None
    }

    /// The status that the node on machine `by` gives the node on machine `of`; `None` if it does not know that node.
    pub fn belief(&self, by: &str, of: &str) -> Option<Status> {
        let subject = self.world.machines[self.world.place_of(of)]
            .last_id
            .as_ref()?;
        self.belief_in(by, subject)
    }

    /// The status that the node on machine `by` gives the node with this id.
    pub fn belief_in(&self, by: &str, id: &NodeId) -> Option<Status> {
        self.world.machines[self.world.place_of(by)]
            .process
            .as_ref()?
            .belief(id)
    }

    /// The node on this machine, if a [`Node`] runs there.
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.world.machines[self.world.place_of(name)]
            .process
            .as_ref()?
            .as_node()
    }

    /// The id of the process that runs on this machine, or ran there last.
    pub fn id(&self, name: &str) -> Option<&NodeId> {
        self.world.machines[self.world.place_of(name)]
            .last_id
            .as_ref()
    }

    /// The address of this machine.
    pub fn url(&self, name: &str) -> Url {
        match self.world.by_name.get(name) {
            Some(&machine) => self.world.machines[machine].url.clone(),
            None => panic!("there is no machine named {name}"),
        }
    }

    /// The leader that the node on machine `by` recognizes, by machine name.
    pub fn leader(&self, by: &str) -> Option<&str> {
        let leader = self.node(by)?.leader()?;
        let is_led_by = |machine: &&Machine| machine.last_id.as_ref() == Some(leader);
        self.world
            .machines
            .iter()
            .find(is_led_by)
            .map(|machine| machine.name.as_str())
    }

    /// The machines whose nodes may act as the leader now, with their terms. `Mesh::lead` would run its task on them.
    pub fn acting_leaders(&self) -> Vec<(&str, u64)> {
        let machines = self.world.machines.iter().enumerate();
        let term = |place| self.world.acting_term(place);
        let leaders = machines.filter_map(|(place, it)| Some((it.name.as_str(), term(place)?)));
        leaders.collect()
    }

    /// The names of all machines on which a process runs.
    pub fn running(&self) -> Vec<String> {
        let running = self
            .world
            .machines
            .iter()
            .filter(|machine| machine.process.is_some());
        running.map(|machine| machine.name.clone()).collect()
    }

    /// The record of a node that does not exist, for tests with forged records.
    pub fn forged(id: &str, url: &str) -> MemberUpdate {
        older::entry(
            id,
            id,
            Url::new(url).expect("a test uses valid URLs"),
            WALL_AT_START,
        )
    }
}
