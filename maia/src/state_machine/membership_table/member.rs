//! An entry of the membership table: the newest record of a node, and its status.

use crate::state_machine::membership_table::delay::{DelayEstimate, LONGEST_DELAY};
use crate::state_machine::membership_table::intervals::HeartbeatIntervals;
use crate::values::address::Url;
use crate::values::event::{MemberEvent, Reason};
use crate::values::id::NodeId;
use crate::values::identity::Load;
use crate::values::message::LoadReport;
use crate::values::message::{MemberUpdate, Status};
use crate::values::record::{HeartbeatSchedule, NodeInfo, Record, Timestamp, Version};
use crate::values::time::Instant;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// How certain it is that a member exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verification {
    /// Another node reported it. It is probed, and removed if it does not answer.
    Unverified,
    /// A confirmed member reported it in an answer.
    ViaMember,
    /// It has answered at its current address. Only such members get requests of clients.
    Verified,
}

/// How far a silent member has been probed since its last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeState {
    /// It has not been probed.
    None,
    /// It is being probed by this node.
    Direct,
    /// It is being probed by this node, and no other member will be asked, because too many members are silent.
    DirectOnly,
    /// It is being probed by other members for this node.
    Indirect,
    /// No probe reached it.
    Failed,
}

impl ProbeState {
    pub(crate) fn is_in_flight(self) -> bool {
        matches!(self, Self::Direct | Self::DirectOnly | Self::Indirect)
    }
}

/// What this node knows about another node.
#[derive(Clone, Debug)]
pub(crate) struct MemberState {
    /// The newest record of the node. Newer heartbeats and loads are in the fields below, so that they need no new record.
    record: Arc<Record>,
    /// The hash of `record` without heartbeat and load.
    fingerprint: u64,
    /// How the heartbeats count gossip rounds. `None` for a 0.40 node, whose heartbeats count nothing.
    schedule: Option<HeartbeatSchedule>,
    /// The round of the newest heartbeat; zero for a 0.40 node.
    round: u64,
    load: Load,
    /// The round in which the node reported `load`.
    load_round: u64,
    /// How many more digests of this node report the load.
    pub(crate) load_repeats: u8,

    pub(crate) verification: Verification,
    pub(crate) status: Status,
    /// When it got this status.
    pub(crate) since: Instant,
    /// Why it got this status.
    pub(crate) reason: Option<Reason>,

    /// When the first and the last heartbeat of this incarnation arrived, on the clock of the failure detector.
    pub(crate) first_heard: Instant,
    last_heard: Instant,
    delay: DelayEstimate,
    pub(crate) intervals: HeartbeatIntervals,

    pub(crate) probe: ProbeState,
    /// When the time for these probes is over.
    pub(crate) probed_until: Instant,
    /// How often its probes were begun again since its last heartbeat, because this node was paused.
    pub(crate) repeated_probes: u8,
    /// Members that are probing it for this node.
    pub(crate) helpers: u8,
    /// Requests of this node to it that failed in a row.
    pub(crate) failures: u8,
    /// Whether requests to it fail, from this node and from the members that probed it.
    pub(crate) is_unreachable: bool,
    /// Whether its address has refused a connection since its last heartbeat or answer.
    pub(crate) has_refused_connection: bool,
    /// Whether its merge policy has rejected this node, and has not admitted it since.
    pub(crate) rejects_this_node: bool,
    /// How many probes it has not answered while it is unverified.
    pub(crate) unanswered_probes: u8,
    /// Another node reported that it left. It is being probed to verify this. In a box, because few members have a
    /// claim.
    pub(crate) leave_claim: Option<Box<LeaveClaim>>,

    /// Whether its answers name their sender, which a 0.40 node does not do. `None` until it has answered.
    pub(crate) names_itself: Option<bool>,
    /// Until when it gets no digests, because it rejected one.
    pub(crate) no_digests_until: Instant,
    /// The address at which this node found it, if its own record names none, or if it was met on a cable.
    found_at: Option<Url>,
    /// The address on a cable while `found_at` is not in use.
    cable: Option<Url>,
    /// The hash of the address at which it is called.
    url_hash: u32,
}

/// A hash of an address. It rules out most other members without reading their records.
fn url_hash(url: &Url) -> u32 {
    let mut hasher = DefaultHasher::new();
    url.as_str().hash(&mut hasher);
    hasher.finish() as u32
}

/// A report of another node that a member left, with the record that says so if there was one.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaveClaim(pub(crate) Option<Arc<Record>>);

