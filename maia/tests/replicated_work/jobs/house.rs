//! Simulated machines with lists, a network between them, and faults.

use super::machine::{Disk, Machine, Record, Text};
use maia::jobs::{
    Admission, End, Input, Jobs, KeeperId, ListId, ListState, Message, Output, ResultId, Results,
    RunId, Storage, Terms,
};
use maia::{Instant, Rng, UnixTime};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const WALL_AT_START: u64 = 1_800_000_000_000;

/// How long a machine that cannot be reached stays in the member lists.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(15);

/// What happens at some time.
#[derive(Debug)]
enum Event {
    Tick,
    Arrive(KeeperId, Message),
    /// A model has answered.
    Ran(ListId, u32),
    /// Records are on the disk. The last part is the end of a copy.
    Written(Vec<Record>, Option<ListId>),
    /// Another machine is asked for a list, or for results.
    CopyList(ListId, Terms, KeeperId),
    CopyResults(ListId, Vec<u32>, KeeperId),
}

/// What is expected of a list.
#[derive(Debug)]
pub(super) struct Expected {
    pub(super) terms: Terms,
    /// Whether its client knows that it is stored.
    pub(super) is_accepted: bool,
    /// Whether no disk has it any more, because disks were lost.
    pub(super) is_lost: bool,
    pub(super) end: Option<End>,
}

#[derive(Debug)]
pub(super) struct House {
    pub(super) rng: Rng,
    pub(super) now: Instant,
    pub(super) machines: Vec<Machine>,
    /// Messages from the first to the second machine do not arrive.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// The share of messages that are lost.
    pub(super) loss: f64,
    /// Whether a fault may wipe a disk or restore its backup, while its machine keeps its id.
    pub(super) disks_forget: bool,
    /// When a clock was last set. Others remember for some seconds what it said.
    pub(super) clock_change: Instant,
    pub(super) lists: BTreeMap<ListId, Expected>,
    /// How often each line was run.
    pub(super) runs: BTreeMap<(ListId, u32), u32>,
    /// How many requests a machine runs at once.
    pub(super) slots: usize,
    /// Whether that is a limit for all batches together. It applies from the next start of a machine.
    pub(super) has_limit: bool,
    /// Where each request was started, and whether that machine took it for new.
    pub(super) starts: Vec<(ListId, usize, bool)>,
    /// The machines that had each batch on their disks when its first request started.
    pub(super) first_holders: BTreeMap<ListId, Vec<usize>>,
    /// The share of requests that fail.
    pub(super) failures: f64,
    /// How long a request takes. `None`: up to 3 s.
    pub(super) request_time: Option<Duration>,
    /// The length of a request in the input file.
    pub(super) request_bytes: usize,
    /// The requests that crash each process which runs them, and how often each has done so.
    pub(super) poison: BTreeMap<(ListId, u32), u32>,
    /// The requests that have failed because of crashes.
    pub(super) failed: BTreeSet<(ListId, u32)>,
    /// How many replicas were copied.
    pub(super) copies: u32,
    /// The length of all messages so far, if they are measured.
    pub(super) message_bytes: Option<usize>,
    /// The machines that have left the mesh gracefully.
    left: BTreeSet<KeeperId>,
    /// What each result says. No two machines may have different texts.
    texts: BTreeMap<(ListId, u32, ResultId), Text>,
    /// By time and order: the machine, its process, and the event.
    events: BTreeMap<(Instant, u64), (usize, u64, Event)>,
    count: u64,
    pub(super) violations: Vec<String>,
}

impl House {
    pub(super) fn new(seed: u64, machines: u64) -> Self {
        let mut house = Self {
            rng: Rng::from_seed(seed),
            now: Instant::START,
            machines: (0..machines).map(Machine::new).collect(),
            cuts: BTreeSet::new(),
            loss: 0.0,
            disks_forget: true,
            clock_change: Instant::START,
            lists: BTreeMap::new(),
            runs: BTreeMap::new(),
            slots: 4,
            has_limit: false,
            starts: Vec::new(),
            first_holders: BTreeMap::new(),
            failures: 0.1,
            request_time: None,
            request_bytes: 200,
            poison: BTreeMap::new(),
            failed: BTreeSet::new(),
            copies: 0,
            message_bytes: None,
            left: BTreeSet::new(),
            texts: BTreeMap::new(),
            events: BTreeMap::new(),
            count: 0,
            violations: Vec::new(),
        };
        (0..house.machines.len()).for_each(|place| house.start(place));
        house
    }

    fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.rng.below((to - from) as usize) as u64)
    }

    fn true_wall(&self) -> u64 {
        WALL_AT_START + self.now.since_start().as_millis() as u64
    }

    pub(super) fn ends_in(&self, time: Duration) -> UnixTime {
        UnixTime::from_unix_millis(self.true_wall() + time.as_millis() as u64)
    }

    pub(super) fn is_over(&self, terms: &Terms) -> bool {
        terms.ends.unix_millis() <= self.true_wall()
    }

    fn wall(&self, place: usize) -> UnixTime {
        let error = self.machines[place].clock_error;
        UnixTime::from_unix_millis(self.true_wall().saturating_add_signed(error))
    }

    fn schedule(&mut self, place: usize, delay: Duration, event: Event) {
        self.count += 1;
        let starts = self.machines[place].starts;
        self.events
            .insert((self.now + delay, self.count), (place, starts, event));
    }

    /// Starts a machine, which reads its disk.
    pub(super) fn start(&mut self, place: usize) {
        let (run, wall, now) = (RunId(self.rng.draw()), self.wall(place), self.now);
        let machine = &mut self.machines[place];
        machine.starts += 1;
        machine.is_leaving = false;
        machine.reached.clear();
        self.left.remove(&machine.id);
        let mut jobs = Jobs::new(machine.id, run, now, wall);
        for (list, terms) in &machine.disk.lists {
            let mut state = ListState {
                terms: terms.clone(),
                end: machine.disk.ends.get(list).copied(),
                results: Results::default(),
            };
            for (line, result, _) in machine.disk.results_of(*list) {
                state.results.add(line, result);
            }
            jobs.restore(now, *list, state, machine.disk.begun.contains(list));
        }
        if self.has_limit {
            jobs.limit_concurrency();
        }
        jobs.recover(machine.disk.attempts.clone().into_iter().collect());
        machine.jobs = Some(jobs);
        self.schedule(place, Duration::ZERO, Event::Tick);
    }

    /// Kills a machine. What it was writing is there in part.
    pub(super) fn kill(&mut self, place: usize) {
        self.machines[place].jobs = None;
        let starts = self.machines[place].starts;
        let begun = self
            .events
            .values()
            .filter(|(of, start, _)| (*of, *start) == (place, starts));
        let begun = begun.filter_map(|(_, _, event)| match event {
            Event::Written(records, _) => Some(records.clone()),
            _ => None,
        });
        for records in begun.collect::<Vec<_>>() {
            let written = self.rng.below(records.len() + 1);
            for record in &records[..written] {
                self.machines[place].disk.write(record);
            }
        }
        self.machines[place].starts += 1;
    }

    /// Has these machines hand their replicas over at the same time, for at most 20 s, and stop. Returns how long that took.
    pub(super) fn leave(&mut self, places: &[usize]) -> Duration {
        let start = self.now;
        for &place in places {
            self.machines[place].is_leaving = true;
            self.describe_machine(place);
            self.input(place, Input::Abandon);
        }
        loop {
            let is_late = self.now.since(start) >= Duration::from_secs(20);
            for &place in places {
                let machine = &self.machines[place];
                let mut jobs = machine.jobs.iter();
                if jobs.any(|jobs| is_late || jobs.is_handed_over()) {
                    self.left.insert(machine.id);
                    self.kill(place);
                }
            }
            if places.iter().all(|it| self.machines[*it].jobs.is_none()) {
                return self.now.since(start);
            }
            self.run_for(Duration::from_millis(10));
        }
    }

    /// Starts a new machine with an empty disk in the place of one that is off. It joins within two seconds.
    pub(super) fn replace(&mut self, place: usize) {
        let joins_at = self.now + self.millis(0, 2_000);
        let id = self.machines[place].id.0 + 1_000;
        self.machines[place] = Machine {
            starts: self.machines[place].starts,
            joins_at,
            ..Machine::new(id)
        };
        self.replace_disk(place, Disk::default());
        self.start(place);
    }

    /// The machines that have a batch on their disks.
    pub(super) fn holders(&self, list: ListId) -> Vec<usize> {
        let places = 0..self.machines.len();
        let has_it = |place: &usize| self.machines[*place].disk.lists.contains_key(&list);
        places.filter(has_it).collect()
    }

    /// How many requests were run more than once, counting each repetition.
    pub(super) fn repeated(&self) -> u32 {
        self.runs.values().map(|runs| runs - 1).sum()
    }

    /// The place of a machine, unless it was replaced.
    fn place_of(&self, id: KeeperId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    /// Tells a state machine what its driver knows. Gossip also passes a connection that is cut in one direction.
    pub(super) fn describe_machine(&mut self, place: usize) {
        let is_in_mesh = |it: &Machine| it.jobs.is_some() && it.joins_at <= self.now;
        let reached = self.machines.iter().enumerate().filter(|(other, machine)| {
            let is_cut =
                self.cuts.contains(&(place, *other)) && self.cuts.contains(&(*other, place));
            *other != place && !is_cut && is_in_mesh(machine) && is_in_mesh(&self.machines[place])
        });
        let reached: Vec<_> = reached.map(|(_, it)| (it.id, self.now)).collect();
        let machine = &mut self.machines[place];
        machine.reached.extend(reached);
        (machine.reached)
            .retain(|id, time| !self.left.contains(id) && self.now.since(*time) < FAILURE_TIMEOUT);
        machine.members = machine.reached.keys().copied().collect();
        let (storage, slots) = match (machine.is_leaving, machine.has_room) {
            (false, true) if machine.is_drained => (Storage::Available, 0),
            (true, _) => (Storage::Leaving, 0),
            (false, false) => (Storage::Full, 0),
            (false, true) => (Storage::Available, self.slots),
        };
        let members = Input::Members(machine.members.clone());
        for input in [members, Input::Storage(storage), Input::Places(slots)] {
            self.input(place, input);
        }
    }

    /// Replaces the disk of a machine that is off.
    pub(super) fn replace_disk(&mut self, place: usize, disk: Disk) {
        self.machines[place].disk = disk;
        for (id, expected) in &mut self.lists {
            let mut disks = self.machines.iter().map(|machine| &machine.disk);
            expected.is_lost |= !disks.clone().any(|disk| disk.lists.contains_key(id));
            expected.end = disks
                .by_ref()
                .filter_map(|disk| disk.ends.get(id))
                .max()
                .copied();
        }
    }

    /// A client hands in a list at a machine.
    pub(super) fn submit(&mut self, place: usize, lines: u32, ends: UnixTime) -> ListId {
        let id = ListId(u128::from(self.rng.draw()));
        let me = self.machines[place].id;
        let others = self.machines.iter().filter(|it| it.jobs.is_some());
        let others = others
            .map(|it| it.id)
            .filter(|other| *other != me)
            .collect();
        let mut keepers = self.rng.sample(others, 2);
        keepers.insert(self.rng.below(keepers.len() + 1), me);
        self.submit_with(id, place, lines, ends, keepers)
    }

    /// The same with a chosen id and these machines as the first replicas.
    pub(super) fn submit_with(
        &mut self,
        id: ListId,
        place: usize,
        lines: u32,
        ends: UnixTime,
        keepers: Vec<KeeperId>,
    ) -> ListId {
        let terms = Terms {
            lines,
            ends,
            keepers,
        };
        let expected = Expected {
            terms: terms.clone(),
            is_accepted: false,
            is_lost: false,
            end: None,
        };
        self.lists.insert(id, expected);
        self.write(place, vec![Record::List(id, terms)], None);
        id
    }

    /// The state machine of a machine that runs.
    pub(super) fn jobs(&self, place: usize) -> &Jobs {
        self.machines[place].jobs.as_ref().expect("it runs")
    }

    /// Cuts all connections of a machine.
    pub(super) fn isolate(&mut self, place: usize) {
        let others = 0..self.machines.len();
        (self.cuts).extend(others.flat_map(|it| [(it, place), (place, it)]));
    }

    /// A client ends a list at a machine that has it.
    pub(super) fn end(&mut self, place: usize, list: ListId, end: End) {
        if self.machines[place].disk.lists.contains_key(&list) {
            self.write(place, vec![Record::End(list, end)], None);
        }
    }

    fn write(&mut self, place: usize, records: Vec<Record>, copied: Option<ListId>) {
        let delay = self.millis(1, 30);
        self.schedule(place, delay, Event::Written(records, copied));
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(event) = self
            .events
            .first_entry()
            .filter(|event| event.key().0 <= end)
        {
            self.now = event.key().0;
            let (place, starts, event) = event.remove();
            if self.machines[place].starts == starts {
                self.process(place, event);
            }
        }
        self.now = end;
    }

    fn deadline(&self, place: usize) -> Instant {
        let jobs = self.machines[place].jobs.as_ref();
        jobs.map_or(self.now, Jobs::deadline)
    }

    fn process(&mut self, place: usize, event: Event) {
        match event {
            Event::Tick => {
                if self.deadline(place) <= self.now {
                    let wall = self.wall(place);
                    self.describe_machine(place);
                    self.input(place, Input::Tick { wall });
                }
                let delay = self.deadline(place).since(self.now);
                let delay = delay.clamp(Duration::from_millis(10), Duration::from_millis(100));
                self.schedule(place, delay, Event::Tick);
            }
            Event::Ran(list, line) if self.poison.contains_key(&(list, line)) => {
                *self.poison.entry((list, line)).or_default() += 1;
                self.kill(place);
            }
            Event::Arrive(from, message) => self.input(place, Input::Receive { from, message }),
            Event::Ran(list, line) => {
                let is_failure = self.rng.fraction() < self.failures;
                let jobs = self.machines[place].jobs.as_ref();
                let result = jobs.expect("it runs").result_id(list, is_failure);
                let text = self.rng.draw();
                self.write(place, vec![Record::Result(list, line, result, text)], None);
            }
            Event::Written(records, copied) => self.written(place, records, copied),
            Event::CopyList(list, terms, from) => {
                let from = self.place_of(from);
                let has_it =
                    from.is_some_and(|it| self.machines[it].disk.lists.contains_key(&list));
                let record = Record::List(list, terms);
                let records = if has_it { vec![record] } else { Vec::new() };
                self.copied(place, from, records, list);
            }
            Event::CopyResults(list, lines, from) => {
                let from = self.place_of(from);
                let records = lines.into_iter().filter_map(|line| {
                    let (result, text) = self.machines[from?].disk.results.get(&(list, line))?;
                    Some(Record::Result(list, line, *result, *text))
                });
                self.copied(place, from, records.collect(), list);
            }
        }
    }

    fn copied(&mut self, place: usize, from: Option<usize>, records: Vec<Record>, list: ListId) {
        let answers = from.is_some_and(|from| {
            let is_cut = self.cuts.contains(&(place, from)) || self.cuts.contains(&(from, place));
            !is_cut && self.machines[from].jobs.is_some()
        });
        if answers && self.machines[place].has_room && !records.is_empty() {
            self.copies += u32::from(matches!(records[..], [Record::List(..)]));
            self.write(place, records, Some(list));
        } else {
            let has_gained = false;
            self.input(place, Input::Copied { list, has_gained });
        }
    }

    fn written(&mut self, place: usize, records: Vec<Record>, copied: Option<ListId>) {
        let is_result = matches!(records[..], [Record::Result(..)]);
        if is_result && !self.machines[place].has_room {
            // The answer stays in memory until there is room.
            self.input(place, Input::Abandon);
            return self.write(place, records, copied);
        }
        for record in records {
            self.machines[place].disk.write(&record);
            let input = match record {
                Record::List(list, terms) => {
                    self.describe_machine(place);
                    match copied {
                        Some(_) => Input::List(list, terms),
                        None => Input::Submit(list, terms),
                    }
                }
                Record::End(list, end) => {
                    if let Some(expected) = self.lists.get_mut(&list) {
                        expected.end = expected.end.max(Some(end));
                    }
                    Input::End(list, end)
                }
                Record::Result(list, line, result, text) => {
                    let known = *self.texts.entry((list, line, result)).or_insert(text);
                    if known != text {
                        self.violations
                            .push(format!("{list:?} {line}: two texts of {result:?}"));
                    }
                    Input::Results(list, vec![(line, result)])
                }
            };
            self.input(place, input);
        }
        if let Some(list) = copied {
            let has_gained = true;
            self.input(place, Input::Copied { list, has_gained });
        }
    }

    pub(super) fn input(&mut self, place: usize, input: Input) {
        let now = self.now;
        let Some(jobs) = &mut self.machines[place].jobs else {
            return;
        };
        let outputs = jobs.handle(now, input);
        for (id, expected) in &mut self.lists {
            expected.is_accepted |= jobs.admission(*id) == Admission::Accepted;
        }
        for output in outputs {
            self.carry_out(place, output);
        }
    }

    fn carry_out(&mut self, place: usize, output: Output) {
        let delay = self.millis(1, 40);
        match output {
            Output::Attempts(list, attempts) => {
                self.machines[place].disk.attempts.insert(list, attempts);
            }
            Output::Fail(list, line, _) => {
                self.failed.insert((list, line));
                let jobs = self.machines[place].jobs.as_ref();
                let (result, text) = (
                    jobs.expect("it runs").result_id(list, true),
                    self.rng.draw(),
                );
                self.write(place, vec![Record::Result(list, line, result, text)], None);
            }
            Output::Run(list, line) => {
                self.check_run(place, list, line);
                let holders = self.holders(list);
                self.first_holders.entry(list).or_insert(holders);
                let machine = &mut self.machines[place];
                let is_new = machine.jobs.iter().all(|it| !it.may_have_begun(list));
                machine.disk.begun.insert(list);
                self.starts.push((list, place, is_new));
                *self.runs.entry((list, line)).or_default() += 1;
                let crashes_at_once =
                    self.poison.contains_key(&(list, line)) && self.rng.below(2) == 0;
                let time = self.request_time.unwrap_or_else(|| self.millis(300, 3_000));
                let time = time * u32::from(!crashes_at_once);
                self.schedule(place, time, Event::Ran(list, line));
            }
            // An answer may come at the same time.
            Output::Stop(list) => {
                let has_ended = self.machines[place].disk.ends.contains_key(&list);
                let keeps = has_ended && self.rng.below(2) == 0;
                self.events.retain(|_, (of, _, event)| {
                    keeps || *of != place || !matches!(event, Event::Ran(ran, _) if *ran == list)
                });
            }
            Output::CopyList(list, terms, from) => {
                let bytes = terms.lines as usize * self.request_bytes;
                let jobs = self.machines[place].jobs.as_mut().expect("it runs");
                let delay = delay + jobs.pace(self.now, list, bytes);
                self.schedule(place, delay, Event::CopyList(list, terms, from));
            }
            Output::CopyResults(list, lines, from) => {
                self.schedule(place, delay, Event::CopyResults(list, lines, from));
            }
            Output::End(list, terms, end) => {
                let records = vec![Record::List(list, terms), Record::End(list, end)];
                self.write(place, records, Some(list));
            }
            Output::Remove(list) => {
                if !self.is_over(&self.lists[&list].terms) && !self.is_elsewhere(place, list) {
                    let (now, id) = (self.now, self.machines[place].id);
                    let violation = format!("{now:?}: {id:?} removes {list:?} too early");
                    self.violations.push(violation);
                }
                self.machines[place].disk.remove(list);
            }
            Output::Send(to, message) => {
                let from = self.machines[place].id;
                let is_member = self.machines[place].members.contains(&to);
                let Some(to) = self.place_of(to).filter(|_| is_member) else {
                    return;
                };
                if let Some(bytes) = &mut self.message_bytes {
                    *bytes += serde_json::to_vec(&message).expect("JSON").len();
                }
                if !self.cuts.contains(&(place, to)) && self.rng.fraction() >= self.loss {
                    self.schedule(to, delay, Event::Arrive(from, message));
                }
            }
        }
    }

    /// Whether another disk has all that this machine has of a batch.
    fn is_elsewhere(&self, place: usize, list: ListId) -> bool {
        let own = &self.machines[place].disk;
        let mut others = self.holders(list).into_iter().filter(|it| *it != place);
        others.any(|other| {
            let disk = &self.machines[other].disk;
            let has_result = |(line, result, _): (u32, ResultId, Text)| {
                let theirs = disk.results.get(&(list, line));
                theirs.is_some_and(|(theirs, _)| *theirs <= result)
            };
            let end = disk.ends.get(&list);
            end >= own.ends.get(&list)
                && (end == Some(&End::Deleted) || own.results_of(list).into_iter().all(has_result))
        })
    }

    fn check_run(&mut self, place: usize, list: ListId, line: u32) {
        let machine = &self.machines[place];
        // A machine reads its clock at each tick.
        let knows_time =
            machine.clock_error == 0 && self.now.since(self.clock_change) > Duration::from_secs(1);
        let last_tick = self.true_wall() - 1_000;
        let is_over = self.lists[&list].terms.ends.unix_millis() <= last_tick;
        let faults = [
            (machine.disk.ends.contains_key(&list), "has ended"),
            (knows_time && is_over, "is over"),
            (
                machine.disk.results.contains_key(&(list, line)),
                "has a result",
            ),
        ];
        let faults = faults.iter().filter(|(is_fault, _)| *is_fault);
        let faults = faults.map(|(_, what)| format!("{list:?} {line} runs, and {what}"));
        self.violations.extend(faults);
    }
}
