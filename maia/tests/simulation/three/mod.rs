//! Three nodes, the messages between them, and the invariants that are checked after each step.
//!
//! A normal step delivers the oldest message, or fires the earliest deadline if no message is in flight. An [`Action`]
//! deviates from this order. Messages take no time; only deadlines advance the clock.

use maia::message::{Caller, LeaveTarget, MeshRequest, ReceivedReply, Reply, RequestError};
use maia::node::{Input, Node, Output, RequestId};
use maia::record::{Timestamp, Version};
use maia::sim::WALL_AT_START;
use maia::view::Member;
use maia::view::Status::{Alive, Left, Suspect};
use maia::{
    Config, Event, Identity, Instant, MemberEvent, MeshNames, NodeId, Reason, Rng, UnixTime, Url,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{Debug, Write};
use std::time::Duration;

const NAMES: [&str; 3] = ["ana", "bob", "cid"];

/// The time between two rounds.
const ROUND: Duration = Duration::from_secs(2);

/// A fault, a leave, a restart, or a deadline that fires out of order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The oldest message is lost.
    Lose,
    /// The oldest message arrives now, and again after the schedule.
    Repeat,
    /// The oldest message arrives after all others in flight.
    Delay,
    /// The oldest message arrives after the schedule.
    Hold,
    /// The deadline of this node fires before all messages and other deadlines.
    Fire(usize),
    /// This node leaves the mesh.
    Leave(usize),
    /// This node crashes and restarts at once.
    Restart(usize),
    /// This node crashes and restarts after the schedule.
    Kill(usize),
}

/// The destination of a response: the machine, the run of its node, and the request.
type ReturnAddress = (usize, u32, RequestId);

/// A message in flight.
#[derive(Clone, Debug)]
enum Message {
    Request {
        back: ReturnAddress,
        to: usize,
        caller: Caller,
        request: MeshRequest,
    },
    Response {
        to: ReturnAddress,
        answer: Result<ReceivedReply, RequestError>,
    },
}

/// A running node, and the requests that it has not answered.
#[derive(Debug)]
struct Process {
    node: Node,
    next_call: RequestId,
    calls: BTreeMap<RequestId, ReturnAddress>,
    /// The incarnations of the members that left, as far as this node knows.
    known_left: BTreeMap<NodeId, Timestamp>,
    /// The last version that this node had of each member.
    versions: BTreeMap<NodeId, Version>,
}

impl Process {
    /// Invariants of a confirmed member: its version never decreases, and after a leave it returns only with a new incarnation.
    fn check_member(&mut self, seen: &Member) {
        let (id, me) = (seen.id(), self.node.id());
        let version = seen.newest_record().version;
        let before = self.versions.insert(id.clone(), version);
        assert!(
            before <= Some(version),
            "{me} went back to an older version of {id}"
        );
        let left = self.known_left.get(id);
        assert!(
            !matches!(seen.status, Alive | Suspect)
                || left.is_none_or(|left| version.incarnation > *left),
            "{id} has left, but {me} lists it as {}",
            seen.status
        );
    }
}

/// Three machines, their nodes, and the messages in flight.
#[derive(Debug)]
pub(crate) struct World {
    /// Whether a restarted node keeps its id.
    same_id: bool,
    seed: u64,
    now: Instant,
    machines: [Option<Process>; 3],
    /// How often the node on each machine was started.
    starts: [u32; 3],
    in_flight: VecDeque<Message>,
    /// Messages that arrive after the schedule.
    held: Vec<Message>,
    /// The last version that each node wrote into its own record.
    written: BTreeMap<NodeId, Version>,
    /// The incarnations of the nodes that left.
    left: BTreeMap<NodeId, Timestamp>,
    /// The number of inputs of all nodes.
    pub(crate) inputs: u64,
}

