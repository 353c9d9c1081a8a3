//! The replaceable part of failure detection: how long each member may be silent.

use crate::state_machine::membership_table::intervals::HeartbeatIntervals;
use crate::values::config::Config;
use crate::values::id::NodeId;
use crate::values::identity::Metadata;
use crate::values::record::Record;
use crate::values::time::Instant;
use crate::values::view::Member;
use std::fmt::Debug;
use std::time::Duration;

/// For how many of its own gossip intervals a slower member may be silent. [`Config::check`] asks the same of the settings.
const MIN_INTERVALS: u32 = 3;
/// By which factor that may lengthen a timeout.
const MAX_STRETCH: u32 = 10;

/// A rule that says how long a member may be silent before it is suspect, and before it is dead.
///
/// The default is [`FixedTimeouts`], and [`FastFail`] detects a crashed process sooner. Each node decides for itself, so the nodes of a
/// mesh may have different detectors.
///
/// # Limits
///
/// A detector can shorten the timeouts of [`Config`], and cannot lengthen them. The node moves each result into these ranges:
///
/// | timeout | at least | at most | with the defaults | with [`Config::quick`] |
/// | --- | --- | --- | --- | --- |
/// | `suspect` | two gossip rounds | `failure_timeout` | 4 to 15 s | 4 to 6 s |
/// | `dead` | `failure_timeout`, and the time for two probes | `dead_timeout` | 18 to 30 s | 9 to 12 s |
///
/// A member with a longer gossip interval than this node gets at least three of its intervals before it is suspect, whatever the detector
/// returns, and at most ten times `failure_timeout`. Its dead timeout grows by as much as that exceeds `failure_timeout`.
///
/// The limits keep two guarantees for every detector. A leader that hangs is not replaced before its lease has ended, and a member that
/// crashed is gone within `dead_timeout` plus `failure_timeout`. To give some members more time, raise `dead_timeout`, and return less
/// for the others:
///
/// ```
/// use maia::failure_detector::{FailureDetector, Observation, Timeouts};
/// use maia::{Identity, Member, Metadata};
/// use std::time::Duration;
///
/// /// For a mesh whose `dead_timeout` is two minutes. Only members on a satellite link get all of that time.
/// #[derive(Debug)]
/// struct ByLink;
///
/// impl FailureDetector for ByLink {
///     fn timeouts(&self, member: &Observation<'_>, configured: Timeouts) -> Timeouts {
///         match member.metadata().get("link") {
///             Some("satellite") => configured,
///             _ => Timeouts { dead: Duration::from_secs(30), ..configured },
///         }
///     }
/// }
///
/// let ship = Member::new(Identity {
///     metadata: Metadata::new([("link", "satellite")])?,
///     ..Identity::new("b3c1".parse()?, "ship".parse()?, "http://10.0.0.7:8000".parse()?)
/// });
/// let configured = Timeouts { suspect: Duration::from_secs(15), dead: Duration::from_secs(120) };
/// assert_eq!(ByLink.timeouts(&Observation::new(&ship), configured), configured);
/// # Ok::<(), maia::Invalid>(())
/// ```
pub trait FailureDetector: Debug + Send {
    /// Returns the timeouts of `member`. `configured` has [`Config::failure_timeout`] and [`Config::dead_timeout`].
    ///
    /// The node calls this for each member at least once in each gossip round. It must not block.
    fn timeouts(&self, member: &Observation<'_>, configured: Timeouts) -> Timeouts;
}

/// Times without a heartbeat. Both count from the last heartbeat of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// After this time the member is probed, and it is suspect if no probe reaches it.
    pub suspect: Duration,
    /// After this time a suspect member is dead.
    pub dead: Duration,
}

/// What this node has observed of a member.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    pub(super) record: &'a Record,
    /// Whether the address of the member has refused a connection since its last heartbeat or response.
    pub has_refused_connection: bool,
    /// Whether requests to the member fail, from this node and from the members that probed it.
    pub is_unreachable: bool,
    /// When the last heartbeat of the member arrived. Time during which this node was suspended does not count.
    pub heard: Instant,
    /// The time since then.
    pub silence: Duration,
    /// The times between its heartbeats. The [guide](crate::guide#adapt-the-timeout-to-the-network) makes a phi accrual detector of them.
    pub intervals: HeartbeatIntervals,
}

