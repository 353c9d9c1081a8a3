//! What the router needs to know of a request. A [`Job`] has what is known before the first attempt, and a [`Target`] answers the questions
//! whose answers can change while the request is on its way.

use crate::request::admission::{Admission, SlotQueues};
use crate::request::rejection::{NotRun, Rejection};
use crate::request::run_ledger::RunLedger;
use astromesh_core::api::{SlotReservation, SlotTarget};
use astromesh_core::config::settings::Service;
use astromesh_core::http::Body;
use astromesh_core::http::body_limit::Longest;
use astromesh_core::http::response::Response;
use astromesh_core::model_api::answer_reader::TextAnswer;
use hyper::{Request, StatusCode};
use maia::NodeId;
use maia::selector::{BoundedAffinity, Candidate, ConcurrencyLimit, LowestCost, Selector};
use maia::view::Capability;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// What a reason against a member adds to its [preference](Candidate::preference). The lowest sum comes first.
pub mod penalty {
    /// Its server has had an error that a request may have caused.
    pub const DEGRADED: u8 = 1;
    /// Its answer costs money, and a server of another member can answer too.
    pub const PAID_FALLBACK: u8 = 2;
    /// Its servers are paused for the request.
    pub const NOT_READY: u8 = 4;
    /// Another member has the session.
    pub const WITHOUT_SESSION: u8 = 4;
    /// Its tool servers fail. That outweighs the session.
    pub const WITHOUT_TOOLS: u8 = 8;
}

/// Says where a kind of request of a client would wait on this node now; `None` if this node cannot run it.
pub type FindQueues = Box<dyn Fn(&SlotReservation) -> Option<SlotQueues> + Send + Sync>;

/// What is known of a request before the first attempt.
#[derive(Debug)]
pub struct Job<'a> {
    /// Names its kind: the health of a node is kept for each kind, and latencies are compared within one.
    pub kind: String,
    /// What completes the answer, if that is the text of a model.
    pub text_answer: Option<TextAnswer>,
    /// Whether its stream may end with a trailer that has its tokens. The caller then has to remove that.
    pub wants_tokens: bool,
    /// What members must have to run it.
    pub capability: Capability<'a>,
    /// The service that static peers must have.
    pub service: Service,
    /// The session that it belongs to.
    pub session: Option<Session>,
    /// The longest body. A longer one is rejected with 413.
    pub body_limit: Longest,
    /// A longer body cannot be sent again after a failed attempt.
    pub replay_bytes: usize,
    /// Whether this node can run it.
    pub is_local: bool,
    /// Whether it may use servers that only programs on this machine may use. It then shares no reservation with other clients.
    pub may_use_local_servers: bool,
    /// The limits on this node of which it needs a slot, in this order: that of its agent, and that for all such requests.
    pub limits: [Option<&'a Arc<ConcurrencyLimit>>; 2],
    /// How long it may wait at this node for a slot of any node.
    pub queue_timeout: Duration,
    /// Whether this node may forward it. Otherwise, the node that sent it has chosen this one.
    pub may_forward: bool,
    /// Whether it asks for the rest of an answer that broke off: a retry, and no new request.
    pub is_rest: bool,
    /// Limits its runs at model servers. Agents have their own limits.
    pub ledger: Option<&'a RunLedger>,
    /// The only other node that may get it, if there is such a restriction.
    pub only_node: Option<&'a NodeId>,
}

/// The session of a request.
#[derive(Clone, Debug)]
pub struct Session {
    /// Identifies the session among those of all agents.
    pub key: Arc<str>,
    /// The node that should run the request, if one is better than others.
    pub node: Option<NodeId>,
}

/// Why a node or a model server was chosen.
#[derive(Clone, Copy, Debug)]
pub struct Reason {
    /// For the record of the request.
    pub for_operators: &'static str,
    /// For its client. This does not depend on what other clients have sent.
    pub for_clients: &'static str,
}

