//! Runs the health checks of the agents' servers. Each check has its own schedule, so one that hangs delays no other.

use crate::AgentRegistry;
use crate::http_agent::server::{CHECK_WAIT, Server, Unhealthy};
use futures_util::future::join_all;
use maia::Label;
use std::future::pending;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// An agent that is unavailable after its first check is checked again after at most this time.
const SECOND_CHECK_DELAY: Duration = Duration::from_secs(1);

/// One check, and the agents whose files ask for exactly this one.
struct SharedCheck<'a> {
    registry: &'a AgentRegistry,
    server: &'a Server,
    agents: Vec<(&'a Label, &'a Server)>,
}

impl AgentRegistry {
    /// Checks the servers of the agents that have not been checked yet. An agent whose check takes long is unavailable until a later one
    /// succeeds.
    pub async fn check_new_agents(&self) {
        let checks = self.checks(|server| !server.is_checked());
        drop(timeout(CHECK_WAIT, join_all(checks.iter().map(SharedCheck::run))).await);
        for (name, server) in self.http_servers().filter(|(_, it)| !it.is_checked()) {
            server.record(name, Err(Unhealthy::Starting));
        }
    }

    /// Checks all servers again and again, and notifies `changed` when an agent becomes available or unavailable. Never ends.
    pub(crate) async fn keep_checking(&self, changed: &Notify) {
        let checks = self.checks(|_| true);
        let servers = join_all(checks.iter().map(|check| check.repeat(changed)));
        let mut tool_servers = Vec::new();
        for tools in self.tools() {
            tool_servers.extend(tools.lists().map(|list| list.keep_checking()));
        }
        tokio::join!(servers, join_all(tool_servers));
        pending::<()>().await;
    }

    fn checks(&self, is_wanted: impl Fn(&Server) -> bool) -> Vec<SharedCheck<'_>> {
        let mut checks: Vec<SharedCheck<'_>> = Vec::new();
        for (name, server) in self.http_servers().filter(|(_, it)| is_wanted(it)) {
            match checks.iter_mut().find(|check| check.is_that_of(server)) {
                Some(check) => check.agents.push((name, server)),
                None => checks.push(SharedCheck {
                    registry: self,
                    server,
                    agents: vec![(name, server)],
                }),
            }
        }
        checks
    }
}

impl SharedCheck<'_> {
    fn is_that_of(&self, other: &Server) -> bool {
        let own = self.server;
        (&own.address, &own.health) == (&other.address, &other.health)
            && own.checked_path == other.checked_path
    }

    async fn repeat(&self, changed: &Notify) {
        let interval = self.server.health.interval;
        let mut delay = match self.server.error() {
            Some(_) => interval.min(SECOND_CHECK_DELAY),
            None => interval,
        };
        loop {
            sleep(delay).await;
            if self.run().await {
                changed.notify_one();
            }
            delay = interval;
        }
    }

    /// Returns whether an agent has become available or unavailable.
    async fn run(&self) -> bool {
        let is_busy = || self.registry.has_runs_at(&self.server.address);
        let result = self.server.check(is_busy).await;
        for (_, server) in &self.agents {
            server.replicas.copy_from(&self.server.replicas);
        }
        let Some(result) = result else {
            return false;
        };
        let mut has_changed = false;
        for (name, server) in &self.agents {
            has_changed |= server.record(name, result.clone());
        }
        has_changed
    }
}
