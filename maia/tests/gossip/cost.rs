//! Measures the processor time and memory of a node: the state machine, the views and the routing table.
//!
//! ```text
//! cargo test --release -p maia-tests --test maia cost -- --ignored --nocapture
//! ```
//! All nodes run in the simulator on one thread, and each publishes its views as the driver does. The first column
//! includes the simulator's own work.
#![allow(clippy::print_stdout, reason = "the results are a table")]

use maia::message::Sender;
use maia::node::{Input, Node, Output};
use maia::selector::{BoundedAffinity, RequestInfo, RoutingTable, Selection};
use maia::sim::{Process, Sim, WALL_AT_START};
use maia::view::Status;
use maia::view::{Capability, View};
use maia::{Command, Config, Identity, Instant, Label, Load, NodeId, Rng, UnixTime};
use std::cell::Cell;
use std::fs::read_to_string;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Virtual duration of each measurement, in seconds.
const SECONDS: u64 = 20;

/// What the program does when the node reports a change.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Work {
    Nothing,
    View,
    RoutingTable,
}

/// A node, embedded in a program.
#[derive(Debug)]
struct Embedded {
    node: Node,
    work: Rc<Cell<Work>>,
    view: Arc<View>,
    table: RoutingTable,
}

impl Process for Embedded {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut outputs = self.node.handle(now, input);
        // The simulator stores all events. Their memory is not part of the node.
        outputs.retain(|output| !matches!(output, Output::Report(_)));
        for output in &outputs {
            if matches!(output, Output::Changed) && self.work.get() >= Work::View {
                self.view = self.node.view();
                if self.work.get() == Work::RoutingTable {
                    self.table.update(&self.view);
                }
            }
        }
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

/// Processor time of this thread.
fn cpu_time() -> Duration {
    // The kernel updates this value when it schedules a thread.
    std::thread::yield_now();
    let stat = read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = stat.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.expect("Linux with schedstat"))
}

fn resident_bytes() -> f64 {
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<f64>().ok());
    kib.expect("Linux") * 1_024.0
}

fn name(number: usize) -> String {
    format!("node-{number:04}")
}

fn start(sim: &mut Sim, number: usize, rng: &mut Rng, work: &Rc<Cell<Work>>) {
    let name = name(number);
    sim.reserve(&name);
    let id = format!("{:016x}-{:016x}", rng.draw(), rng.draw());
    let label = |text: &str| text.parse::<Label>().expect("valid");
    let me = Identity {
        services: vec![label("agents"), label("inference")],
        agents: vec![label("echo"), label(&format!("agent-{}", number % 10))],
        ..Identity::new(
            id.parse().expect("valid"),
            name.parse().expect("valid"),
            sim.url(&name),
        )
    };
    let mut config = Config::default();
    config.limits.nodes = 2_000;
    if number > 0 {
        config.seeds = vec![sim.url("node-0000")];
    }
    let now = sim.now();
    let elapsed = u64::try_from(now.since_start().as_millis()).expect("an hour");
    let wall = UnixTime::from_unix_millis(WALL_AT_START.unix_millis() + elapsed);
    let node = Node::new(config, me, now, wall, rng.split()).expect("valid settings");
    let embedded = Embedded {
        view: node.view(),
        node,
        work: Rc::clone(work),
        table: RoutingTable::default(),
    };
    sim.place(&name, embedded);
}

/// Runs the mesh. Every five seconds, a tenth of the nodes report a new load. Returns the processor time of one node in
/// one second, in microseconds.
fn run(sim: &mut Sim, nodes: usize, rng: &mut Rng) -> f64 {
    let before = cpu_time();
    for second in 0..SECONDS {
        for _ in 0..nodes.div_ceil(10) * usize::from(second % 5 == 0) {
            let load = Load::new(50.0, 50.0, rng.below(100) as u32).expect("percentages");
            sim.command(&name(rng.below(nodes)), Command::Load(load));
        }
        sim.run_for(Duration::from_secs(1));
    }
    (cpu_time() - before).as_secs_f64() * 1e6 / (nodes as f64 * SECONDS as f64)
}

fn measure(nodes: usize) {
    let mut rng = Rng::from_seed(1);
    let work = Rc::new(Cell::new(Work::Nothing));
    let mut sim = Sim::empty(1, Config::default());
    let mut memory = vec![resident_bytes()];
    for number in 0..nodes {
        start(&mut sim, number, &mut rng, &work);
        sim.run_for(Duration::from_secs(1) / nodes as u32);
    }
    let joined = sim.run_until(Duration::from_secs(120), Sim::agrees_on_members);
    assert!(joined.is_some(), "{nodes} nodes did not find each other");
    sim.run_for(Duration::from_secs(30));
    let mut micros = vec![0.0];
    for part in [Work::Nothing, Work::View, Work::RoutingTable] {
        work.set(part);
        // The first routing table is built before the measurement, because this happens only once.
        sim.run_for(Duration::from_secs(5));
        micros.push(run(&mut sim, nodes, &mut rng));
        memory.push(resident_bytes());
    }
    let pairs = (nodes * nodes) as f64;
    print!("| {nodes} ");
    for (micros, memory) in micros.windows(2).zip(memory.windows(2)) {
        let bytes = (memory[1] - memory[0]) / pairs;
        print!("| {:.0} µs, {bytes:.0} B ", micros[1] - micros[0]);
    }
    let all = (memory[3] - memory[0]) / pairs;
    println!("| {:.0} µs, {all:.0} B |", micros[3]);
}

#[test]
#[ignore = "a benchmark of two minutes"]
fn microseconds_per_node_and_bytes_per_member() {
    println!(
        "| nodes | state machine | views | routing table | all |\n| --- | --- | --- | --- | --- |"
    );
    // The smallest mesh comes first, because the next one reuses the memory that it frees.
    [50, 256, 1_024].into_iter().for_each(measure);
}

/// Chooses a member as `Handle::choose` does, and counts the request as in flight.
#[test]
#[ignore = "a benchmark"]
fn nanoseconds_per_selection() {
    const TIMES: u32 = 20_000;
    let agent: Label = "echo".parse().expect("valid");
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    mesh.run_for(Duration::from_secs(10));
    let small = mesh.node("ana").expect("it runs").view();
    for count in [16, 1_024] {
        let mut view = View::clone(&small);
        view.members = (0..count)
            .map(|number| {
                let mut member = small.members[1].clone();
                let id = format!("node-{number:04}").parse().expect("valid");
                member.record_mut().id = id;
                member
            })
            .collect();
        let table = RoutingTable::default();
        table.update(&Arc::new(view));
        let (mut rng, mut in_flight) = (Rng::from_seed(1), Vec::new());
        let affinity = BoundedAffinity::default();
        let before = cpu_time();
        for _ in 0..TIMES {
            let candidates = table.candidates(Capability::Agent(&agent));
            let mut selection = Selection::new(affinity, Rng::from_seed(rng.draw()));
            let chosen = selection.next(&candidates, &RequestInfo::default(), |_| true);
            let request = chosen.expect("all are healthy").load.begin();
            // Eight requests are in flight at each member.
            if in_flight.len() < 8 * count {
                in_flight.push(request);
            } else {
                in_flight[rng.below(8 * count)] = request;
            }
        }
        let nanos = (cpu_time() - before).as_nanos() / u128::from(TIMES);
        println!("{count} candidates: {nanos} ns");
    }
}