impl Reason {
    /// A reason that everybody may know.
    pub const fn public(text: &'static str) -> Self {
        Self {
            for_operators: text,
            for_clients: text,
        }
    }

    /// The load has decided.
    pub const fn least_connections(has_slots: bool) -> Self {
        Self::public(match has_slots {
            true => "it has the fewest requests in flight per slot of the nodes that are available",
            false => "it has the fewest requests in flight of the nodes that are available",
        })
    }
}

/// One kind of request, such as a run of an agent.
pub trait Target: Ranking + LocalRunner + ErrorResponses {
    /// Names it in error messages: `agent "coder"`.
    fn description(&self) -> String;

    /// What another node is to reserve a slot for.
    fn slot_target(&self) -> SlotTarget;

    /// The same for a slot with room for the request, also where the limit is only a guess.
    fn slot_target_with_room(&self) -> SlotTarget {
        self.slot_target()
    }

    /// Whether the request may run twice. `has_key` says whether it has an `Idempotency-Key`, which the target may recognise.
    fn may_run_twice(&self, has_key: bool) -> bool;
}

/// Ranks the members for a request, and learns from its attempts.
pub trait Ranking: Sync {
    /// The rule that chooses among the members.
    fn selector(&self) -> impl Selector {
        BoundedAffinity::default()
    }

    /// Why the selector has chosen this member. `None` if that is its load or the session.
    fn reason(&self, member: &NodeId) -> Option<Reason> {
        let _ = member;
        None
    }

    /// The selector, if it compares costs.
    fn lowest_cost(&self) -> Option<&LowestCost> {
        None
    }

    /// Whether a member with the capability can run this request. Sets what is known of the member for it: its
    /// [preference](Candidate::preference), [servers](Candidate::servers), [slots](Candidate::slots) and [warm-up](Candidate::warm_up).
    fn suits(&self, member: &mut Candidate<'_>) -> bool;

    /// How many such requests a suitable member runs at once, if there is a limit. Its [slots](Candidate::slots) may be a lower weight.
    fn concurrency_limit(&self, member: &Candidate<'_>) -> Option<u32> {
        member.slots
    }

    /// Reads again what is known of the members, because the request has been waiting.
    fn refresh(&self) {}

    /// A member gets the request now.
    fn sent(&self, member: &NodeId) {
        let _ = member;
    }

    /// The member had no free slot, so the request is back at this node.
    fn returned(&self) {}

    /// Whether a member has answered another request since `start`. It was busy then, and a timeout may have passed in its queue.
    fn has_answered_since(&self, member: &NodeId, start: Instant) -> bool {
        let _ = (member, start);
        false
    }

    /// Records that another member could not run the request, and why. The next one is tried. Returns whether the target itself now
    /// avoids the member for a while. Otherwise a failure counts against the member, for requests of this kind.
    fn record_rejection(&self, member: &NodeId, rejection: &Rejection) -> bool {
        let _ = (member, rejection);
        false
    }
}

/// Runs a request on this node.
pub trait LocalRunner: Sync {
    /// Where the request would wait for a slot. A reservation serves other requests too, so the result may outlive this one.
    fn own_queues(&self) -> FindQueues;

    /// Receives what this node needs before the request takes a slot, such as the body. An error is the final response.
    fn receive(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Request<Body>, Response>> + Send {
        async { Ok(request) }
    }

    /// Runs the request. After an error, the router tries another node. The request has the slots of its [limits](Job::limits), and
    /// `admission` says how it gets that of a model server.
    fn run(
        &self,
        request: Request<Body>,
        admission: Admission,
    ) -> impl Future<Output = Result<Response, NotRun>> + Send;
}

/// Makes errors in the format that the client expects.
pub trait ErrorResponses {
    /// The response for an error.
    fn error(&self, status: StatusCode, detail: String) -> Response;

    /// The response if no node has the target, and none that had it is expected back.
    fn not_found(&self) -> Response;

    /// Why the nodes that have the target, or had it, cannot run it now. If there are any, the client may try again.
    fn unavailable(&self) -> Vec<String>;
}
