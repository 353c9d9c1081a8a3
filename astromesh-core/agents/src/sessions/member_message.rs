//! What members send each other about sessions and runs.

use crate::run::session_key::SessionKey;
use crate::sessions::turn_list::{TurnId, TurnList};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Not;

/// The path of these messages.
pub const SESSION_PATH: &str = "/v1/mesh/session";

/// A message is a JSON object whose first key is its tag. Release 0.2.0 knows no other tag, and rejects unknown messages with 400.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum MemberMessage {
    Update(SessionUpdate),
    History(HistoryQuery),
    Call(CallSearch),
    Takeover(TakeoverRequest),
    Witness(WitnessRequest),
    Watch(WatchRequest),
}

/// What a node knows of a session. It asks for turns that it lacks, and may contain some for the other node.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct SessionUpdate {
    #[serde(flatten)]
    pub(crate) session: SessionKey,
    pub(crate) known: Vec<TurnId>,
    pub(crate) turns: TurnList,
    /// Whether its sender is about to add a turn.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_for_run: bool,
}

/// The answer to an update: the turns that its sender lacks, and the ids of the turns that its receiver lacks.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct SessionReply {
    pub(crate) turns: TurnList,
    pub(crate) missing: Vec<TurnId>,
    /// Whether a run on the answering node uses the session.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_claimed: bool,
}

/// Asks a node whether it has the history of a session.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct HistoryQuery {
    pub(crate) history_of: SessionKey,
    /// Whether only its own runs count.
    #[serde(default)]
    pub(crate) without_copies: bool,
}

/// Looks for the call of an MCP client. The answer is the number of such calls.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct CallSearch {
    #[serde(rename = "mcp_client")]
    pub(crate) client: String,
    pub(crate) id: Value,
    /// Whether the call ends, if there is only one.
    pub(crate) cancels: bool,
}

/// The ids of the nodes that can prove that the first attempt at a run cannot act any more. They are in the first entry of its log.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Provers {
    pub(super) worker: String,
    pub(super) witness: Option<String>,
}

/// Asks for the right to act in the run with this log. The answer is the whole log, or `null`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct TakeoverRequest {
    pub(crate) takeover: SessionKey,
}

/// Makes a node the next witness of the run with this log.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct WitnessRequest {
    pub(crate) witness: SessionKey,
    pub(crate) provers: Provers,
}

/// The request that a witness holds open at the worker of the run with this log.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct WatchRequest {
    pub(crate) watch: SessionKey,
    /// The id of the witness.
    pub(crate) by: String,
}

impl MemberMessage {
    pub(crate) fn parse(json: &[u8]) -> serde_json::Result<Self> {
        let first_key = json.split(|byte| *byte == b'"').nth(1);
        match first_key.unwrap_or_default() {
            b"history_of" => serde_json::from_slice(json).map(Self::History),
            b"mcp_client" => serde_json::from_slice(json).map(Self::Call),
            b"takeover" => serde_json::from_slice(json).map(Self::Takeover),
            b"witness" => serde_json::from_slice(json).map(Self::Witness),
            b"watch" => serde_json::from_slice(json).map(Self::Watch),
            _ => serde_json::from_slice(json).map(Self::Update),
        }
    }
}
