//! Metrics for Prometheus that are counted when something happens. Gauges are read when `/metrics` is requested.
//!
//! The number of series is limited: clients, peers and providers cannot create labels without end.

mod bounded;
mod estimated_tokens;
mod labels;
mod models;
mod reading;
pub(crate) mod reported_tokens;

pub use labels::RouteLabel;
pub use models::{ModelMetrics, ObservedRequest};
pub use reading::Reading;

use bounded::BoundedFamily;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use labels::{Code, DurationLabels, NodeName, OTHER, RequestLabels, SingleLabel};
use maia::tokio::{Exchanged, Observer};
use maia::wire::Endpoint;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::time::Duration;

/// Series of `requests`, at most.
const MAX_REQUEST_SERIES: usize = 4_096;

/// Histograms of `request_duration_seconds`, at most. Each has 16 series.
const MAX_DURATION_SERIES: usize = 512;

/// Upper limits of the buckets: from an agent on the next machine to a model that reasons for two minutes.
const BUCKETS: [f64; 14] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0, 120.0,
];

type Histograms<L> = Family<L, Histogram, fn() -> Histogram>;

fn histograms<L: Clone + Eq + std::hash::Hash>() -> Histograms<L> {
    Family::new_with_constructor(|| Histogram::new(BUCKETS))
}

/// The metrics of a node since its start.
#[derive(Debug)]
pub struct Metrics {
    requests: BoundedFamily<RequestLabels, Counter>,
    durations: BoundedFamily<DurationLabels, Histogram, fn() -> Histogram>,
    queue_times: Histograms<SingleLabel<&'static str>>,
    attempts: Family<SingleLabel<&'static str>, Counter>,
    retries: Family<SingleLabel<&'static str>, Counter>,
    quotes: Family<SingleLabel<&'static str>, Counter>,
    /// Requests that were routed by least connections, because no node gave a quote in time.
    pub quote_fallbacks: Counter,
    /// Nodes that were ejected because they failed or were too slow.
    pub ejections: Counter,
    /// Tokens and latency of models.
    pub models: ModelMetrics,
    mesh_events: Family<SingleLabel, Counter>,
    configuration_loads: Family<SingleLabel<&'static str>, Counter>,
    gossip_messages: Family<[(&'static str, &'static str); 3], Counter>,
    gossip_bytes: Family<[(&'static str, &'static str); 3], Counter>,
    gossip_durations: Histograms<SingleLabel<&'static str>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let DurationLabels { route, node } = DurationLabels::other();
        let code = Code(None);
        let metrics = Self {
            requests: BoundedFamily::new(
                MAX_REQUEST_SERIES,
                Family::default(),
                RequestLabels { route, node, code },
            ),
            durations: BoundedFamily::new(
                MAX_DURATION_SERIES,
                histograms(),
                DurationLabels::other(),
            ),
            queue_times: histograms(),
            attempts: Family::default(),
            retries: Family::default(),
            quotes: Family::default(),
            quote_fallbacks: Counter::default(),
            ejections: Counter::default(),
            models: ModelMetrics::default(),
            mesh_events: Family::default(),
            configuration_loads: Family::default(),
            gossip_messages: Family::default(),
            gossip_bytes: Family::default(),
            gossip_durations: histograms(),
        };
        // Prometheus does not see an increase if a series starts with 1.
        for is_accepted in [true, false] {
            drop(metrics.configuration_load(is_accepted));
        }
        metrics
    }
}

impl Metrics {
    /// Counts a response. `duration` is the time until it started; `is_node` says whether a node with that name exists.
    pub fn count_response(
        &self,
        is_node: impl Fn(&str) -> bool,
        route: RouteLabel,
        ran_by: Option<&HeaderValue>,
        status: StatusCode,
        duration: Duration,
    ) {
        let node = NodeName(ran_by.cloned());
        let is_valid = || node.is_valid(&is_node);
        let request = RequestLabels {
            route,
            node: node.clone(),
            code: Code(Some(status)),
        };
        self.requests.update(&request, is_valid, |count| {
            count.inc();
        });
        let labels = DurationLabels {
            route,
            node: node.clone(),
        };
        let seconds = duration.as_secs_f64();
        self.durations
            .update(&labels, is_valid, |durations| durations.observe(seconds));
    }

    /// Records how long a request of a client has waited for a slot, here and on the node that ran it. `kind` is `agents` or `models`.
    pub fn observe_queue_time(&self, kind: &'static str, queued: Duration) {
        let times = self.queue_times.get_or_create(&[("for", kind)]);
        times.observe(queued.as_secs_f64());
    }

    /// Counts an attempt at a request by the name of its outcome.
    pub fn count_attempt(&self, outcome: &'static str) {
        self.attempts.get_or_create(&[("result", outcome)]).inc();
    }

