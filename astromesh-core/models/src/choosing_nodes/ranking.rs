//! Ranks the nodes for a request to a model, and remembers how its attempts have ended.

use crate::choosing_nodes::target::ModelTarget;
use crate::formats::request::Wanted;
use crate::health::breaker::circuit::Availability;
use crate::health::breaker::event::{Event, Fault};
use crate::ranking::{NodeRank, order};
use crate::server::endpoint::error_response::retry_after;
use astromesh_core::api::{PROVIDER_HEADER, SERVER_ERROR_HEADER};
use astromesh_core::config::settings::Service;
use astromesh_core::http::response::Response;
use astromesh_core::identity::session_id;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_router::{Ranking, Reason, Rejection, Routed, Session, can_take_over};
use hyper::StatusCode;
use maia::NodeId;
use maia::selector::{Candidate, Candidates, Health, LowestCost, Selector};
use std::cmp::Reverse;
use tokio::time::Instant;

impl Ranking for ModelTarget<'_> {
    fn selector(&self) -> impl Selector {
        (self.request).selector(self.cost.get().cloned(), &self.models.conversations)
    }

    fn reason(&self, member: &NodeId) -> Option<Reason> {
        self.request.reason(
            member,
            self.cost.get().is_some(),
            &self.models.conversations,
        )
    }

    fn lowest_cost(&self) -> Option<&LowestCost> {
        self.cost.get()
    }

    fn suits(&self, member: &mut Candidate<'_>) -> bool {
        let Some(rank) = self.usable_rank(member) else {
            return false;
        };
        if self.defer_after_held_fallback(member, &rank.best) {
            return false;
        }
        member.preference += order::among_nodes(&rank.best, || {
            !self.request.was_refused && self.has_own_server_beside(member.id())
        });
        member.other_load = self.unrelated_load(member);
        member.servers = rank.servers;
        member.slots = rank.slots.map(|slots| slots.count);
        (member.warm_up, member.swap) = (rank.best.warm_up, rank.best.swap);
        true
    }

    fn concurrency_limit(&self, member: &Candidate<'_>) -> Option<u32> {
        Some(self.rank(member)?.slots?.limit)
    }

    fn refresh(&self) {
        let others = self.models.router.inventory.others();
        *self.ranks.lock() = self.models.nodes.ranks(&others, &self.wanted);
    }

    fn sent(&self, member: &NodeId) {
        self.decide_on_fallback(member);
        self.observe(member, Event::Sent(&self.wanted));
        *self.open.lock() = Some((member.clone(), Instant::now()));
    }

    fn returned(&self) {
        *self.open.lock() = None;
    }

    fn has_answered_since(&self, member: &NodeId, start: Instant) -> bool {
        let history = self.models.nodes.history(member);
        history.read(|it| it.has_answered_since(start))
    }

    fn record_rejection(&self, member: &NodeId, rejection: &Rejection) -> bool {
        *self.open.lock() = None;
        self.rejected_by.lock().push(member.clone());
        let has_server_error = rejection.headers.contains_key(SERVER_ERROR_HEADER);
        let headers = &rejection.headers;
        let fault = match rejection.status {
            _ if has_server_error => Fault::Error,
            // Without the name of a provider, it is about the node.
            StatusCode::TOO_MANY_REQUESTS if headers.contains_key(PROVIDER_HEADER) => {
                Fault::RateLimited(retry_after(headers))
            }
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::NOT_FOUND => Fault::Unavailable,
            _ => return false,
        };
        self.observe(member, failed(&self.wanted, fault));
        if has_server_error {
            self.record_server_error(member);
        }
        true
    }
}

