//! The state of the simulation: the machines, the messages in flight, and the schedule of events.

use super::connections::Connections;
use super::deny_lists::DenyLists;
use super::history::History;
use super::network::Network;
use super::process::Process;
use super::replay::Past;
use super::snapshot::Moment;
use super::watch::Watch;
use crate::proto::NodeBuilder;
use crate::state_machine::join::former::FormerMember;
use crate::state_machine::node::{Input, Node, Output, RequestId};
use crate::values::address::{Host, Url};
use crate::values::config::Config;
use crate::values::event::Event;
use crate::values::id::{Label, Name, NodeId};
use crate::values::identity::{Command, Identity};
use crate::values::message::{Caller, MeshRequest, ReceivedReply, Reply, RequestError};
use crate::values::rng::Rng;
use crate::values::time::{Instant, UnixTime};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The time of day when a simulation starts: the beginning of 2026.
pub const WALL_AT_START: UnixTime = UnixTime::from_unix_millis(1_767_225_600_000);

/// How long a message waits for a starved process. By then the sender has timed out and closed the connection.
const SENDER_TIMEOUT: Duration = Duration::from_secs(10);

/// An event that a node reported.
#[derive(Clone, Debug)]
pub struct Reported {
    /// When it was reported.
    pub at: Instant,
    /// The name of the machine whose node reported it.
    pub by: String,
    /// The event.
    pub event: Event,
}

/// The whole state of a simulation.
#[derive(Debug)]
pub(super) struct World {
    pub(super) now: Instant,
    pub(super) rng: Rng,
    pub(super) config: Config,
    /// Chooses the rules of each node that starts.
    pub(super) rules: fn(NodeBuilder) -> NodeBuilder,
    pub(super) deny_lists: DenyLists,
    pub(super) network: Network,
    pub(super) machines: Vec<Machine>,
    pub(super) by_name: BTreeMap<String, usize>,
    pub(super) by_url: BTreeMap<Url, usize>,
    pub(super) schedule: BinaryHeap<Reverse<Scheduled>>,
    pub(super) sequence: u64,
    pub(super) events: Vec<Reported>,
    pub(super) outside: BTreeMap<u64, Option<Reply>>,
    pub(super) next_outside: u64,
    pub(super) trace: u64,
    pub(super) messages: u64,
    pub(super) happened: u64,
    /// The bytes sent, if they are counted.
    pub(super) bytes: Option<u64>,
    pub(super) past: Past,
    pub(super) watch: Option<Watch>,
    pub(super) history: History,
}

/// A machine with its address, its clocks and its process.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    /// The name of the node that starts on it.
    pub(super) called: String,
    pub(super) url: Url,
    pub(super) address: IpAddr,
    /// How far its time of day is off, in milliseconds.
    pub(super) wall_off: i64,
    /// Whether its time of day was set, or it was suspended, since the last tick of its process.
    pub(super) has_clock_jumped: bool,
    pub(super) process: Option<Box<dyn Process>>,
    /// The id of the process that runs or ran last.
    pub(super) last_id: Option<NodeId>,
    pub(super) seeds: Vec<Url>,
    /// What the next node on it remembers: its former members, and those of a mesh that it has left for good.
    pub(super) stored: (Vec<FormerMember>, Vec<FormerMember>),
    pub(super) connections: Connections,
    /// How many requests other machines have sent to its address.
    pub(super) called_times: u64,
    pub(super) starts: u32,
    /// What has arrived since the process was paused; `None` while it runs.
    pub(super) held_back: Option<Vec<MachineEvent>>,
    /// When the whole machine was suspended, which stops its monotonic clock, too.
    pub(super) suspended: Option<Instant>,
    /// How far its monotonic clock is behind because of that.
    pub(super) behind: Duration,
    /// The longest time that the process takes for one input if it gets too little processor time.
    pub(super) starved: Option<Duration>,
    pub(super) busy_until: Instant,
    /// When the tick was due that the process has not had yet, by its own clock.
    pub(super) due: Instant,
    pub(super) tick_is_queued: bool,
    /// The last scheduled wake-up. Another one for the same moment is not scheduled.
    wakes: Option<Instant>,
    pub(super) next_call: RequestId,
    /// Calls that the process has not answered.
    pub(super) calls: BTreeMap<RequestId, Return>,
    /// Exchanges that the process has begun and that have not ended.
    pub(super) open: BTreeSet<RequestId>,
}

impl Machine {
    /// Its process, if that is a [`Node`].
    pub(super) fn node(&self) -> Option<&Node> {
        self.process.as_ref()?.as_node()
    }

    /// Discards everything that was meant for the last process.
    pub(super) fn reset(&mut self) {
        self.held_back = None;
        self.suspended = None;
        self.tick_is_queued = false;
        self.calls.clear();
        self.open.clear();
        self.connections = Connections::default();
    }
}

