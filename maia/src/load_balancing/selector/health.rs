//! Outlier ejection: failing and slow members are avoided for a while. The same rules apply to a whole member and to each of its
//! replicas.
//!
//! A member is unreachable as soon as a connection to it fails. A member is ejected if its answers take much longer
//! than those of the others. Latency is compared with what is usual for the same capability, so that a slow agent does
//! not make its nodes look slow. A failure counts as a very slow answer; otherwise the node that fails fastest would
//! look best. A few failures in a row eject a member even if it has answered few requests.
//!
//! After a pause the member is half-open: the outcome of one request decides whether it is healthy again. If that probe takes long,
//! the member gets another one, and the first outcome decides.

use crate::load_balancing::selector::failures::Failures;
use crate::values::time::Instant;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The average latency is over about this many answers.
const WINDOW: f32 = 32.0;

/// A member with fewer answers is never considered slow.
const ENOUGH_ANSWERS: u32 = 16;

/// After so many failures in a row, a member is ejected without a comparison.
pub(super) const ENOUGH_FAILURES: u32 = 5;

/// The latency that a failure counts as, as a multiple of the baseline. No answer counts as more.
const FAILURE: f32 = 10.0;

/// A member is ejected if its latency is more than this multiple of the median.
const TOO_SLOW: f32 = 3.0;

/// A latency that exceeds the baseline by less than this is normal, whatever the ratio.
const JITTER: Duration = Duration::from_millis(2);

/// After this time an answer is overdue, as long as no usual latency is known.
const OVERDUE_AT_FIRST: Duration = Duration::from_secs(1);

/// How long a slow member is ejected at first. Each failed probe doubles the pause.
const SLOW_PAUSE: Duration = Duration::from_millis(500);

/// The same for an unreachable member. It is longer, because a request may wait long for a connection that is never
/// accepted.
const UNREACHABLE_PAUSE: Duration = Duration::from_secs(5);

/// The longest pause.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// After this time without an outcome of its probe, a member gets another one. The time doubles with each, because a member that never
/// answers costs a request each time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Between two probes of a slow member, all members together must give this many answers, so that only few requests are
/// slow.
const ANSWERS_PER_PROBE: u64 = 200;

/// Whether a member gets requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Health {
    /// It gets requests.
    #[default]
    Healthy,
    /// It gets no requests, because it fails or is much slower than the others.
    Ejected,
    /// It gets no requests, because a connection to it was refused or broke.
    Unreachable,
    /// It gets the next request, whose outcome decides about its health.
    HalfOpen,
    /// That request is in flight.
    Probing,
}

impl Health {
    /// All variants, in the order of their numbers.
    pub(super) const ALL: [Self; 5] = [
        Self::Healthy,
        Self::Ejected,
        Self::Unreachable,
        Self::HalfOpen,
        Self::Probing,
    ];
}

/// What an answer says about the health of the member that gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded, and the answer began after this time.
    Success(Duration),
    /// The member failed. This counts as a very slow answer.
    Failure,
    /// The client gave up after this time, before the answer began. One says nothing about the member. If several in a row
    /// have waited much longer than usual, the member counts as one that never answers.
    Abandoned(Duration),
    /// The outcome says nothing about the member, for example because it was full, and another member got the request.
    Ignored,
}

/// The usual latency of one capability: an estimate of the median over all members.
#[derive(Debug, Default)]
pub struct LatencyBaseline(Mutex<f32>);

impl LatencyBaseline {
    /// The latency as a multiple of the usual one, at least 1. A faster answer does not count as less: otherwise
    /// members that answered while the estimate was still settling would look slow.
    fn ratio(&self, latency: Duration) -> f32 {
        self.ratio_with(latency, Duration::ZERO)
    }

    /// The same for a request that would have taken the time `rest` in addition at any member.
    fn ratio_with(&self, latency: Duration, rest: Duration) -> f32 {
        let rest = rest.as_secs_f32();
        let latency = latency.as_secs_f32();
        let usual = *locked(&self.0);
        if usual == 0.0 || latency < usual + JITTER.as_secs_f32() {
            1.0
        } else {
            ((latency + rest) / (usual + rest)).min(FAILURE)
        }
    }

    /// Whether an answer should have begun after this time.
    pub(super) fn is_overdue(&self, waited: Duration) -> bool {
        let is_known = *locked(&self.0) > 0.0;
        if is_known {
            self.ratio(waited) > 1.0
        } else {
            waited >= OVERDUE_AT_FIRST
        }
    }

