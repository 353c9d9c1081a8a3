//! The record of a node, and the merge of two records.
//!
//! Only the owner writes a record; other nodes copy it. A record has two parts. The [`NodeInfo`], which 0.40 nodes know
//! too, has a [`Version`]; the [`Extension`] has a number that rises within one incarnation. Merging takes the maximum
//! of each part. So it is commutative, associative and idempotent, and gossip may arrive late, twice, or in any order.
//! (Shapiro et al., “Conflict-free Replicated Data Types”, 2011, section 2: a join semilattice.)

use crate::values::address::Url;
use crate::values::candidacy::Candidacy;
use crate::values::config::Config;
use crate::values::error::Invalid;
#[cfg(feature = "wire")]
use crate::values::fields::{present, read_more, write_more};
use crate::values::id::{Label, Name, NodeId};
use crate::values::identity::{Identity, Load, Metadata};
use crate::values::time::UnixTime;
use std::num::NonZeroU32;
#[cfg(feature = "wire")]
use std::ops::Not;
use std::sync::Arc;
use std::time::Duration;

/// The beginning of the year 2100. All timestamps are earlier.
const CEILING_MILLIS: u64 = 4_102_444_800_000;

/// A time of day in a record, from 1970 to the end of 2099, with the exact bits that the owner wrote.
///
/// It is stored as the bits of a double in seconds, which sort like the numbers. So a timestamp can be compared, hashed
/// and relayed without rounding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// A timestamp of `seconds` since 1970, the form in which nodes exchange it.
    ///
    /// # Errors
    /// If it is outside the years 1970 to 2099, or not a number.
    pub fn from_unix_seconds(seconds: f64) -> Result<Self, Invalid> {
        // `+ 0.0` turns negative zero into positive zero. The bits of negative zero would sort last.
        let seconds = seconds + 0.0;
        if seconds >= 0.0 && seconds < CEILING_MILLIS as f64 / 1_000.0 {
            return Ok(Self(seconds.to_bits()));
        }
        let expected = "expected unix seconds between the years 1970 and 2100";
        let reason = format!("{expected}, found {seconds}");
        Err(Invalid::new("timestamp", reason))
    }

    /// The timestamp of `millis` since 1970; `None` from the year 2100 on.
    pub fn from_unix_millis(millis: u64) -> Option<Self> {
        (millis < CEILING_MILLIS).then(|| Self((millis as f64 / 1_000.0).to_bits()))
    }

    /// In seconds since 1970, the form in which nodes exchange it.
    pub fn unix_seconds(self) -> f64 {
        f64::from_bits(self.0)
    }

    /// In whole milliseconds since 1970, rounded up.
    pub fn unix_millis(self) -> u64 {
        (self.unix_seconds() * 1_000.0).ceil() as u64
    }

    /// The next incarnation, which begins at `wall` but in any case after this one; `None` from the year 2100 on.
    pub fn next(self, wall: UnixTime) -> Option<Self> {
        Self::from_unix_millis(wall.unix_millis().max(self.unix_millis() + 1))
    }
}

/// The version of a record: the incarnation, then the heartbeat. Only the owner of the record raises them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// When the owner started, or when it refuted a forged record. `joined_at` on the wire.
    pub incarnation: Timestamp,
    /// The last heartbeat. It rises with every gossip round. `last_heartbeat` on the wire.
    pub heartbeat: Timestamp,
}

/// The part of a record that 0.40 nodes know too. It changes only together with the heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeInfo {
    /// The name of the node, for people.
    pub name: Name,
    /// The address at which other nodes call it.
    pub url: Url,
    /// Its services: any of `api`, `agents`, `inference`, `memory`, `tools`, `channels`, `rag`, `observability`.
    pub services: Vec<Label>,
    /// The agents that it hosts.
    pub agents: Vec<Label>,
}