/// The recipient of an answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Return {
    /// A pending request of the process that was started as number `start` on this machine.
    To {
        machine: usize,
        start: u32,
        exchange: RequestId,
    },
    /// The test that injected the request.
    Outside(u64),
    /// No recipient: the request was a replayed one, which has been answered before.
    Nowhere,
}

/// An event on a machine.
#[derive(Clone, Debug)]
pub(super) enum MachineEvent {
    Wake,
    /// A command for the node.
    Command(Command),
    Request {
        caller: Caller,
        from: Option<usize>,
        request: MeshRequest,
        back: Return,
    },
    /// A request that was damaged and cannot be decoded.
    Garbled {
        from: usize,
        back: Return,
    },
    Answer {
        start: u32,
        exchange: RequestId,
        answer: Result<ReceivedReply, RequestError>,
    },
}

impl MachineEvent {
    /// Whether it is a message of another machine, which times out.
    fn has_a_sender(&self) -> bool {
        !matches!(
            self,
            Self::Wake | Self::Command(_) | Self::Request { from: None, .. }
        )
    }
}

/// A [`MachineEvent`] in the schedule.
#[derive(Debug)]
pub(super) struct Scheduled {
    at: Instant,
    sequence: u64,
    machine: usize,
    /// In a box, because the heap moves its entries often.
    what: Box<MachineEvent>,
    /// Whether a starved machine has already put it into its queue.
    queued: bool,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

impl World {
    pub(super) fn new(seed: u64, config: Config) -> Self {
        Self {
            now: Instant::START,
            rng: Rng::from_seed(seed),
            config,
            rules: |builder| builder,
            deny_lists: DenyLists::default(),
            network: Network::default(),
            machines: Vec::new(),
            by_name: BTreeMap::new(),
            by_url: BTreeMap::new(),
            schedule: BinaryHeap::new(),
            sequence: 0,
            events: Vec::new(),
            outside: BTreeMap::new(),
            next_outside: 0,
            trace: 0xcbf2_9ce4_8422_2325,
            messages: 0,
            happened: 0,
            bytes: None,
            past: Past::default(),
            watch: None,
            history: History::default(),
        }
    }

    pub(super) fn call_locally(&mut self, name: &str, request: MeshRequest) -> u64 {
        let caller = Caller {
            id: None,
            address: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            is_local: true,
            is_verified: true,
            ..Caller::default()
        };
        self.call(name, caller, request)
    }

    pub(super) fn call(&mut self, name: &str, caller: Caller, request: MeshRequest) -> u64 {
        let ticket = self.next_outside;
        self.next_outside += 1;
        self.outside.insert(ticket, None);
        let machine = self.place_of(name);
        let what = MachineEvent::Request {
            caller,
            from: None,
            request,
            back: Return::Outside(ticket),
        };
        self.plan(self.now, machine, what);
        ticket
    }

    pub(super) fn place_of(&self, name: &str) -> usize {
        match self.by_name.get(name) {
            Some(&machine) => machine,
            None => panic!("there is no machine named {name}"),
        }
    }

    /// The machine of this name, which is created if it does not exist.
    pub(super) fn machine(&mut self, name: &str) -> usize {
        if let Some(&machine) = self.by_name.get(name) {
            return machine;
        }
        let machine = self.machines.len();
        let [high, low] = u16::try_from(machine + 1)
            .expect("fewer than 65,536 machines")
            .to_be_bytes();
        let address = IpAddr::V4(Ipv4Addr::new(10, 0, high, low));
        let url = Url::from_parts(Host::Ip(address), 8_000);
        self.by_name.insert(name.to_owned(), machine);
        self.by_url.insert(url.clone(), machine);
        self.machines.push(Machine {
            name: name.to_owned(),
            called: name.to_owned(),
            url,
            address,
            wall_off: 0,
            has_clock_jumped: false,
            process: None,
            last_id: None,
            seeds: Vec::new(),
            stored: Default::default(),
            connections: Connections::default(),
            called_times: 0,
            starts: 0,
            held_back: None,
            suspended: None,
            behind: Duration::ZERO,
            starved: None,
            busy_until: Instant::START,
            due: Instant::START,
            tick_is_queued: false,
            wakes: None,
            next_call: RequestId::default(),
            calls: BTreeMap::new(),
            open: BTreeSet::new(),
        });
        machine
    }

    pub(super) fn set_seeds(&mut self, machine: usize, seeds: &[&str]) {
        let places: Vec<usize> = seeds.iter().map(|seed| self.machine(seed)).collect();
        self.machines[machine].seeds = places
            .into_iter()
            .map(|seed| self.machines[seed].url.clone())
            .collect();
    }

    pub(super) fn boot(&mut self, place: usize, id: Option<NodeId>) {
        let node = self.fresh_node(place, id);
        self.put(place, Box::new(node));
    }

