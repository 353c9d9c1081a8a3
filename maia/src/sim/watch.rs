//! Checks the invariants of the protocol after every event, and records violations.

use super::lies::Lies;
use super::probes::ProbeLog;
use super::routing;
use super::snapshot::{MemberRow, Moment, Snapshot};
use crate::state_machine::failure_detector::Timeouts;
use crate::state_machine::node::{Node, Output};
use crate::values::address::Url;
use crate::values::config::Config;
use crate::values::event::Event;
use crate::values::id::NodeId;
use crate::values::message::{MemberUpdate, MeshRequest, Reply, Status};
use crate::values::process_id::ProcessId;
use crate::values::record::{Timestamp, Version};
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of violations that are kept. The first ones are the most useful.
const KEPT: usize = 20;

/// The number of versions of one node whose times are kept.
const MOMENTS: usize = 256;

/// The maximum number of requests that a node may leave unanswered for a while: indirect probes, and requests that wait
/// until the node has left.
const UNANSWERED: usize = 64 + 64;

/// The maximum number of requests that a node may have in flight: a fixed number, and some for each member.
const IN_FLIGHT: usize = 256;
const IN_FLIGHT_PER_MEMBER: usize = 5;

/// The time for a direct and an indirect probe.
const PROBE_TIME: Duration = Duration::from_secs(3);

/// Tolerance for times in whole milliseconds, and for ticks that come a moment late.
const SLACK: Duration = Duration::from_millis(100);

/// The state of the checks.
#[derive(Debug)]
pub(super) struct Watch {
    config: Config,
    /// The settings of the nodes that have other timeouts.
    own_configs: BTreeMap<ProcessId, Config>,
    /// What each node has written about itself.
    written: BTreeMap<NodeId, Written>,
    /// The members that each node had at the last check.
    observers: BTreeMap<ProcessId, ObservedNode>,
    lies: Lies,
    /// The processes that have the key of the mesh.
    members: BTreeSet<NodeId>,
    violations: Vec<String>,
}

/// What a node has written about itself.
#[derive(Debug, Default)]
struct Written {
    latest: Version,
    /// When it wrote each version.
    moments: BTreeMap<Version, Instant>,
    /// Its addresses, and whether it has ever left.
    urls: BTreeSet<Url>,
    has_left: bool,
}

/// The members of a node at the last check.
#[derive(Debug, Default)]
struct ObservedNode {
    rows: Vec<MemberRow>,
    /// The last version of each confirmed member, including removed ones. Unverified members do not count, because they
    /// are removed without a tombstone.
    held: BTreeMap<NodeId, Version>,
    /// The members of which it accepted a forged version, with the incarnation. The forged heartbeat affects its
    /// timeouts until the next incarnation, even if the member writes the same version later, or leaves and rejoins.
    misled: BTreeMap<NodeId, Timestamp>,
    probes: ProbeLog,
}

