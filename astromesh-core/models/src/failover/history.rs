//! The failovers of one answer so far, and whether they allow another one.

use astromesh_router::Retries;
use maia::NodeId;

/// A server that breaks off sooner after it has taken over ends the answer: the request may be the reason.
const MIN_PROGRESS: usize = 20;

/// A stream that another server has taken over.
pub(super) struct Break {
    /// The server that has broken off.
    pub(super) source: String,
    /// How many tokens the client had then.
    pub(super) tokens: usize,
    /// Its node, if that has fallen silent and may only have paused.
    pub(super) silent_node: Option<NodeId>,
}

#[derive(Default)]
pub(super) struct Failovers {
    pub(super) breaks: Vec<Break>,
    /// How often other requests have filled the context of its server. That is no fault of the request or of the server.
    pub(super) overflows: usize,
}

impl Failovers {
    /// Why no further failover is allowed if `source` breaks off now. `tokens` is the number that the client has received.
    pub(super) fn obstacle(&self, source: &str, tokens: usize) -> Option<&'static str> {
        if tokens < self.breaks.last()?.tokens.saturating_add(MIN_PROGRESS) {
            return Some("the next server broke off as well");
        }
        // Ollama ends the stream of a model that repeats itself, and would do so each time.
        if self.breaks.iter().any(|earlier| earlier.source == source) {
            return Some("the same server broke it off twice");
        }
        None
    }

    /// Like `obstacle`, but removes the breaks that were only pauses. It may wait until a silent node answers or is dead.
    pub(super) async fn proven_obstacle(
        &mut self,
        source: &str,
        tokens: usize,
        retries: &Retries,
    ) -> Option<&'static str> {
        for index in (0..self.breaks.len()).rev() {
            self.obstacle(source, tokens)?;
            if let Some(node) = &self.breaks[index].silent_node
                && retries.has_only_paused(node).await
            {
                self.breaks.remove(index);
            }
        }
        self.obstacle(source, tokens)
    }
}
