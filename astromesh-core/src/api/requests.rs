//! The records of requests for agents and models. They have no text of a prompt, of an answer or of an error.

use super::states::AttemptOutcome;
use super::{ServiceKind, is_same_model};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// `GET /v1/mesh/requests`: the waiting, running and recent requests of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RequestList {
    /// Those that have not ended come first, and then the latest.
    pub requests: Vec<RequestRecord>,
    /// The nodes whose requests are missing.
    pub missing: Vec<MissingNode>,
}

/// A node that has not listed its requests.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MissingNode {
    /// Its name.
    pub node: String,
    /// Why, such as `does not know this request`.
    pub reason: String,
}

/// One request, as the node saw it that its client has called. All times count from its arrival there.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RequestRecord {
    /// Its `X-Request-Id`.
    pub id: String,
    /// The name of that node.
    pub node: String,
    /// The name of its client, as in the usage.
    pub client: String,
    /// The path of its API.
    pub path: String,
    /// Whether it is for an agent or a model. Absent if it was refused before that was known.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<ServiceKind>,
    /// The name of the agent or the model.
    pub name: String,
    /// When it arrived, in unix seconds.
    pub at: f64,
    /// How far it has come, or how it has ended.
    pub outcome: RequestOutcome,
    /// Why the node has denied its client access, at its arrival or while it ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Refusal>,
    /// The status that its client has got.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// How long it has waited for a slot.
    pub queue_ms: u32,
    /// The time until the first output of a stream, with the time in the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_token_ms: Option<u32>,
    /// The time until its end, or until now.
    pub total_ms: u32,
    /// What its model server has reported.
    pub tokens: RequestTokens,
    /// The length of its prompt, if a server was chosen by its cost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt_bytes: Option<u64>,
    /// Its attempts in their order. Of more than 16, the first ones and the last one are kept.
    pub attempts: Vec<RequestAttempt>,
}

/// The state of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RequestOutcome {
    /// It waits for a slot at the node that its client has called.
    Waiting,
    /// It is on its way, or a replica has it.
    #[default]
    Running,
    /// Its client has the whole answer.
    Success,
    /// Its client has got a 4xx status other than 429, or such an error in a stream, or has lost its access meanwhile.
    Refused,
    /// Its client has left before the end.
    Abandoned,
    /// Its client has got 429, a 5xx status, or an answer that is not complete.
    #[serde(other)]
    Failed,
}

/// Why a node has denied a client access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The request has no token.
    NoToken,
    /// No present key of the mesh has signed its token.
    InvalidToken,
    /// Its token has expired.
    Expired,
    /// Its client is revoked.
    Revoked,
    /// Its token does not permit the call.
    MissingScope,
    /// Another rule forbids the call, such as that for public addresses.
    #[serde(other)]
    Forbidden,
}

/// The tokens of one request. A number is absent if its server has not reported it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RequestTokens {
    /// Those of the prompt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt: Option<u64>,
    /// How many of them the server had in its cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cached: Option<u64>,
    /// Those of the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<u64>,
}

/// One attempt to have a replica answer a request.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RequestAttempt {
    /// The name of the node.
    pub node: String,
    /// The name of the model server there, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// When it began.
    pub start_ms: u32,
    /// If it is a mid-stream failover: about how many tokens the client had.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_tokens: Option<u64>,
    /// Why the node was chosen. Absent if there was no choice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_choice: Option<RecordedChoice>,
    /// Why the server was chosen, if it is one of several on the node that the client has called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_choice: Option<RecordedChoice>,
    /// How it has ended: the label `result` of the metric `astromesh_attempts_total`. Absent while it lasts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<AttemptOutcome>,
}

/// A choice among nodes, or among the model servers of a node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RecordedChoice {
    /// Why the chosen one has won.
    pub reason: String,
    /// If the cost has decided: the chosen one, and up to three others with the lowest costs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub costs: Vec<CandidateCost>,
}

/// What a request was expected to cost on a node or a model server.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CandidateCost {
    /// Its name.
    pub name: String,
    /// The part of the prompt that was expected to be in its cache.
    pub cached_bytes: u64,
    /// The text of other prompts that it had to read first.
    pub backlog_bytes: u64,
    /// Its requests in flight.
    pub load: u32,
    /// The speed at which it was taken to read.
    pub bytes_per_second: u64,
    /// The text of another conversation that the prompt would have removed from its cache.
    pub replaced_bytes: u64,
    /// The cost that follows from these.
    pub seconds: f64,
    /// Whether the prompt would have overfilled the context that its slots share.
    pub overfills_context: bool,
}

/// Which requests are listed. It is the query of `GET /v1/mesh/requests`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFilter {
    /// Only those with this id.
    pub id: Option<String>,
    /// Only those for the agent or the model with this name.
    pub name: Option<String>,
    /// Only those of this client, or of a person behind it.
    pub client: Option<String>,
    /// Only those that this node has received, or has had an attempt of.
    pub node: Option<String>,
    /// Only those that have failed, or were refused with a token of this mesh.
    pub is_failed: bool,
    /// Only those that have taken at least so long.
    pub min_ms: u32,
    /// The most requests in the list.
    pub limit: usize,
}