/// The timeouts of [`Config`] for every member: 15 s and 30 s, unless you change them. This is the default detector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FixedTimeouts;

/// Marks a silent member as dead as early as possible if its address refuses connections. Other members keep the timeouts of [`Config`].
///
/// When a process ends, its machine refuses connections to its port. A crashed process is therefore dead after 18 s instead of 30 s,
/// or after 9 s instead of 12 s with [`Config::quick`]. A machine that is off or cut off refuses nothing, and neither does a process
/// that hangs. The same is true of a container whose address disappears with it.
///
/// A firewall that refuses connections to a healthy member does no harm while its heartbeats arrive through other members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FastFail;

impl FailureDetector for FixedTimeouts {
    fn timeouts(&self, _: &Observation<'_>, configured: Timeouts) -> Timeouts {
        configured
    }
}

impl FailureDetector for FastFail {
    fn timeouts(&self, member: &Observation<'_>, configured: Timeouts) -> Timeouts {
        if member.has_refused_connection {
            // The node raises this to its lower limit.
            let dead = Duration::ZERO;
            Timeouts { dead, ..configured }
        } else {
            configured
        }
    }
}

impl<'a> Observation<'a> {
    /// An observation of `member` without a refused connection, silence or intervals. A test of a detector then sets the fields.
    pub fn new(member: &'a Member) -> Self {
        Self {
            record: &member.record,
            has_refused_connection: false,
            is_unreachable: member.is_unreachable,
            heard: member.heard,
            silence: Duration::ZERO,
            intervals: HeartbeatIntervals::default(),
        }
    }

    /// The id of the member.
    pub fn id(&self) -> &'a NodeId {
        &self.record.id
    }

    /// The metadata of the member.
    pub fn metadata(&self) -> &'a Metadata {
        self.record.metadata()
    }
}

impl Timeouts {
    /// The timeouts of `config`, which are the longest that a detector can get.
    pub(crate) fn configured(config: &Config) -> Self {
        Self {
            suspect: config.failure_timeout,
            dead: config.dead_timeout,
        }
    }

    /// The shortest timeouts that a detector can get.
    pub(crate) fn shortest(config: &Config) -> Self {
        let probed = config.failure_timeout + 2 * probe_timeout(config);
        Self {
            // The timers are set in each round, so they must not expire before the next one.
            suspect: 2 * config.gossip_interval,
            // Without a quorum, the lease of a leader that hangs lasts for `failure_timeout`.
            dead: probed.min(config.dead_timeout),
        }
    }

    /// These timeouts, moved into the limits of `config`.
    pub(super) fn limited(self, config: &Config) -> Self {
        let (shortest, longest) = (Self::shortest(config), Self::configured(config));
        Self {
            suspect: self.suspect.max(shortest.suspect).min(longest.suspect),
            dead: self.dead.max(shortest.dead).min(longest.dead),
        }
    }

    /// These timeouts, lengthened for a member that gossips less often than this node. The member keeps the time between the two.
    pub(crate) fn for_interval_of(self, record: &Record, config: &Config) -> Self {
        let interval = record.rounds().map_or(Duration::ZERO, |it| it.interval());
        if interval <= config.gossip_interval {
            return self;
        }
        // A member writes its interval itself, so without a limit a forged one could stay for ever.
        let needed = (MIN_INTERVALS * interval).min(MAX_STRETCH * config.failure_timeout);
        Self {
            suspect: self.suspect.max(needed),
            dead: self.dead + needed.saturating_sub(config.failure_timeout),
        }
    }
}

/// The timeout of one probe, which is shorter if the failure timeout is short.
pub(crate) fn probe_timeout(config: &Config) -> Duration {
    config.exchange_timeout.min(config.failure_timeout / 4)
}
