//! Health checks of nodes. Unreachable ones are chosen last: they are probed every 100 ms, and get a trial request once they answer.
//! A node that breaks off a response, or is silent during one, is probed once.

use crate::health::ejection_log::EjectionLog;
use crate::health::overload::LagMonitor;
use crate::network::Network;
use astromesh_core::http::HttpError;
use astromesh_mesh::NodeContext;
use maia::selector::Health;
use maia::{NodeId, Url};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout, timeout_at};

const INTERVAL: Duration = Duration::from_millis(100);

/// How long the health check of a near node may take. The system sends a lost packet again after a second.
const TIMEOUT: Duration = Duration::from_millis(1_750);

/// A node that has answered no health check for so long counts as dead for new connections. Static peers have no failure detector, and a
/// member may be cut off from this node alone.
pub(crate) const DEAD_AFTER: Duration = Duration::from_secs(30);

/// The checks pause after this number of idle intervals, in which all nodes are healthy and no request is forwarded. Wake-ups are most
/// of what an idle node costs.
const IDLE_INTERVALS: usize = 10;

/// The longest pause.
const PAUSE: Duration = Duration::from_secs(1);

/// How often failed requests are summarized in the log.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// A pause of the health checks, which ends with the next request to another node.
#[derive(Debug, Default)]
struct IdlePause {
    is_on: AtomicBool,
    ended: Notify,
}

impl IdlePause {
    fn end(&self) {
        if self.is_on.load(Ordering::Relaxed) && self.is_on.swap(false, Ordering::Relaxed) {
            self.ended.notify_one();
        }
    }

    /// Returns whether a request ended the pause before `end`.
    async fn wait(&self, end: Instant) -> bool {
        self.is_on.store(true, Ordering::Relaxed);
        let has_ended = timeout_at(end, self.ended.notified()).await.is_ok();
        self.is_on.store(false, Ordering::Relaxed);
        has_ended
    }
}

