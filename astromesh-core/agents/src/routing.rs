//! Has each run done by the best node, and another one resume it if that dies. Later runs of a session go to the node that has its
//! history.

pub(crate) mod request_body;
mod resumed_stream;
mod retry_advice;
mod selector;
mod session_placement;
mod session_queue;
pub(crate) mod target;

pub(crate) use session_queue::WaitsAtWorker;

use crate::Depth;
use crate::routing::request_body::{RequestBody, session_name};
use crate::routing::resumed_stream::{Resume, with_resumption};
use crate::routing::session_queue::{SessionTicket, hold};
use crate::routing::target::{AgentRun, BackgroundRun, RunAttempt};
use crate::run::reader::RunReader;
use crate::run::{IS_RESUMED, RUN_ID};
use crate::service::Agents;
use crate::sessions::deleted_turns::{self, TOMBSTONES};
use astromesh_core::api::{IDEMPOTENCY_KEY, ROUTED_TO_HEADER, ServiceKind};
use astromesh_core::http::response::{Response, is_event_stream};
use astromesh_core::http::{Body, full};
use astromesh_core::json_object::JsonObject;
use astromesh_core::random;
use astromesh_router::{
    BudgetExemption, LostNode, RequestOrigin, Routed, Session, can_have_sessions,
};
use astromesh_telemetry::requests::Recorder;
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::{Request, StatusCode};
use maia::Label;
use maia::view::Capability;
use std::sync::Arc;

pub(crate) const YES: HeaderValue = HeaderValue::from_static("true");

/// The request of a client, ready for the router.
pub(crate) struct PreparedRun {
    pub(crate) session: Option<Session>,
    pub(crate) request: Request<Body>,
    /// The request by which another node resumes the run if the first one dies. A long request has
    /// none, and neither has a node without a mesh.
    again: Option<Request<Bytes>>,
    ticket: Option<SessionTicket>,
}

impl PreparedRun {
    fn once(
        session: Option<Session>,
        request: Request<Body>,
        ticket: Option<SessionTicket>,
    ) -> Self {
        Self {
            session,
            request,
            again: None,
            ticket,
        }
    }
}

impl Agents {
    /// Runs `agent` for an entry point that needs the outcome. Returns when the response begins.
    pub(crate) async fn begin_run(
        self: &Arc<Self>,
        client: Option<&HeaderValue>,
        agent: &Label,
        request: Request<Body>,
    ) -> (RunReader, Response) {
        let has_key = request.headers().contains_key(IDEMPOTENCY_KEY);
        let response = self
            .run(client, RequestOrigin::Client, agent, request)
            .await;
        let is_idempotent = AgentRun::new(self, agent, RunAttempt::Only).is_idempotent(has_key);
        (RunReader::new(agent.as_str(), is_idempotent), response)
    }

