//! Whether a failed request may be repeated now.
//!
//! The budget keeps retries from overloading nodes that are in trouble. The death of a node is no such storm: it ends each request there
//! once, and the slots and queues of the other nodes protect them. So each request has one retry outside the budget for that case.

use crate::attempts::open_connection::PATIENCE;
use crate::health::health_check::HealthChecks;
use crate::health::overload::LagMonitor;
use crate::network::Network;
use crate::request::retry_log::RetryLog;
use crate::request::routed::LostNode;
use astromesh_core::http::{ConnectError, HttpError};
use maia::tokio::RetryBudget;
use maia::{NodeId, Url};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::OnceCell;

/// The one retry of a request that is outside the budget, if its node is dead or refuses connections.
#[derive(Debug, Default)]
pub struct BudgetExemption {
    pub(crate) is_used: bool,
}

/// The checks in progress whether a node refuses connections. All requests that it has lost share one.
#[derive(Debug, Default)]
struct RefusalChecks(Mutex<BTreeMap<NodeId, Weak<OnceCell<bool>>>>);

impl RefusalChecks {
    fn of(&self, id: &NodeId) -> Arc<OnceCell<bool>> {
        let mut checks = self.0.lock();
        if let Some(check) = checks.get(id).and_then(Weak::upgrade) {
            return check;
        }
        checks.retain(|_, check| check.strong_count() > 0);
        let check = Arc::default();
        checks.insert(id.clone(), Arc::downgrade(&check));
        check
    }
}

/// Allows retries within the budget, and one more after the death of a node.
#[derive(Debug)]
pub struct Retries {
    network: Arc<Network>,
    lag: Arc<LagMonitor>,
    health: Arc<HealthChecks>,
    retry_budget: RetryBudget,
    refusal_checks: RefusalChecks,
    log: RetryLog,
}

impl Retries {
    pub(crate) fn new(
        network: &Arc<Network>,
        lag: &Arc<LagMonitor>,
        health: &Arc<HealthChecks>,
    ) -> Self {
        Self {
            network: Arc::clone(network),
            lag: Arc::clone(lag),
            health: Arc::clone(health),
            retry_budget: RetryBudget::default(),
            refusal_checks: RefusalChecks::default(),
            log: RetryLog::default(),
        }
    }

    /// Where all retries of this node are logged.
    pub fn log(&self) -> &RetryLog {
        &self.log
    }

    /// Counts a new request, which adds to the budget.
    pub(crate) fn add_request(&self) {
        self.retry_budget.add_request();
    }

    /// Whether the budget allows a retry, and counts it.
    pub(crate) fn try_retry(&self) -> bool {
        self.retry_budget.try_retry()
    }

    /// Whether a failed request may be repeated now, and counts the retry. `lost` is set if its connection to a node has failed.
    pub async fn may_retry(
        &self,
        lost: Option<&LostNode>,
        exemption: &mut BudgetExemption,
    ) -> bool {
        // Few requests get here, and the others need no memory for this.
        if let Some(lost) = lost
            && !exemption.is_used
            && Box::pin(self.is_down(lost)).await
        {
            exemption.is_used = true;
            return true;
        }
        self.retry_budget.try_retry()
    }

    /// Whether a node that fell silent answers again. Waits until that is known, as a plain proxy would still wait for that node.
    pub async fn has_only_paused(&self, node: &NodeId) -> bool {
        self.health.recovers(node).await
    }

    /// Whether the node is dead or refuses connections.
    pub(crate) async fn is_down(&self, lost: &LostNode) -> bool {
        let id = match lost {
            LostNode::Silent(id) => return self.health.is_dead(id),
            LostNode::Closed(id) => id,
        };
        let Some(url) = self
            .network
            .address(id)
            .filter(|_| !self.health.is_dead(id))
        else {
            return true;
        };
        let check = self.refusal_checks.of(id);
        *check
            .get_or_init(|| self.refuses_connections(id, &url))
            .await
    }

    /// Silence is no refusal. A proxy before a dead node accepts the connection, and then closes it.
    async fn refuses_connections(&self, id: &NodeId, url: &Url) -> bool {
        let pool = self.network.connections(url);
        let checked = tokio::select! {
            biased;
            checked = pool.check_health(url) => checked,
            () = self.lag.sleep(pool.link(url).extend(PATIENCE)) => return false,
        };
        match checked {
            Ok(()) | Err(HttpError::NotSent(ConnectError::TimedOut { .. })) => false,
            Err(HttpError::NotSent(cause)) if cause.is_shortage() => false,
            Err(_) => {
                // The retries must not choose it again.
                self.health.record_check(id, false);
                true
            }
        }
    }
}