impl World {
    /// Starts three nodes. The seeds of each node are the other two.
    pub(crate) fn new(same_id: bool, seed: u64) -> Self {
        let mut world = Self {
            same_id,
            seed,
            now: Instant::START,
            machines: [None, None, None],
            starts: [0; 3],
            in_flight: VecDeque::new(),
            held: Vec::new(),
            written: BTreeMap::new(),
            left: BTreeMap::new(),
            inputs: 0,
        };
        (0..3).for_each(|machine| world.start(machine));
        world
    }

    pub(crate) fn run_until_converged(&mut self) {
        while !self.has_converged() {
            self.step();
        }
    }

    /// Starts a node, which takes 5 ms.
    fn start(&mut self, machine: usize) {
        self.starts[machine] += 1;
        self.now = self.now + Duration::from_millis(5);
        let name = NAMES[machine];
        let id = match self.same_id {
            true => name.to_owned(),
            false => format!("{name}.{}", self.starts[machine]),
        };
        let me = Identity::new(
            id.parse().expect("an id"),
            name.parse().expect("a name"),
            url(machine),
        );
        let rng =
            Rng::from_seed(self.seed * 64 + machine as u64 * 8 + u64::from(self.starts[machine]));
        let wall = self.wall();
        let node = Node::new(config(machine), me, self.now, wall, rng).expect("valid settings");
        self.machines[machine] = Some(Process {
            node,
            next_call: RequestId::default(),
            calls: BTreeMap::new(),
            known_left: BTreeMap::new(),
            versions: BTreeMap::new(),
        });
        self.check(machine);
    }

    fn wall(&self) -> UnixTime {
        let millis = self.now.since_start().as_millis() as u64;
        UnixTime::from_unix_millis(WALL_AT_START.unix_millis() + millis)
    }

    /// Delivers the oldest message. If none is in flight, fires the earliest deadline.
    pub(crate) fn step(&mut self) {
        match self.in_flight.pop_front() {
            Some(message) => self.deliver(message),
            None => self.fire(self.earliest()),
        }
    }

    fn earliest(&self) -> usize {
        let due = |machine: &usize| self.machines[*machine].as_ref().map(|p| p.node.deadline());
        let running = (0..3).filter(|machine| self.machines[*machine].is_some());
        running.min_by_key(due).expect("at least one node runs")
    }

    fn fire(&mut self, machine: usize) {
        let process = self.machines[machine].as_ref().expect("it runs");
        self.now = self.now.max(process.node.deadline());
        let wall = self.wall();
        self.handle(machine, Input::Tick { wall });
    }

    pub(crate) fn apply(&mut self, action: Action) {
        match action {
            Action::Lose => drop(self.in_flight.pop_front()),
            Action::Repeat => {
                self.held.extend(self.in_flight.front().cloned());
                self.step();
            }
            Action::Delay => self.in_flight.rotate_left(1),
            Action::Hold => self.held.extend(self.in_flight.pop_front()),
            Action::Fire(machine) => self.fire(machine),
            Action::Leave(machine) => self.leave(machine),
            Action::Restart(machine) => self.start(machine),
            Action::Kill(machine) => self.machines[machine] = None,
        }
    }

    /// The actions that change the next steps.
    pub(crate) fn possible_actions(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.in_flight.is_empty() {
            actions.extend([Action::Lose, Action::Repeat, Action::Hold]);
        }
        if self.in_flight.len() > 1 {
            actions.push(Action::Delay);
        }
        let running = |machine: &usize| self.machines[*machine].is_some();
        let several_run = (0..3).filter(running).count() > 1;
        for machine in (0..3).filter(running) {
            if !self.in_flight.is_empty() || machine != self.earliest() {
                actions.push(Action::Fire(machine));
            }
            if !self.has_left(machine) {
                actions.push(Action::Leave(machine));
            }
            actions.push(Action::Restart(machine));
            actions.extend(several_run.then_some(Action::Kill(machine)));
        }
        actions
    }

