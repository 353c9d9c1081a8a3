//! The one attempt that a request can get after its [ledger](astromesh_router::RunLedger) has reached a limit, or the retry budget is empty.
//!
//! A fallback provider is another kind of server, and is configured for this case. The node that the client has called makes that
//! attempt, because only it can choose among the fallbacks of all nodes. Without a fallback, a node that has only paused gets it.
//! Fallbacks that were [held back](super::fallback) are still due after that: a single node would have asked them after one crash.
//!
//! A request that has left a server for its silence, and then has no answer, returns there. Nobody knows beforehand that the other
//! servers refuse or fail it, or that the retry budget is empty.

use crate::ModelRequest;
use crate::choosing_nodes::fallback::has_verdict;
use crate::health::breaker::circuit::Availability;
use crate::ranking::ServerRank;
use crate::service::call::ModelCall;
use astromesh_core::api::ATTEMPTS_HEADER;
use astromesh_core::config::settings::Service;
use astromesh_core::http::response::Response;
use astromesh_core::http::{empty, full, read_bounded};
use astromesh_core::streams::event_splitter::MAX_HELD_BYTES;
use astromesh_core::text::excerpt;
use astromesh_router::{Routed, RunLimit, ServerName, can_take_over};
use hyper::StatusCode;
use maia::NodeId;
use std::mem::replace;

/// The longest body with which a node ends a request: an unfinished answer that it has held, and the last part of it.
const MAX_FAILURE_BYTES: usize = 2 * MAX_HELD_BYTES;

impl ModelCall {
    /// Returns the result of the last attempt, or the `failure` if there is none. These fallbacks were `held` back.
    pub(super) async fn try_last_attempt(
        &self,
        request: &ModelRequest,
        mut failure: Routed,
        held: &[ServerName],
    ) -> Routed {
        let chooses_fallback = !self.sender.origin.is_node() || !held.is_empty();
        if self.ledger.may_use_fallback()
            && chooses_fallback
            && let Some(best) = self.best_fallback(request).await
        {
            return self.ask_fallbacks(&best, held, request, failure).await;
        }
        if let Some(node) = self.ledger.silent_node() {
            self.release_slot(&mut failure, request).await;
            if self.models.router.retries.has_only_paused(&node).await {
                return self.route_again(request, Some(&node), failure).await.0;
            }
        }
        failure
    }

    /// Asks the `best` fallback. After crashes of own servers, each other `held` one follows, until one judges the request or crashes too.
    async fn ask_fallbacks(
        &self,
        best: &str,
        held: &[ServerName],
        request: &ModelRequest,
        mut routed: Routed,
    ) -> Routed {
        let (mut providers, own_crashes) = (vec![best], self.ledger.crashes());
        for server in held {
            if !providers.contains(&server.provider.as_str()) {
                providers.push(&server.provider);
            }
        }
        for provider in providers {
            self.release_slot(&mut routed, request).await;
            let mut request = request.clone();
            request.provider = Some(provider.to_owned());
            let is_judged;
            (routed, is_judged) = self.route_again(&request, None, routed).await;
            if is_judged
                || self.ledger.limit() != Some(RunLimit::Crashes)
                || self.ledger.crashes() > own_crashes
            {
                break;
            }
        }
        routed
    }

    /// The silent server that gets the request again, if it has ended as `routed`.
    pub(super) fn server_to_return_to(
        &self,
        request: &ModelRequest,
        routed: &Routed,
    ) -> Option<ServerName> {
        // Any other response of a server is its answer, or its verdict on the request, such as the block of a guardrail.
        let has_no_verdict = routed.node.is_none() || routed.response.status().is_server_error();
        // The search for the rest of an answer comes back by itself.
        let is_due = has_no_verdict
            && request.continues.is_none()
            && self.models.may_forward(self.sender.origin);
        is_due.then(|| self.ledger.take_silent_server())?
    }

    /// Returns the result of the last attempt at this `server`, or the `failure` if that does not run the request.
    pub(super) async fn return_to(
        &self,
        server: ServerName,
        request: &ModelRequest,
        mut failure: Routed,
    ) -> Routed {
        self.release_slot(&mut failure, request).await;
        let mut request = request.clone();
        request.provider = Some(server.provider);
        let node = server.node.as_ref().unwrap_or(&self.models.context.node.id);
        self.route_again(&request, Some(node), failure).await.0
    }

    /// Sends the request to its provider, and to the `paused` node if there is one. Returns the earlier `failure` if no server runs it.
    /// Also returns whether a server has [judged](has_verdict) it.
    async fn route_again(
        &self,
        request: &ModelRequest,
        paused: Option<&NodeId>,
        failure: Routed,
    ) -> (Routed, bool) {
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

        let attempt = self.route_once(request, paused);
        let (mut routed, has_failed) = self.ledger.with_last_attempt(attempt).await;
        let all_attempts = attempts(&routed.response).saturating_add(earlier_attempts);
        let is_judged = has_verdict(&routed);
        let has_survived = paused.is_some_and(|node| self.is_own_server_full(node, &routed));
        if !routed.response.status().is_success() && !has_failed && !has_survived {
            routed = failure;
        }
        routed
            .response
            .headers_mut()
            .insert(ATTEMPTS_HEADER, all_attempts.into());
        (routed, is_judged)
    }

    /// Whether a `node` that has paused answers with 429. Its server has then survived, and the client may try again. The 429 of its
    /// fallback does not show that, and would invite an SDK to repeat a deadly prompt.
    fn is_own_server_full(&self, node: &NodeId, routed: &Routed) -> bool {
        routed.response.status() == StatusCode::TOO_MANY_REQUESTS
            && !self.models.is_from_fallback(node, &routed.response)
    }

    /// The name of the fallback provider with the best rank for the request, on any reachable node.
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
        let ranks =
            fallbacks.filter_map(|server| Some((ServerRank::of(server, &target.wanted)?, server)));
        // A server with a worse match for the name would answer with another model.
        let usable = ranks.filter(|(rank, _)| {
            rank.name <= target.worst_name && rank.availability != Availability::Excluded
        });
        let (_, best) = usable.min_by_key(|(rank, _)| *rank)?;
        Some(best.name.clone())
    }

    /// Reads the body of a `failure` into memory. It holds a slot of its node, which the next attempt may need.
    pub(super) async fn release_slot(&self, failure: &mut Routed, request: &ModelRequest) {
        let body = replace(failure.response.body_mut(), empty());
        match read_bounded(body, MAX_FAILURE_BYTES).await {
            Ok(body) => *failure.response.body_mut() = full(body),
            Err(error) => {
                let message = format!(
                    "several model servers have failed, and the last error is lost: {error}"
                );
                let earlier_attempts = attempts(&failure.response);
                failure.response = self.failure(request, &message).response;
                failure
                    .response
                    .headers_mut()
                    .insert(ATTEMPTS_HEADER, earlier_attempts.into());
            }
        }
    }
}

/// How many nodes were tried for a response.
pub(super) fn attempts(response: &Response) -> u32 {
    let count = response.headers().get(ATTEMPTS_HEADER);
    count
        .and_then(|count| count.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}
