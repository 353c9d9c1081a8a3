//! The agents that this node hosts.

mod echo;
mod health_checks;
mod recent_messages;
pub(crate) mod registry;
mod run_record;

use crate::AgentRegistry;
use crate::hosting::registry::RegisteredAgent;
use crate::run::run_request;
use crate::run::session_key::SessionKey;
use crate::run::{IS_RESUMED, LocalClient, Run};
use crate::sessions::member_message::HistoryQuery;
use crate::sessions::memory::AgentMemory;
use arc_swap::ArcSwap;
use astromesh_core::api::{IDEMPOTENCY_KEY, SessionStatus};
use astromesh_core::config::agent::Agent;
use astromesh_core::config::agent::folder::Folder;
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::{Origin, Settings};
use astromesh_core::deletion::deletions::Deletions;
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::http::{Pool, PoolSettings, Reach};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_id;
use astromesh_core::identity::session_owner::SessionOwner;
use astromesh_mesh::NodeContext;
use astromesh_models::Models;
use astromesh_router::RecentSessions;
use astromesh_telemetry::traces::{Span, SpanKind, TraceHeaders};
use hyper::body::Bytes;
use hyper::header::CONTENT_ENCODING;
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use maia::Label;
use secrecy::SecretString;
use std::sync::Arc;
use tokio::sync::Notify;

/// The agents of this node and their sessions.
#[derive(Debug)]
pub struct HostedAgents {
    registry: ArcSwap<AgentRegistry>,
    pub(crate) memory: Arc<AgentMemory>,
    /// The sessions that clients have named, and that had a successful run here. The server of an agent may keep their history.
    ran_here: RecentSessions,
    /// For agents with a server of their own.
    client: Pool,
    /// Notified when a check or a run finds that an agent has become available or unavailable.
    pub(crate) availability_changed: Notify,
}

impl HostedAgents {
    /// Reads the agent files. A node without the service `agents` has no agents and no folder to watch.
    ///
    /// # Errors
    /// A file cannot be read or is invalid, or the URL of the session store is.
    pub fn load(
        settings: &Settings,
        deletions: Arc<Deletions>,
    ) -> Result<(Self, Option<Folder>), ConfigError> {
        let agents = Self {
            registry: ArcSwap::default(),
            memory: Arc::new(AgentMemory::new(settings, deletions)?),
            ran_here: RecentSessions::default(),
            client: Pool::new(PoolSettings::new(Reach::Anywhere)),
            availability_changed: Notify::new(),
        };
        let folder = match (&settings.agents_dir, &settings.origin) {
            (Some(dir), Origin::File(_)) => Some(Folder::open(dir)?),
            // No setting names this folder. It may belong to another program.
            (Some(dir), Origin::BuiltIn(_)) => Some(Folder::open_with_errors(dir).0),
            (None, _) => None,
        };
        let specs = folder.iter().flat_map(Folder::agents);
        agents.replace(agents.build_registry(settings, specs));
        Ok((agents, folder))
    }