    /// Has the best node run `agent`. `client` is the address of the client, or `None` if the request began on this node.
    #[inline(never)]
    pub fn run<'a>(
        self: &'a Arc<Self>,
        client: Option<&'a HeaderValue>,
        origin: RequestOrigin,
        agent: &'a Label,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response> {
        // With the box and `inline(never)`, a run is compiled once, and not again in each package that awaits it.
        Box::pin(self.route_run(client, origin, agent, request))
    }

    async fn route_run(
        self: &Arc<Self>,
        client: Option<&HeaderValue>,
        origin: RequestOrigin,
        agent: &Label,
        request: Request<Body>,
    ) -> Response {
        if let Some(recorder) = request.extensions().get::<Recorder>() {
            recorder.set_target(ServiceKind::Agent, agent.as_str());
        }
        // Before routing, because such a response says nothing about the health of a node.
        if let Err(response) = Depth::check(request.headers()) {
            self.context.outcomes.count("loop");
            return response;
        }
        if !origin.is_node() {
            self.search(agent.as_str()).await;
        }
        // The node that forwarded a request has chosen this one for its session.
        let PreparedRun {
            session,
            request,
            again,
            ticket,
        } = match origin {
            RequestOrigin::Node { .. } => PreparedRun::once(None, request, None),
            _ => match self.prepare(agent, request, RunAttempt::Resumable).await {
                Ok(prepared) => prepared,
                Err(response) => return response,
            },
        };
        let attempt = match again {
            Some(_) => RunAttempt::Resumable,
            None => RunAttempt::Only,
        };
        let run = AgentRun::new(self, agent, attempt);
        let Routed {
            mut response,
            node,
            lost,
            ..
        } = run.route(client, origin, session.clone(), request).await;
        if let Some(again) = again {
            // Few runs need it, and it needs much room.
            let (agents, agent, client) = (Arc::clone(self), agent.clone(), client.cloned());
            let lost = lost.or_else(|| node.clone().map(LostNode::Closed));
            let resume: Resume = Box::new(move |sent| {
                // The node that runs the request reports an invalid body.
                let again = again.map(|body| match JsonObject::parse(&body) {
                    Ok(mut object) => {
                        object.set("sent", &sent);
                        object.to_vec()
                    }
                    Err(_) => body.to_vec(),
                });
                Box::pin(agents.resume(client, origin, agent, session, lost, again))
            });
            if node.is_none() && response.status() == StatusCode::BAD_GATEWAY {
                response = resume(String::new()).await.unwrap_or(response);
            } else if is_event_stream(response.headers()) && run.is_resumable() {
                response = with_resumption(response, resume);
            }
        }
        match ticket {
            Some(ticket) if is_event_stream(response.headers()) => hold(ticket, response),
            _ => response,
        }
    }

    /// Finds the session of a client's request, waits for its earlier runs, and gives the run its id. A resumed run has had its turn.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        agent: &Label,
        mut request: Request<Body>,
        attempt: RunAttempt,
    ) -> Result<PreparedRun, Response> {
        request.headers_mut().remove(TOMBSTONES);
        if self.context.mesh.is_none() && self.session_wait(agent).is_none() {
            return Ok(PreparedRun::once(None, request, None));
        }
        let (mut head, body) = request.into_parts();
        let body = self.read_short(&head.headers, body).await?;
        let known: &[u8] = match &body {
            RequestBody::Short(bytes) => bytes,
            RequestBody::Unread(_) => &[],
        };
        let name = session_name(&head.headers, known);
        let waits_here = head.extensions.get::<WaitsAtWorker>().is_none();
        let ticket = match &name {
            Ok(Some(name)) if attempt != RunAttempt::Resumed && waits_here => {
                self.wait_for_session(agent, name, &head.headers).await?
            }
            _ => None,
        };
        let Some(mesh) = &self.context.mesh else {
            let request = Request::from_parts(head, body.into());
            return Ok(PreparedRun::once(None, request, ticket));
        };
        let nodes = mesh.routing.candidates(Capability::Agent(agent));
        let has_choice = || nodes.iter().filter(can_have_sessions).nth(1).is_some();
        // Also with one node: the session has to stay there when another one joins.
        let session = match name {
            Ok(Some(name)) => Some((self.place_session(agent, &name, &head.headers, &nodes)).await),
            Err(response) if has_choice() => return Err(response),
            Ok(None) | Err(_) => None,
        };
        deleted_turns::write(
            &self.context.deletions,
            agent,
            &mut head.headers,
            |headers| session_name(headers, known).ok()?,
        );
        head.headers.remove(RUN_ID);
        head.headers.remove(IS_RESUMED);
        let bytes = match body {
            RequestBody::Short(bytes) => bytes,
            RequestBody::Unread(body) => {
                return Ok(PreparedRun::once(
                    session,
                    Request::from_parts(head, body),
                    ticket,
                ));
            }
        };
        let id = match head.extensions.get() {
            Some(BackgroundRun(id)) => id.clone(),
            None => {
                HeaderValue::from_str(&random::uuid().to_string()).expect("it is visible ASCII")
            }
        };
        head.headers.insert(RUN_ID, id);
        let mut again = Request::from_parts(head.clone(), bytes.clone());
        again.headers_mut().insert(IS_RESUMED, YES);
        let request = Request::from_parts(head, full(bytes));
        Ok(PreparedRun {
            session,
            request,
            again: Some(again),
            ticket,
        })
    }

    /// Has another node resume a run whose node is gone. `None` if no node can.
    async fn resume(
        self: Arc<Self>,
        client: Option<HeaderValue>,
        origin: RequestOrigin,
        agent: Label,
        session: Option<Session>,
        lost: Option<LostNode>,
        again: Request<Vec<u8>>,
    ) -> Option<Response> {
        let run = AgentRun::new(&self, &agent, RunAttempt::Resumed);
        // A run is resumed only once.
        let exemption = &mut BudgetExemption::default();
        if run.find_resuming_nodes().await == 0
            || !self
                .router
                .retries
                .may_retry(lost.as_ref(), exemption)
                .await
        {
            return None;
        }
        log::info!("another node goes on with a run of the agent {agent}: the connection broke");
        let again = again.map(full);
        let routed = run.route(client.as_ref(), origin, session, again).await;
        // The 429 of a full node would say that nothing was run.
        let has_run = routed.response.headers().contains_key(ROUTED_TO_HEADER);
        has_run.then_some(routed.response)
    }
}
