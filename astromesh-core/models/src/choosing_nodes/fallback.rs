//! A paid fallback gets a request only when no own server in the mesh can still answer it.
//!
//! The node that chooses among the members decides that, because only it knows which of them have had the request. While another node with
//! an own server is left, or after the error of a server, it has the chosen node hold its fallbacks back. Otherwise that node uses its fallback
//! as a single node would. If the request then has no answer, it goes to the fallbacks that were held back. As on one node, these come before
//! the servers that are known not to work.
//!
//! A node of release 0.2.0 neither gives that order nor obeys it, and so pays as soon as its own servers have failed.

use crate::choosing_nodes::target::ModelTarget;
use crate::health::breaker::circuit::Availability;
use crate::ranking::ServerRank;
use crate::service::call::ModelCall;
use crate::{ModelRequest, Models};
use astromesh_core::api::{ATTEMPTS_HEADER, ModelServer, PROVIDER_HEADER, ROUTED_TO_HEADER};
use astromesh_core::http::response::Response;
use astromesh_router::{Routed, ServerName};
use hyper::StatusCode;
use maia::NodeId;
use maia::selector::Candidate;

impl ModelTarget<'_> {
    /// Decides whether the `node` that gets the next attempt may use a paid fallback.
    pub(super) fn decide_on_fallback(&self, node: &NodeId) {
        let has_fallback = match *node == self.models.context.node.id {
            true => self.providers().may_cost(),
            false => self.ranks.lock().has_fallback,
        };
        // Such a request is meant for one server, which may be the fallback.
        let is_bound =
            self.request.provider.is_some() || self.request.conversation.stored.is_some();
        // A second error excuses the server of the first one. This node must learn of it at once, and not with the answer of a fallback.
        let awaits_excuse = || !self.errors.lock().is_empty();
        let must_hold = self.chooses_node
            && has_fallback
            && !is_bound
            && (awaits_excuse() || self.has_own_server_beside(node));
        self.ledger.set_hold_fallback(must_hold);
    }

    /// Has a `node`, for which this `server` stands, wait for the held fallbacks if it probably does not work. Returns whether it waits.
    pub(super) fn defer_after_held_fallback(
        &self,
        node: &Candidate<'_>,
        server: &ServerRank,
    ) -> bool {
        let is_late = self.ledger.has_held_fallback()
            && (self.is_avoided(node) || server.availability >= Availability::CircuitOpen)
            && !self.rejected_by.lock().contains(node.id());
        if is_late {
            self.ledger.record_late_node(node.id());
        }
        is_late
    }

    /// Whether another healthy node has not had the request, and can answer it without a paid fallback.
    pub(super) fn has_own_server_beside(&self, chosen: &NodeId) -> bool {
        let (nodes, rejected_by) = (self.candidates(), self.rejected_by.lock().clone());
        let mut untried = nodes
            .iter()
            .filter(|node| node.id() != chosen && !rejected_by.contains(node.id()));
        untried.any(|node| {
            let best = self.usable_rank(&node).map(|rank| rank.best);
            !self.is_avoided(&node)
                && best.is_some_and(|server| {
                    server.availability < Availability::CircuitOpen && !server.is_paid_fallback()
                })
        })
    }
}

impl Models {
    /// Whether a fallback of this `node` has sent the `response`.
    pub(super) fn is_from_fallback(&self, node: &NodeId, response: &Response) -> bool {
        let provider = response.headers().get(PROVIDER_HEADER);
        let is_it = |server: &ModelServer| {
            server.fallback && provider.is_some_and(|name| *name == server.name)
        };
        if *node == self.context.node.id {
            return self.providers_here().servers().iter().any(is_it);
        }
        let others = self.router.inventory.others();
        let mut lists = others.lists();
        lists.any(|(id, list, _)| id == node && list.models.iter().any(is_it))
    }
}

impl ModelCall {
    /// Sends the request to each fallback that was `held` back, and then to the late nodes, until a server has judged it or it reaches a
    /// limit. It has ended as `routed` so far.
    pub(super) async fn ask_held_fallbacks(
        &self,
        held: &[ServerName],
        request: &ModelRequest,
        mut routed: Routed,
    ) -> Routed {
        let late_nodes = self.ledger.take_late_nodes();
        let is_open = |routed: &Routed| !has_verdict(routed) && self.ledger.limit().is_none();
        for server in held {
            if is_open(&routed) {
                let mut request = request.clone();
                request.provider = Some(server.provider.clone());
                let node = server.node.as_ref().unwrap_or(&self.models.context.node.id);
                routed = self.ask_next(node, &request, routed).await;
            }
        }
        for node in &late_nodes {
            if is_open(&routed) {
                routed = self.ask_next(node, request, routed).await;
                // That node may have held its own.
                self.ledger.take_held_fallbacks();
            }
        }
        routed
    }

    /// Sends the request to `node`. Returns the result that says more: that one, or the `last` one.
    async fn ask_next(&self, node: &NodeId, request: &ModelRequest, mut last: Routed) -> Routed {
        self.release_slot(&mut last, request).await;
        let next = self.route_once(request, Some(node)).await;
        let count = attempts(&last.response).saturating_add(attempts(&next.response));
        // Otherwise the client gets the error of its own server, as on one node.
        if has_verdict(&next)
            || next.response.status() == StatusCode::TOO_MANY_REQUESTS
            || self.ledger.limit().is_some()
        {
            last = next;
        }
        (last.response.headers_mut()).insert(ATTEMPTS_HEADER, count.into());
        last
    }
}

/// Whether a server has answered the request, or has refused it for good.
pub(super) fn has_verdict(routed: &Routed) -> bool {
    let response = &routed.response;
    response.headers().contains_key(ROUTED_TO_HEADER) && !response.status().is_server_error()
}

/// How many nodes were tried for a response.
pub(super) fn attempts(response: &Response) -> u32 {
    let count = response.headers().get(ATTEMPTS_HEADER);
    count
        .and_then(|count| count.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}