/// The part of a record that 0.40 nodes drop when they relay it. It has a version number of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct Extension {
    /// The version of this part. It rises with every change within one incarnation.
    pub n: u64,
    /// The node has left the mesh.
    #[cfg_attr(feature = "wire", serde(default, skip_serializing_if = "Not::not"))]
    pub left: bool,
    /// The node accepts no new requests.
    #[cfg_attr(feature = "wire", serde(default, skip_serializing_if = "Not::not"))]
    pub draining: bool,
    /// The node claims to be the leader.
    #[cfg_attr(feature = "wire", serde(default, skip_serializing_if = "Not::not"))]
    pub leads: bool,
    /// How the heartbeats count gossip rounds.
    #[cfg_attr(feature = "wire", serde(default, deserialize_with = "present"))]
    #[cfg_attr(feature = "wire", serde(skip_serializing_if = "Option::is_none"))]
    pub rounds: Option<HeartbeatSchedule>,
    /// The version of the node's software, if it reports one.
    #[cfg_attr(feature = "wire", serde(skip_serializing_if = "Option::is_none"))]
    pub version: Option<Name>,
    /// All other fields, as one JSON object with sorted keys. They are relayed untouched, so that nodes of different
    /// releases hold the same bytes.
    #[cfg_attr(feature = "wire", serde(flatten, deserialize_with = "read_more"))]
    #[cfg_attr(feature = "wire", serde(serialize_with = "write_more"))]
    pub more: Option<Arc<str>>,
    /// The application metadata, as read from `more`.
    #[cfg_attr(feature = "wire", serde(skip))]
    pub metadata: Metadata,
    /// What the node publishes for the election, as read from `more`. `None` for a 0.40 node, and for a full record.
    #[cfg_attr(feature = "wire", serde(skip))]
    pub candidacy: Option<Candidacy>,
}

/// How a node's heartbeats count its gossip rounds: the heartbeat of round `n` is the origin plus `n` intervals. The
/// owner chooses the origin so that its rounds have nearly the same numbers as those of other nodes, which keeps
/// digests short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct HeartbeatSchedule {
    /// The heartbeat of round zero, in milliseconds since 1970.
    #[cfg_attr(feature = "wire", serde(rename = "origin"))]
    pub origin_millis: u64,
    /// The time between two rounds, in milliseconds.
    #[cfg_attr(feature = "wire", serde(rename = "interval"))]
    pub interval_millis: NonZeroU32,
}

impl HeartbeatSchedule {
    /// The last round at or before `heartbeat`.
    pub fn round(self, heartbeat: Timestamp) -> u64 {
        let since = heartbeat.unix_millis().saturating_sub(self.origin_millis);
        since / u64::from(self.interval_millis.get())
    }

    /// The heartbeat of a round; `None` from the year 2100 on.
    pub fn heartbeat(self, round: u64) -> Option<Timestamp> {
        let since = round.checked_mul(u64::from(self.interval_millis.get()))?;
        Timestamp::from_unix_millis(self.origin_millis.checked_add(since)?)
    }

    pub(crate) fn interval(self) -> Duration {
        Duration::from_millis(u64::from(self.interval_millis.get()))
    }
}

/// What a node publishes about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The id of the node.
    pub id: NodeId,
    /// The version of `info`.
    pub version: Version,
    /// The part that every node knows.
    pub info: Arc<NodeInfo>,
    /// The load. Current nodes report it more often than they write the rest.
    pub load: Load,
    /// The part that 0.40 nodes do not know; absent if one of them relayed the record.
    pub ext: Option<Arc<Extension>>,
}

impl Identity {
    /// Checks that a node can start with this identity and these settings.
    ///
    /// # Errors
    /// Names the invalid setting, or the part of the identity that other nodes would reject: an unspecified URL, or a
    /// record over `limits.record_bytes`.
    pub fn check(&self, config: &Config) -> Result<(), Invalid> {
        config.check()?;
        Record::new(self.clone()).check_own(config.limits.record_bytes)
    }
}

impl Record {
    /// The first record of a node.
    pub(crate) fn new(me: Identity) -> Self {
        let ext = Extension {
            version: me.version,
            more: me.metadata.to_json(),
            metadata: me.metadata,
            ..Extension::default()
        };
        Self {
            id: me.id,
            version: Version::default(),
            info: Arc::new(NodeInfo {
                name: me.name,
                url: me.url,
                services: me.services,
                agents: me.agents,
            }),
            load: Load::default(),
            ext: Some(Arc::new(ext)),
        }
    }

    /// Checks that other nodes accept this record from its owner.
    pub(crate) fn check_own(&self, record_bytes: usize) -> Result<(), Invalid> {
        let url = &self.info.url;
        if url.is_unspecified() || url.port() == 0 {
            let reason = format!("expected an address that other nodes can call, found {url}");
            return Err(Invalid::new("url", reason));
        }
        let size = self.size_bytes();
        if size > record_bytes {
            let reason = format!(
                "the record of this node would take {size} bytes; limits.record_bytes allows {record_bytes}"
            );
            return Err(Invalid::new("agents", reason));
        }
        Ok(())
    }