impl MemberState {
    /// A member that this node learns of at `now`. `detector_time` is the same moment on the clock of the failure detector.
    pub(crate) fn new(
        record: Arc<Record>,
        verification: Verification,
        now: Instant,
        detector_time: Instant,
    ) -> Self {
        Self {
            fingerprint: record.fingerprint(),
            schedule: record.rounds(),
            round: record.round().unwrap_or(0),
            load: record.load,
            load_round: record.round().unwrap_or(0),
            load_repeats: 0,
            verification,
            status: Status::Alive,
            since: now,
            reason: None,
            first_heard: detector_time,
            last_heard: detector_time,
            delay: DelayEstimate::new(record.version.heartbeat, detector_time),
            intervals: HeartbeatIntervals::default(),
            probe: ProbeState::None,
            probed_until: now,
            repeated_probes: 0,
            helpers: 0,
            failures: 0,
            is_unreachable: false,
            has_refused_connection: false,
            rejects_this_node: false,
            unanswered_probes: 0,
            leave_claim: None,
            names_itself: None,
            no_digests_until: Instant::START,
            found_at: None,
            cable: None,
            url_hash: url_hash(&record.info.url),
            record,
        }
    }

    pub(crate) fn id(&self) -> &NodeId {
        &self.record.id
    }

    /// The name, address, services and agents that it states.
    pub(crate) fn info(&self) -> &NodeInfo {
        &self.record.info
    }

    /// The newest record that it sent, in which heartbeat and load may be old.
    pub(crate) fn stated(&self) -> &Arc<Record> {
        &self.record
    }

    /// The address at which it is called.
    pub(crate) fn url(&self) -> &Url {
        self.found_at.as_ref().unwrap_or(&self.record.info.url)
    }

    /// The address at which this node found it, if it does not call it at the one in the record.
    pub(crate) fn found_at(&self) -> Option<&Url> {
        self.found_at.as_ref()
    }

    pub(crate) fn set_found_at(&mut self, url: Url) {
        self.url_hash = url_hash(&url);
        (self.found_at, self.cable) = (Some(url), None);
    }

    /// Changes between the address on a cable and the one in the record, where it has to answer to be verified.
    pub(crate) fn change_address(&mut self) {
        let has_two = self.found_at.is_some() != self.cable.is_some();
        if !has_two || self.record.info.url.is_unspecified() {
            return;
        }
        std::mem::swap(&mut self.found_at, &mut self.cable);
        self.url_hash = url_hash(self.url());
        if self.verification == Verification::Verified {
            self.verification = Verification::ViaMember;
        }
    }

    /// A test for members that are called at `url`.
    pub(crate) fn is_at(url: &Url) -> impl Fn(&&Self) -> bool {
        let hash = url_hash(url);
        move |member| member.url_hash == hash && member.url() == url
    }

    /// What is reported when its status changes.
    pub(crate) fn event(&self, after: Duration, reason: Reason) -> MemberEvent {
        MemberEvent {
            id: self.id().clone(),
            name: self.info().name.clone(),
            url: self.url().clone(),
            after,
            reason,
        }
    }

    pub(crate) fn incarnation(&self) -> Timestamp {
        self.record.version.incarnation
    }

    /// The newest version that is known.
    pub(crate) fn version(&self) -> Version {
        Version {
            heartbeat: self.record.heartbeat_at(self.round),
            ..self.record.version
        }
    }

    /// Its record with the newest heartbeat and load.
    pub(crate) fn record(&self) -> Arc<Record> {
        let (version, load) = (self.version(), self.load);
        if (version, load) == (self.record.version, self.record.load) {
            return Arc::clone(&self.record);
        }
        let mut record = Record::clone(&self.record);
        (record.version, record.load) = (version, load);
        Arc::new(record)
    }

    /// The member as this node reports it to others.
    pub(crate) fn to_update(&self, leader: Option<&NodeId>) -> MemberUpdate {
        MemberUpdate {
            record: self.record(),
            status: self.status,
            leader: leader == Some(self.id()),
        }
    }

