//! Keeps the agents of this node up to date: uses those in changed files, checks the agents' servers, and announces the available
//! agents to the mesh.
//!
//! If the new agents do not fit into the node's gossip record, none of them is used.

use crate::{AgentRegistry, Agents};
use astromesh_core::api::Withheld;
use astromesh_core::config::agent::folder::Folder;
use maia::{Command, Label};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout_at;

/// How soon the checks follow a new registry, and how often expired sessions are removed.
const INTERVAL: Duration = Duration::from_secs(1);

impl Agents {
    /// Uses the agents in `folder` with the present secrets for their tools. Call this after each change of either.
    pub async fn reload(&self, folder: &Folder) {
        let settings = &self.context.settings;
        let registry = self.hosted.build_registry(settings, folder.agents());
        let too_large = match self.hosted.registry().is_same(&registry) {
            true => Vec::new(),
            false => self.replace(registry).await,
        };
        let rejected = [folder.rejected(), &too_large].concat();
        self.rejected_files.store(Arc::new(rejected));
    }

    /// Counts and logs the files that are not used.
    pub fn report_rejected(&self, folder: &Folder) {
        for file in folder.rejected() {
            self.rejections.counters.count("agent_files");
            self.context.metrics.count_configuration_load(false);
            log::warn!("{}", file.reason);
        }
    }

    /// Checks the agents' servers, and announces changes. Runs until it is dropped.
    pub async fn check_health(self: Arc<Self>) {
        loop {
            let registry = self.hosted.registry();
            tokio::select! {
                () = registry.keep_checking(&self.hosted.availability_changed) => {}
                () = self.announce_changes(&registry) => {}
            }
        }
    }

    /// Announces which agents are available whenever that changes, until `registry` is replaced.
    async fn announce_changes(&self, registry: &Arc<AgentRegistry>) {
        while Arc::ptr_eq(registry, &self.hosted.registry()) {
            let due = self.context.node.ticker.next(INTERVAL);
            let changed = timeout_at(due, self.hosted.availability_changed.notified()).await;
            if changed.is_ok() {
                self.announce(self.hosted.registry().names());
            }
            self.hosted.memory.remove_expired();
        }
    }

    /// Uses these agents if they fit into the node's gossip record. Otherwise returns the agents that are new.
    async fn replace(&self, registry: AgentRegistry) -> Vec<Withheld> {
        registry.check_new_agents().await;
        let (old, new) = (self.hosted.registry().names(), registry.names());
        if let Err(error) = astromesh_mesh::check(&self.context.settings, new.clone()) {
            self.rejections.counters.count("record_bytes");
            self.context.metrics.count_configuration_load(false);
            let reason = format!(
                "agent files not reloaded: this node's gossip record would be too large: {error}"
            );
            log::warn!("{reason}");
            let added = new.iter().filter(|name| !old.contains(name));
            let withheld = |name: &Label| Withheld {
                name: name.to_string(),
                reason: reason.clone(),
            };
            return added.map(withheld).collect();
        }
        log::info!(
            "agents reloaded; added: {}; removed: {}",
            difference(&new, &old),
            difference(&old, &new)
        );
        for agent in registry.unavailable() {
            log::warn!("agent {} is unavailable: {}", agent.name, agent.reason);
        }
        self.hosted.replace(registry);
        self.context.metrics.count_configuration_load(true);
        self.announce(new);
        Vec::new()
    }

    fn announce(&self, agents: Vec<Label>) {
        if let Some(mesh) = &self.context.mesh {
            mesh.node.tell(Command::Agents(agents));
        }
        self.router.inventory.notify();
    }
}

/// The names that are only in the first list, or `none`.
fn difference(names: &[Label], others: &[Label]) -> String {
    let names = names.iter().filter(|name| !others.contains(name));
    let names: Vec<&str> = names.map(Label::as_str).collect();
    match names.is_empty() {
        true => "none".to_owned(),
        false => names.join(", "),
    }
}