    /// Whether a client that has waited so long in vain counts like a failure of the member.
    pub(super) fn is_long_overdue(&self, waited: Duration) -> bool {
        self.ratio(waited) > TOO_SLOW
    }

    /// Adds a latency to the estimate. Returns its ratio to what was usual until now.
    fn add(&self, latency: Duration, rest: Duration) -> f32 {
        const STEP: f32 = 1.05;
        let ratio = self.ratio_with(latency, rest);
        let latency = latency.as_secs_f32().max(1e-6);
        let mut estimate = locked(&self.0);
        let usual = *estimate;
        *estimate = if usual == 0.0 {
            latency
        } else if latency > usual {
            usual * STEP
        } else {
            usual / STEP
        };
        ratio
    }
}

/// The health of a member, by the latency and the outcome of its answers.
#[derive(Debug, Default)]
pub(super) struct HealthMonitor {
    pub(super) health: Health,
    /// The average latency, as a multiple of the baseline.
    average: f32,
    /// The average latency of its complete answers, in seconds.
    latency: f32,
    pub(super) answers: u32,
    /// Failures since the last success.
    failures: u32,
    /// The member is slow if its average is above this; 0 while there is nothing to compare with.
    limit: f32,
    was_unreachable: bool,
    /// The time of the first review during the pause or the probe, and the number of answers that all members had given by then.
    paused: Option<(Instant, u64)>,
    failed_probes: u32,
    /// The probes since the last pause that had no outcome in time. They may still be in flight.
    overdue_probes: u32,
    /// What people are told. Most members never fail.
    pub(super) log: Option<Box<Failures>>,
}

impl HealthMonitor {
    /// The average latency, once there are enough answers.
    pub(super) fn average(&self) -> Option<f32> {
        (self.answers >= ENOUGH_ANSWERS).then_some(self.average)
    }

    fn is_slow(&self, ratio: f32) -> bool {
        self.limit > 0.0 && ratio > self.limit
    }

    fn must_be_ejected(&self) -> bool {
        let is_slow = self.average().is_some_and(|average| self.is_slow(average));
        self.health == Health::Healthy && (is_slow || self.failures >= ENOUGH_FAILURES)
    }

    /// Whether the next outcome decides about the health.
    fn is_probed(&self) -> bool {
        self.health == Health::Probing || self.health == Health::HalfOpen && self.overdue_probes > 0
    }

    /// The member accepts connections.
    pub(super) fn connection_succeeded(&mut self) {
        if self.health == Health::Unreachable {
            self.health = Health::HalfOpen;
        }
    }

    /// A request is sent to the member. Returns whether it is a probe.
    pub(super) fn begin(&mut self) -> bool {
        let is_probe = self.health == Health::HalfOpen;
        if is_probe {
            (self.health, self.paused) = (Health::Probing, None);
        }
        is_probe
    }

    /// The probe ended without an outcome.
    pub(super) fn abandon_probe(&mut self) {
        if self.health == Health::Probing {
            self.health = Health::HalfOpen;
        }
    }

    /// The member refused the probe. If that `is_inconclusive`, the next pause is no longer than the last one.
    pub(super) fn probe_refused(&mut self, is_inconclusive: bool) {
        if self.is_probed() {
            self.pause(Health::Ejected);
            self.failed_probes -= u32::from(is_inconclusive);
        }
    }

    /// Ejects a healthy member for this reason.
    pub(super) fn eject(&mut self, reason: String) {
        if self.health == Health::Healthy {
            self.pause(Health::Ejected);
            self.log.get_or_insert_default().ejection = Some(reason);
        }
    }

    /// A replica on the member got a request, so the connection works.
    pub(super) fn replica_answered(&mut self, is_success: bool) {
        if self.is_probed() {
            self.recover();
        } else if let (true, Some(log)) = (is_success, &mut self.log) {
            log.add_success();
        }
    }

    /// A request to the member has ended.
    pub(super) fn answered(&mut self, outcome: Outcome, baseline: &LatencyBaseline) {
        let is_probe = self.is_probed();
        let (ratio, is_success) = match outcome {
            Outcome::Success(latency) => (baseline.add(latency, Duration::ZERO), true),
            Outcome::Abandoned(latency) if baseline.ratio(latency) > 1.0 => {
                self.failures += u32::from(baseline.is_long_overdue(latency));
                if is_probe || self.must_be_ejected() {
                    self.pause(Health::Ejected);
                }
                return;
            }
            Outcome::Failure => (FAILURE, false),
            Outcome::Abandoned(_) | Outcome::Ignored => {
                if is_probe && self.was_unreachable {
                    self.recover();
                }
                return;
            }
        };
        self.add_answer(ratio, is_success);
    }