    /// Builds the registry for these agent files, without using it yet. Agents whose file has not changed keep their state.
    pub fn build_registry<'a>(
        &self,
        settings: &Settings,
        specs: impl IntoIterator<Item = &'a Agent>,
    ) -> AgentRegistry {
        let current = self.registry.load();
        AgentRegistry::build(settings, specs, &current, &self.memory, &self.client)
    }

    /// The agents that runs get which begin now.
    pub fn registry(&self) -> Arc<AgentRegistry> {
        self.registry.load_full()
    }

    /// Uses another registry for all runs that begin from now on.
    pub fn replace(&self, registry: AgentRegistry) {
        self.registry.store(Arc::new(registry));
    }

    /// Runs an agent once. `request` is a [`RunRequest`](astromesh_core::api::RunRequest) as JSON; of its headers, the run uses the trace, the request id and
    /// the session's owner.
    ///
    /// # Errors
    /// Nothing was run: this node does not have the agent, or the agent's server cannot be reached. The caller may try
    /// another node. The error is the response for the client if no other node can run the agent.
    pub async fn run(
        &self,
        name: &Label,
        request: Request<Bytes>,
        context: &NodeContext,
        models: &Arc<Models>,
    ) -> Result<Response, Response> {
        let Some(agent) = self.agent(name) else {
            let detail = format!("this node has no agent {:?}", name.as_str());
            return Err(error_response(StatusCode::NOT_FOUND, detail));
        };
        let (mut head, body) = request.into_parts();
        let traces = context.traces.as_ref();
        let span_name = || format!("invoke_agent {name}");
        let mut span = Span::start(traces, SpanKind::Internal, &mut head.headers, span_name);
        span.set_text("gen_ai.operation.name", "invoke_agent");
        span.set_text("gen_ai.agent.name", name.as_str());
        let is_idempotent = agent.is_idempotent(head.headers.contains_key(IDEMPOTENCY_KEY));
        let is_compressed = head.headers.get(CONTENT_ENCODING).is_some_and(|coding| {
            matches!(coding.as_bytes(), b"gzip" | b"deflate" | b"br" | b"zstd")
        });
        let result = match prepare_run(name, is_idempotent, head, &body, context, models) {
            Ok(run) => {
                span.set_text("gen_ai.conversation.id", &run.session.public_id());
                let is_named = run.body.request.session_id.is_some();
                let session = is_named.then(|| run.session.clone());
                let result = agent.run(run, body).await;
                let is_success = result.as_ref().is_ok_and(|it| it.status().is_success());
                if let Some(session) = session.filter(|_| is_success) {
                    self.ran_here.insert(&session, context.node.id.clone());
                }
                result
            }
            Err(_) if is_compressed => Ok(error_response(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "the body is compressed: send it as plain JSON, without Content-Encoding"
                    .to_owned(),
            )),
            Err(reason) => Ok(error_response(StatusCode::BAD_REQUEST, reason)),
        };
        if result.is_err() {
            self.availability_changed.notify_one();
        }
        let (Ok(response) | Err(response)) = &result;
        span.set_status(response.status());
        result.map(|response| span.end_with(response))
    }

    /// Whether this node runs the session, has run it since its start, or has turns of it.
    pub(crate) fn has_history(&self, query: &HistoryQuery) -> bool {
        let session = &query.history_of;
        let has_turns = || self.memory.replicated.turns(session).ids().next().is_some();
        self.ran_here.get(session).is_some()
            || self.memory.is_in_use(session)
            || !query.without_copies && has_turns()
    }

    /// An agent of this node, available or not.
    pub(crate) fn agent(&self, name: &Label) -> Option<Arc<RegisteredAgent>> {
        self.registry.load().get(name).cloned()
    }

    /// Uses this password for the server with the history of sessions.
    pub fn set_store_password(&self, password: Option<&SecretString>) {
        self.memory.set_password(password);
    }

    /// The number and size of the sessions in the memory of this node, with the logs of runs. Expired ones are removed first.
    pub fn session_status(&self) -> SessionStatus {
        self.memory.status()
    }
}

fn prepare_run(
    agent: &Label,
    is_idempotent: bool,
    head: Parts,
    body: &[u8],
    context: &NodeContext,
    models: &Arc<Models>,
) -> Result<Run, String> {
    let headers = head.headers;
    let is_resumed = headers.contains_key(IS_RESUMED);
    let sent = is_resumed.then(|| run_request::sent_text(body)).flatten();
    let body = run_request::parse(body)?;
    let id = body.request.session_id.clone();
    // A gateway finds the node again by the id of a new session.
    let id = id.unwrap_or_else(|| session_id::mint(&context.node.id));
    Ok(Run {
        node_name: context.node.name.to_string(),
        session: SessionKey {
            agent: agent.clone(),
            stored_id: SessionOwner::of_run(&headers).session_key(&id),
            id,
        },
        models: Arc::clone(models),
        client: ClientName::of_request(&headers),
        trace_headers: TraceHeaders::of(&headers, context.traces.as_ref()),
        headers,
        body,
        sent,
        is_idempotent,
        has_local_client: head.extensions.get::<LocalClient>().is_some(),
    })
}
