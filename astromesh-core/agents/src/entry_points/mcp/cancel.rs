//! Cancels the call of an MCP client, wherever it runs.

use crate::Agents;
use crate::sessions::member_message::{CallSearch, SESSION_PATH};
use astromesh_router::{AskedNodes, json_post};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// How long other nodes may take to say whether they have a call. The answer is a number.
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_ANSWER_BYTES: usize = 64;

impl Agents {
    /// Cancels the call of a client with this id. Any node may have it, because a balancer can lead each connection of a client to another
    /// one. Several programs may share an address and a token: if they use the same id at the same time, it is not clear which call is
    /// meant, and none is cancelled.
    pub(super) async fn cancel_call(self: &Arc<Self>, client: String, id: Value) {
        let mut wanted = CallSearch {
            client,
            id,
            cancels: false,
        };
        let own = self.mcp_calls.search(&wanted);
        let others = self.search_elsewhere(&wanted).await;
        wanted.cancels = true;
        match (own, others) {
            (1, 0) => drop(self.mcp_calls.search(&wanted)),
            (0, 1) => drop(self.search_elsewhere(&wanted).await),
            _ => {}
        }
    }

    /// Returns how many calls the other nodes have.
    async fn search_elsewhere(&self, wanted: &CallSearch) -> usize {
        let request = json_post(SESSION_PATH, wanted);
        let router = &self.router;
        let answers =
            router
                .queries
                .ask_nodes(AskedNodes::All, &request, MAX_ANSWER_BYTES, TIMEOUT);
        let counts = answers.await.into_iter().map(|(_, count)| count);
        counts.filter_map(Result::<usize, _>::ok).sum()
    }
}