    /// Checks that the owner can add `pairs` to its metadata.
    #[cfg(feature = "tokio")]
    pub(crate) fn check_room(&self, pairs: &Metadata, record_bytes: usize) -> Result<(), Invalid> {
        let ext = Extension {
            more: self.metadata().updated(pairs)?.to_json(),
            ..self.ext.as_deref().cloned().unwrap_or_default()
        };
        let ext = Some(Arc::new(ext));
        Self {
            ext,
            ..self.clone()
        }
        .check_own(record_bytes)
    }

    /// Merges two records of one node. The later incarnation wins. Within one incarnation, the newer version of each
    /// part wins. If the versions are equal, the greater content wins, so that all nodes keep the same.
    #[must_use]
    pub fn merged(&self, other: &Self) -> Self {
        use std::cmp::Ordering::{Equal, Greater, Less};
        debug_assert_eq!(
            self.id, other.id,
            "only records of the same node can be merged"
        );
        match self.version.incarnation.cmp(&other.version.incarnation) {
            Greater => self.clone(),
            Less => other.clone(),
            Equal => {
                let newer = std::cmp::max_by(self, other, |one, two| {
                    (one.version, &one.info, one.load).cmp(&(two.version, &two.info, two.load))
                });
                Self {
                    ext: self.ext.clone().max(other.ext.clone()),
                    ..newer.clone()
                }
            }
        }
    }

    /// Whether merging `self` into `held` would change anything. `version` and `load` are the newest known ones of the
    /// owner, and may be newer than those in `held`.
    pub(crate) fn supersedes_risen(&self, held: &Self, version: Version, load: Load) -> bool {
        use std::cmp::Ordering::{Equal, Greater, Less};
        let newer_ext = || match (&self.ext, &held.ext) {
            (Some(one), Some(other)) => !Arc::ptr_eq(one, other) && one > other,
            (one, _) => one.is_some(),
        };
        let greater_info = || (&self.info, self.load) > (&held.info, load);
        match self.version.cmp(&version) {
            Greater => true,
            Equal => greater_info() || newer_ext(),
            Less => self.version.incarnation == version.incarnation && newer_ext(),
        }
    }

    /// Whether the owner has left the mesh.
    pub fn has_left(&self) -> bool {
        self.ext.as_ref().is_some_and(|ext| ext.left)
    }

    /// Whether the owner accepts no new requests.
    pub fn is_draining(&self) -> bool {
        self.ext
            .as_ref()
            .is_some_and(|ext| ext.draining || ext.left)
    }

    /// The application metadata of the owner.
    pub fn metadata(&self) -> &Metadata {
        let ext = self.ext.as_ref();
        ext.map_or(Metadata::EMPTY, |ext| &ext.metadata)
    }

    /// Whether the owner claims to be the leader.
    pub fn claims_leadership(&self) -> bool {
        self.ext.as_ref().is_some_and(|ext| ext.leads)
    }

    pub(crate) fn candidacy(&self) -> Option<Candidacy> {
        self.ext.as_ref()?.candidacy
    }

    /// Whether the owner can run the leader's task.
    pub(crate) fn has_leader_task(&self) -> bool {
        self.candidacy().is_some_and(|it| it.task)
    }

    /// The random number of the process that has written this record. Only a node that needs votes has one.
    pub(crate) fn process_number(&self) -> Option<u32> {
        self.candidacy()?.process
    }

    /// Whether the owner claims to be the leader, but has been up for less than `stable_after`.
    pub(crate) fn is_young(&self) -> bool {
        self.candidacy().is_some_and(|it| it.young)
    }

    /// Whether the owner has a claim that keeps the owner of `leader` from acting. That of a young node yields to an older leader.
    pub(crate) fn is_rival_of(&self, leader: &Self) -> bool {
        self.claims_leadership() && (!self.is_young() || leader.is_young())
    }

    /// The gossip round of the heartbeat; `None` for a 0.40 node.
    pub fn round(&self) -> Option<u64> {
        Some(self.rounds()?.round(self.version.heartbeat))
    }

    /// How the heartbeats count gossip rounds; `None` for a 0.40 node, and for a forged schedule that begins in the future.
    pub(crate) fn rounds(&self) -> Option<HeartbeatSchedule> {
        let rounds = self.ext.as_ref()?.rounds?;
        let has_begun = rounds.origin_millis <= self.version.heartbeat.unix_millis();
        has_begun.then_some(rounds)
    }

