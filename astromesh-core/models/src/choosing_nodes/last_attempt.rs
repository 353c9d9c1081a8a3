//! The one attempt that a request can get after its [ledger](astromesh_router::RunLedger) has reached a limit, or the retry budget is empty.
//!
//! A fallback provider is another kind of server, and is configured for this case. The node that the client has called makes that
//! attempt, because only it can choose among the fallbacks of all nodes. Without a fallback, a node that has only paused gets it.
//! If paid fallbacks were [held back](super::fallback), each one has such an attempt: a single node would have reached them within the limits.
//! An own server behind a paid service is a fallback too. The request may crash it, so it gets one only if no fallback has run it.
//!
//! A request that has left a server for its silence, and then has no answer, returns there. Nobody knows beforehand that the other
//! servers refuse or fail it, or that the retry budget is empty.

use crate::ModelRequest;
use crate::choosing_nodes::fallback::{attempts, has_verdict};
use crate::health::breaker::circuit::Availability;
use crate::ranking::ServerRank;
use crate::service::call::ModelCall;
use astromesh_core::api::ATTEMPTS_HEADER;
use astromesh_core::config::settings::Service;
use astromesh_core::http::{empty, full, read_bounded};
use astromesh_core::streams::event_splitter::MAX_HELD_BYTES;
use astromesh_core::text::excerpt;
use astromesh_router::{Routed, ServerName, can_take_over, is_server_error};
use hyper::StatusCode;
use maia::NodeId;
use std::mem::replace;
use std::slice::from_ref;

/// The longest body with which a node ends a request: an unfinished answer that it has held, and the last part of it.
const MAX_FAILURE_BYTES: usize = 2 * MAX_HELD_BYTES;

/// The name of a fallback provider on one or more nodes.
struct Fallback {
    name: String,
    is_paid: bool,
}

impl ModelCall {
    /// Returns the result of the last attempt, or the `failure` if there is none.
    pub(super) async fn try_last_attempt(
        &self,
        request: &ModelRequest,
        mut failure: Routed,
    ) -> Routed {
        if self.ledger.may_use_each_fallback()
            || self.ledger.has_last_attempt() && !self.sender.origin.is_node()
        {
            failure = self.ask_fallbacks(request, failure).await;
        }
        if let Some(node) = self.ledger.silent_node() {
            self.release_slot(&mut failure, request).await;
            if self.models.router.retries.has_only_paused(&node).await {
                return self.route_again(request, Some(&node), failure).await.0;
            }
        }
        failure
    }

    /// Asks the fallbacks that are due in turn, until one has judged the request or the ledger allows no further one.
    async fn ask_fallbacks(&self, request: &ModelRequest, mut routed: Routed) -> Routed {
        let fallbacks = self.fallbacks(request).await;
        for is_repeat in [false, true] {
            for fallback in &fallbacks {
                if !self.is_due(fallback, &fallbacks, is_repeat) {
                    continue;
                }
                self.release_slot(&mut routed, request).await;
                let mut request = request.clone();
                request.provider = Some(fallback.name.clone());
                // An own server of another machine may have the same name.
                request.needs_fallback = fallback.is_paid;
                let is_judged;
                (routed, is_judged) = self.route_again(&request, None, routed).await;
                if is_judged {
                    // Its stream may still break.
                    self.ledger.record_used_fallback(&fallback.name);
                }
                if is_judged || !self.ledger.may_use_each_fallback() {
                    return routed;
                }
            }
        }
        routed
    }

    /// Whether this one of `all` fallbacks gets the request now, in the first round or in the repeated one.
    fn is_due(&self, fallback: &Fallback, all: &[Fallback], is_repeat: bool) -> bool {
        let mut used = self.ledger.used_fallbacks();
        if fallback.is_paid {
            used.retain(|name| !is_own(name, all));
        }
        let was_held = fallback.is_paid && self.ledger.may_use_each_fallback();
        match (was_held, is_repeat) {
            (false, _) => used.is_empty() && !is_repeat,
            (true, false) => !used.contains(&fallback.name),
            // The error of the only run may have passed, or the name may stand for another service on the next machine.
            (true, true) => used == from_ref(&fallback.name),
        }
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
        // An answer that has ended early has a good status too.
        let is_judged = has_verdict(&routed) && !is_server_error(&routed.response);
        let has_survived = paused.is_some_and(|node| self.is_own_server_full(node, &routed));
        if !routed.response.status().is_success() && !has_failed && !has_survived {
            // A plain proxy would still be waiting for the silent server, which may accept what the fallback refuses.
            match is_judged && !self.ledger.has_silent_server() {
                true => self.advise_retry(&mut routed.response),
                false => routed = failure,
            }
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

    /// The fallback providers on all reachable nodes, by their rank for the request. If own servers have failed it, the paid ones come first.
    async fn fallbacks(&self, request: &ModelRequest) -> Vec<Fallback> {
        let Ok(target) = self.target(request).await else {
            return Vec::new();
        };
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
        let mut usable = Vec::from_iter(usable);
        usable.sort_by_key(|(rank, _)| *rank);
        let mut all: Vec<Fallback> = Vec::new();
        for (rank, server) in usable {
            let (name, is_paid) = (server.name.clone(), rank.is_paid_fallback());
            match all.iter_mut().find(|it| it.name == name) {
                Some(known) => known.is_paid |= is_paid,
                None => all.push(Fallback { name, is_paid }),
            }
        }
        let used = self.ledger.used_fallbacks();
        if self.ledger.has_deferred_fallbacks() || used.iter().any(|name| is_own(name, &all)) {
            all.sort_by_key(|it| !it.is_paid);
        }
        all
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

/// Whether only own servers have this `name` among the `fallbacks`.
fn is_own(name: &str, fallbacks: &[Fallback]) -> bool {
    fallbacks.iter().any(|it| it.name == name && !it.is_paid)
}
