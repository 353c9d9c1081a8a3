//! The settings of a node, with their defaults.

use crate::values::address::Url;
#[cfg(feature = "wire")]
use crate::values::durations;
use crate::values::error::Invalid;
use crate::values::id::MeshNames;
use std::fmt::Debug;
use std::time::Duration;

/// Size of a message without its records: HTTP headers, the JSON around the list, and the hashes of up to
/// [`MAX_WANTED`](crate::state_machine::merge::MAX_WANTED) requested records.
pub(crate) const ENVELOPE_BYTES: usize = 8 * 1_024;

/// The shortest lease that a program can choose. Timers of a millisecond cannot renew a shorter one evenly.
pub(crate) const MIN_LEASE_DURATION: Duration = Duration::from_millis(100);

/// The longest time for which a vote is valid. It is the same in all releases and with all settings, because a new process
/// must know for how long the last one may have voted.
pub(crate) const MAX_VOTE_DURATION: Duration = Duration::from_secs(15);

/// The settings of one node. All times must be greater than zero. [`Config::check`] also checks how the settings
/// relate.
/// ```
/// use maia::Config;
/// use std::time::Duration;
///
/// let config = Config {
///     seeds: vec!["http://10.0.0.1:8000".parse()?],
///     failure_timeout: Duration::from_secs(6),
///     dead_timeout: Duration::from_secs(12),
///     ..Config::default()
/// };
/// assert_eq!(config.check(), Ok(()));
/// # Ok::<(), maia::Invalid>(())
/// ```
///
/// With the feature `wire`, serde [reads the settings from a file](crate::guide#read-the-settings-from-a-file).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "wire", serde(default, deny_unknown_fields))]
pub struct Config {
    /// The names of the mesh. Nodes whose lists share no name reject each other. Defaults to `default`. Give each deployment its own name:
    /// meshes with one name can merge when an address is reused.
    pub mesh: MeshNames,
    /// The addresses of the nodes to join through. Defaults to none, which starts a new mesh. List two or three, so that one may be off.
    /// With serde, this is a list, or one text with commas.
    #[cfg_attr(feature = "wire", serde(deserialize_with = "read_seeds"))]
    pub seeds: Vec<Url>,
    /// Whether the mesh has a key. If so, the node rejects requests whose sender has not proved to the transport that
    /// it has the key. Defaults to `false`. A `Mesh` with a key sets it itself.
    pub requires_key: bool,
    /// Whether a node without seeds waits for [`Command::Seeds`](crate::values::identity::Command::Seeds). If not, it starts a
    /// new mesh. Defaults to `false`. Set it if you look up the seeds after the start.
    pub seeds_follow: bool,
    /// Time between two gossip rounds, and so between two heartbeats. Defaults to 2 s; 0.2 s to 10 s are sensible. A shorter
    /// interval allows shorter timeouts, and the traffic grows in proportion.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub gossip_interval: Duration,
    /// Number of members that a node exchanges digests with in each round. Defaults to 3. With fewer, more members are suspected
    /// wrongly. The traffic grows in proportion.
    pub gossip_fanout: usize,
    /// How often 0.40 nodes get a heartbeat. Defaults to 5 s. There is rarely a reason to change it.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub heartbeat_interval: Duration,
    /// Time without a heartbeat after which a member is probed, and suspect if no probe reaches it. Defaults to 15 s, and must be
    /// at least three gossip intervals. With a shorter time, a member that pauses becomes suspect sooner: see [`Config::quick`].
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub failure_timeout: Duration,
    /// Time without a heartbeat after which a suspect member is dead, counted from its last heartbeat. Defaults to 30 s, and must
    /// be more than `failure_timeout`. Choose more than the longest pause of a healthy member: a dead one loses its leadership
    /// and its jobs.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub dead_timeout: Duration,
    /// How long a node must have been up before it replaces a leader with a smaller id. Defaults to 10 s. Raise it if instances
    /// can crash later than that after each start. With every election rule, it is also how long a node waits for its seeds
    /// before it may name itself.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub stable_after: Duration,
    /// The greatest number of nodes that run at one time, the additional ones of a deployment included. If it is set, a node
    /// names a leader only while it sees more than half of that number alive, and the leader acts only with their votes: see
    /// [`Lease`](crate::election::Lease). All nodes need the same number, and report a
    /// [`QuorumProblem`](crate::election::QuorumProblem) if it does not fit the mesh. Defaults to `None`, so that each side of a
    /// partition has a leader.
    pub expected_nodes: Option<usize>,
    /// How long members that died or left stay in the member list, where operators can see them. Defaults to 60 s.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub forget_after: Duration,
    /// How long a request to another node may take. Defaults to 1.5 s. A request to join may take twice as long, and gossip four
    /// times as long while most requests time out. Raise it if a round trip can take longer than 0.8 s.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub exchange_timeout: Duration,
    /// Size of the largest message that this node sends to another one, HTTP headers included. Defaults to 384 KiB, which is
    /// some 600 members. Members that do not fit are sent in a later round. A datagram transport needs 65,507 or less. Two
    /// kinds of messages can be larger: digests, which take up to 12 bytes a member, and the answer to
    /// `GET /v1/mesh/state`.
    pub max_message_bytes: usize,
    /// Limits on the resources that other nodes can use on this one.
    pub limits: Limits,
}

