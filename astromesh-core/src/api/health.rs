//! The health of agents and models. A replica is an agent or a model on one node, and a service is all replicas with one name.
//!
//! Each node judges its own replicas, whichever gateway sent the requests, and publishes a [`ReplicaReport`] with its servers. So all
//! nodes derive the same [`ServiceHealth`]. The rules are in [`crate::report::health`].

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// `GET /v1/mesh/health`: the health of all agents and models.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MeshHealth {
    /// The agents and the models, the worst first, and then by name.
    pub services: Vec<ServiceHealth>,
}

/// The health of all agents and models in short.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HealthSummary {
    /// How many agents have each state.
    pub agents: StateCounts,
    /// How many models have each state.
    pub models: StateCounts,
    /// The services that have a `reason`, without their traffic, their errors and their healthy replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unhealthy: Vec<ServiceHealth>,
}

/// How many services have each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StateCounts {
    /// The number of healthy services.
    pub healthy: u32,
    /// The number of degraded services.
    pub degraded: u32,
    /// The number of services that are down.
    pub down: u32,
    /// The number of services whose state is unknown.
    pub unknown: u32,
}

/// Whether a service is an agent or a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceKind {
    /// An agent.
    Agent,
    /// A model.
    Model,
}

/// An agent or a model, on all nodes that have it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServiceHealth {
    /// Whether it is an agent or a model.
    #[serde(rename = "type")]
    pub kind: ServiceKind,
    /// Its name.
    pub name: String,
    /// Its state, which follows from those of its replicas.
    pub state: ServiceState,
    /// Which replicas have which problem. Absent if none has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How many of its replicas are healthy.
    pub healthy_replicas: u32,
    /// How many replicas it has.
    pub total_replicas: u32,
    /// The slots of the replicas that get requests. Absent if one of them has no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<u64>,
    /// The requests that its replicas are running.
    #[serde(default)]
    pub slots_used: u32,
    /// The requests that wait for one of its slots, at gateways and at its nodes.
    #[serde(default)]
    pub queued_requests: u32,
    /// The requests of all its replicas.
    #[serde(default)]
    pub traffic: Traffic,
    /// Its replicas, the worst first, and then by the name of the node.
    #[serde(default)]
    pub replicas: Vec<ReplicaHealth>,
}

/// The state of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// No replica can answer.
    Down,
    /// Some replicas have a problem, and others can answer.
    Degraded,
    /// A replica is healthy, and none has a problem or has recently become unknown.
    Healthy,
    /// No replica has a problem now, but one has not succeeded since its failures in the last ten minutes, or none is known to be healthy.
    #[serde(other)]
    Unknown,
}

/// An agent or a model on one node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaHealth {
    /// The name of the node.
    pub node: String,
    /// The id of the node. Empty for a static peer.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node_id: String,
    /// The name of the model server on that node. Empty for an agent.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub provider: String,
    /// Its state.
    pub state: ReplicaState,
    /// Why it is not healthy, such as the error of its requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Why the responding node has ejected it, and sends it only a few requests as tests. Its figures may then be those of easy requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub avoided: Option<String>,
    /// How many requests it runs at once. The models of one server share its slots. Absent without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<u64>,
    /// The requests that it is running.
    #[serde(default)]
    pub slots_used: u32,
    /// Its requests.
    #[serde(default)]
    pub traffic: Traffic,
    /// Its last errors, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_errors: Vec<ReplicaError>,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// Its last three requests failed, the last one within a minute.
    Failing,
    /// Its server cannot be reached, or fails its health check.
    Unavailable,
    /// Its node is suspect or dead, or the responding node cannot connect to it.
    Unreachable,
    /// Some of its requests fail again and again, and others succeed.
    Degraded,
    /// Its node is drained, or is about to stop.
    Drained,
    /// Its machine is asleep.
    Asleep,
    /// Nothing says that it has a problem.
    #[default]
    Healthy,
    /// It was failing or degraded, and has had no request for a minute since its last failure.
    #[serde(other)]
    Unknown,
}

/// What a node says of the requests to one of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReplicaReport {
    /// `healthy`, `degraded`, `failing` or `unknown`.
    pub state: ReplicaState,
    /// The error because of which it is not healthy. It stays after a recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The requests that it is running.
    pub running: u32,
    /// Its requests since the node started.
    pub total_requests: u64,
    /// How many of these failed.
    pub total_errors: u64,
    /// Its recent requests.
    pub traffic: Traffic,
    /// Its last errors, the latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub last_errors: Vec<ReplicaError>,
}

/// An error of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaError {
    /// When it last occurred, in unix seconds.
    pub at: u64,
    /// How often it has occurred.
    pub count: u64,
    /// The status, and the beginning of the message of the server.
    pub message: String,
}