    /// Creates the next node for this machine.
    pub(super) fn fresh_node(&mut self, place: usize, id: Option<NodeId>) -> Node {
        let machine = &self.machines[place];
        let fresh = format!("{}.{}", machine.name, machine.starts + 1);
        let id = id
            .unwrap_or_else(|| NodeId::new(&fresh).expect("a test uses names that are valid ids"));
        let name = Name::new(&machine.called).expect("a test uses valid names");
        let me = Identity {
            services: vec![Label::new("agents").expect("plain")],
            agents: vec![Label::new(super::routing::AGENT).expect("plain")],
            ..Identity::new(id, name, machine.url.clone())
        };
        let config = Config {
            seeds: machine.seeds.clone(),
            ..self.config.clone()
        };
        let (wall, rng) = (self.wall(place), self.rng.split());
        let (former, left_behind) = std::mem::take(&mut self.machines[place].stored);
        let policy = self.deny_lists.policy(&self.machines[place].name);
        (self.rules)(NodeBuilder::new(config, me).merge_policy(policy))
            .former_members(former)
            .members_left_behind(left_behind)
            .build_core(self.local(place), wall, rng)
            .expect("a simulation has valid settings")
    }

    /// Ends the process on this machine, if there is one.
    pub(super) fn kill(&mut self, place: usize) {
        let machine = &mut self.machines[place];
        machine.reset();
        let Some(process) = machine.process.take() else {
            return;
        };
        if self.processes_with(&process.id()) == 0 {
            self.history.ended.insert(process.id(), self.now);
        }
        if let Some(ended) = process.as_node().map(|node| node.parts().local.process()) {
            self.history.note_end(&ended);
            if let Some(watch) = &mut self.watch {
                watch.note_end(&ended);
            }
        }
    }

    /// How many running processes have this id.
    pub(super) fn processes_with(&self, id: &NodeId) -> usize {
        let running = self.machines.iter().filter(|it| it.process.is_some());
        running.filter(|it| it.last_id.as_ref() == Some(id)).count()
    }

    pub(super) fn put(&mut self, place: usize, process: Box<dyn Process>) {
        self.kill(place);
        self.history.note_start(&process.id());
        let machine = &mut self.machines[place];
        machine.starts += 1;
        machine.last_id = Some(process.id());
        machine.due = process.deadline();
        machine.process = Some(process);
        let due = self.now.max(machine.due + machine.behind);
        self.plan(due, place, MachineEvent::Wake);
    }

    /// The monotonic clock of a machine.
    pub(super) fn local(&self, place: usize) -> Instant {
        self.now - self.machines[place].behind
    }

    pub(super) fn wall(&self, place: usize) -> UnixTime {
        let elapsed = self.now.since_start().as_millis();
        let right = WALL_AT_START.unix_millis() + u64::try_from(elapsed).unwrap_or(0);
        UnixTime::from_unix_millis(right.saturating_add_signed(self.machines[place].wall_off))
    }

    pub(super) fn plan(&mut self, at: Instant, machine: usize, what: MachineEvent) {
        self.schedule(at, machine, what, false);
    }

    fn schedule(&mut self, at: Instant, machine: usize, what: MachineEvent, queued: bool) {
        let sequence = self.sequence;
        self.sequence += 1;
        self.schedule.push(Reverse(Scheduled {
            at,
            sequence,
            machine,
            what: Box::new(what),
            queued,
        }));
    }

    /// Processes the next event if it is due by `end`, and returns true. Otherwise only the time advances to `end`.
    pub(super) fn step(&mut self, end: Instant) -> bool {
        let due = self
            .schedule
            .peek()
            .is_some_and(|Reverse(next)| next.at <= end);
        let Some(Reverse(next)) = due.then(|| self.schedule.pop()).flatten() else {
            self.now = end;
            return false;
        };
        self.now = self.now.max(next.at);
        let machine = &mut self.machines[next.machine];
        let is_tick = matches!(*next.what, MachineEvent::Wake);
        if is_tick && machine.wakes == Some(next.at) {
            machine.wakes = None;
        }
        match &mut machine.held_back {
            // A paused process gets everything when it resumes. A suspended machine loses what arrives.
            Some(_) if machine.suspended.is_some() && !is_tick => {}
            Some(held_back) => {
                // It is queued again if the process is starved.
                machine.tick_is_queued &= !(is_tick && next.queued);
                held_back.push(*next.what);
            }
            None => self.process_or_queue(next.machine, *next.what, next.queued),
        }
        true
    }

