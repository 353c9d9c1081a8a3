//! `spec.limits`: limits on memory, time and concurrency.

use super::memory_share;
use crate::config::config_file::{ConfigFile, duration};
use crate::config::error::ConfigError;
use figment::value::Value;
use maia::{Config, Limits};
use serde::Deserialize;
use std::time::Duration;

const KIB: usize = 1_024;
const MIB: usize = 1_024 * KIB;
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Defines [`HttpLimits`] and its `Default` from one list of names, types and defaults.
macro_rules! limits {
    (
        $($(#[doc = $doc:literal])+ $name:ident: $type:ty = $default:expr;)+
        times:
        $($(#[doc = $time_doc:literal])+ $time:ident: Duration = $time_default:expr;)+
    ) => {
        /// Limits on the memory, time and concurrency of requests from clients and other nodes.
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(default, deny_unknown_fields)]
        pub struct HttpLimits {
            $($(#[doc = $doc])+ #[doc = concat!("\n\nDefault: `", stringify!($default), "`.")]
            pub $name: $type,)+
            $($(#[doc = $time_doc])+ #[doc = concat!("\n\nDefault: `", stringify!($time_default), "`.")]
            #[serde(deserialize_with = "duration")]
            pub $time: Duration,)+
        }

        impl Default for HttpLimits {
            fn default() -> Self {
                Self { $($name: $default,)+ $($time: $time_default,)+ }
            }
        }
    };
}

limits! {
    /// Members of the mesh.
    nodes: usize = Config::default().limits.nodes;
    /// Bytes of the record of a member: its name, services and agents.
    record_bytes: usize = Config::default().limits.record_bytes;
    /// New node ids per second.
    new_ids_per_second: u32 = Config::default().limits.new_ids_per_second;
    /// New node ids at once.
    new_ids_burst: u32 = Config::default().limits.new_ids_burst;
    /// Tombstones of members that left or died.
    remembered: usize = Config::default().limits.remembered;
    /// Bytes of a gossip request.
    gossip_body_bytes: usize = 8 * MIB;
    /// Bytes of other requests below /v1/mesh.
    body_bytes: usize = 64 * KIB;
    /// Memory for the bodies of all requests. By default, it is a quarter of the memory of the machine or of the cgroup, from 64 MiB to
    /// 1 GiB, and at least twice `inference_body_bytes`. Above it, the upload that would take longest gets 503.
    all_bodies_bytes: usize = memory_share::for_bodies();
    /// Bytes of a request's headers, at least 8 KiB.
    header_bytes: usize = 16 * KIB;
    /// Headers of a request, at most 1,024.
    headers: usize = 64;
    /// Gossip requests in progress. Further ones get 503.
    concurrent_gossip: usize = 64;
    /// Runs of agents in progress on this node. Requests for models have a separate limit of the same size.
    concurrent_requests: usize = 1_024;
    /// Requests that wait because of that limit: half as many by default. As many more may wait at this node for the first free slot of
    /// any node. Further ones get 429.
    queued_requests: usize = 512;
    /// Bytes of a request for a model.
    inference_body_bytes: usize = 32 * MIB;
    /// Accepted in older files, without effect.
    inference_answer_bytes: usize = 8 * MIB;
    /// Open connections. Above it, an idle one is closed.
    connections: usize = 4_096;
    /// Sessions in the memory of the node. Above it, single runs are removed first, then the least recently used session.
    sessions: usize = 4_096;
    /// Messages in the history of a session. Above it, its oldest turns are removed.
    session_messages: usize = 100;
    /// Bytes of the history of a session, likewise.
    session_bytes: usize = 256 * KIB;
    /// Bytes of all sessions in the memory of the node, and the same again for the logs of runs.
    all_sessions_bytes: usize = 64 * MIB;
    /// Other nodes that get a copy of each session, and continue it if its node is gone. It counts in their limits.
    session_copies: usize = 2;
    /// Bytes of a message to a channel.
    channel_body_bytes: usize = MIB;
    /// Messages to channels that are being answered by callback. Further ones get 503.
    callbacks: usize = 64;
    /// Disk space for batches, their files and background requests. Above it, new ones get 507, and this node runs none.
    batch_disk_bytes: u64 = 10 * 1_024 * MIB as u64;

    times:

    /// Time that a tombstone is kept.
    remember_for: Duration = Config::default().limits.remember_for;
    /// Time for one exchange with another member. Raise it if a round trip between nodes can take longer than 0.8 s.
    exchange_timeout: Duration = Config::default().exchange_timeout;
    /// Time until a model server begins its response; then 504. Shorter than `node_first_byte_timeout`, which other nodes apply.
    inference_first_byte_timeout: Duration = 600 * SECOND;
    /// Pauses in the response of a model server. A reasoning model may be silent for minutes.
    inference_idle_timeout: Duration = 600 * SECOND;
    /// Time until another node begins its response; then 504.
    node_first_byte_timeout: Duration = 660 * SECOND;
    /// Pauses in the response of another node.
    node_idle_timeout: Duration = 660 * SECOND;
    /// Time for the whole response of another node.
    node_answer_timeout: Duration = HOUR;
    /// Time until a new connection sends something.
    first_byte_timeout: Duration = 5 * SECOND;
    /// Time for the header of a request.
    headers_timeout: Duration = 5 * SECOND;
    /// Pauses in an upload. An upload of at least 16 KiB/s has no other time limit.
    body_timeout: Duration = 10 * SECOND;
    /// Time that a connection may be idle, or a client not read its response. Load balancers close their connections after 60 s, and must
    /// do so before the node.
    idle_timeout: Duration = 90 * SECOND;
    /// Time that an unused session is kept, also if nodes are off meanwhile. The default is longer than a weekend.
    session_timeout: Duration = 72 * HOUR;
    /// Time for a whole graceful shutdown. Up to 5 s of it are reserved for leaving the mesh, and the rest is for the requests in flight.
    /// For longer answers, raise it, and also the time after which systemd, Docker or Kubernetes kills the node.
    stop_timeout: Duration = 60 * SECOND;
    /// During a shutdown, the node accepts requests for this time if a load balancer has asked for /readyz within the last minute. Set
    /// it to twice the interval of these checks.
    stop_delay: Duration = 5 * SECOND;
}

impl HttpLimits {
    /// Returns the limits of the mesh protocol.
    pub(super) fn of_mesh(&self) -> Limits {
        Limits {
            nodes: self.nodes,
            record_bytes: self.record_bytes,
            new_ids_per_second: self.new_ids_per_second,
            new_ids_burst: self.new_ids_burst,
            remembered: self.remembered,
            remember_for: self.remember_for,
        }
    }

    /// A likely mistake.
    pub(super) fn warning(&self) -> Option<String> {
        let (longest, all) = (self.inference_body_bytes, self.all_bodies_bytes);
        (longest > all).then(|| {
            format!(
                "spec.limits.inference_body_bytes ({longest}) is more than all_bodies_bytes ({all}): longer requests never get room"
            )
        })
    }

    /// Checks the limits that the file sets.
    pub(super) fn check(mut self, file: &ConfigFile) -> Result<Self, ConfigError> {
        let is_set = |name: &str| file.get(&format!("spec.limits.{name}")).is_some();
        if !is_set("queued_requests") {
            self.queued_requests = self.concurrent_requests / 2;
        }
        if !is_set("all_bodies_bytes") {
            let two = self.inference_body_bytes.saturating_mul(2);
            self.all_bodies_bytes = self.all_bodies_bytes.max(two);
        } else if !is_set("inference_body_bytes") {
            self.inference_body_bytes = self.inference_body_bytes.min(self.all_bodies_bytes);
        }
        const MAX: u128 = u32::MAX as u128;
        for (name, value) in file
            .get("spec.limits")
            .and_then(Value::into_dict)
            .unwrap_or_default()
        {
            let (min, max) = match name.as_str() {
                "queued_requests" => (0, MAX),
                "batch_disk_bytes" => (1, u128::from(u64::MAX)),
                // Each answer waits for them.
                "session_copies" => (0, 8),
                // The HTTP library reads at least 8 KiB at a time.
                "header_bytes" => (8 * 1_024, MAX),
                // Each connection reserves memory for this number of headers.
                "headers" => (1, 1_024),
                _ => (1, MAX),
            };
            let number = value.to_num_lossy().and_then(|number| number.to_u128());
            if number.is_some_and(|number| !(min..=max).contains(&number)) {
                let reason = format!("expected a whole number from {min} to {max}");
                return Err(file.error(&format!("spec.limits.{name}"), reason));
            }
        }
        Ok(self)
    }
}
