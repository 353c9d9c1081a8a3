//! What a node does for its servers without being asked.

use crate::Copies;
use astromesh_core::model_api::model_servers::is_temporary;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);

impl Copies {
    /// Removes the names that a transfer has left behind because the node was killed, and remembers which models this machine has had.
    /// Runs until it is dropped.
    pub async fn watch_servers(self: Arc<Self>) {
        let mut checked = Vec::new();
        loop {
            for ollama in self.servers() {
                let server = ollama.server.name().to_owned();
                // Later names belong to transfers that this process has begun.
                if checked.contains(&server) {
                    continue;
                }
                let Ok(models) = ollama.models().await else {
                    continue;
                };
                let is_left = |name: &str| is_temporary(name) && !self.transfers.has(name);
                for model in models.iter().filter(|model| is_left(&model.name)) {
                    ollama.delete(&model.name).await.unwrap_or_else(|refusal| {
                        log::warn!("cannot remove {}: {}", model.name, refusal.reason);
                    });
                }
                checked.push(server);
            }
            let servers = self.models.providers_here().servers();
            let servers = servers
                .iter()
                .filter(|server| checked.contains(&server.name));
            let models = servers.flat_map(|server| &server.models);
            let names = models.map(|model| model.id.as_str());
            self.history.add(names);
            self.context.node.ticker.tick(INTERVAL).await;
        }
    }
}