    fn leave(&mut self, machine: usize) {
        let process = self.machines[machine].as_mut().expect("it runs");
        let call = process.next_call;
        process.next_call = call.next();
        let caller = Caller {
            is_local: true,
            ..Caller::default()
        };
        let request = MeshRequest::Leave(LeaveTarget::Recipient);
        let input = Input::Receive {
            call,
            caller,
            request,
        };
        self.handle(machine, input);
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Response {
                to: (machine, run, exchange),
                answer,
            } => {
                if self.starts[machine] == run && self.machines[machine].is_some() {
                    self.handle(machine, Input::Answer { exchange, answer });
                }
            }
            Message::Request {
                back,
                to,
                caller,
                request,
            } => self.deliver_request(back, to, caller, request),
        }
    }

    fn deliver_request(
        &mut self,
        back: ReturnAddress,
        to: usize,
        caller: Caller,
        request: MeshRequest,
    ) {
        let Some(process) = self.machines[to].as_mut() else {
            let answer = Err(RequestError::Refused);
            self.in_flight
                .push_back(Message::Response { to: back, answer });
            return;
        };
        let call = process.next_call;
        process.next_call = call.next();
        process.calls.insert(call, back);
        let input = Input::Receive {
            call,
            caller,
            request,
        };
        self.handle(to, input);
    }

    fn handle(&mut self, machine: usize, input: Input) {
        self.inputs += 1;
        let process = self.machines[machine].as_mut().expect("it runs");
        for output in process.node.handle(self.now, input) {
            self.handle_output(machine, output);
        }
        self.check(machine);
    }

    fn handle_output(&mut self, machine: usize, output: Output) {
        let process = self.machines[machine].as_mut().expect("it runs");
        match output {
            Output::Send {
                exchange,
                from,
                to,
                request,
            } => {
                let to = (0..3).find(|machine| url(*machine) == to);
                self.in_flight.push_back(Message::Request {
                    back: (machine, self.starts[machine], exchange),
                    to: to.expect("there are no other addresses"),
                    caller: Caller {
                        id: Some(from.id),
                        mesh: from.mesh,
                        recipient: from.recipient,
                        ..Caller::default()
                    },
                    request,
                });
            }
            Output::Reply { call, reply } => {
                if let Some(to) = process.calls.remove(&call) {
                    let answer = to_answer(process.node.id().clone(), reply);
                    self.in_flight.push_back(Message::Response { to, answer });
                }
            }
            // The event does not contain the incarnation.
            Output::Report(Event::Left(MemberEvent {
                id,
                reason: Reason::Leave,
                ..
            })) => {
                let incarnation = self.left[&id];
                process.known_left.insert(id, incarnation);
            }
            Output::Abandon { .. } | Output::Report(_) | Output::Changed => {}
        }
    }

    fn has_left(&self, machine: usize) -> bool {
        let process = self.machines[machine].as_ref();
        process.is_some_and(|process| process.node.status(process.node.id()) == Some(Left))
    }

    /// Checks the invariants of a node after an input.
    fn check(&mut self, machine: usize) {
        let process = self.machines[machine].as_mut().expect("it runs");
        let view = process.node.view();
        let me = view.me().expect("a node lists itself");
        let written = self.written.entry(me.id().clone()).or_default();
        *written = me.record().version.max(*written);
        if view.left {
            let incarnation = me.record().version.incarnation;
            self.left.insert(me.id().clone(), incarnation);
        }
        for seen in view.members.iter().filter(|seen| !seen.is_local) {
            let written = self.written.get(seen.id());
            let me = process.node.id();
            assert!(
                written >= Some(&seen.newest_record().version),
                "{me} has a version of {} that this member never wrote",
                seen.id()
            );
            if seen.confirmed {
                process.check_member(seen);
            }
        }
    }

    /// Whether all running nodes that have not left list exactly each other as alive, and have the greatest id as leader.
    fn has_converged(&self) -> bool {
        let members: Vec<&Node> = (0..3)
            .filter(|machine| !self.has_left(*machine))
            .filter_map(|machine| self.machines[machine].as_ref().map(|process| &process.node))
            .collect();
        let ids: BTreeSet<&NodeId> = members.iter().map(|node| node.id()).collect();
        let leader = ids.last().copied();
        members.iter().all(|node| {
            let view = node.view();
            let shown = view.members.iter().filter(|seen| seen.confirmed);
            let shown: Vec<_> = shown.map(|seen| (seen.id(), seen.status)).collect();
            shown.len() == ids.len()
                && shown.iter().all(|(id, s)| ids.contains(id) && *s == Alive)
                && node.leader() == leader
        })
    }

    /// Ends all faults: delivers the held messages and restarts crashed nodes. The mesh must converge and stay converged.
    pub(crate) fn assert_converges(&mut self) {
        let held = std::mem::take(&mut self.held);
        self.in_flight.extend(held);
        for machine in 0..3 {
            if self.machines[machine].is_none() {
                self.start(machine);
            }
        }
        // An action may have delayed the next round of a node, so one more round may pass before the mesh converges.
        let start = self.now;
        while self.now <= start + ROUND || !self.has_converged() || !self.in_flight.is_empty() {
            let took = self.now.since(start);
            assert!(
                took < 30 * ROUND,
                "not converged: {:#?}",
                self.member_lists()
            );
            self.step();
        }
        let end = self.now + 2 * ROUND;
        while self.now < end {
            self.step();
            assert!(
                self.has_converged(),
                "no longer converged: {:#?}",
                self.member_lists()
            );
        }
    }

    fn member_lists(&self) -> Vec<String> {
        let member_list = |process: &Process| {
            let view = process.node.view();
            let seen = view.members.iter();
            let seen: Vec<String> = seen
                .map(|s| format!("{} {} confirmed {}", s.id(), s.status, s.confirmed))
                .collect();
            format!(
                "{} leader {:?}: {seen:?}",
                process.node.id(),
                process.node.leader()
            )
        };
        self.machines.iter().flatten().map(member_list).collect()
    }

    /// A hash of everything that affects the next steps.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hash = TextHash::default();
        let world = (
            self.now,
            &self.machines,
            self.starts,
            &self.in_flight,
            &self.held,
            (&self.written, &self.left),
        );
        write!(hash, "{world:?}").expect("hashing does not fail");
        hash.0
    }
}

