//! `astromeshctl mesh remove`: a machine that is lost gets no access any more, because the mesh gets another key.

use serde::{Deserialize, Serialize};
use std::fmt;

/// `POST /v1/mesh/remove`, for administrators.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RemovalRequest {
    /// The name or the id of the node on the machine.
    pub who: String,
    /// Whether to remove it now. Otherwise, the answer only says what would happen.
    pub confirmed: bool,
    /// Whether to go on if some machines cannot take the new key. They are no members afterwards.
    #[serde(default)]
    pub anyway: bool,
}

/// The response to [`RemovalRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Removal {
    /// The name of the removed node.
    pub name: String,
    /// Whether it is removed.
    pub removed: bool,
    /// The machines that stay in the mesh. The answering node is the first.
    pub machines: Vec<RemainingMachine>,
    /// The names of machines that are off. They need a code when they are back.
    pub absent: Vec<String>,
}

/// A machine that is to stay in the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RemainingMachine {
    /// The name of its node.
    pub name: String,
    /// How long the answering node has known it, in seconds.
    pub known_seconds: u64,
    /// Why it cannot take the new key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Why it has not confirmed the revocation of the old key. It has the new key, but may still accept the old one and its tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<String>,
}

/// `POST /v1/mesh/key`, between members: a node gets other keys. Without any, it only says whether it can take them.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct KeyChange {
    /// The keys from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<String>,
    /// The keys that are revoked for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<String>,
}

/// Without the keys.
impl fmt::Debug for KeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyChange").finish_non_exhaustive()
    }
}
