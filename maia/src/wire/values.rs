//! How serde writes the members and the metadata for programs. Nodes exchange the forms of `codec.rs` instead.

use crate::values::address::Url;
use crate::values::event::Reason;
use crate::values::id::{Label, Name, NodeId};
use crate::values::identity::{Load, Metadata};
use crate::values::view::{Counters, Member, SeedView, View};
use serde::de::{Deserializer, Error};
use serde::ser::Serializer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A map from keys to values.
impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_map(self)
    }
}

/// A map from keys to values, which is validated as by [`Metadata::new`].
impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let pairs = BTreeMap::<String, String>::deserialize(input)?;
        let pairs = pairs.iter().map(|(key, value)| (&**key, &**value));
        Self::new(pairs).map_err(Error::custom)
    }
}

#[derive(Serialize)]
struct MemberFields<'a> {
    id: &'a NodeId,
    name: &'a Name,
    url: &'a Url,
    advertised_url: &'a Url,
    services: &'a [Label],
    agents: &'a [Label],
    release: Option<&'a Name>,
    metadata: &'a Metadata,
    load: Load,
    /// As text, because `Status` itself writes a member that has left as dead.
    status: String,
    reason: Option<Reason>,
    since_seconds: f64,
    heard_seconds: f64,
    confirmed: bool,
    verified: bool,
    is_draining: bool,
    is_unreachable: bool,
    is_local: bool,
}

/// The keys are the names of the fields and methods. Moments are seconds on the clock of the node, as in `since_seconds`.
impl Serialize for Member {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let fields = MemberFields {
            id: self.id(),
            name: self.name(),
            url: self.url(),
            advertised_url: self.advertised_url(),
            services: self.services(),
            agents: self.agents(),
            release: self.release(),
            metadata: self.metadata(),
            load: self.load,
            status: self.status.to_string(),
            reason: self.reason,
            since_seconds: self.since.since_start().as_secs_f64(),
            heard_seconds: self.heard.since_start().as_secs_f64(),
            confirmed: self.confirmed,
            verified: self.verified,
            is_draining: self.is_draining(),
            is_unreachable: self.is_unreachable,
            is_local: self.is_local,
        };
        fields.serialize(output)
    }
}

#[derive(Serialize)]
struct ViewFields<'a> {
    version: u64,
    published_seconds: f64,
    members: &'a [Member],
    leader: Option<&'a NodeId>,
    leader_since_seconds: f64,
    joined: bool,
    left: bool,
    seeds: &'a [SeedView],
    counters: Counters,
}

/// The keys are the names of the fields. Moments are seconds on the clock of the node, as in `published_seconds`.
impl Serialize for View {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let fields = ViewFields {
            version: self.version,
            published_seconds: self.published.since_start().as_secs_f64(),
            members: &self.members,
            leader: self.leader.as_ref(),
            leader_since_seconds: self.leader_since.since_start().as_secs_f64(),
            joined: self.joined,
            left: self.left,
            seeds: &self.seeds,
            counters: self.counters,
        };
        fields.serialize(output)
    }
}

#[derive(Serialize)]
struct SeedFields<'a> {
    url: &'a Url,
    has_answered: bool,
    failure: Option<&'a String>,
}

/// The keys are `url`, `has_answered` and `failure`.
impl Serialize for SeedView {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let fields = SeedFields {
            url: &self.url,
            has_answered: self.outcome == Some(Ok(())),
            failure: self.outcome.as_ref().and_then(|it| it.as_ref().err()),
        };
        fields.serialize(output)
    }
}
