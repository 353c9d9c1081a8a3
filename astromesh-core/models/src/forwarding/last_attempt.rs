//! The one attempt that a request can get after its [`FailedRuns`] have reached a limit.
//!
//! A fallback provider is another kind of server, and is configured for this case. The node that the client has called makes that
//! attempt, because only it can choose among the fallbacks of all nodes. Without a fallback, any server gets the attempt if one of
//! the crashes was only a pause.

use crate::call::ModelCall;
use crate::fit::ServerFit;
use crate::health::record::PauseState;
use crate::{ApiFormat, ModelRequest};
use astromesh_core::api::ATTEMPTS_HEADER;
use astromesh_core::config::settings::Service;
use astromesh_core::http::response::{Response, forbid_retry};
use astromesh_core::http::{empty, full, read_bounded};
use astromesh_core::streams::event_splitter::MAX_HELD_BYTES;
use astromesh_core::text::excerpt;
use astromesh_router::{FailedRuns, Routed, RunFailure, can_take_over};
use hyper::StatusCode;
use std::mem::replace;

/// The longest body with which a node ends a request: an unfinished answer that it has held, and the last part of it.
const MAX_FAILURE_BYTES: usize = 2 * MAX_HELD_BYTES;

impl ModelCall {
    /// Whether only the number of its failed `runs` has ended the request, and no fallback has had it.
    fn may_use_fallback(&self, runs: &FailedRuns) -> bool {
        matches!(runs.end(), Some(RunFailure::Error | RunFailure::Crash))
            && !runs.has_used_fallback
            && !self.sender.origin.is_node()
    }

    /// Returns the result of the last attempt, or the `failure` if there is none.
    pub(super) async fn try_last_attempt(
        &self,
        request: &ModelRequest,
        mut failure: Routed,
    ) -> Routed {
        let runs = failure.failed_runs.clone();
        if self.may_use_fallback(&runs)
            && let Some(provider) = self.best_fallback(request).await
        {
            release_slot(&mut failure, request).await;
            let mut request = request.clone();
            request.provider = Some(provider);
            return self.route_again(&request, &runs, failure).await;
        }
        if runs.end() == Some(RunFailure::Crash) && runs.silent_node().is_some() {
            release_slot(&mut failure, request).await;
            if let Some(runs) = self.models.router.retries.without_pause(&runs).await {
                return self.route_again(request, &runs, failure).await;
            }
        }
        failure
    }

    /// Returns the earlier `failure` if no server runs the request.
    async fn route_again(
        &self,
        request: &ModelRequest,
        runs: &FailedRuns,
        failure: Routed,
    ) -> Routed {
        let earlier_attempts = attempts(&failure.response);
        let (target, cause) = (
            format!("model {:?}", excerpt(&request.model)),
            "several model servers have failed",
        );
        self.models
            .router
            .retries
            .log()
            .log_retry(&self.head.headers, &target, cause, false);

        let mut routed = self.route_once(request, runs).await;
        let all_attempts = attempts(&routed.response).saturating_add(earlier_attempts);
        let has_failed = routed.failed_runs.has_ended_since(runs);
        if !routed.response.status().is_success() && !has_failed {
            routed = failure;
        }
        routed
            .response
            .headers_mut()
            .insert(ATTEMPTS_HEADER, all_attempts.into());
        routed
    }

    /// The name of the fallback provider that fits the request best, on any reachable node.
    async fn best_fallback(&self, request: &ModelRequest) -> Option<String> {
        let target = self.target(request).await.ok()?;
        let nodes = self.models.router.network.nodes_with(Service::Inference);
        let is_reachable = |id| {
            nodes
                .iter()
                .any(|node| node.id() == id && can_take_over(&node))
        };
        let own = self.models.providers_for(self.sender.is_local).servers();
        let others = self.models.router.inventory.others();
        let others = others
            .lists()
            .filter(|(id, ..)| is_reachable(*id))
            .flat_map(|(_, node, _)| &node.models);
        let fallbacks = own.iter().chain(others).filter(|server| server.fallback);
        let fits =
            fallbacks.filter_map(|server| Some((ServerFit::of(server, &target.wanted)?, server)));
        // A server with a worse match for the name would answer with another model.
        let usable = fits
            .filter(|(fit, _)| fit.name <= target.worst_name && fit.pause != PauseState::Excluded);
        let (_, best) = usable.min_by_key(|(fit, _)| *fit)?;
        Some(best.name.clone())
    }
}

/// Reads the body of a `failure` into memory. It holds a slot of its node, which the next attempt may need.
async fn release_slot(failure: &mut Routed, request: &ModelRequest) {
    let body = replace(failure.response.body_mut(), empty());
    match read_bounded(body, MAX_FAILURE_BYTES).await {
        Ok(body) => *failure.response.body_mut() = full(body),
        Err(error) => {
            let message =
                format!("several model servers have failed, and the last error is lost: {error}");
            let earlier_attempts = attempts(&failure.response);
            failure.response = ApiFormat::of(request.api).error(StatusCode::BAD_GATEWAY, &message);
            failure
                .response
                .headers_mut()
                .insert(ATTEMPTS_HEADER, earlier_attempts.into());
            if failure.failed_runs.end() == Some(RunFailure::Crash) {
                forbid_retry(&mut failure.response);
            }
        }
    }
}

/// How many nodes were tried for a response.
fn attempts(response: &Response) -> u32 {
    let count = response.headers().get(ATTEMPTS_HEADER);
    count
        .and_then(|count| count.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}
