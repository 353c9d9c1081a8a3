//! This node's own record, the only one that it writes.
//!
//! The heartbeat counts gossip rounds on the monotonic clock. It is written as a time of day: the time of the first
//! round, plus one interval for each round. So it rises evenly even if the wall clock jumps, and stays close to the
//! time of day, which 0.40 nodes need. If the two differ by more than [`MAX_DRIFT`], the wall clock was set or the
//! machine was suspended, and a new incarnation begins.

use crate::values::candidacy::{self, Candidacy};
use crate::values::config::Config;
use crate::values::error::Invalid;
use crate::values::id::NodeId;
use crate::values::identity::{Identity, Load, Metadata};
use crate::values::message::{LoadReport, Status};
use crate::values::process_id::ProcessId;
use crate::values::record::{Extension, HeartbeatSchedule, NodeInfo, Record, Timestamp};
use crate::values::rng::Rng;
use crate::values::time::{Instant, UnixTime};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

/// How far the heartbeat may be from the time of day.
const MAX_DRIFT: Duration = Duration::from_secs(10);
/// If the time of day gets further ahead of the monotonic clock at once, the machine was suspended.
const SHORT_SLEEP: Duration = Duration::from_millis(100);
/// How many rounds this node may be behind the others before it aligns its own.
const MAX_ROUNDS_BEHIND: u64 = 3;
/// How many rounds are counted for a suspension. The wall clock may only have been set, and by years.
const MAX_ROUNDS_SLEPT: u64 = 1_000;

#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) record: Arc<Record>,
    fingerprint: u64,
    /// The name, address, services and agents of this node while it is not draining.
    info: NodeInfo,
    load: Load,
    /// The extension without `candidacy`.
    ext: Extension,
    /// `None` only in a simulated node that hides it.
    candidacy: Option<Candidacy>,
    /// The size of the largest record that other nodes accept.
    record_bytes: usize,
    /// How many leader's tasks the program has added.
    leader_tasks: usize,
    schedule: HeartbeatSchedule,
    /// The number of the current gossip round, and when the next one is due.
    round: u64,
    next_round: Instant,
    /// A moment of this incarnation, and the round that began then.
    epoch: Instant,
    epoch_round: u64,
    /// The last known time of day, and when that was.
    wall: UnixTime,
    wall_at: Instant,
    /// The load as it was reported last, and how many more digests report it.
    pub(crate) reported_load: LoadReport,
    pub(crate) load_repeats: u8,
}

impl LocalMember {
    /// `None` if `wall` is past the year 2099.
    pub(crate) fn new(
        me: Identity,
        config: &Config,
        now: Instant,
        wall: UnixTime,
        next_round: Instant,
        process: u32,
    ) -> Option<Self> {
        Timestamp::default().next(wall)?;
        let millis = u32::try_from(config.gossip_interval.as_millis()).unwrap_or(u32::MAX);
        let record = Record::new(me);
        let mut local = Self {
            fingerprint: record.fingerprint(),
            info: NodeInfo::clone(&record.info),
            load: Load::default(),
            ext: record.ext.as_deref().cloned().unwrap_or_default(),
            candidacy: Some(Candidacy {
                expected_nodes: config.expected_nodes,
                process: candidacy::quorum(config.expected_nodes).map(|_| process),
                ..Candidacy::default()
            }),
            record_bytes: config.limits.record_bytes,
            leader_tasks: 0,
            record: Arc::new(record),
            schedule: HeartbeatSchedule {
                origin_millis: 0,
                interval_millis: NonZeroU32::new(millis).unwrap_or(NonZeroU32::MIN),
            },
            round: 0,
            next_round,
            epoch: now,
            epoch_round: 0,
            wall,
            wall_at: now,
            reported_load: LoadReport {
                load: Load::default(),
                round: 0,
            },
            load_repeats: 0,
        };
        local.begin_incarnation(now, Timestamp::default(), None);
        Some(local)
    }

    pub(crate) fn id(&self) -> &NodeId {
        &self.record.id
    }

    pub(crate) fn process(&self) -> ProcessId {
        ProcessId::of(&self.record)
    }

