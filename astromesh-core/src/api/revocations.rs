//! The clients whose tokens `astromeshctl key revoke` has ended at all nodes.

use crate::identity::session_id::hash;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The last decision about each client, by its name. An ended revocation stays in the list, or a node that was off would bring it back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Revocations(BTreeMap<String, Revocation>);

/// A decision about one client. The later one counts, and a revocation among those of the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Revocation {
    /// When it was made, in Unix milliseconds. If a clock was wrong, it is a millisecond after the decision before.
    pub at_ms: u64,
    /// Whether the tokens of the client are rejected. `false` after `--undo`.
    pub revoked: bool,
}

/// The body of `POST /v1/mesh/revocations`. Without `client`, it changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RevocationRequest {
    /// The name in the tokens that all nodes are to reject.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Whether they are to accept these tokens again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
}

/// The response to a [`RevocationRequest`]. Nodes send each other the same, with only their revocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RevocationReceipt {
    /// All revocations that the responding node knows.
    pub revocations: Revocations,
    /// The further clients that it rejects by `spec.api.revoked`.
    pub in_settings: BTreeSet<String>,
    /// After a change: all nodes, sorted by name. If another node asks, only the responding one.
    pub nodes: Vec<NodeRevocation>,
}

/// Whether one node has stored a change of the revocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeRevocation {
    /// Its name.
    pub node: String,
    /// Why it has not stored the change, or does not act on it. Absent if it does both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Whether it will learn the change when it is back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pending: bool,
}

/// What a node publishes of the clients that it rejects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RevokedClients {
    /// The clients that only its `spec.api.revoked` names.
    pub only_in_settings: BTreeSet<String>,
    /// How many clients the mesh has revoked.
    pub in_mesh: usize,
}

impl Revocations {
    /// The name of their file in the folder of a node.
    pub const FILE: &str = "revoked.json";

    /// A command adds no name beyond this number. A node still keeps every name that it learns from a member.
    pub const MAX_CLIENTS: usize = 10_000;

    /// Whether the tokens of this client are rejected.
    pub fn is_revoked(&self, client: &str) -> bool {
        self.0.get(client).is_some_and(|it| it.revoked)
    }

    /// Whether this client has ever been revoked.
    pub fn contains(&self, client: &str) -> bool {
        self.0.contains_key(client)
    }

    /// The clients whose tokens are rejected.
    pub fn revoked(&self) -> impl Iterator<Item = (&str, Revocation)> {
        self.iter().filter(|(_, revocation)| revocation.revoked)
    }

    /// The list without the clients whose tokens are accepted again.
    #[must_use]
    pub fn without_undone(mut self) -> Self {
        self.0.retain(|_, decision| decision.revoked);
        self
    }

    /// All decisions.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Revocation)> {
        self.0
            .iter()
            .map(|(client, revocation)| (client.as_str(), *revocation))
    }

    /// Whether there has been no decision.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A list with a decision about `client` that replaces the one in this list. `None` if this list has no room for the name.
    pub fn decide(&self, client: &str, revoked: bool, now_ms: u64) -> Option<Self> {
        let at_ms = match self.0.get(client) {
            Some(last) => now_ms.max(last.at_ms.saturating_add(1)),
            None if self.0.len() >= Self::MAX_CLIENTS => return None,
            None => now_ms,
        };
        Some(Self(BTreeMap::from([(
            client.to_owned(),
            Revocation { at_ms, revoked },
        )])))
    }

    /// Adds the decisions that are later than those in this list, and returns them.
    pub fn merge(&mut self, mut other: Self) -> Self {
        other
            .0
            .retain(|client, new| self.0.get(client).is_none_or(|old| *new > *old));
        self.0.extend(other.0.clone());
        other
    }

    /// A text that is the same for equal lists, and empty for an empty one.
    pub fn hash(&self) -> String {
        if self.is_empty() {
            return String::new();
        }
        let add = |seed: u64, (client, it): (&str, Revocation)| {
            hash(
                client,
                seed ^ it.at_ms.rotate_left(1) ^ u64::from(it.revoked),
            )
        };
        format!("{:x}", self.iter().fold(0, add))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decided(before: &Revocations, revoked: bool, now_ms: u64) -> Revocations {
        before
            .decide("app", revoked, now_ms)
            .expect("there is room")
    }

    #[test]
    fn the_later_decision_counts_in_any_order_and_with_any_clock() {
        let none = Revocations::default();
        let revoked = decided(&none, true, 900);
        let (undone, at_once) = (decided(&revoked, false, 5), decided(&none, false, 900));
        for (other, expected) in [(undone, false), (at_once, true)] {
            let (mut one, mut two) = (revoked.clone(), other.clone());
            assert_ne!(one.hash(), two.hash());
            one.merge(other);
            two.merge(revoked.clone());
            assert_eq!((one.is_revoked("app"), one.hash()), (expected, two.hash()));
        }
    }

    #[test]
    fn a_full_list_takes_no_new_name_from_a_command_and_each_from_a_node() {
        let mut full = Revocations::default();
        for number in 0..Revocations::MAX_CLIENTS {
            full.merge(
                full.decide(&number.to_string(), true, 1)
                    .expect("there is room"),
            );
        }
        assert_eq!(full.decide("app", true, 2), None);
        assert!(full.decide("7", false, 2).is_some());
        full.merge(decided(&Revocations::default(), true, 2));
        assert_eq!(full.revoked().count(), Revocations::MAX_CLIENTS + 1);
    }
}