/// The requests that ended in the last ten minutes. A request whose client has left is not counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Traffic {
    /// Their number.
    pub requests: u64,
    /// How many of them failed.
    pub errors: u64,
    /// The durations of those that succeeded. Absent if none did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Latency>,
    /// The times until the first output of its streams, without the time in queues. Absent without streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_token: Option<Latency>,
    /// The tokens that these streams had after their first one.
    #[serde(skip_serializing_if = "is_zero")]
    pub streamed_tokens: u64,
    /// How long these tokens took, in milliseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub streamed_ms: u64,
    /// The tokens of the prompts whose server has reported how many it had in its cache.
    #[serde(skip_serializing_if = "is_zero")]
    pub prompt_tokens: u64,
    /// How many of these tokens were in the cache.
    #[serde(skip_serializing_if = "is_zero")]
    pub cached_tokens: u64,
    /// The requests in each 30 seconds, the latest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recent_requests: Vec<u32>,
    /// The errors in each 30 seconds, the latest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recent_errors: Vec<u32>,
}

/// The requests for agents and models that clients have sent to a node, including requests that reached no replica. Requests forwarded by
/// other nodes do not count. A request has failed if its client got 5xx or 429, or a response that broke off or ended with an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClientRequests {
    /// Whether one has failed in the last ten minutes. Lists that nodes pass on to each other have only this field.
    pub has_errors: bool,
    /// Their numbers, without latencies and tokens.
    pub traffic: Traffic,
    /// The path, the status and the message of the last one that failed. Absent if `traffic` has no errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// How long requests took, without the time in queues. Each duration is rounded up by at most a quarter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Latency {
    /// The median, in milliseconds.
    pub p50_ms: u32,
    /// The 95th percentile, in milliseconds.
    pub p95_ms: u32,
    /// Pairs of a duration in milliseconds and the number of requests, the shortest first.
    pub histogram: Vec<[u32; 2]>,
}

/// The requests for a service that wait on one node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueuedRequests {
    /// Whether they are for an agent or a model.
    #[serde(rename = "type")]
    pub kind: ServiceKind,
    /// The name in the requests.
    pub name: String,
    /// Their number.
    pub count: u32,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl MeshHealth {
    /// Returns the agents, or the models.
    pub fn of_kind(&self, kind: ServiceKind) -> impl Iterator<Item = &ServiceHealth> {
        self.services.iter().filter(move |it| it.kind == kind)
    }

    /// Returns the agent or the model with this name.
    pub fn service(&self, kind: ServiceKind, name: &str) -> Option<&ServiceHealth> {
        self.of_kind(kind).find(|service| service.name == name)
    }
}

impl StateCounts {
    /// Returns each state with its number, the best first.
    pub fn by_state(self) -> [(ServiceState, u32); 4] {
        [
            (ServiceState::Healthy, self.healthy),
            (ServiceState::Unknown, self.unknown),
            (ServiceState::Degraded, self.degraded),
            (ServiceState::Down, self.down),
        ]
    }
}

/// The states that occur: `3 healthy, 1 down`, or `none`.
impl fmt::Display for StateCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.by_state().into_iter().filter(|(_, count)| *count > 0);
        let counts: Vec<_> = (counts.map(|(state, count)| format!("{count} {state}"))).collect();
        match counts.is_empty() {
            true => f.write_str("none"),
            false => f.write_str(&counts.join(", ")),
        }
    }
}

impl ServiceKind {
    /// Returns `agent` or `model`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Model => "model",
        }
    }
}

impl fmt::Display for ServiceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ServiceHealth {
    /// Whether no replica can answer, and requests have shown that within the last minute.
    pub fn is_failing(&self) -> bool {
        self.state == ServiceState::Down && self.has(ReplicaState::Failing)
    }

    /// Whether one of its replicas has this state.
    pub fn has(&self, state: ReplicaState) -> bool {
        self.replicas.iter().any(|replica| replica.state == state)
    }
}

impl ServiceState {
    /// Returns its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ReplicaHealth {
    /// Returns where it is: `worker-1`, or `gpu-1/ollama` for a model.
    pub fn place(&self) -> String {
        match self.provider.as_str() {
            "" => self.node.clone(),
            provider => format!("{}/{provider}", self.node),
        }
    }
}

impl ReplicaState {
    /// Returns its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Unavailable => "unavailable",
            Self::Unreachable => "unreachable",
            Self::Degraded => "degraded",
            Self::Drained => "drained",
            Self::Asleep => "asleep",
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
        }
    }

    /// Whether something is broken now.
    pub fn is_problem(self) -> bool {
        self <= Self::Degraded
    }

    /// Whether errors of its requests are the reason for this state.
    pub fn has_errors(self) -> bool {
        matches!(self, Self::Failing | Self::Degraded | Self::Unknown)
    }

    /// Whether a request may get an answer. It wakes a machine that is asleep.
    pub fn may_answer(self) -> bool {
        matches!(
            self,
            Self::Healthy | Self::Degraded | Self::Asleep | Self::Unknown
        )
    }
}

