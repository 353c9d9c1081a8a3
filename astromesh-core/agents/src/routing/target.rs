//! What the router must know of a run: which nodes suit it, and whether it may run twice.

use crate::MAX_BODY;
use crate::routing::request_body::SESSION_LOOKUP;
use crate::routing::retry_advice::{self, is_unknown};
use crate::routing::selector::RunSelector;
use crate::run::{LocalClient, RUN_ID};
use crate::service::Agents;
use crate::sessions::chat_user;
use astromesh_core::api::{
    AgentServer, HOPS_HEADER, IDEMPOTENCY_KEY, NodeServers, ReplicaState, SlotTarget,
};
use astromesh_core::config::settings::Service;
use astromesh_core::http::body_limit::UploadTimeout;
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::http::{Body, full};
use astromesh_core::text::text_file::plain_json;
use astromesh_router::{
    Admission, ErrorResponses, FindQueues, Job, LocalRunner, Need, NotRun, Ranking, Rejection,
    RequestOrigin, Routed, Session, Target, can_take_over, penalty,
};
use http_body_util::BodyExt;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Request, StatusCode};
use maia::selector::{Candidate, Selector};
use maia::view::Capability;
use maia::{Label, NodeId};
use std::sync::Arc;
use std::time::Duration;

/// How long a run whose node died waits for the lists of agents of other nodes.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The id of a run whose client comes back for the answer.
#[derive(Clone, Debug)]
pub(crate) struct BackgroundRun(pub(crate) HeaderValue);

/// A run of an agent, for the router.
pub(crate) struct AgentRun<'a> {
    agents: &'a Arc<Agents>,
    agent: &'a Label,
    attempt: RunAttempt,
    /// The node that has the session of the run.
    session_node: Option<NodeId>,
    selector: RunSelector,
}

/// What happens to a run if its node dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunAttempt {
    /// The router may have another node run it from the beginning.
    Only,
    /// Another node can resume it.
    Resumable,
    /// This is the other node. If it dies, too, the run may be the reason.
    Resumed,
}

impl<'a> AgentRun<'a> {
    pub(crate) fn new(agents: &'a Arc<Agents>, agent: &'a Label, attempt: RunAttempt) -> Self {
        Self {
            agents,
            agent,
            attempt,
            session_node: None,
            selector: RunSelector::default(),
        }
    }

    /// Has the best node run it. If that succeeds, later runs of the session go to the same node.
    pub(crate) async fn route(
        &self,
        client: Option<&HeaderValue>,
        origin: RequestOrigin,
        session: Option<Session>,
        request: Request<Body>,
    ) -> Routed {
        let router = &self.agents.router;
        let hosted = self.agents.hosted.agent(self.agent);
        let own_limit = hosted.as_ref().and_then(|agent| agent.limit.as_ref());
        let mut selector = self.selector;
        let mut affinity = session.clone();
        // A node that hosts the agent prefers its own replica, which keeps the state there too.
        if session.is_none()
            && hosted.is_none()
            && !origin.is_node()
            && let Some(chat) = self.chat_affinity(request.headers())
        {
            affinity = Some(chat);
            selector = RunSelector::for_chat();
        }
        let job = Job {
            kind: self.description(),
            text_answer: None,
            wants_tokens: false,
            capability: Capability::Agent(self.agent),
            service: Service::Agents,
            session: affinity,
            body_limit: MAX_BODY,
            replay_bytes: SESSION_LOOKUP.bytes,
            is_local: hosted.is_some(),
            may_use_local_servers: false,
            // Runs that wait for their agent take no slot from the other agents.
            limits: [own_limit, Some(&self.agents.limit)],
            queue_timeout: self.agents.context.settings.limits.node_first_byte_timeout,
            may_forward: !origin.is_node(),
            is_rest: self.attempt == RunAttempt::Resumed,
            ledger: None,
            only_node: None,
        };
        let has_key = request.headers().contains_key(IDEMPOTENCY_KEY);
        // A node with static peers is no member, and only this header shows that it is a node.
        let is_forwarded = origin.is_node() || request.headers().contains_key(HOPS_HEADER);
        let target = Self {
            session_node: job
                .session
                .as_ref()
                .and_then(|session| session.node.clone()),
            selector,
            ..*self
        };
        let mut routed = router.route(origin, client, &job, &target, request).await;
        if is_unknown(&routed) && !self.is_idempotent(has_key) {
            routed.response = retry_advice::mark_acted(routed.response).await;
        }
        if !is_forwarded {
            routed.response = retry_advice::replace_status(routed.response).await;
        }
        if let (Some(session), Some(node)) = (&session, routed.answered_by()) {
            router.affinity.remember_session(session, node.clone());
        }
        routed
    }

