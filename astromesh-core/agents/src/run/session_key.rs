//! The name of the session to which a run belongs.

use astromesh_core::identity::session_owner::hmac_digits;
use maia::Label;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A session of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub(crate) struct SessionKey {
    #[serde(serialize_with = "write_label", deserialize_with = "read_label")]
    pub(crate) agent: Label,
    /// The id that the client knows.
    pub(crate) id: String,
    /// The id under which the history is stored. It differs if the session has an owner.
    #[serde(rename = "key")]
    pub(crate) stored_id: String,
}

impl SessionKey {
    /// The name of the session in traces. If the session has an owner, this is a hash: its id can be a phone number, and its key is a secret.
    pub(crate) fn public_id(&self) -> String {
        match self.stored_id == self.id {
            true => self.id.clone(),
            false => hmac_digits(self.stored_id.as_bytes(), b"conversation"),
        }
    }
}

fn write_label<S: Serializer>(label: &Label, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(label)
}

fn read_label<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Label, D::Error> {
    let text = String::deserialize(deserializer)?;
    Label::new(&text).map_err(D::Error::custom)
}

#[cfg(test)]
impl SessionKey {
    /// A session of the agent `ana` with a client without a token.
    pub(crate) fn of_client(id: &str) -> Self {
        Self {
            agent: Label::new("ana").expect("a valid name"),
            id: id.to_owned(),
            stored_id: id.to_owned(),
        }
    }
}
