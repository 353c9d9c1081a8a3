//! The failure detector: members without heartbeats become suspect, and then dead.
//!
//! A dead node cannot be told from a slow one. So a member without a heartbeat for `failure_timeout` is probed first,
//! directly and through other members. If no probe reaches it, it becomes suspect. If no heartbeat arrives before
//! `dead_timeout`, it is dead. Each node decides this for itself; the status is not gossiped.
//!
//! A [`FailureDetector`] can shorten these timeouts for each member: [`FixedTimeouts`] is the default, and [`FastFail`] detects a
//! crashed process sooner. A member that gossips less often than this node gets more time, so that the settings can change node by node.
//!
//! A node that was suspended itself received no heartbeats in that time. So its sleep is subtracted from the clock that
//! measures silence, up to a limit: a node that is always late must still find dead members.
//! However long the sleep was, only a probe that has had its time makes a member suspect or dead: see `pause.rs`.
//! A node whose own calls time out backs off: see `local_health.rs`.

pub(crate) mod local_health;
mod pause;
pub(crate) mod policy;
pub(crate) mod probe;
pub(crate) mod probe_queue;
mod timers;
mod transitions;

pub use crate::state_machine::membership_table::intervals::HeartbeatIntervals;
pub use policy::{FailureDetector, FastFail, FixedTimeouts, Observation, Timeouts};

use crate::state_machine::membership_table::member::{MemberState, ProbeState};
use crate::values::config::Config;
use crate::values::message::Status;
use crate::values::time::Instant;
use std::time::Duration;

/// A wake-up that is later than this counts as sleep of this node.
const LATE: Duration = Duration::from_secs(1);
/// The time in which up to `dead_timeout` of sleep is subtracted.
const ALLOWANCE_PERIOD: Duration = Duration::from_secs(5 * 60);

/// The clock that measures silence, and the rule that limits it.
#[derive(Debug)]
pub(crate) struct DetectorState {
    /// `None` unless the program has chosen one. The timeouts of the settings then apply.
    pub(crate) rule: Option<Box<dyn FailureDetector>>,
    slept: Duration,
    /// How much more sleep may be subtracted, and when that was computed.
    allowance: Duration,
    allowance_as_of: Instant,
    /// When this node last continued after a pause.
    resumed: Instant,
    /// The next moment at which the silence of a member may have consequences.
    next_check: Instant,
}

/// What the failure detector does with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatusCheck {
    /// Nothing before this moment.
    Unchanged(Instant),
    /// It must be probed, and has waited for that for so long.
    Probe(Duration),
    Suspect,
    Dead,
    /// Its entry is removed.
    Remove,
}

impl DetectorState {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            rule: None,
            slept: Duration::ZERO,
            allowance: config.dead_timeout,
            allowance_as_of: now,
            resumed: now,
            next_check: now + config.failure_timeout,
        }
    }

    /// When the silence of the members is to be checked.
    pub(crate) fn deadline(&self) -> Instant {
        self.next_check
    }

    /// Checks it at `at` or before.
    pub(crate) fn check_by(&mut self, at: Instant) {
        self.next_check = self.next_check.min(at);
    }

    /// Checks it at `at`, and not before.
    pub(crate) fn check_at(&mut self, at: Instant) {
        self.next_check = at;
    }

    /// The sleep that was subtracted so far.
    pub(crate) fn slept(&self) -> Duration {
        self.slept
    }

    /// `now` on the clock that measures silence.
    pub(crate) fn time(&self, now: Instant) -> Instant {
        now - self.slept
    }

    /// Subtracts the time by which this node woke up too late.
    pub(crate) fn woke_up(&mut self, now: Instant, due: Instant, dead_timeout: Duration) {
        let late = now.since(due);
        if late <= LATE {
            return;
        }
        let refill = now
            .since(self.allowance_as_of)
            .mul_f64(dead_timeout.as_secs_f64() / ALLOWANCE_PERIOD.as_secs_f64());
        self.allowance = (self.allowance + refill).min(dead_timeout);
        self.allowance_as_of = now;
        let subtracted = late.min(self.allowance);
        self.allowance -= subtracted;
        self.slept += subtracted;
    }

    fn timeouts(&self, member: &MemberState, silence: Duration, config: &Config) -> Timeouts {
        let configured = Timeouts::configured(config);
        let Some(rule) = &self.rule else {
            return configured;
        };
        let observation = Observation {
            record: member.stated(),
            has_refused_connection: member.has_refused_connection,
            is_unreachable: member.is_unreachable,
            heard: member.last_heard(),
            silence,
            intervals: member.intervals,
        };
        rule.timeouts(&observation, configured).limited(config)
    }

    fn judge(&self, member: &MemberState, now: Instant, config: &Config) -> StatusCheck {
        let detector_time = self.time(now);
        let silent = member.silent(detector_time);
        let timeouts = self.timeouts(member, silent, config);
        let timeouts = timeouts.for_interval_of(member.stated(), config);
        match member.status {
            Status::Alive if silent < timeouts.suspect => {
                StatusCheck::Unchanged(now + (timeouts.suspect - silent))
            }
            // Unverified members have probes of their own.
            Status::Alive if !member.is_confirmed() => StatusCheck::Suspect,
            Status::Alive | Status::Suspect
                if member.is_confirmed() && member.probe == ProbeState::None =>
            {
                let waited = silent.saturating_sub(timeouts.suspect);
                StatusCheck::Probe(waited.min(now.since(self.resumed)))
            }
            Status::Alive if member.probe.is_in_flight() && now < member.probed_until => {
                StatusCheck::Unchanged(member.probed_until)
            }
            Status::Alive => StatusCheck::Suspect,
            Status::Suspect => {
                // The dead timeout begins when the last heartbeat was due, not when it arrived here.
                let overdue = member.overdue(detector_time, config.gossip_interval);
                let left = timeouts.dead.saturating_sub(overdue);
                let least = config.failure_timeout.max(timeouts.suspect);
                let left = left.max(least.saturating_sub(silent));
                // A member that was paused together with this node may continue a moment later.
                let has_ended = member.probe == ProbeState::Failed && member.has_refused_connection;
                let probing = member.probed_until.since(now);
                match if has_ended { left } else { left.max(probing) } {
                    Duration::ZERO => StatusCheck::Dead,
                    left => StatusCheck::Unchanged(now + left),
                }
            }
            Status::Dead | Status::Left => match member.since + config.forget_after {
                remove_at if now >= remove_at => StatusCheck::Remove,
                remove_at => StatusCheck::Unchanged(remove_at),
            },
        }
    }
}