impl Watch {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            own_configs: BTreeMap::new(),
            written: BTreeMap::new(),
            observers: BTreeMap::new(),
            lies: Lies::default(),
            members: BTreeSet::new(),
            violations: Vec::new(),
        }
    }

    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Checks `node` after an event that had these `outputs`.
    pub(super) fn check(&mut self, moment: &Moment, node: &Node, outputs: &[Output]) {
        let mut snapshot = Snapshot::of(node);
        // A late heartbeat counts from when it was due, because other nodes compute its timeouts from its rounds. So does
        // a change of the record while a tick is overdue.
        let due = moment.now - moment.late.max(moment.overdue);
        self.note_writing(due, node.id(), &snapshot);
        self.check_own_status(moment, node, &snapshot, outputs);
        let mut observer = self
            .observers
            .remove(&node.parts().local.process())
            .unwrap_or_default();
        observer.probes.note(moment, node, outputs);
        if snapshot.has_left {
            // It does not check other members until it rejoins, and drops them without tombstones after a while.
            if snapshot.rows.is_empty() {
                observer.rows.clear();
                observer.held.clear();
            }
        } else {
            let before = std::mem::take(&mut observer.rows);
            self.compare(moment, node, &before, &mut snapshot, &mut observer, outputs);
            observer.rows = std::mem::take(&mut snapshot.rows);
            self.check_limits(moment, node, &snapshot, &observer.rows);
            self.check_routing(moment, node, &snapshot);
        }
        self.observers
            .insert(node.parts().local.process(), observer);
    }

    /// Checks the number of requests that `node` has not answered, and of its own requests in flight.
    pub(super) fn check_queues(&mut self, now: Instant, node: &Node, calls: usize, open: usize) {
        let most = IN_FLIGHT + IN_FLIGHT_PER_MEMBER * node.rows();
        if calls > UNANSWERED || open > most {
            let id = node.id();
            self.note(format!(
                "{now:?}: {id} has {calls} unanswered requests and {open} requests in flight"
            ));
        }
    }

    /// Notes that a node has other timeouts than the rest.
    pub(super) fn note_config(&mut self, id: ProcessId, config: Config) {
        self.own_configs.insert(id, config);
    }

    fn config_of(&self, node: &Node) -> &Config {
        self.own_configs
            .get(&node.parts().local.process())
            .unwrap_or(&self.config)
    }

    /// Forgets a process, because the next one may have its id and its address.
    pub(super) fn note_end(&mut self, id: &ProcessId) {
        self.own_configs.remove(id);
        self.observers.remove(id);
    }

    /// Notes a process that has the key of the mesh.
    pub(super) fn note_member(&mut self, id: NodeId) {
        self.members.insert(id);
    }

    fn note_writing(&mut self, due: Instant, id: &NodeId, snapshot: &Snapshot) {
        if !self.written.contains_key(id) {
            self.written.insert(id.clone(), Written::default());
        }
        let Some(written) = self.written.get_mut(id) else {
            return;
        };
        written.has_left |= snapshot.has_left;
        if written.latest != snapshot.own_version {
            written.latest = snapshot.own_version.max(written.latest);
            written.moments.entry(snapshot.own_version).or_insert(due);
            written.urls.extend(snapshot.own_url.clone());
            if written.moments.len() > MOMENTS {
                written.moments.pop_first();
            }
        }
    }

    /// A node always reports itself as alive or left.
    fn check_own_status(
        &mut self,
        moment: &Moment,
        node: &Node,
        snapshot: &Snapshot,
        outputs: &[Output],
    ) {
        let is_valid = |status| matches!(status, Status::Alive | Status::Left);
        let sent = outputs.iter().flat_map(records_in);
        let mut sent = sent.filter(|entry| entry.record.id == *node.id());
        if !is_valid(snapshot.own_status) || sent.any(|entry| !is_valid(entry.status)) {
            let (now, id) = (moment.now, node.id());
            self.note(format!("{now:?}: {id} does not report itself as alive"));
        }
    }

    /// Compares the members before and after the event, both in order of id.
    fn compare(
        &mut self,
        moment: &Moment,
        node: &Node,
        before: &[MemberRow],
        snapshot: &mut Snapshot,
        observer: &mut ObservedNode,
        outputs: &[Output],
    ) {
        let detector_time = moment.local.since_start().saturating_sub(snapshot.slept);
        let mut before = before.iter().peekable();
        for row in &mut snapshot.rows {
            while let Some(removed) = before.next_if(|old| old.id < row.id) {
                self.check_removed(moment, node, removed, observer);
            }
            let old = before.next_if(|old| old.id == row.id);
            match old.filter(|old| row.version <= old.version) {
                Some(old) => {
                    row.risen = old.risen;
                    if row.url != old.url {
                        observer.probes.moved(&old.url, &row.url);
                    }
                }
                None => {
                    row.risen = detector_time;
                    if self.config.requires_key && !self.members.contains(&row.id) {
                        let what = "lists a member without the key";
                        self.violated(moment, node, row, what);
                    }
                    if self.has_forged_version(moment, node, row) {
                        let incarnation = row.version.incarnation;
                        observer.misled.insert(row.id.clone(), incarnation);
                    }
                }
            }
            row.misled = observer.misled.get(&row.id) == Some(&row.version.incarnation);
            self.check_version(moment, node, old, row, observer);
            if let (Some(old), true) = (old.filter(|old| old.confirmed), row.confirmed) {
                self.check_status_change(moment, node, old, row, detector_time);
                self.check_probed(moment, node, old, row, &observer.probes);
                if row.version.incarnation > old.version.incarnation
                    && !reports_start(outputs, &row.id)
                {
                    self.violated(
                        moment,
                        node,
                        row,
                        "does not report that it may have restarted",
                    );
                }
            }
            // After a pause, the probes get their time.
            if observer.probes.running_for(moment) > PROBE_TIME + moment.overdue + SLACK {
                self.check_silence(moment, node, row, detector_time);
            }
        }
        for removed in before {
            self.check_removed(moment, node, removed, observer);
        }
    }

    /// Whether the version is higher than any that the owner wrote. This is a violation unless another process has
    /// forged it.
    fn has_forged_version(&mut self, moment: &Moment, node: &Node, row: &MemberRow) -> bool {
        let written = self.written.get(&row.id);
        let Some(latest) = written.map(|written| written.latest) else {
            return false;
        };
        let is_raised = row.version > latest;
        if is_raised && !self.lies.allows_version(&row.id, row.version, latest) {
            let what = "has a version that its owner never wrote";
            self.violated(moment, node, row, what);
        }
        is_raised
    }

    fn check_version(
        &mut self,
        moment: &Moment,
        node: &Node,
        old: Option<&MemberRow>,
        row: &MemberRow,
        observer: &mut ObservedNode,
    ) {
        if old.is_some_and(|old| old.version == row.version && old.confirmed == row.confirmed) {
            return;
        }
        let held = observer.held.get(&row.id).copied();
        if held.is_some_and(|held| held > row.version) {
            self.violated(moment, node, row, "has an older version than before");
        }
        if row.confirmed {
            observer.held.insert(row.id.clone(), row.version);
        }
    }

    /// A status may change only after enough time without a heartbeat, or because of a new heartbeat or answer.
    fn check_status_change(
        &mut self,
        moment: &Moment,
        node: &Node,
        old: &MemberRow,
        row: &MemberRow,
        detector_time: Duration,
    ) {
        if old.status == row.status {
            return;
        }
        let silent = detector_time.saturating_sub(row.risen) + SLACK;
        let what = match row.status {
            Status::Suspect if silent < self.shortest_timeouts(node).suspect => {
                "suspects it too soon"
            }
            Status::Dead if self.is_dead_too_soon(moment.now, node, row, silent) => {
                "considers it dead too soon"
            }
            Status::Alive if row.version <= old.version && row.is_ours => {
                "considers it alive again without a heartbeat"
            }
            _ => return,
        };
        self.violated(moment, node, row, what);
    }

    /// No member becomes suspect or dead without a probe that it has not answered.
    fn check_probed(
        &mut self,
        moment: &Moment,
        node: &Node,
        old: &MemberRow,
        row: &MemberRow,
        probes: &ProbeLog,
    ) {
        let timeouts = self.shortest_timeouts(node);
        let timeout = match row.status {
            Status::Suspect => timeouts.suspect,
            Status::Dead => timeouts.dead,
            Status::Alive | Status::Left => return,
        };
        // The node subtracts the time that the heartbeat needed to reach it, and may notice its pause a round late.
        let timeout = timeout.saturating_sub(5 * self.config.gossip_interval);
        if old.status != row.status && row.is_ours && !probes.has_probed(row, timeout) {
            self.violated(moment, node, row, "marks it without an unanswered probe");
        }
    }

    /// A detector of the program may shorten the timeouts of the settings.
    fn shortest_timeouts(&self, node: &Node) -> Timeouts {
        match node.parts().detector.rule {
            Some(_) => Timeouts::shortest(self.config_of(node)),
            None => Timeouts::configured(self.config_of(node)),
        }
    }

    fn is_dead_too_soon(
        &self,
        now: Instant,
        node: &Node,
        row: &MemberRow,
        silent: Duration,
    ) -> bool {
        let config = self.config_of(node);
        let dead_timeout = self.shortest_timeouts(node).dead;
        let written = self.written.get(&row.id).filter(|_| !row.misled);
        let written = written.and_then(|written| written.moments.get(&row.version));
        // A record that changes between two rounds has the heartbeat of the last one.
        let least = dead_timeout - config.gossip_interval;
        // The observer subtracts the time that the heartbeat needed to reach it.
        let longest_delay = 4 * config.gossip_interval;
        let least_here = dead_timeout.saturating_sub(longest_delay);
        let least_here = least_here.max(config.failure_timeout);
        silent < least_here || written.is_some_and(|written| now.since(*written) + SLACK < least)
    }

    fn check_silence(
        &mut self,
        moment: &Moment,
        node: &Node,
        row: &MemberRow,
        detector_time: Duration,
    ) {
        let config = self.config_of(node);
        let mut timeouts = Timeouts::configured(config);
        if let Some(member) = node.parts().table.get(&row.id) {
            timeouts = timeouts.for_interval_of(member.stated(), config);
        }
        let most = timeouts.suspect + PROBE_TIME + moment.overdue;
        let silent = detector_time.saturating_sub(row.risen);
        // An answer of a 0.40 node proves that it is alive, even if its heartbeat is old.
        if row.confirmed && row.is_ours && row.status == Status::Alive && silent > most + SLACK {
            let what = "still considers it alive after too long a silence";
            self.violated(moment, node, row, what);
        }
    }

    /// Handles a member that was removed or has left.
    fn check_removed(
        &mut self,
        moment: &Moment,
        node: &Node,
        removed: &MemberRow,
        observer: &mut ObservedNode,
    ) {
        observer.misled.remove(&removed.id);
        self.check_left(moment, node, removed);
    }

    fn check_left(&mut self, moment: &Moment, node: &Node, removed: &MemberRow) {
        let Some(written) = self.written.get(&removed.id) else {
            return;
        };
        // The node that uses the address now may have left, and said so in its answer.
        let mut others = self.written.values();
        let has_left = others.any(|other| other.has_left && !other.urls.is_disjoint(&written.urls));
        let is_allowed = has_left || self.lies.allows_leave(&removed.id, moment.refused);
        if removed.confirmed && !is_allowed && node.status(&removed.id) == Some(Status::Left) {
            let what = "considers it left, but it never left";
            self.violated(moment, node, removed, what);
        }
    }

    fn check_limits(
        &mut self,
        moment: &Moment,
        node: &Node,
        snapshot: &Snapshot,
        rows: &[MemberRow],
    ) {
        let limits = &self.config.limits;
        let unverified = rows.iter().filter(|row| !row.confirmed).count();
        let (members, tombstones) = (snapshot.members, snapshot.tombstones);
        if members > limits.nodes || tombstones > limits.remembered || unverified > limits.nodes / 2
        {
            let (now, id) = (moment.now, node.id());
            self.note(format!(
                "{now:?}: {id} has {members} members, {unverified} of them unverified, and {tombstones} tombstones"
            ));
        }
    }

    fn check_routing(&mut self, moment: &Moment, node: &Node, snapshot: &Snapshot) {
        if let Some(what) = routing::fault(&snapshot.view) {
            let (now, id) = (moment.now, node.id());
            self.note(format!("{now:?}: {id} sends a request {what}"));
        }
    }

    /// Notes a message of a process that may forge records.
    pub(super) fn note_forged_output(&mut self, output: &Output) {
        match output {
            Output::Send { request, .. } => self.lies.note_request(request),
            Output::Reply { reply, .. } => self.lies.note_reply(reply),
            _ => {}
        }
    }

    /// Notes an injected request.
    pub(super) fn note_injected(&mut self, request: &MeshRequest) {
        if let MeshRequest::Leave(_) = request {
            self.lies.note_request(request);
        }
    }

    /// Notes a message that was damaged on its way.
    pub(super) fn note_damaged_request(&mut self, request: &MeshRequest, other: &MeshRequest) {
        self.lies.note_damaged_request(request, other);
    }

    pub(super) fn note_damaged_reply(&mut self, reply: &Reply, other: &Reply) {
        self.lies.note_damaged_reply(reply, other);
    }

    fn violated(&mut self, moment: &Moment, node: &Node, row: &MemberRow, what: &str) {
        let (now, by) = (moment.now, node.id());
        self.note(format!("{now:?}: {by} about {}: {what}: {row:?}", row.id));
    }

    pub(super) fn note(&mut self, violation: String) {
        if self.violations.len() < KEPT {
            self.violations.push(violation);
        }
    }
}

/// Whether an event says that a new process may have the id `member`.
fn reports_start(outputs: &[Output], member: &NodeId) -> bool {
    outputs.iter().any(|output| match output {
        Output::Report(Event::Joined(joined)) => joined.id == *member,
        Output::Report(Event::Updated {
            id,
            may_have_restarted,
            ..
        }) => id == member && *may_have_restarted,
        _ => false,
    })
}

/// The records in a message.
fn records_in(output: &Output) -> &[MemberUpdate] {
    match output {
        Output::Send { request, .. } => match request {
            MeshRequest::Join(entry) | MeshRequest::Heartbeat { entry, .. } => {
                std::slice::from_ref(entry)
            }
            MeshRequest::Vote { candidate, .. } => std::slice::from_ref(candidate),
            MeshRequest::Gossip(table) | MeshRequest::Reconcile { table, .. } => &table.entries,
            _ => &[],
        },
        Output::Reply { reply, .. } => match reply {
            Reply::State(state) => &state.table.entries,
            Reply::Gossip(table) => &table.entries,
            Reply::Heartbeat { node, .. } => node.as_slice(),
            _ => &[],
        },
        _ => &[],
    }
}