    /// Processes an event at once, or queues it if the process is starved or busy.
    fn process_or_queue(&mut self, place: usize, what: MachineEvent, queued: bool) {
        let machine = &self.machines[place];
        let is_tick = matches!(what, MachineEvent::Wake);
        let is_free = machine.starved.is_none() && machine.busy_until <= self.now;
        if queued || is_free || machine.process.is_none() {
            self.machines[place].tick_is_queued &= !(is_tick && queued);
            self.process(place, what);
            return;
        }
        let start = machine.busy_until.max(self.now);
        let too_late = what.has_a_sender() && start.since(self.now) > SENDER_TIMEOUT;
        let needless = is_tick && (machine.tick_is_queued || !self.is_due(place));
        if too_late || needless {
            return;
        }
        let takes = machine.starved.unwrap_or_default();
        let takes = takes.mul_f64(self.rng.fraction());
        let machine = &mut self.machines[place];
        machine.busy_until = start + takes;
        machine.tick_is_queued |= is_tick;
        self.schedule(start, place, what, true);
    }

    fn is_due(&self, place: usize) -> bool {
        let process = self.machines[place].process.as_ref();
        process.is_some_and(|process| process.deadline() <= self.local(place))
    }

    fn process(&mut self, place: usize, what: MachineEvent) {
        match what {
            MachineEvent::Wake => {
                if self.is_due(place) {
                    let wall = self.wall(place);
                    self.feed(place, Input::Tick { wall });
                }
            }
            MachineEvent::Command(command) => self.feed(place, Input::Command(command)),
            MachineEvent::Request {
                caller,
                from,
                request,
                back,
            } => self.arrive(place, caller, from, request, back),
            MachineEvent::Garbled { from, back } => self.reject_garbled(place, from, back),
            MachineEvent::Answer {
                start,
                exchange,
                answer,
            } => {
                if self.machines[place].starts == start {
                    self.feed(place, Input::Answer { exchange, answer });
                }
            }
        }
    }

    /// Passes `input` to the process of a machine, and carries out its outputs.
    pub(super) fn feed(&mut self, place: usize, input: Input) {
        let local = self.local(place);
        let machine = &mut self.machines[place];
        let Some(process) = &mut machine.process else {
            return;
        };
        if let Input::Answer { exchange, .. } = &input {
            machine.open.remove(exchange);
        }
        let refused = matches!(
            input,
            Input::Answer {
                answer: Err(RequestError::Refused),
                ..
            }
        );
        let had_its_tick = matches!(input, Input::Tick { .. });
        let has_clock_jumped = had_its_tick && std::mem::take(&mut machine.has_clock_jumped);
        let answered = match &input {
            Input::Answer { exchange, .. } => Some(*exchange),
            _ => None,
        };
        let late = if had_its_tick {
            local.since(machine.due)
        } else {
            Duration::ZERO
        };
        let outputs = process.handle(local, input);
        let deadline = process.deadline();
        // Other inputs may move the deadline back, unless the process is late already.
        machine.due = if had_its_tick || machine.due > local {
            deadline
        } else {
            machine.due.min(deadline)
        };
        machine.last_id = Some(process.id());
        let moment = Moment {
            now: self.now,
            local,
            overdue: local.since(machine.due),
            late,
            has_clock_jumped,
            answered,
            refused,
        };
        self.trace_number(place as u64);
        self.happened += 1;
        self.check_node(place, &moment, &outputs);
        self.check_guarantees(place);
        for output in outputs {
            self.carry_out(place, output);
        }
        self.check_queues(place);
        let machine = &mut self.machines[place];
        let wake = deadline.max(local) + machine.behind;
        if machine.wakes.replace(wake) != Some(wake) {
            self.plan(wake, place, MachineEvent::Wake);
        }
    }

    /// Checks the invariants after an input, if this is enabled and the process is a [`Node`].
    fn check_node(&mut self, place: usize, moment: &Moment, outputs: &[Output]) {
        let Some(watch) = &mut self.watch else {
            return;
        };
        let Some(process) = &self.machines[place].process else {
            return;
        };
        if process.has_key() {
            watch.note_member(process.id());
        }
        if process.lies() {
            outputs
                .iter()
                .for_each(|output| watch.note_forged_output(output));
        }
        if let Some(node) = process.as_node() {
            watch.check(moment, node, outputs);
        }
    }

    fn check_queues(&mut self, place: usize) {
        let machine = &self.machines[place];
        let process = machine.process.as_ref();
        let node = process.and_then(|process| process.as_node());
        if let (Some(watch), Some(node)) = (&mut self.watch, node) {
            watch.check_queues(self.now, node, machine.calls.len(), machine.open.len());
        }
    }

    pub(super) fn trace_number(&mut self, number: u64) {
        let time = self.now.since_start().as_nanos() as u64;
        for word in [time, number] {
            self.trace = (self.trace ^ word).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub(super) fn trace_text(&mut self, text: &str) {
        for byte in text.bytes() {
            self.trace = (self.trace ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}