    /// The retries after attempts whose outcome has this name. The series exists from the first call on.
    pub fn retries(&self, cause: &'static str) -> Counter {
        self.retries.get_or_create(&[("cause", cause)]).clone()
    }

    /// The quotes with this result. The series exists from the first call on.
    pub fn quotes(&self, result: &'static str) -> Counter {
        self.quotes.get_or_create(&[("result", result)]).clone()
    }

    /// Removes the series of nodes that no longer exist.
    pub fn forget_nodes(&self, is_node: impl Fn(&str) -> bool) {
        self.requests
            .retain(|labels| labels.node.is_valid(&is_node));
        self.durations
            .retain(|labels| labels.node.is_valid(&is_node));
    }

    /// Counts an event of the mesh.
    pub fn count_mesh_event(&self, event: String) {
        self.mesh_events.get_or_create(&[("event", event)]).inc();
    }

    /// Counts a configuration that was read.
    pub fn count_configuration_load(&self, is_accepted: bool) {
        self.configuration_load(is_accepted).inc();
    }

    fn configuration_load(&self, is_accepted: bool) -> Counter {
        let result = if is_accepted { "taken" } else { "refused" };
        let labels = [("result", result)];
        self.configuration_loads.get_or_create(&labels).clone()
    }

    /// Counts a gossip request from another node, and the bytes of both bodies.
    pub fn count_gossip_request(&self, endpoint: Endpoint, bytes: u64, is_accepted: bool) {
        let result = if is_accepted { "ok" } else { "refused" };
        self.count_gossip("in", endpoint, result, bytes);
    }

    fn count_gossip(
        &self,
        direction: &'static str,
        endpoint: Endpoint,
        result: &'static str,
        bytes: u64,
    ) {
        let call = ("call", call(endpoint));
        let labels = [("direction", direction), call, ("result", result)];
        self.gossip_messages.get_or_create(&labels).inc();
        self.gossip_bytes.get_or_create(&labels).inc_by(bytes);
    }

    /// Adds all metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "requests",
            "Responses by route, node that ran the request, and status; a stream that ends with an error counts as 502",
            self.requests.family(),
        );
        registry.register(
            "request_duration_seconds",
            "Time until the response started, by route and node that ran the request",
            self.durations.family(),
        );
        registry.register(
            "queue_wait_seconds",
            "Time that requests of this node's clients waited for a slot, here and on the node that ran them",
            self.queue_times.clone(),
        );
        registry.register(
            "attempts",
            "Attempts at requests to agents and models, on this node and on others, by how they ended",
            self.attempts.clone(),
        );
        registry.register(
            "retries",
            "Attempts at another node after a failed attempt, by the outcome of that attempt",
            self.retries.clone(),
        );
        registry.register(
            "quotes",
            "Quotes that this node needed from other nodes for cache-aware routing, by result: received, late or skipped",
            self.quotes.clone(),
        );
        registry.register(
            "quote_fallbacks",
            "Requests that were routed by least connections and session affinity, because no other node gave a quote in time",
            self.quote_fallbacks.clone(),
        );
        registry.register(
            "ejections",
            "Times that this node ejected a node because it failed or was too slow",
            self.ejections.clone(),
        );
        registry.register(
            "mesh_events",
            "Events of the membership protocol on this node, by type",
            self.mesh_events.clone(),
        );
        registry.register(
            "configuration_loads",
            "Loads of the configuration, at the start and after a change of its file, a secret or an agent file, by result",
            self.configuration_loads.clone(),
        );
        registry.register(
            "gossip_messages",
            "Gossip requests to other nodes (out) and from other nodes (in), by result",
            self.gossip_messages.clone(),
        );
        registry.register(
            "gossip_bytes",
            "Bytes in the bodies of gossip requests and responses",
            self.gossip_bytes.clone(),
        );
        registry.register(
            "gossip_exchange_duration_seconds",
            "Time from a gossip request to another node until its response was read",
            self.gossip_durations.clone(),
        );
        self.models.register(registry);
    }
}

impl Observer for Metrics {
    fn exchanged(&self, exchange: &Exchanged) {
        let result = match exchange.answered {
            true => "ok",
            // A seed that is off is no fault.
            false if exchange.is_search => "absent",
            false => "failed",
        };
        let bytes = exchange.sent + exchange.received;
        self.count_gossip("out", exchange.endpoint, result, bytes);
        let labels = [("call", call(exchange.endpoint))];
        let durations = self.gossip_durations.get_or_create(&labels);
        durations.observe(exchange.took.as_secs_f64());
    }
}

/// The last part of the path.
fn call(endpoint: Endpoint) -> &'static str {
    endpoint.path().rsplit('/').next().unwrap_or(OTHER)
}