/// Converts a reply to the answer that the sender of the request receives.
fn to_answer(sender: NodeId, reply: Reply) -> Result<ReceivedReply, RequestError> {
    match reply {
        Reply::Refused(rejection) => Err(rejection.into()),
        reply => Ok(ReceivedReply {
            from: Some(sender),
            mesh: MeshNames::default(),
            reply,
        }),
    }
}

/// Short timeouts, so that the schedules cover the removal of dead and left members too.
fn config(machine: usize) -> Config {
    Config {
        seeds: (0..3).filter(|other| *other != machine).map(url).collect(),
        gossip_interval: ROUND,
        failure_timeout: 3 * ROUND,
        dead_timeout: 4 * ROUND,
        forget_after: 2 * ROUND,
        stable_after: ROUND,
        ..Config::default()
    }
}

fn url(machine: usize) -> Url {
    let text = format!("http://10.0.0.{}:8000", machine + 1);
    text.parse().expect("a URL")
}

/// Hashes the text written to it, eight bytes at a time.
struct TextHash(u64);

impl Default for TextHash {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Write for TextHash {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for chunk in text.as_bytes().chunks(8) {
            let mut bytes = [0; 8];
            bytes[..chunk.len()].copy_from_slice(chunk);
            // Without the rotation, the last bytes of a chunk would reach only the highest bits.
            let mixed = self.0.rotate_left(29) ^ u64::from_le_bytes(bytes);
            self.0 = mixed.wrapping_mul(0x0000_0100_0000_01b3);
        }
        Ok(())
    }
}
