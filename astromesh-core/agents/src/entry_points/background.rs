//! Runs whose client comes back for the answer. The package for batches stores them.

use crate::model_agent::run_log::{IS_RESUMED, RUN_ID};
use crate::routing::YES;
use crate::routing::target::{AgentRun, BackgroundRun, RunAttempt};
use crate::service::Agents;
use astromesh_core::api::IDEMPOTENCY_KEY;
use astromesh_core::http::Body;
use astromesh_core::http::response::{Response, error_response};
use astromesh_mesh::Phase;
use astromesh_router::{RequestOrigin, Target};
use hyper::header::HeaderValue;
use hyper::{Request, StatusCode};
use maia::Label;
use std::sync::Arc;

impl Agents {
    /// Runs an agent for a client that comes back for the answer. `may_have_begun`: the run with this `id` may have begun before, on a
    /// node that is gone. Then another one goes on with it, or it is 502.
    pub async fn run_in_background(
        self: &Arc<Self>,
        agent: &Label,
        id: &str,
        may_have_begun: bool,
        mut request: Request<Body>,
    ) -> Response {
        let id = HeaderValue::from_str(id).expect("digits are visible ASCII");
        let origin = RequestOrigin::Client;
        if may_have_begun {
            let mut run = AgentRun::new(self, agent, RunAttempt::Resumed);
            if run.find_resuming_nodes().await > 0 {
                let (session, mut request, _) = match self.prepare(agent, request).await {
                    Ok(prepared) => prepared,
                    Err(response) => return response,
                };
                request.headers_mut().insert(RUN_ID, id);
                request.headers_mut().insert(IS_RESUMED, YES);
                return run.route(None, origin, session, request).await.response;
            }
            run.attempt = RunAttempt::Only;
            let has_key = request.headers().contains_key(IDEMPOTENCY_KEY);
            if self.is_known(agent) && !run.may_run_twice(has_key) {
                let detail = format!(
                    "agent {agent:?}: the node that ran it has stopped, so its outcome is unknown"
                );
                return error_response(StatusCode::BAD_GATEWAY, detail);
            }
        }
        request.extensions_mut().insert(BackgroundRun(id));
        self.run(None, origin, agent, request).await
    }

    /// Whether a run of this agent can wait in the background. A drained node does not announce its own agents.
    pub(super) fn may_store(&self, agent: &Label) -> bool {
        let is_drained = self.context.lifecycle.phase() == Phase::Draining;
        self.is_known(agent) || is_drained && self.hosted.agent(agent).is_some()
    }

    fn is_known(&self, agent: &Label) -> bool {
        self.names().contains(agent.as_str())
    }
}