    /// The hash of its record without heartbeat and load.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.verification != Verification::Unverified
    }

    /// Whether it is part of the mesh: confirmed, and alive or suspect.
    pub(crate) fn is_present(&self) -> bool {
        self.is_confirmed() && matches!(self.status, Status::Alive | Status::Suspect)
    }

    /// Whether its own record says that it left.
    pub(crate) fn has_left(&self) -> bool {
        self.record.has_left()
    }

    /// If it may lead, whether it claims to.
    pub(crate) fn leadership_claim(&self) -> Option<bool> {
        let may_lead = self.is_present() && !self.record.is_draining();
        may_lead.then(|| self.record.claims_leadership())
    }

    /// Whether `record` contains anything new.
    pub(crate) fn is_superseded_by(&self, record: &Record) -> bool {
        record.supersedes_risen(&self.record, self.version(), self.load)
    }

    /// Merges a newer record. True if it has a newer heartbeat.
    pub(crate) fn merge(&mut self, record: &Arc<Record>, detector_time: Instant) -> bool {
        let held = self.record();
        let merged = held.merged(record);
        let merged = match merged == **record {
            true => Arc::clone(record),
            false => Arc::new(merged),
        };
        let is_newer = merged.version > held.version;
        let is_new_incarnation = merged.version.incarnation > held.version.incarnation;
        let in_step = merged.counts_in_step_with(&held);
        let before = self.round;
        self.replace_record(merged);
        if is_newer {
            self.load_round = self.round;
            self.heard(detector_time);
        }
        if is_new_incarnation {
            self.first_heard = detector_time;
            self.intervals = HeartbeatIntervals::default();
        }
        let heartbeat = self.version().heartbeat;
        match self.schedule {
            Some(schedule) if in_step && !is_new_incarnation => {
                if is_newer {
                    self.delay.add(
                        heartbeat,
                        detector_time,
                        schedule.interval(),
                        before,
                        self.round,
                    );
                }
            }
            _ => self.delay = DelayEstimate::new(heartbeat, detector_time),
        }
        is_newer
    }

    /// Replaces the record. A member at a new address has to answer there to be verified.
    pub(crate) fn replace_record(&mut self, record: Arc<Record>) {
        let has_moved = self.record.info.url != record.info.url;
        if has_moved && self.verification == Verification::Verified {
            self.verification = Verification::ViaMember;
        }
        self.fingerprint = record.fingerprint();
        self.schedule = record.rounds();
        self.round = record.round().unwrap_or(0);
        self.load = record.load;
        self.record = record;
        self.url_hash = url_hash(self.url());
    }

    /// Whether its heartbeats count gossip rounds.
    pub(crate) fn counts_rounds(&self) -> bool {
        self.schedule.is_some()
    }

    /// The round of its newest heartbeat.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Handles the heartbeat of `round`. True if it is newer than the last one. A heartbeat that is more than
    /// `longest_leap` ahead of the last one is ignored.
    pub(crate) fn heard_round(
        &mut self,
        round: u64,
        detector_time: Instant,
        longest_leap: Duration,
    ) -> bool {
        let Some(schedule) = self.schedule.filter(|_| round > self.round) else {
            return false;
        };
        let interval = schedule.interval();
        let rounds = u32::try_from(round - self.round).unwrap_or(u32::MAX);
        let Some(heartbeat) = schedule.heartbeat(round) else {
            return false;
        };
        if interval.saturating_mul(rounds) > longest_leap {
            return false;
        }
        self.heard(detector_time);
        self.delay
            .add(heartbeat, detector_time, interval, self.round, round);
        self.round = round;
        true
    }

    /// The same for a 0.40 node, whose heartbeats count no rounds.
    pub(crate) fn heard_heartbeat(
        &mut self,
        heartbeat: Timestamp,
        detector_time: Instant,
        longest_leap: Duration,
    ) -> bool {
        let last = self.record.version.heartbeat;
        let leap = heartbeat.unix_millis().saturating_sub(last.unix_millis());
        let is_taken = self.schedule.is_none()
            && heartbeat > last
            && Duration::from_millis(leap) <= longest_leap;
        if is_taken {
            self.record = Arc::new(self.record.with_heartbeat(heartbeat));
            self.heard(detector_time);
        }
        is_taken
    }

    /// Notes that the member is alive.
    pub(crate) fn heard(&mut self, detector_time: Instant) {
        if self.status == Status::Alive {
            self.intervals.add(self.silent(detector_time));
        }
        self.last_heard = detector_time;
        (self.probe, self.repeated_probes) = (ProbeState::None, 0);
        self.has_refused_connection = false;
    }

    pub(crate) fn last_heard(&self) -> Instant {
        self.last_heard
    }

    /// The time since its last heartbeat arrived.
    pub(crate) fn silent(&self, detector_time: Instant) -> Duration {
        detector_time.since(self.last_heard)
    }

    /// The time since its last heartbeat should have arrived. Gossip may have delayed it by up to [`LONGEST_DELAY`] of
    /// these `rounds`. Nothing is known about the delay of a 0.40 node.
    pub(crate) fn overdue(&self, detector_time: Instant, round: Duration) -> Duration {
        let delay = self.schedule.map_or(Duration::ZERO, |_| self.delay.delay());
        self.silent(detector_time) + delay.min(LONGEST_DELAY * round)
    }

    /// The time between the first and the last heartbeat of this incarnation.
    pub(crate) fn uptime(&self) -> Duration {
        self.last_heard.since(self.first_heard)
    }

    /// The load that it reported last, and in which round.
    pub(crate) fn load(&self) -> LoadReport {
        LoadReport {
            load: self.load,
            round: self.load_round,
        }
    }

    /// Handles a load report. True if it is newer than the last one.
    pub(crate) fn heard_load(&mut self, report: &LoadReport) -> bool {
        let is_newer = report.round > self.load_round;
        if is_newer {
            (self.load, self.load_round) = (report.load, report.round);
        }
        is_newer
    }

    /// Whether it is a node of this version and not a 0.40 node. Its record decides until it has answered.
    pub(crate) fn is_current(&self) -> bool {
        self.names_itself.unwrap_or(self.record.ext.is_some())
    }
}