impl RequestList {
    /// Puts the requests in their order, and keeps the first ones.
    pub fn sort_and_cut(&mut self, limit: usize) {
        self.requests.sort_by(|one, other| {
            let by_state = other.outcome.is_open().cmp(&one.outcome.is_open());
            by_state.then(other.at.total_cmp(&one.at))
        });
        self.requests.truncate(limit);
    }
}

impl RequestOutcome {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Success => "success",
            Self::Refused => "refused",
            Self::Abandoned => "abandoned",
            Self::Failed => "failed",
        }
    }

    /// Whether the request has not ended.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Running)
    }
}

impl Refusal {
    /// The reason in words.
    pub fn text(self) -> &'static str {
        match self {
            Self::NoToken => "it has no token",
            Self::InvalidToken => "no key of the mesh has signed its token",
            Self::Expired => "its token has expired",
            Self::Revoked => "its client is revoked",
            Self::MissingScope => "its token lacks the scope",
            Self::Forbidden => "its caller has no access",
        }
    }
}

impl RequestAttempt {
    /// Where it was: `worker-1`, or `gpu-1/vllm` for a model.
    pub fn place(&self) -> String {
        match &self.server {
            Some(server) => format!("{}/{server}", self.node),
            None => self.node.clone(),
        }
    }

    /// Whether its node had no free slot.
    pub fn is_declined(&self) -> bool {
        self.outcome == Some(AttemptOutcome::Declined)
    }
}

impl Default for RequestFilter {
    fn default() -> Self {
        Self {
            id: None,
            name: None,
            client: None,
            node: None,
            is_failed: false,
            min_ms: 0,
            limit: 50,
        }
    }
}

impl RequestFilter {
    /// The highest `limit`.
    pub const MAX_LIMIT: usize = 1_000;

    /// Reads the query of a URL.
    ///
    /// # Errors
    /// Names a parameter that is unknown, or whose value is wrong.
    pub fn parse(query: &str) -> Result<Self, String> {
        let mut filter = Self::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()).into_owned() {
            let expected = |what: &str| format!("{name}: expected {what}");
            match name.as_str() {
                "id" => filter.id = Some(value),
                "name" => filter.name = Some(value),
                "client" => filter.client = Some(value),
                "node" => filter.node = Some(value),
                "failed" => {
                    filter.is_failed = value.parse().map_err(|_| expected("true or false"))?;
                }
                "min_ms" => {
                    filter.min_ms = value
                        .parse()
                        .map_err(|_| expected("a number of milliseconds"))?;
                }
                "limit" => {
                    let limit = value
                        .parse()
                        .ok()
                        .filter(|limit| (1..=Self::MAX_LIMIT).contains(limit));
                    filter.limit = limit.ok_or_else(|| {
                        expected(&format!("a number from 1 to {}", Self::MAX_LIMIT))
                    })?;
                }
                _ => return Err(
                    "expected only the parameters id, name, client, node, failed, min_ms and limit"
                        .to_owned(),
                ),
            }
        }
        Ok(filter)
    }

    /// The query that [`parse`](Self::parse) reads.
    pub fn query(&self) -> String {
        let mut pairs = vec![format!(
            "limit={}&failed={}&min_ms={}",
            self.limit, self.is_failed, self.min_ms
        )];
        for (name, value) in [
            ("id", &self.id),
            ("name", &self.name),
            ("client", &self.client),
            ("node", &self.node),
        ] {
            pairs.extend(
                value.iter().map(|value| {
                    format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
                }),
            );
        }
        pairs.join("&")
    }

    /// Whether a request is listed.
    pub fn matches(&self, request: &RequestRecord) -> bool {
        let is_its_client = |client: &String| {
            let person = request.client.strip_prefix(client);
            person.is_some_and(|person| person.is_empty() || person.starts_with('/'))
        };
        let is_its_node = |node: &String| {
            request.node == *node || request.attempts.iter().any(|attempt| attempt.node == *node)
        };
        // Anybody can cause the other refusals, which would crowd the failures out.
        let has_failed = request.outcome == RequestOutcome::Failed
            || matches!(
                request.refusal,
                Some(Refusal::Expired | Refusal::Revoked | Refusal::MissingScope)
            );
        self.id.as_ref().is_none_or(|id| request.id == *id)
            && self
                .name
                .as_ref()
                .is_none_or(|name| is_same_model(&request.name, name))
            && self.client.as_ref().is_none_or(is_its_client)
            && self.node.as_ref().is_none_or(is_its_node)
            && (!self.is_failed || has_failed)
            && request.total_ms >= self.min_ms
    }
}