impl fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ReplicaReport {
    /// The same without what changes with each request. `None` if nothing is left to say.
    pub fn without_load(self) -> Option<Self> {
        Some(Self {
            state: self.state,
            reason: Some(self.reason?),
            ..Self::default()
        })
    }
}

impl ClientRequests {
    /// The same without what changes with each request. `None` if nothing is left to say.
    pub fn without_load(self) -> Option<Self> {
        self.has_errors.then(|| Self {
            has_errors: true,
            ..Self::default()
        })
    }
}

impl Traffic {
    /// How many periods `recent_requests` has, at most.
    pub const PERIODS: usize = 20;

    /// The length of one period, in seconds.
    pub const PERIOD_SECONDS: u64 = 30;

    /// Adds up the requests of several replicas.
    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let (mut sum, mut latencies, mut first_tokens) =
            (Self::default(), BTreeMap::new(), BTreeMap::new());
        for part in parts {
            sum.requests = sum.requests.saturating_add(part.requests);
            sum.errors = sum.errors.saturating_add(part.errors);
            sum.prompt_tokens = sum.prompt_tokens.saturating_add(part.prompt_tokens);
            sum.cached_tokens = sum.cached_tokens.saturating_add(part.cached_tokens);
            add_periods(&mut sum.recent_requests, &part.recent_requests);
            add_periods(&mut sum.recent_errors, &part.recent_errors);
            sum.streamed_tokens = sum.streamed_tokens.saturating_add(part.streamed_tokens);
            sum.streamed_ms = sum.streamed_ms.saturating_add(part.streamed_ms);
            add_durations(&mut latencies, part.latency.as_ref());
            add_durations(&mut first_tokens, part.first_token.as_ref());
        }
        sum.latency = Latency::of(&latencies);
        sum.first_token = Latency::of(&first_tokens);
        sum
    }

    /// How many tokens one stream has had in a second. `None` without streams.
    pub fn tokens_per_second(&self) -> Option<u64> {
        self.streamed_tokens
            .saturating_mul(1_000)
            .checked_div(self.streamed_ms)
    }

    /// The share of the prompt tokens that were in a cache, from 0 to 1. `None` if no server has reported it.
    pub fn cached_share(&self) -> Option<f64> {
        let share = || (self.cached_tokens as f64 / self.prompt_tokens as f64).min(1.0);
        (self.prompt_tokens > 0).then(share)
    }
}

fn add_durations(histogram: &mut BTreeMap<u32, u32>, durations: Option<&Latency>) {
    for [duration, count] in durations.iter().flat_map(|it| &it.histogram) {
        let total = histogram.entry(*duration).or_default();
        *total = total.saturating_add(*count);
    }
}

/// Adds `periods` to `sum`. The last ones of both are from the same time.
fn add_periods(sum: &mut Vec<u32>, periods: &[u32]) {
    if !periods.is_empty() {
        sum.resize(Traffic::PERIODS, 0);
    }
    for (sum, count) in sum.iter_mut().rev().zip(periods.iter().rev()) {
        *sum = sum.saturating_add(*count);
    }
}

impl Latency {
    /// The percentiles of a histogram, which has the number of requests for each duration in milliseconds. `None` if it is empty.
    pub fn of(histogram: &BTreeMap<u32, u32>) -> Option<Self> {
        let total: u64 = histogram.values().copied().map(u64::from).sum();
        let percentile = |percent: u64| {
            let (rank, mut seen) = ((total * percent).div_ceil(100), 0);
            histogram.iter().find_map(|(duration, count)| {
                seen += u64::from(*count);
                (seen >= rank).then_some(*duration)
            })
        };
        Some(Self {
            p50_ms: percentile(50)?,
            p95_ms: percentile(95)?,
            histogram: histogram.iter().map(|(ms, count)| [*ms, *count]).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(recent: &[u32], histogram: &[(u32, u32)]) -> Traffic {
        Traffic {
            requests: recent.iter().copied().map(u64::from).sum(),
            recent_requests: recent.to_vec(),
            latency: Latency::of(&histogram.iter().copied().collect()),
            ..Traffic::default()
        }
    }

    #[test]
    fn the_percentiles_of_a_service_are_those_of_all_its_requests() {
        let (busy, slow) = (traffic(&[90], &[(10, 90)]), traffic(&[4, 6], &[(800, 10)]));
        let sum = Traffic::sum([&busy, &slow, &Traffic::default()]);
        let latency = sum.latency.expect("requests have succeeded");
        assert_eq!((latency.p50_ms, latency.p95_ms), (10, 800));
        assert_eq!(sum.requests, 100);
        assert!(sum.recent_requests.ends_with(&[0, 4, 96]));
        assert_eq!(Traffic::sum([]), Traffic::default());
    }

    #[test]
    fn a_state_of_a_later_release_is_unknown() {
        let report = serde_json::from_str::<ReplicaReport>(r#"{"state":"warming_up"}"#);
        assert_eq!(report.expect("a report").state, ReplicaState::Unknown);
    }
}