    /// The key that leads the chats of one user to one node, if they may have MCP sessions there.
    /// Only its hash decides, so all gateways agree, and a chat returns after it has run elsewhere.
    fn chat_affinity(&self, headers: &HeaderMap) -> Option<Session> {
        let mesh = self.agents.context.mesh.as_ref()?;
        let user = chat_user::named(headers)?;
        let nodes = mesh.routing.candidates(Capability::Agent(self.agent));
        let has_state = nodes
            .iter()
            .any(|node| self.has_replica(&node, |server| server.has_tool_sessions));
        has_state.then(|| Session {
            key: format!("{}/{user}", self.agent).into(),
            node: None,
        })
    }

    /// Whether the agent allows the repetition of a request, with or without an `Idempotency-Key`.
    pub(crate) fn is_idempotent(&self, has_key: bool) -> bool {
        let hosted = self.agents.hosted.agent(self.agent);
        if hosted.is_some_and(|agent| agent.is_idempotent(has_key)) {
            return true;
        }
        let agent = self.agent.as_str();
        let others = self.agents.router.inventory.others();
        others.is_idempotent(agent) || (has_key && others.recognises_keys(agent))
    }

    /// Whether another node can resume the run if the first one dies.
    pub(crate) fn is_resumable(&self) -> bool {
        self.attempt == RunAttempt::Resumable && self.resuming_nodes() > 1
    }

    /// The same as [`resuming_nodes`](Self::resuming_nodes), after a look at the lists that say it.
    pub(crate) async fn find_resuming_nodes(&self) -> usize {
        let router = &self.agents.router;
        router.queries.request_servers(Need::Routing);
        router.inventory.wait(LIST_TIMEOUT).await;
        self.resuming_nodes()
    }

    /// How many nodes can resume runs of the agent.
    fn resuming_nodes(&self) -> usize {
        let others = self.agents.router.inventory.others();
        let lists = others.lists().map(|(_, list, _)| list);
        let others = lists.filter(|list| resumes(list, self.agent)).count();
        others + usize::from(self.is_here(|server| server.resumes))
    }

    /// Puts a member last that cannot reach `failing` of its tool servers, if a working replica
    /// reaches more. An ejection does not count here: runs with tools are the slower ones.
    fn rank_by_tools(&self, member: &mut Candidate<'_>, failing: usize) {
        let Some(mesh) = &self.agents.context.mesh else {
            return;
        };
        // A node that resumes no runs makes no copies, so its session would lose the history.
        // A session that moves also loses its state at the tool servers that still work, or that
        // may be back in a moment.
        let loses_nothing = |server: &AgentServer| {
            server.resumes && !server.has_other_tool_server && !server.has_tool_sessions
        };
        if self.session_node.as_ref() == Some(member.id())
            && !self.has_replica(member, loses_nothing)
        {
            return;
        }
        let is_better = |server: &AgentServer| {
            let state = server.health.as_ref().map(|health| health.state);
            server.failing_tool_servers.unwrap_or(0) < failing
                && state != Some(ReplicaState::Failing)
        };
        let nodes = mesh.routing.candidates(Capability::Agent(self.agent));
        if nodes
            .iter()
            .any(|node| can_take_over(&node) && self.has_replica(&node, is_better))
        {
            member.preference += penalty::WITHOUT_TOOLS;
        }
    }

    /// Whether a member has a replica of the agent that meets `condition`.
    pub(super) fn has_replica(
        &self,
        member: &Candidate<'_>,
        condition: impl Fn(&AgentServer) -> bool,
    ) -> bool {
        if member.is_local {
            return self.is_here(condition);
        }
        let others = self.agents.router.inventory.others();
        let Some(list) = others.get(member.id()) else {
            return false;
        };
        list.agents
            .iter()
            .any(|server| server.name == self.agent.as_str() && condition(server))
    }

