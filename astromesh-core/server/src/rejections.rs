//! [`Rejections`]: counts and logs the requests and connections that the node rejects.

use astromesh_core::counters::NamedCounters;
use astromesh_telemetry::log_throttle::LogThrottle;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use tokio::time::Instant;

/// What was rejected, by the name of the limit or rule. The log has one message for each address in ten seconds.
#[derive(Debug, Default)]
pub struct Rejections {
    /// The numbers, for metrics and the status.
    pub counters: Arc<NamedCounters>,
    log: LogThrottle,
}

impl Rejections {
    /// Counts in `counters`, which other parts of the node share.
    pub fn new(counters: Arc<NamedCounters>) -> Self {
        Self {
            counters,
            log: LogThrottle::default(),
        }
    }

    /// Counts and logs a client that exceeded `spec.limits.{limit}`.
    pub fn over_limit(&self, client: IpAddr, limit: &'static str) {
        self.counters.count(limit);
        self.log(client, &format!("exceeded limits.{limit}"));
    }

    /// Logs what a client did.
    pub fn log(&self, client: IpAddr, what: &str) {
        if self.log.should_log(client, Instant::now()) {
            log::warn!("{client} {what} (further rejections are not logged for 10 s)");
        }
    }

    /// Logs a problem that no single client causes.
    pub fn log_problem(&self, problem: &str) {
        let no_client = Ipv4Addr::UNSPECIFIED.into();
        if self.log.should_log(no_client, Instant::now()) {
            log::warn!("{problem}");
        }
    }
}
