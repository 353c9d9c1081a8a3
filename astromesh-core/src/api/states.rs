//! The states that are plain strings in JSON. A newer node may send further ones, which are shown and relayed as they came.

use maia::view::Status;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Defines an enum with a name for each variant, and the variant `Other` for all other names.
macro_rules! open_enum {
    ($(#[$attribute:meta])* $type:ident { $($(#[$detail:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$detail])* $variant,)*
            /// A name that this release does not know. Escape it before you show it.
            Other(String),
        }

        impl $type {
            /// Returns its name in JSON.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Other(name) => name,
                }
            }
        }

        impl From<&str> for $type {
            fn from(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)*
                    _ => Self::Other(name.to_owned()),
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Ok(Self::from(String::deserialize(deserializer)?.as_str()))
            }
        }

        // With a list of values, generated clients would reject the names of later releases.
        #[cfg(feature = "schema")]
        impl schemars::JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                generator.subschema_for::<String>()
            }
        }
    };
}

open_enum! {
    /// The state of a member, or of a node that was one.
    MemberState {
        /// Its heartbeats arrive.
        Alive = "alive",
        /// It has been silent for `failure_timeout`.
        Suspect = "suspect",
        /// It has been silent for `dead_timeout`.
        Dead = "dead",
        /// It has left the mesh.
        Left = "left",
        /// It has announced that its machine sleeps.
        Asleep = "asleep",
        /// Only in views: it is alive, and gets no requests because they fail.
        Ejected = "ejected",
        /// Only in views: it is alive, and an operator has drained it.
        Drained = "drained",
        /// Only in views: it is alive, and finishes its requests before it stops.
        Draining = "draining",
    }
}

impl From<Status> for MemberState {
    fn from(status: Status) -> Self {
        match status {
            Status::Alive => Self::Alive,
            Status::Suspect => Self::Suspect,
            Status::Dead => Self::Dead,
            Status::Left => Self::Left,
        }
    }
}

open_enum! {
    /// How far a node has come with joining through a seed.
    SeedState {
        /// There is no result yet.
        Trying = "trying",
        /// The seed has answered.
        Joined = "joined",
        /// All its addresses have failed.
        Failing = "failing",
        /// It resolves only to the node itself.
        Itself = "itself",
    }
}

open_enum! {
    /// Whether a node forwards requests to a member.
    #[derive(Default)]
    RoutingState {
        /// The member gets its share.
        #[default]
        Healthy = "healthy",
        /// It gets only a few requests that test it.
        Ejected = "ejected",
    }
}

open_enum! {
    /// How an attempt at a node or at a model server has ended.
    AttemptOutcome {
        /// The whole answer has arrived.
        Success = "success",
        /// The node had no free slot.
        Declined = "declined",
        /// The replica has not run the request, for example because of a limit.
        Rejected = "rejected",
        /// The replica has not run the request, because it cannot run any now.
        Unavailable = "unavailable",
        /// The response has a 4xx status.
        Refused = "refused",
        /// The response has a 5xx status.
        ServerError = "server_error",
        /// A stream has reported an error.
        ErrorEvent = "error_event",
        /// The answer has begun, and is not complete.
        BrokeOff = "broke_off",
        /// The connection was lost before a response.
        Broken = "broken",
        /// There was no response in time.
        Timeout = "timeout",
        /// There was no connection.
        NotSent = "not_sent",
        /// The connection to another node opened first.
        SlowConnection = "slow_connection",
        /// The body of the request exceeds its limit.
        RequestTooLong = "request_too_long",
        /// The client did not send the whole request.
        RequestBrokeOff = "request_broke_off",
        /// The client left before the end of the answer.
        Abandoned = "abandoned",
    }
}

open_enum! {
    /// What an event of the mesh is about.
    #[derive(Default)]
    EventKind {
        /// A member has joined.
        Joined = "joined",
        /// A member has become suspect.
        Suspect = "suspect",
        /// A member is alive again.
        Alive = "alive",
        /// A member is dead.
        Dead = "dead",
        /// A member has left.
        Left = "left",
        /// A member was removed from the member list.
        Forgotten = "forgotten",
        /// Another node answers at the address of a member.
        Replaced = "replaced",
        /// Two nodes advertise the same address.
        Conflict = "conflict",
        /// The mesh has another leader, or none.
        Leader = "leader",
        /// This node has refuted outdated gossip about itself.
        Refuted = "refuted",
        /// `expected_nodes` does not fit the mesh.
        Quorum = "quorum",
        /// `expected_nodes` fits the mesh again.
        QuorumOk = "quorum_ok",
        /// This node has joined through a seed.
        JoinedThrough = "joined_through",
        /// This node cannot join through a seed.
        SeedFailed = "seed_failed",
        /// A seed is this node itself.
        Myself = "myself",
        /// A node is ejected, as a whole or for some kinds of requests.
        Ejected = "ejected",
        /// An ejection has ended.
        Readmitted = "readmitted",
        /// An operator has drained a member.
        Drained = "drained",
        /// A member is no longer drained.
        Undrained = "undrained",
        /// The machine of a member is asleep.
        Asleep = "asleep",
        /// The machine of a member is awake again.
        Awake = "awake",
        /// The current state of the mesh, for a reader that does not know it.
        Reset = "reset",
        /// A replica fails its requests.
        Failing = "failing",
        /// A replica fails some requests.
        Degraded = "degraded",
        /// A replica answers requests again.
        Recovered = "recovered",
        /// A node cannot use an agent or a model server.
        Unavailable = "unavailable",
        /// A node can use an agent or a model server again.
        Available = "available",
        /// Any other event of the protocol.
        #[default]
        Unspecified = "other",
    }
}

/// How much attention an event needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventSeverity {
    /// Something does not work.
    Error,
    /// Something may not work.
    Warning,
    /// Something has begun to work.
    Good,
    /// It is only information.
    Neutral,
}

impl EventKind {
    /// Views colour an event by this.
    pub fn severity(&self) -> EventSeverity {
        match self {
            Self::Dead | Self::Failing | Self::Unavailable => EventSeverity::Error,
            Self::Suspect
            | Self::Degraded
            | Self::Ejected
            | Self::Conflict
            | Self::Quorum
            | Self::SeedFailed => EventSeverity::Warning,
            Self::Joined
            | Self::Alive
            | Self::Recovered
            | Self::Available
            | Self::Readmitted
            | Self::Awake => EventSeverity::Good,
            _ => EventSeverity::Neutral,
        }
    }
}

open_enum! {
    /// The status of a batch or a background request, as in OpenAI's API.
    BatchState {
        /// Its input is being checked.
        Validating = "validating",
        /// Some requests have no result yet.
        InProgress = "in_progress",
        /// All have a result, and this node does not have all results yet.
        Finalizing = "finalizing",
        /// Its results can be read.
        Completed = "completed",
        /// The input of a batch is not valid, or a background request has failed.
        Failed = "failed",
        /// A client has cancelled it.
        Cancelled = "cancelled",
    }
}

impl BatchState {
    /// Whether it gets further results.
    pub fn is_running(&self) -> bool {
        matches!(self, Self::Validating | Self::InProgress | Self::Finalizing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_newer_node_is_relayed_unchanged() {
        let json = r#"["dead","hibernating"]"#;
        let states: Vec<MemberState> = serde_json::from_str(json).expect("any name is valid");
        let unknown = MemberState::Other("hibernating".to_owned());
        assert_eq!(states, [MemberState::Dead, unknown]);
        assert_eq!(serde_json::json!(states).to_string(), json);
    }
}