/// Finds out whether the other nodes answer.
#[derive(Debug)]
pub struct HealthChecks {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    lag: Arc<LagMonitor>,
    ejections: Arc<EjectionLog>,
    idle_pause: IdlePause,
    /// The nodes that broke off a response or are silent, until they are checked.
    suspects: Mutex<BTreeSet<NodeId>>,
    /// Since when each node has answered no health check.
    silent_since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl HealthChecks {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        lag: &Arc<LagMonitor>,
        ejections: &Arc<EjectionLog>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            lag: Arc::clone(lag),
            ejections: Arc::clone(ejections),
            idle_pause: IdlePause::default(),
            suspects: Mutex::default(),
            silent_since: Mutex::default(),
        }
    }

    /// Has the node checked once.
    pub(crate) fn suspect(&self, id: &NodeId) {
        self.suspects.lock().insert(id.clone());
    }

    /// A request to another node begins.
    pub(crate) fn end_pause(&self) {
        self.idle_pause.end();
    }

    /// Checks unhealthy nodes for as long as it is polled.
    pub async fn check_health(self: Arc<Self>) {
        let start = Instant::now();
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut idle_intervals, mut summarized) = (0, start);
        let mut summary = BTreeMap::new();
        let (mut pending, mut unhealthy) = (BTreeSet::new(), BTreeMap::new());
        let mut checks = JoinSet::new();
        loop {
            ticks.tick().await;
            while let Some(check) = checks.try_join_next() {
                if let Ok((id, is_reachable)) = check {
                    pending.remove(&id);
                    if let Some(is_reachable) = is_reachable {
                        self.record_check(&id, is_reachable);
                    }
                }
            }
            let now = match &self.context.mesh {
                Some(mesh) => mesh.now(),
                None => maia::Instant::after_start(start.elapsed()),
            };
            let unreachable = self.context.loads.review(now);
            self.silent_since.lock().retain(|id, _| {
                self.context.loads.member(id).health() != Health::Healthy
                    && self.network.address(id).is_some()
            });
            let before = std::mem::replace(&mut unhealthy, self.ejections.unhealthy());
            let ejected = unhealthy
                .keys()
                .filter(|id| !before.contains_key(id))
                .count();
            self.context.metrics.ejections.inc_by(ejected as u64);
            self.ejections.report_ejections(&unhealthy);
            if summarized.elapsed() >= SUMMARY_INTERVAL {
                summarized = Instant::now();
                self.ejections.report_failures(&mut summary);
            }
            let only_local = self.context.loads.total() <= self.context.local_load.from_here();
            let is_idle = unhealthy.is_empty() && only_local;
            idle_intervals = if is_idle { idle_intervals + 1 } else { 0 };
            // The answer to a pending check may be older than the suspicion, which therefore waits for the next check.
            let is_due = |id: &NodeId| !pending.contains(id);
            let suspects: Vec<_> = self.suspects.lock().extract_if(.., is_due).collect();
            for id in suspects.into_iter().chain(unreachable) {
                if pending.contains(&id) {
                    continue;
                }
                if let Some(url) = self.network.address(&id) {
                    pending.insert(id.clone());
                    let health = Arc::clone(&self);
                    checks.spawn(async move {
                        let is_node = match &health.context.mesh {
                            Some(mesh) => mesh.node.verify(&id).await,
                            None => true,
                        };
                        if !is_node {
                            return (id, Some(false));
                        }
                        (id, health.responds(&url).await)
                    });
                }
            }
            let end = self.context.node.ticker.next(PAUSE);
            if idle_intervals > IDLE_INTERVALS && self.idle_pause.wait(end).await {
                idle_intervals = 0;
            }
        }
    }

    pub(crate) fn record_check(&self, id: &NodeId, is_reachable: bool) {
        let load = self.context.loads.member(id);
        if is_reachable {
            self.silent_since.lock().remove(id);
            load.connection_succeeded();
            return;
        }
        self.silent_since
            .lock()
            .entry(id.clone())
            .or_insert_with(Instant::now);
        if load.failures().last.is_empty() {
            load.failed("it does not answer health checks");
        }
        load.connection_failed();
    }

    /// Whether there is no use in waiting for a connection to this node.
    pub(crate) fn is_dead(&self, id: &NodeId) -> bool {
        let since = self.silent_since.lock().get(id).copied();
        self.network.address(id).is_none()
            || since.is_some_and(|since| since.elapsed() >= DEAD_AFTER)
    }

    /// Waits until a node that fell silent answers again, or is dead. Returns whether it answers.
    pub(crate) async fn recovers(&self, id: &NodeId) -> bool {
        // The checks of an overloaded node may never have a result.
        let deadline = Instant::now() + DEAD_AFTER;
        while !self.is_dead(id) && Instant::now() < deadline {
            if self.context.loads.member(id).health() != Health::Unreachable {
                return true;
            }
            sleep(INTERVAL).await;
        }
        false
    }

    /// Whether a node is alive at `url`. `None` if this node itself is too late, or too short of sockets, to tell.
    pub(crate) async fn responds(&self, url: &Url) -> Option<bool> {
        let pool = self.network.connections(url);
        let link = pool.link(url);
        let _quick = self.lag.sample_quickly();
        let lag_before = self.lag.total();
        link.take_progress();
        match timeout(link.extend(TIMEOUT), pool.check_health(url)).await {
            Ok(Err(HttpError::NotSent(cause))) if cause.is_shortage() => None,
            Ok(answer) => Some(answer.is_ok()),
            // The check waits behind other requests on a full link.
            Err(_) if link.take_progress() => Some(true),
            Err(_) if self.lag.total().saturating_sub(lag_before) > TIMEOUT / 2 => None,
            Err(_) => Some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_with_a_request_or_by_itself() {
        let pause = Arc::new(IdlePause::default());
        pause.end();
        assert!(
            !pause.wait(Instant::now() + PAUSE).await,
            "an earlier request does not end it"
        );
        let waiting = tokio::spawn({
            let pause = Arc::clone(&pause);
            async move { pause.wait(Instant::now() + PAUSE).await }
        });
        sleep(PAUSE / 4).await;
        let requested = Instant::now();
        pause.end();
        assert!(waiting.await.expect("no panic"));
        assert_eq!(requested.elapsed(), Duration::ZERO);
    }
}