impl ModelTarget<'_> {
    /// Tells the circuit breaker for a node what has happened there.
    fn observe(&self, node: &NodeId, event: Event<'_>) {
        let history = self.models.nodes.history(node);
        history.observe(event, self.models.context.loads.changes());
    }

    /// Tells the nodes whose servers have `failed` the request how it has ended elsewhere.
    fn tell(&self, failed: &[NodeId], event: fn(&Wanted) -> Event<'_>) {
        for node in failed {
            match *node == self.models.context.node.id {
                true => self.providers().observe(&self.wanted, event),
                false => self.observe(node, event(&self.wanted)),
            }
        }
    }

    /// The present rank of a node.
    pub(super) fn rank(&self, node: &Candidate<'_>) -> Option<NodeRank> {
        if node.is_local {
            self.providers().refresh_loaded_models();
            self.providers().rank(&self.wanted)
        } else {
            self.models
                .nodes
                .rank(&self.ranks.lock(), node.id(), &self.wanted)
        }
    }

    /// The same with what has happened to this request before. `None` if the node must not get it.
    pub(super) fn usable_rank(&self, node: &Candidate<'_>) -> Option<NodeRank> {
        let mut rank = self.rank(node)?;
        if rank.best.name > self.worst_name
            || self.would_cut(node.id(), &rank.best)
            || self.request.needs_fallback && !rank.best.is_fallback
        {
            return None;
        }
        let may_be_own_error =
            rank.best.availability == Availability::Degraded && self.request.is_failover();
        if may_be_own_error || self.has_left(node.id()) {
            rank.best.availability = Availability::CircuitOpen;
        }
        Some(rank)
    }

    /// Whether the client has left this node without an answer, and now tries again.
    fn has_left(&self, node: &NodeId) -> bool {
        let history = self.models.nodes.history(node);
        history.read(|it| it.has_left(&self.request, Instant::now()))
    }

    pub(super) fn candidates(&self) -> Candidates {
        let replicas = self.models.context.loads.replicas(&self.request.kind());
        let nodes = self.models.router.network.nodes_with(Service::Inference);
        nodes.with_replicas(replicas)
    }

    /// Whether the request comes to a node late, however ready its servers are. A penalty outranks health, so such a node is no reason to
    /// give others one. Otherwise suspect and ejected nodes would come before those.
    pub(super) fn is_avoided(&self, node: &Candidate<'_>) -> bool {
        let is_healthy = can_take_over(node)
            && !node.load.is_delayed()
            && matches!(node.health(), Health::Healthy | Health::HalfOpen);
        !is_healthy || self.has_left(node.id())
    }

    /// The node that speaks with a voice to a client, as [`Providers`] choose the server.
    pub(super) fn speaker(&self, speaker: u64) -> Option<Session> {
        let (models, wanted) = (self.models, &self.wanted);
        let own = self.providers().rank(wanted);
        let own = own.map(|rank| (&models.context.node.id, rank));
        let ranks = self.ranks.lock();
        let others = ranks.nodes().filter_map(|id| {
            let rank = models.nodes.rank(&ranks, id, wanted)?;
            Some((id, rank))
        });
        let ready = others.chain(own).filter(|(_, rank)| rank.best.is_ready());
        let key = |(id, rank): &(&NodeId, NodeRank)| {
            let hash = session_id::hash(id.as_str(), speaker);
            (Reverse(rank.best.name), !rank.best.is_paid_fallback(), hash)
        };
        let (node, _) = ready.max_by_key(key)?;
        Some(Session {
            key: format!("{speaker:016x}").into(),
            node: Some(node.clone()),
        })
    }

    /// The request is over. Returns the node whose model answers.
    pub(super) fn ended(&self, routed: &Routed) -> Option<NodeId> {
        *self.open.lock() = None;
        if routed.response.headers().contains_key(SERVER_ERROR_HEADER) {
            self.record_server_error(routed.node.as_ref()?);
            return None;
        }
        let node = routed.answered_by()?;
        // A fallback that was held back has an attempt of its own, of whose earlier errors only the ledger knows.
        let has_failed = !self.errors.lock().is_empty() || self.ledger.failures() > 0;
        if has_failed && self.models.is_from_fallback(node, &routed.response) {
            // No own server has done better, so the request may be the reason.
            self.record_server_error(node);
            return Some(node.clone());
        }
        self.observe(node, Event::Answered(&self.wanted));
        self.tell(&self.errors.lock(), |wanted| {
            Event::AnsweredElsewhere(wanted)
        });
        Some(node.clone())
    }

    /// If this answer of another node fails, the request for its rest and the next ones go elsewhere first. The open circuit of the server itself
    /// takes a moment to arrive here, and static peers publish none.
    pub(super) fn avoid_after_fault(&self, node: &NodeId, response: &Response) {
        let context = &self.models.context;
        if *node != context.node.id
            && let Some(status) = response.extensions().get::<AnswerStatus>()
        {
            let history = self.models.nodes.history(node);
            let changes = context.loads.changes().clone();
            let wanted = self.wanted.clone();
            status.on_server_fault(move || {
                history.observe(failed(&wanted, Fault::BrokeOffAtNode), &changes);
            });
        }
    }

    /// Records that a server of `node` has failed the request. A bad request fails at each node, so from the second one on none of them is
    /// avoided for it.
    pub(super) fn record_server_error(&self, node: &NodeId) {
        let mut errors = self.errors.lock();
        if !errors.contains(node) {
            errors.push(node.clone());
        }
        if errors.len() > 1 {
            self.tell(&errors, |wanted| Event::FailedElsewhere(wanted));
        }
    }
}

/// The event for a `fault` behind another node. That node tells people of it, and decides whether its server is broken.
fn failed(wanted: &Wanted, fault: Fault) -> Event<'_> {
    Event::Failed {
        wanted,
        fault,
        reason: "",
        suspicion: None,
    }
}

/// If a request is still open, its client has left.
impl Drop for ModelTarget<'_> {
    fn drop(&mut self) {
        let open = self.open.lock().take();
        if let Some((node, start)) = open {
            let try_id = self.request.try_id();
            self.observe(&node, Event::ClientLeft { try_id, start });
        }
    }
}
