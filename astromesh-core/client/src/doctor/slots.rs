//! The model servers whose slots their nodes only guess.

use super::Check;
use astromesh_core::api::ServerList;

/// Names these servers on all nodes. They work, so this is advice and no problem. `None` if there are none.
pub(super) fn guessed(servers: &ServerList) -> Option<Check> {
    let guessed = servers.nodes.iter().flat_map(|node| {
        let servers = node.models.iter();
        let guessed = servers.filter(|server| server.slots_known == Some(false));
        guessed.map(|server| format!("{} on {}", server.name, node.node))
    });
    let guessed = guessed.collect::<Vec<_>>().join(", ");
    (!guessed.is_empty()).then(|| Check {
        name: "slots",
        result: format!(
            "only guessed for {guessed}, which limits cache-aware routing: set `parallel` in spec.providers to the number of \
             requests that the server runs at once"
        ),
        problems: Vec::new(),
    })
}