    /// Whether the rounds of both records begin at the same moments, or neither record counts rounds. If not, the
    /// owner's clock was set or stopped in between, or one of the records is forged.
    pub(crate) fn counts_in_step_with(&self, other: &Self) -> bool {
        match (self.rounds(), other.rounds()) {
            (Some(one), Some(two)) => {
                let apart = one.origin_millis.abs_diff(two.origin_millis);
                let interval = one.interval_millis;
                interval == two.interval_millis && apart % u64::from(interval.get()) == 0
            }
            (one, two) => one == two,
        }
    }

    /// A hash of the record without heartbeat and load, which change all the time.
    pub fn fingerprint(&self) -> u64 {
        let mut print = Fingerprint::default();
        print.text(self.id.as_str());
        print.number(self.version.incarnation.unix_seconds().to_bits());
        print.text(self.info.name.as_str());
        print.text(self.info.url.as_str());
        for labels in [&self.info.services, &self.info.agents] {
            print.number(labels.len() as u64);
            labels.iter().for_each(|label| print.text(label.as_str()));
        }
        if let Some(ext) = &self.ext {
            print.ext(ext);
        }
        print.finish()
    }

    /// The heartbeat of the owner in `round`. A 0.40 node counts no rounds, so this is the heartbeat in the record.
    pub(crate) fn heartbeat_at(&self, round: u64) -> Timestamp {
        let stated = self.version.heartbeat;
        let scheduled = self.rounds().and_then(|rounds| rounds.heartbeat(round));
        scheduled.map_or(stated, |heartbeat| heartbeat.max(stated))
    }

    /// The same record with another heartbeat.
    #[must_use]
    pub fn with_heartbeat(&self, heartbeat: Timestamp) -> Self {
        let mut record = self.clone();
        record.version.heartbeat = heartbeat;
        record
    }

    /// The maximum size of the record in a message, in bytes.
    pub fn size_bytes(&self) -> usize {
        // The limit protects the memory, where a short label takes more bytes than in a message.
        const SHORT_LABEL: usize = 32;
        let label = |label: &Label| (label.as_str().len() + 3).max(SHORT_LABEL);
        let labels = |labels: &[Label]| labels.iter().map(label).sum::<usize>();
        // Braces, keys, numbers and the fields of fixed length: measured in JSON, and rounded up.
        const FRAME: usize = 420;
        // A character of a name may take six bytes once escaped.
        let name = self.info.name.as_str().len() * 6;
        let ext = self.ext.as_ref().map_or(0, |ext| {
            let version = ext.version.as_ref().map_or(0, |v| v.as_str().len() * 6);
            version + ext.more.as_ref().map_or(0, |more| more.len())
        });
        FRAME
            + name
            + ext
            + self.id.as_str().len()
            + self.info.url.as_str().len()
            + labels(&self.info.services)
            + labels(&self.info.agents)
    }
}

/// A hash of an id, in four bytes.
pub fn id_hash(id: &NodeId) -> u32 {
    let mut print = Fingerprint::default();
    print.text(id.as_str());
    print.finish() as u32
}

/// A hash of an address, in four bytes. Nodes exchange it, so it is the same in all releases.
pub(crate) fn url_hash(url: &Url) -> u32 {
    let mut print = Fingerprint::default();
    print.text(url.as_str());
    print.finish() as u32
}

/// A hash that is the same on every machine (FNV-1a, with the bits mixed at the end so that sums of hashes differ too).
pub(crate) struct Fingerprint(u64);

impl Default for Fingerprint {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fingerprint {
    fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.bytes(text.as_bytes());
    }

    fn number(&mut self, number: u64) {
        self.bytes(&number.to_le_bytes());
    }

    fn ext(&mut self, ext: &Extension) {
        let Extension {
            n,
            left,
            draining,
            leads,
            rounds,
            version,
            more,
            // These are parts of `more`.
            metadata: _,
            candidacy: _,
        } = ext;
        self.number(n.saturating_add(1));
        self.bytes(&[u8::from(*left), u8::from(*draining), u8::from(*leads)]);
        if let Some(rounds) = rounds {
            self.number(rounds.origin_millis);
            self.number(u64::from(rounds.interval_millis.get()));
        }
        self.text(version.as_ref().map_or("", Name::as_str));
        self.text(more.as_deref().unwrap_or(""));
    }

    pub(crate) fn finish(&self) -> u64 {
        crate::values::rng::Rng::from_seed(self.0).draw()
    }
}