    /// The hash of the record without heartbeat and load.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn has_left(&self) -> bool {
        self.ext.left
    }

    pub(crate) fn status(&self) -> Status {
        match self.ext.left {
            true => Status::Left,
            false => Status::Alive,
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.ext.draining
    }

    /// The time between two gossip rounds.
    pub(crate) fn interval(&self) -> Duration {
        self.schedule.interval()
    }

    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Updates the time of day. Returns how far it got ahead of the monotonic clock, which stops while the machine is
    /// suspended.
    pub(crate) fn set_wall(&mut self, now: Instant, wall: UnixTime) -> Duration {
        let ahead = wall.unix_millis().saturating_sub(self.wall_now(now));
        (self.wall, self.wall_at) = (wall, now);
        let slept = Duration::from_millis(ahead);
        if slept > MAX_DRIFT {
            self.skip_rounds(self.rounds_in(slept).min(MAX_ROUNDS_SLEPT));
            if !self.has_left() {
                self.begin_incarnation(now, Timestamp::default(), None);
            }
        } else if slept > SHORT_SLEEP {
            // Otherwise the next heartbeats would be late, and this node would be suspected too soon.
            self.schedule.origin_millis += ahead;
            self.write(self.heartbeat_millis());
            self.write_ext();
        }
        slept
    }

    /// Begins a gossip round: writes a heartbeat that counts all rounds since the last one, also those that were missed.
    pub(crate) fn begin_round(&mut self, now: Instant, next_round: Instant) {
        self.next_round = next_round;
        self.round = (self.round + 1).max(self.round_at(now));
        let heartbeat = self.heartbeat_millis();
        let drift = Duration::from_millis(heartbeat.abs_diff(self.wall_now(now)));
        if drift > MAX_DRIFT {
            self.begin_incarnation(now, Timestamp::default(), None);
        } else {
            self.write(heartbeat);
        }
    }

    /// The number of the round at `now`, if the rounds that were missed are counted.
    fn round_at(&self, now: Instant) -> u64 {
        let rounds = self.rounds_in(now.since(self.epoch));
        self.epoch_round.saturating_add(rounds)
    }

    fn rounds_in(&self, time: Duration) -> u64 {
        u64::try_from(time.as_nanos() / self.interval().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Counts rounds that passed while this node was away. It still has the records from before, and only its own
    /// round shows a new node how old these are.
    fn skip_rounds(&mut self, rounds: u64) {
        self.round = self.round.saturating_add(rounds);
        self.epoch_round = self.epoch_round.saturating_add(rounds);
    }

    /// Continues with the round number `highest`, the highest in the mesh, if this node is far behind it. The
    /// heartbeats stay the same.
    pub(crate) fn align_rounds(&mut self, highest: u64) {
        let behind = highest.saturating_sub(self.round);
        let shift = behind.saturating_mul(u64::from(self.schedule.interval_millis.get()));
        let origin = self.schedule.origin_millis.checked_sub(shift);
        if let Some(origin) = origin.filter(|_| behind >= MAX_ROUNDS_BEHIND) {
            self.schedule.origin_millis = origin;
            self.round += behind;
            self.epoch_round += behind;
            self.reported_load.round += behind;
            self.write_ext();
        }
    }

    /// A record of this node with a heartbeat that this node has not written yet.
    pub(crate) fn record_ahead(&self) -> Record {
        let next = self.record.version.heartbeat.unix_millis() + 1;
        let heartbeat = Timestamp::from_unix_millis(next).unwrap_or_default();
        self.record.with_heartbeat(heartbeat)
    }

    /// Reports the load in the next `repeats` digests, if it has changed enough or was reported `rounds` rounds ago.
    pub(crate) fn report_load(&mut self, rounds: u64, repeats: u8) {
        let reported = self.reported_load;
        let has_changed = differs(&reported.load, &self.load);
        if has_changed || self.round.saturating_sub(reported.round) >= rounds {
            self.reported_load = LoadReport {
                load: self.load,
                round: self.round,
            };
            self.load_repeats = repeats;
        }
    }

    pub(crate) fn set_load(&mut self, load: Load) {
        self.load = load;
    }

    pub(crate) fn set_active_requests(&mut self, active: u32) {
        self.load = self.load.with_active_requests(active);
    }

    /// The name, address, services and agents of this node while it is not draining.
    pub(crate) fn info(&self) -> &NodeInfo {
        &self.info
    }

    pub(crate) fn publishes(&self, info: &NodeInfo, metadata: &Metadata) -> bool {
        self.info == *info && self.ext.metadata == *metadata
    }

    /// Changes what this node publishes, unless other nodes would reject the record.
    pub(crate) fn set_info(&mut self, info: NodeInfo, metadata: Metadata) -> Result<(), Invalid> {
        let ext = Extension {
            more: metadata.to_json(),
            metadata,
            ..self.ext.clone()
        };
        let record = Record {
            info: Arc::new(info.clone()),
            ext: Some(Arc::new(ext.clone())),
            ..Record::clone(&self.record)
        };
        record.check_own(self.record_bytes)?;
        (self.info, self.ext) = (info, ext);
        self.write_info();
        Ok(())
    }

    /// Withdraws services and agents, or offers them again. True if that is a change. A node that left stays draining.
    pub(crate) fn set_draining(&mut self, draining: bool) -> bool {
        if self.ext.draining == draining || self.ext.left {
            return false;
        }
        self.ext.draining = draining;
        self.write_info();
        true
    }

    pub(crate) fn leave(&mut self) {
        (self.ext.left, self.ext.draining, self.ext.leads) = (true, true, false);
        self.write_info();
    }

    /// Rejoins after leaving, with a new incarnation that begins with a round.
    pub(crate) fn rejoin(&mut self, now: Instant) {
        self.skip_rounds(self.round_at(now).saturating_sub(self.round + 1));
        self.next_round = now;
        (self.ext.left, self.ext.draining) = (false, false);
        self.write_info();
        self.begin_incarnation(now, Timestamp::default(), None);
    }

    /// Sets whether this node claims to be the leader, and whether it does so as a young node. True if that is a change.
    pub(crate) fn claim_leadership(&mut self, leads: bool, is_young: bool) -> bool {
        let before = (self.ext.leads, self.candidacy);
        self.ext.leads = leads;
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.young = leads && is_young;
        }
        let is_change = before != (self.ext.leads, self.candidacy);
        if is_change {
            self.write_ext();
        }
        is_change
    }

    /// Counts one leader's task more or less. True if that changes whether this node can run one.
    pub(crate) fn count_leader_task(&mut self, change: isize) -> bool {
        self.leader_tasks = self.leader_tasks.saturating_add_signed(change);
        let has_task = self.leader_tasks > 0;
        self.update_candidacy(|candidacy| candidacy.task = has_task)
    }

    /// Changes what this node publishes for the election. True if that is a change.
    pub(crate) fn update_candidacy(&mut self, change: impl FnOnce(&mut Candidacy)) -> bool {
        let before = self.candidacy;
        if let Some(candidacy) = &mut self.candidacy {
            change(candidacy);
        }
        let is_change = before != self.candidacy;
        if is_change {
            self.write_ext();
        }
        is_change
    }

    /// Publishes nothing for the election from now on, as a node does whose record is full.
    #[cfg(feature = "sim")]
    pub(crate) fn hide_candidacy(&mut self) {
        self.candidacy = None;
        self.write_ext();
    }

    /// Whether `record`, which has the id of this node, contains anything that this node did not write.
    pub(crate) fn is_forged(&self, record: &Record) -> bool {
        let own = &*self.record;
        if record.version.incarnation != own.version.incarnation {
            return record.version.incarnation > own.version.incarnation;
        }
        let (heartbeat, own_heartbeat) = (record.version.heartbeat, own.version.heartbeat);
        let info_is_forged =
            heartbeat > own_heartbeat || heartbeat == own_heartbeat && record.info != own.info;
        let ext_is_forged = match (&record.ext, &own.ext) {
            (Some(ext), Some(own)) => ext.n > own.n || ext.n == own.n && ext != own,
            _ => false,
        };
        // A leave ends an incarnation, so later changes of this node do not replace a forged one.
        let leave_is_forged = record.has_left() && !self.has_left();
        info_is_forged || ext_is_forged || leave_is_forged
    }

    /// Begins a new incarnation after `above`. If there is none before the year 2100, the node takes a new id.
    pub(crate) fn begin_incarnation(
        &mut self,
        now: Instant,
        above: Timestamp,
        rng: Option<&mut Rng>,
    ) {
        let wall = self.wall_now(now);
        let own = self.record.version.incarnation;
        let day = UnixTime::from_unix_millis(wall);
        let mut record = Record::clone(&self.record);
        record.version.incarnation = match (own.max(above).next(day), rng) {
            (Some(next), _) => next,
            (None, Some(rng)) => {
                record.id = random_id(rng);
                Timestamp::default().next(day).unwrap_or(own)
            }
            (None, None) => own,
        };
        record.version.heartbeat = Timestamp::default();
        self.replace_record(record);
        // The heartbeat of the next round is the time of day at which that is due.
        let until_round = u64::try_from(self.next_round.since(now).as_millis()).unwrap_or(0);
        self.epoch = self.next_round.max(now);
        self.epoch_round = self.round + 1;
        let interval = u64::from(self.schedule.interval_millis.get());
        let counted = self.epoch_round.saturating_mul(interval);
        self.schedule.origin_millis = (wall + until_round).saturating_sub(counted);
        self.ext.n = 0;
        self.write(wall);
        self.write_ext();
    }

    /// The time of day, computed from the last tick.
    pub(crate) fn wall_now(&self, now: Instant) -> u64 {
        let since = now.since(self.wall_at).as_millis();
        self.wall.unix_millis() + u64::try_from(since).unwrap_or(0)
    }

    /// The heartbeat of the current round.
    fn heartbeat_millis(&self) -> u64 {
        let interval = u64::from(self.schedule.interval_millis.get());
        let counted = self.round.saturating_mul(interval);
        self.schedule.origin_millis.saturating_add(counted)
    }

    /// Writes what this node offers. A draining node offers nothing, which 0.40 nodes understand, too.
    fn write_info(&mut self) {
        let mut info = self.info.clone();
        if self.ext.draining {
            info.services.clear();
            info.agents.clear();
        }
        let mut record = Record::clone(&self.record);
        record.info = Arc::new(info);
        self.replace_record(record);
        self.write(0);
        self.write_ext();
    }

    /// Writes the load and a heartbeat of `millis`, or the next millisecond after the last heartbeat.
    fn write(&mut self, millis: u64) {
        let next = self.record.version.heartbeat.unix_millis() + 1;
        if let Some(heartbeat) = Timestamp::from_unix_millis(millis.max(next)) {
            let mut record = self.record.with_heartbeat(heartbeat);
            record.load = self.load;
            self.record = Arc::new(record);
        }
    }

    /// Writes the part that only current nodes understand.
    fn write_ext(&mut self) {
        self.ext.n += 1;
        self.ext.rounds = Some(self.schedule);
        let mut record = Record::clone(&self.record);
        record.ext = Some(Arc::new(self.ext.clone()));
        // A record that has no room for the field goes without it. All members then elect in `Mode::Mixed`.
        let has_room = record.size_bytes() + Candidacy::MAX_BYTES <= self.record_bytes;
        if let Some(candidacy) = self.candidacy.filter(|_| has_room) {
            record.ext = Some(Arc::new(Extension {
                more: Some(candidacy.to_json(self.ext.more.as_deref()).into()),
                candidacy: Some(candidacy),
                ..self.ext.clone()
            }));
        }
        self.replace_record(record);
    }

    fn replace_record(&mut self, record: Record) {
        self.fingerprint = record.fingerprint();
        self.record = Arc::new(record);
    }
}

/// An id that no other node has: 128 random bits.
fn random_id(rng: &mut Rng) -> NodeId {
    let text = format!("{:016x}{:016x}", rng.draw(), rng.draw());
    NodeId::new(&text).expect("hexadecimal digits make an id")
}

/// Whether a load differs enough to be reported: by one request and a tenth of the requests, or by five percentage points.
fn differs(reported: &Load, now: &Load) -> bool {
    let requests = reported.active_requests().abs_diff(now.active_requests());
    let enough = (reported.active_requests() / 10).max(1);
    let points = |one: f64, other: f64| (one - other).abs() >= 5.0;
    requests >= enough
        || points(reported.cpu_percent(), now.cpu_percent())
        || points(reported.memory_percent(), now.memory_percent())
}