    /// Whether this node has the agent, and that is so.
    fn is_here(&self, is_so: impl Fn(&AgentServer) -> bool) -> bool {
        let agent = self.agents.hosted.agent(self.agent);
        agent.is_some_and(|agent| is_so(&agent.server(self.agent)))
    }
}

/// Whether a node can resume runs of this agent.
fn resumes(servers: &NodeServers, agent: &Label) -> bool {
    let mut agents = servers.agents.iter();
    agents.any(|server| server.name == agent.as_str() && server.resumes)
}

impl Target for AgentRun<'_> {
    fn description(&self) -> String {
        format!("agent {:?}", self.agent.as_str())
    }

    fn slot_target(&self) -> SlotTarget {
        SlotTarget::Agent(self.agent.to_string())
    }

    fn may_run_twice(&self, has_key: bool) -> bool {
        // If another node can resume the run, or does so, the router must not begin it again.
        let may_begin_again = self.attempt != RunAttempt::Resumed && !self.is_resumable();
        may_begin_again && self.is_idempotent(has_key)
    }
}

impl Ranking for AgentRun<'_> {
    fn selector(&self) -> impl Selector {
        self.selector
    }

    fn suits(&self, member: &mut Candidate<'_>) -> bool {
        let is_resumed = self.attempt == RunAttempt::Resumed;
        let count = |slots: usize| u32::try_from(slots).unwrap_or(u32::MAX);
        if member.is_local {
            let agent = self.agents.hosted.agent(self.agent);
            member.slots = agent.as_ref().map(|agent| count(agent.slots));
            if let Some(failing) = agent.and_then(|agent| agent.failing_tool_servers()) {
                self.rank_by_tools(member, failing);
            }
            return !is_resumed || self.is_here(|server| server.resumes);
        }
        let others = self.agents.router.inventory.others();
        let mut agents = others
            .get(member.id())
            .into_iter()
            .flat_map(|list| &list.agents);
        let server = agents.find(|server| server.name == self.agent.as_str());
        member.slots = server.and_then(|server| server.parallel).map(count);
        if let Some(failing) = server.and_then(|server| server.failing_tool_servers) {
            self.rank_by_tools(member, failing);
        }
        !is_resumed || server.is_some_and(|server| server.resumes)
    }
}

impl LocalRunner for AgentRun<'_> {
    fn own_queues(&self) -> FindQueues {
        let (agents, agent) = (Arc::clone(self.agents), self.agent.clone());
        Box::new(move |_| agents.slot_queues(&agent))
    }

    async fn receive(&self, request: Request<Body>) -> Result<Request<Body>, Response> {
        let (head, body) = request.into_parts();
        // A run gets its id from a node that has the whole body.
        let patience = match head.headers.contains_key(RUN_ID) {
            true => UploadTimeout::Node,
            false => UploadTimeout::Client(self.agents.context.settings.limits.body_timeout),
        };
        let body = (self.agents)
            .read_run(&head.headers, body, MAX_BODY, patience)
            .await?;
        Ok(Request::from_parts(head, full(body)))
    }

    async fn run(&self, mut request: Request<Body>, _: Admission) -> Result<Response, NotRun> {
        let has_client = request.extensions().get::<BackgroundRun>().is_none();
        if self.attempt == RunAttempt::Resumable && has_client {
            request.extensions_mut().insert(LocalClient);
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await;
        let body =
            body.map_err(|error| Rejection::new(StatusCode::BAD_REQUEST, error.to_string()))?;
        let request = Request::from_parts(head, plain_json(body.to_bytes()));
        let agents = &self.agents;
        let ran = agents
            .hosted
            .run(self.agent, request, &agents.context, &agents.models);
        match ran.await {
            Ok(response) => Ok(response),
            Err(response) => Err(Rejection::read(response).await.into()),
        }
    }
}

impl ErrorResponses for AgentRun<'_> {
    fn error(&self, status: StatusCode, detail: String) -> Response {
        error_response(status, detail)
    }

    fn not_found(&self) -> Response {
        self.agents.not_found(self.agent.as_str())
    }

    fn unavailable(&self) -> Vec<String> {
        self.agents.unavailable_nodes(self.agent)
    }
}