    /// An answer began after `latency`, and was complete after the `rest` of the time.
    pub(super) fn completed(
        &mut self,
        latency: Duration,
        rest: Duration,
        baseline: &LatencyBaseline,
    ) {
        self.latency +=
            (latency.as_secs_f32() - self.latency) / (self.answers as f32 + 1.0).min(WINDOW);
        self.add_answer(baseline.add(latency, rest), true);
    }

    /// How much later than usual the answers of the member begin.
    pub(super) fn extra_latency(&self, baseline: &LatencyBaseline) -> Duration {
        let seconds = self.latency - *locked(&baseline.0);
        Duration::try_from_secs_f32(seconds).unwrap_or_default()
    }

    /// A request has succeeded whose latency says nothing about the member.
    pub(super) fn succeeded_without_latency(&mut self) {
        self.add_answer(1.0, true);
    }

    /// Adds an answer whose latency has this `ratio` to the baseline.
    fn add_answer(&mut self, ratio: f32, is_success: bool) {
        let is_probe = self.is_probed();
        if let (true, Some(log)) = (is_success, &mut self.log) {
            log.add_success();
        }
        self.answers = self.answers.saturating_add(1);
        self.average += (ratio - self.average) / (self.answers as f32).min(WINDOW);
        if is_success {
            self.failures = 0;
        } else if ratio > TOO_SLOW {
            self.failures += 1;
        }
        // One answer says that a member is reachable again, and not yet whether it is slow: the first one often is.
        let is_usual = self.was_unreachable || ratio < FAILURE && !self.is_slow(ratio);
        if is_probe && is_success && is_usual {
            self.recover();
        } else if is_probe || self.must_be_ejected() {
            self.pause(Health::Ejected);
        }
    }

    /// Compares the member with the `median` of all members. Ejects it if it is slow, and ends its pause if that is
    /// over and it `may_probe`. `answers` is the number of answers of all members together.
    pub(super) fn review(
        &mut self,
        now: Instant,
        answers: u64,
        median: Option<f32>,
        may_probe: bool,
    ) {
        if let Some(log) = &mut self.log {
            log.review(now);
        }
        self.limit = median.map_or(0.0, |median| median * TOO_SLOW);
        if self.must_be_ejected() {
            self.pause(Health::Ejected);
        } else if matches!(self.health, Health::Ejected | Health::Unreachable) {
            let (since, before) = *self.paused.get_or_insert((now, answers));
            if may_probe && self.is_over(now.since(since), answers.saturating_sub(before)) {
                self.health = Health::HalfOpen;
            }
        } else if self.health == Health::Probing {
            let (since, _) = *self.paused.get_or_insert((now, answers));
            let timeout = PROBE_TIMEOUT * (1 << self.overdue_probes.min(3));
            if now.since(since) >= timeout.min(LONGEST_PAUSE) {
                self.health = Health::HalfOpen;
                self.overdue_probes = self.overdue_probes.saturating_add(1);
            }
        }
    }

    fn is_over(&self, waited: Duration, answers: u64) -> bool {
        let (pause, is_affordable) = if self.was_unreachable {
            (UNREACHABLE_PAUSE, true)
        } else {
            (SLOW_PAUSE, answers >= ANSWERS_PER_PROBE)
        };
        let pause = pause.saturating_mul(1 << self.failed_probes.min(6));
        waited >= LONGEST_PAUSE || waited >= pause && is_affordable
    }

    /// Sends the member no requests for a while. If it is paused already, the pause starts again.
    pub(super) fn pause(&mut self, health: Health) {
        if self.health == Health::Healthy {
            let is_unreachable = health == Health::Unreachable;
            self.log.get_or_insert_default().eject(is_unreachable);
        }
        self.failed_probes += u32::from(self.is_probed());
        self.overdue_probes = 0;
        self.was_unreachable = health == Health::Unreachable;
        (self.health, self.paused) = (health, None);
    }

    fn recover(&mut self) {
        if let Some(log) = &mut self.log {
            log.recover();
        }
        *self = Self {
            limit: self.limit,
            log: self.log.take(),
            ..Self::default()
        };
    }
}

/// The lower median, if there are two or more.
pub(super) fn median(mut latencies: Vec<f32>) -> Option<f32> {
    latencies.sort_unstable_by(f32::total_cmp);
    (latencies.len() > 1).then(|| latencies[(latencies.len() - 1) / 2])
}

/// Locks `mutex`. No code here panics while it holds a lock, so the value of a poisoned one is still valid.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