/// Limits on the resources that other nodes can use on a node. [`View::counters`](crate::View::counters) counts what they reject.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "wire", serde(default, deny_unknown_fields))]
pub struct Limits {
    /// The most members, including this node. Defaults to 4,096. Lower it to limit the memory that the member list can take.
    pub nodes: usize,
    /// The most bytes of one record. Defaults to 8 KiB. Raise it on all nodes if a member offers hundreds of services or agents.
    pub record_bytes: usize,
    /// Unknown ids accepted per second from senders that are not confirmed members. Defaults to 100.
    pub new_ids_per_second: u32,
    /// How many of those are accepted at once. Defaults to 1,024. Raise it if more nodes join through one seed at the same time.
    pub new_ids_burst: u32,
    /// The most tombstones: the last records of members that died or left. They keep outdated gossip from bringing these members
    /// back. Defaults to 4,096.
    pub remembered: usize,
    /// How long a tombstone is kept after another node mentioned the member last. Defaults to 24 h. After a longer partition, the
    /// two sides find each other only through their seeds.
    #[cfg_attr(feature = "wire", serde(with = "durations"))]
    pub remember_for: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            mesh: MeshNames::default(),
            seeds: Vec::new(),
            requires_key: false,
            seeds_follow: false,
            gossip_interval: Duration::from_secs(2),
            gossip_fanout: 3,
            heartbeat_interval: Duration::from_secs(5),
            failure_timeout: Duration::from_secs(15),
            dead_timeout: Duration::from_secs(30),
            stable_after: Duration::from_secs(10),
            expected_nodes: None,
            forget_after: Duration::from_secs(60),
            exchange_timeout: Duration::from_millis(1_500),
            max_message_bytes: 384 * 1_024,
            limits: Limits::default(),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            nodes: 4_096,
            record_bytes: 8 * 1_024,
            new_ids_per_second: 100,
            new_ids_burst: 1_024,
            remembered: 4_096,
            remember_for: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl Config {
    /// The defaults with these seeds, for example from the command line: `10.0.0.7:8000`. An entry may list several addresses
    /// with commas, as a variable does. Blank entries beside an address are ignored, such as that after a trailing comma.
    /// ```
    /// let config = maia::Config::with_seeds(["10.0.0.7:8000,billing-0.billing:8000"])?;
    /// assert_eq!(config.seeds.len(), 2);
    /// # Ok::<(), maia::Invalid>(())
    /// ```
    ///
    /// # Errors
    /// If one of them is not an address, or if all are blank: a variable that was forgotten would give each instance a mesh of its
    /// own. Pass no entry at all to start a new mesh.
    pub fn with_seeds(seeds: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Invalid> {
        let (mut urls, mut has_blank) = (Vec::new(), false);
        for entry in seeds {
            for seed in entry.as_ref().split(',') {
                match seed.trim() {
                    "" => has_blank = true,
                    seed => urls.push(Url::lenient(seed)?),
                }
            }
        }
        if has_blank && urls.is_empty() {
            let reason = "expected an address such as 10.0.0.7:8000, found only blank entries; to start a new mesh, leave the seeds out";
            return Err(Invalid::new("seeds", reason));
        }
        Ok(Self {
            seeds: urls,
            ..Self::default()
        })
    }

    /// The same settings with shorter timeouts: a silent member is suspect after 6 s, and dead after 12 s. The traffic stays the same.
    ///
    /// Use this for up to some hundred members in one data center. A member that pauses for 12 s counts as dead until it continues, and
    /// its jobs are started again. With [`FastFail`](crate::failure_detector::FastFail), a crashed process is dead after 9 s.
    #[must_use]
    pub fn quick(self) -> Self {
        Self {
            failure_timeout: Duration::from_secs(6),
            dead_timeout: Duration::from_secs(12),
            ..self
        }
    }

    /// Checks that these settings are valid and work together.
    ///
    /// # Errors
    /// Names the invalid setting, and the setting that it conflicts with.
    pub fn check(&self) -> Result<(), Invalid> {
        let check = |is_valid: bool, field: &str, expected: &str, found: &dyn Debug| {
            let invalid = || Invalid::new(field, format!("expected {expected}, found {found:?}"));
            is_valid.then_some(()).ok_or_else(invalid)
        };
        let (shortest, day) = (Duration::from_millis(1), Duration::from_secs(24 * 60 * 60));
        for (field, time) in [
            ("gossip_interval", self.gossip_interval),
            ("heartbeat_interval", self.heartbeat_interval),
            ("failure_timeout", self.failure_timeout),
            ("dead_timeout", self.dead_timeout),
            ("exchange_timeout", self.exchange_timeout),
        ] {
            check(time >= shortest, field, "at least 1 ms", &time)?;
            check(time <= day, field, "at most a day", &time)?;
        }
        let (silent, dead) = (self.failure_timeout, self.dead_timeout);
        let expected = format!("more than failure_timeout ({silent:?})");
        check(dead > silent, "dead_timeout", &expected, &dead)?;
        let round = self.gossip_interval;
        let expected = format!("at least three times gossip_interval ({round:?})");
        // Heartbeats arrive about once a round.
        check(silent >= 3 * round, "failure_timeout", &expected, &silent)?;
        let smallest = 2 * self.limits.record_bytes + ENVELOPE_BYTES;
        let expected =
            format!("at least {smallest}, which is room for two records of limits.record_bytes");
        let bytes = self.max_message_bytes;
        check(bytes >= smallest, "max_message_bytes", &expected, &bytes)?;
        for (field, count, least) in [
            ("gossip_fanout", self.gossip_fanout, 1),
            ("expected_nodes", self.expected_nodes.unwrap_or(1), 1),
            ("limits.nodes", self.limits.nodes, 2),
        ] {
            check(count >= least, field, &format!("at least {least}"), &count)?;
        }
        Ok(())
    }

    /// Checks that a node with these settings can have this [lease duration](crate::proto::NodeBuilder::lease_duration).
    ///
    /// # Errors
    /// If the duration is not between 100 ms and 15 s, or `expected_nodes` is not set.
    pub fn check_lease_duration(&self, duration: Duration) -> Result<(), Invalid> {
        let reason = if !(MIN_LEASE_DURATION..=MAX_VOTE_DURATION).contains(&duration) {
            format!("expected {MIN_LEASE_DURATION:?} to {MAX_VOTE_DURATION:?}, found {duration:?}")
        } else if self.expected_nodes.is_none() {
            "it is the duration of the votes of a majority, so set expected_nodes too".to_owned()
        } else {
            return Ok(());
        };
        Err(Invalid::new("lease_duration", reason))
    }
}

/// Reads addresses as people write them. `Url` itself accepts only the strict form that nodes exchange.
#[cfg(feature = "wire")]
fn read_seeds<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Vec<Url>, D::Error> {
    // Binary formats do not say which type follows.
    let seeds = if input.is_human_readable() {
        input.deserialize_any(SeedsVisitor)?
    } else {
        input.deserialize_seq(SeedsVisitor)?
    };
    let config = Config::with_seeds(seeds).map_err(serde::de::Error::custom)?;
    Ok(config.seeds)
}

#[cfg(feature = "wire")]
struct SeedsVisitor;

#[cfg(feature = "wire")]
impl<'de> serde::de::Visitor<'de> for SeedsVisitor {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of addresses such as 10.0.0.7:8000, or a text with commas between them")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(vec![text.to_owned()])
    }

    /// YAML has this for a list whose entries are all comments.
    fn visit_unit<E: serde::de::Error>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
        serde::Deserialize::deserialize(serde::de::value::SeqAccessDeserializer::new(list))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_seeds_are_ignored_only_beside_an_address() {
        let seeds = |variable: &str| Config::with_seeds(variable.split(',')).map(|it| it.seeds);
        let one = seeds("10.0.0.7:8000").expect("an address");
        for variable in ["10.0.0.7:8000,", " , 10.0.0.7:8000,,\n"] {
            assert_eq!(seeds(variable).as_ref(), Ok(&one), "{variable:?}");
        }
        for variable in ["", " ", ",", " ,\t"] {
            let error = seeds(variable).expect_err(variable);
            assert_eq!(error.field(), "seeds", "{variable:?}");
        }
        assert_eq!(Config::with_seeds([""; 0]), Ok(Config::default()));
    }

    #[test]
    fn the_defaults_go_together() {
        assert_eq!(Config::default().check(), Ok(()));
    }

    #[test]
    fn settings_that_cannot_work_are_refused_by_name() {
        let refused = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config
                .check()
                .expect_err("it should be refused")
                .field()
                .to_owned()
        };
        assert_eq!(
            refused(|c| c.gossip_interval = Duration::ZERO),
            "gossip_interval"
        );
        assert_eq!(
            refused(|c| c.gossip_interval = Duration::from_secs(6)),
            "failure_timeout"
        );
        assert_eq!(
            refused(|c| c.dead_timeout = Duration::from_secs(15)),
            "dead_timeout"
        );
        assert_eq!(refused(|c| c.gossip_fanout = 0), "gossip_fanout");
        assert_eq!(
            refused(|c| c.max_message_bytes = 2 * c.limits.record_bytes),
            "max_message_bytes"
        );
        assert_eq!(refused(|c| c.expected_nodes = Some(0)), "expected_nodes");
    }
}
