//! A chat service sends a message again if its acknowledgement is late, and the copy may reach another gateway. The session of a model
//! has the answer for it. The server of an agent keeps its own sessions, so the node remembers which messages it has sent there.

use crate::channels::message::is_run_of_service;
use crate::run::Run;
use crate::run::error::RunError;
use astromesh_core::http::response::{Response, is_retry_forbidden};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;

const CAPACITY: u64 = 4_096;

/// The ids of the last runs for messages that may have acted.
#[derive(Clone, Debug)]
pub(crate) struct RecentMessages(Cache<String, ()>);

impl Default for RecentMessages {
    fn default() -> Self {
        let cache = Cache::builder().eviction_policy(EvictionPolicy::lru());
        Self(cache.max_capacity(CAPACITY).build())
    }
}

impl RecentMessages {
    /// Calls `send`, unless the run is for a message that the server has got already. An error says that nothing was run.
    pub(crate) async fn send_once<F: Future<Output = Result<Response, Response>>>(
        &self,
        run: &Run,
        send: impl FnOnce() -> F,
    ) -> Result<Response, Response> {
        let id = run
            .id()
            .filter(|id| is_run_of_service(id) && !run.is_idempotent);
        if id.is_some_and(|id| !self.0.entry_by_ref(id).or_insert(()).is_fresh()) {
            return Ok(RunError::repeated_message().into_response());
        }
        let result = send().await;
        let may_have_acted = result.as_ref().is_ok_and(|response| {
            response.status().is_success() || is_retry_forbidden(response.headers())
        });
        if let Some(id) = id.filter(|_| !may_have_acted) {
            self.0.invalidate(id);
        }
        result
    }
}
