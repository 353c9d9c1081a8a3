//! The agents of this node at one moment. A changed agent file leads to a new registry; runs go on with the agent that they
//! began with.

use crate::hosting::echo;
use crate::hosting::recent_messages::RecentMessages;
use crate::hosting::run_record;
use crate::http_agent::HttpAgent;
use crate::http_agent::server::Server;
use crate::model_agent::ModelAgent;
use crate::run::Run;
use crate::sessions::memory::AgentMemory;
use crate::tools::ConfiguredTools;
use astromesh_core::api::{
    AgentServer, QueuedRequests, ReplicaReport, ReplicaState, ServiceKind, Withheld,
};
use astromesh_core::config::agent::{Agent, AgentKind, Llm};
use astromesh_core::config::settings::{Environment, Service, Settings};
use astromesh_core::http::Pool;
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::text::excerpt;
use astromesh_telemetry::replica_log::ReplicaLog;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Bytes;
use maia::selector::ConcurrencyLimit;
use maia::tokio::SystemClock;
use maia::{Label, Url};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The name of the built-in agent.
const ECHO: &str = "echo";

/// The agents of this node.
#[derive(Debug, Default)]
pub struct AgentRegistry {
    agents: BTreeMap<Label, Arc<RegisteredAgent>>,
    /// Agents that the node's settings do not allow.
    rejected: Vec<Withheld>,
}

#[derive(Debug)]
pub(crate) struct RegisteredAgent {
    /// The agent's file; `None` for the built-in agent.
    spec: Option<Agent>,
    runner: Runner,
    /// Its own limit, if its file has one.
    pub(crate) limit: Option<Arc<ConcurrencyLimit>>,
    /// How many of its runs this node does at once, by that limit and the one for all agents.
    pub(crate) slots: usize,
    /// Each run holds a clone.
    runs: Arc<()>,
    /// How its runs have ended. A changed file does not show that it works again, so the log stays.
    log: Arc<ReplicaLog>,
    recent_messages: RecentMessages,
}

/// How an agent runs, by its kind.
#[derive(Debug)]
enum Runner {
    Echo,
    Http(Box<HttpAgent>),
    Llm(Arc<ModelAgent>),
}

impl AgentRegistry {
    pub(crate) fn build<'a>(
        settings: &Settings,
        specs: impl IntoIterator<Item = &'a Agent>,
        current: &Self,
        memory: &Arc<AgentMemory>,
        client: &Pool,
    ) -> Self {
        let mut registry = Self::default();
        let has_echo = settings.services.contains(&Service::Agents) && settings.defaults.echo;
        let echo = has_echo.then(|| (Label::new(ECHO).expect("it is a valid name"), None));
        let specs = specs
            .into_iter()
            .map(|spec| (spec.name.clone(), Some(spec)));
        for (name, spec) in echo.into_iter().chain(specs) {
            let present = current.get(&name);
            let unchanged = present.filter(|agent| agent.is_current(spec, &settings.environment));
            let agent = match unchanged {
                Some(agent) => Ok(Arc::clone(agent)),
                None => Runner::new(spec, settings, memory, client).map(|runner| {
                    let (limits, parallel) =
                        (&settings.limits, spec.and_then(|spec| spec.parallel));
                    let limit = |slots| {
                        // The runs of the earlier file keep their slots, and their places in the queue.
                        let earlier = present.and_then(|agent| agent.limit.clone());
                        let limit = earlier.unwrap_or_else(|| {
                            let clock = SystemClock::start();
                            ConcurrencyLimit::new(slots, limits.queued_requests, clock)
                        });
                        limit.set_slots(slots);
                        limit
                    };
                    Arc::new(RegisteredAgent {
                        limit: parallel.map(limit),
                        slots: limits
                            .concurrent_requests
                            .min(parallel.unwrap_or(usize::MAX)),
                        spec: spec.cloned(),
                        runner,
                        runs: Arc::default(),
                        log: present.map_or_else(Arc::default, |it| Arc::clone(&it.log)),
                        recent_messages: present
                            .map(|it| it.recent_messages.clone())
                            .unwrap_or_default(),
                    })
                }),
            };
            match agent {
                Ok(agent) => drop(registry.agents.insert(name, agent)),
                Err(reason) => registry.rejected.push(Withheld {
                    name: name.to_string(),
                    reason,
                }),
            }
        }
        registry
    }

    pub(crate) fn get(&self, name: &Label) -> Option<&Arc<RegisteredAgent>> {
        self.agents.get(name)
    }

    /// Whether all agents are those of `other`.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let pairs = self.agents.values().zip(other.agents.values());
        self.agents.len() == other.agents.len()
            && self.rejected == other.rejected
            && pairs.into_iter().all(|(one, two)| Arc::ptr_eq(one, two))
    }

    /// The names of the available agents, in alphabetical order.
    pub fn names(&self) -> Vec<Label> {
        let available = self
            .agents
            .iter()
            .filter(|(_, agent)| agent.error().is_none());
        available.map(|(name, _)| name.clone()).collect()
    }

    /// The agents that cannot run now, each with the reason.
    pub fn unavailable(&self) -> Vec<Withheld> {
        let failed = self.servers().into_iter().filter_map(|server| {
            let (name, reason) = (server.name, server.trouble?);
            Some(Withheld { name, reason })
        });
        self.rejected.iter().cloned().chain(failed).collect()
    }

    /// The agents that the settings do not allow.
    pub fn rejected(&self) -> &[Withheld] {
        &self.rejected
    }

    /// The keys in the files of the agents that have no effect.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let specs = self.agents.values().filter_map(|agent| agent.spec.as_ref());
        specs.flat_map(warnings)
    }

    /// All agents that the settings allow, available or not.
    pub fn servers(&self) -> Vec<AgentServer> {
        let agents = self.agents.iter();
        agents.map(|(name, agent)| agent.server(name)).collect()
    }

    /// How many runs wait for the limit of their agent.
    pub(crate) fn queued(&self) -> usize {
        let limits = self.agents.values().flat_map(|agent| &agent.limit);
        limits.map(|limit| limit.queued()).sum()
    }

    /// The same for each agent for which runs wait.
    pub fn queues(&self) -> impl Iterator<Item = QueuedRequests> {
        self.agents.iter().filter_map(|(name, agent)| {
            let count = agent.limit.as_ref()?.queued() as u32;
            (count > 0).then(|| QueuedRequests {
                kind: ServiceKind::Agent,
                name: name.to_string(),
                count,
            })
        })
    }

    /// The agents that have a server of their own.
    pub(crate) fn http_servers(&self) -> impl Iterator<Item = (&Label, &Server)> {
        let agents = self.agents.iter();
        agents.filter_map(|(name, agent)| Some((name, agent.http_server()?)))
    }

    /// The tools of each agent that a model runs.
    pub(crate) fn tools(&self) -> Vec<&ConfiguredTools> {
        self.agents
            .values()
            .filter_map(|agent| agent.tools())
            .collect()
    }

    /// Whether any agent has a run at this host and port.
    pub(crate) fn has_runs_at(&self, address: &Url) -> bool {
        let running = self.agents.values().filter(|agent| agent.active_runs() > 0);
        let mut servers = running.filter_map(|agent| agent.http_server());
        servers.any(|server| server.address == *address)
    }
}

impl RegisteredAgent {
    /// Runs the agent once. An error says that nothing was run.
    pub(crate) async fn run(&self, run: Run, body: Bytes) -> Result<Response, Response> {
        let active_run = Arc::clone(&self.runs);
        let counted = self.log.begin();
        let result = match &self.runner {
            Runner::Llm(agent) => Ok(Arc::clone(agent).run(run).await),
            _ if !run.body.parts.is_empty() => {
                let name = run.session.agent.as_str();
                let detail = format!(
                    "agent {name:?} cannot take pictures, sounds or files, because it is not run by a model: send only text"
                );
                Ok(error_response(StatusCode::BAD_REQUEST, detail))
            }
            Runner::Echo => Ok(echo::run(run).await),
            Runner::Http(agent) => {
                (self.recent_messages)
                    .send_once(&run, || agent.run(&run, body))
                    .await
            }
        };
        let response = run_record::record(counted, result)?;
        // The run lasts until the body is dropped.
        Ok(response.map(|body| {
            let body = body.map_err(move |error| {
                let _ = &active_run;
                error
            });
            body.boxed_unsync()
        }))
    }

    /// Whether its file allows the repetition of a request, with or without an `Idempotency-Key`.
    pub(crate) fn is_idempotent(&self, has_key: bool) -> bool {
        match &self.spec {
            Some(spec) => spec.idempotent || (has_key && spec.idempotency_key),
            None => true,
        }
    }

    /// Whether the agent is the one in this file, with the present secrets.
    fn is_current(&self, spec: Option<&Agent>, environment: &Environment) -> bool {
        let has_current_secrets = match &self.runner {
            Runner::Llm(agent) => agent.has_current_secrets(environment),
            Runner::Echo | Runner::Http(_) => true,
        };
        self.spec.as_ref() == spec && has_current_secrets
    }

    fn active_runs(&self) -> u32 {
        Arc::strong_count(&self.runs) as u32 - 1
    }

    /// What this node and others know of the agent.
    pub(crate) fn server(&self, name: &Label) -> AgentServer {
        let spec = self.spec.as_ref();
        let description = match spec {
            Some(spec) => spec.description.clone(),
            None => Some("Repeats the question, to try out a node.".to_owned()),
        };
        let failing_tool_servers = self.failing_tool_servers();
        let tool_servers = self.tools().map_or(0, |tools| tools.lists().count());
        AgentServer {
            name: name.to_string(),
            description,
            idempotent: self.is_idempotent(false),
            idempotency_key: spec.is_some_and(|spec| spec.idempotency_key),
            resumes: matches!(&self.runner, Runner::Llm(agent) if agent.resumes()),
            session_wait_ms: self
                .session_wait()
                .map(|wait| wait.as_millis().try_into().unwrap_or(u64::MAX)),
            trouble: self.error(),
            parallel: Some(self.slots),
            recent_requests: Vec::new(),
            active_requests: self.active_runs(),
            health: self.health(),
            failing_tool_servers,
            has_other_tool_server: failing_tool_servers
                .is_some_and(|failing| failing < tool_servers),
            has_tool_sessions: self.tools().is_some_and(ConfiguredTools::may_have_sessions),
        }
    }

    /// How long a run waits for the earlier ones of its session. `None` if runs do not wait for each other.
    pub(crate) fn session_wait(&self) -> Option<Duration> {
        match &self.runner {
            Runner::Llm(agent) => Some(agent.timeout()),
            Runner::Echo | Runner::Http(_) => None,
        }
    }

    /// How many of its MCP servers do not list their tools. `None` if all do.
    pub(crate) fn failing_tool_servers(&self) -> Option<usize> {
        let count = self
            .tools()?
            .lists()
            .filter(|list| list.is_failing())
            .count();
        (count > 0).then_some(count)
    }

    /// How its runs have ended. Without its tools it is at best degraded, although runs succeed.
    fn health(&self) -> Option<ReplicaReport> {
        let mut health = self.log.report();
        for list in self.tools().into_iter().flat_map(ConfiguredTools::lists) {
            let Some(error) = list.last_error() else {
                continue;
            };
            let report = health.get_or_insert_default();
            let reason = format!("it cannot reach its tools: {}", excerpt(&error));
            if list.is_failing() && report.state != ReplicaState::Failing {
                report.state = ReplicaState::Degraded;
                report.reason = Some(reason);
            } else {
                // Other nodes report a recovery only if the reason stays.
                report.reason.get_or_insert(reason);
            }
        }
        health
    }

    fn tools(&self) -> Option<&ConfiguredTools> {
        match &self.runner {
            Runner::Llm(agent) => Some(&agent.tools),
            Runner::Echo | Runner::Http(_) => None,
        }
    }

    /// Why the agent is unavailable, if it is.
    pub(crate) fn error(&self) -> Option<String> {
        self.http_server()?.error()
    }

    fn http_server(&self) -> Option<&Server> {
        match &self.runner {
            Runner::Http(agent) => Some(&agent.server),
            Runner::Echo | Runner::Llm(_) => None,
        }
    }
}

impl Runner {
    fn new(
        spec: Option<&Agent>,
        settings: &Settings,
        memory: &Arc<AgentMemory>,
        client: &Pool,
    ) -> Result<Self, String> {
        let Some(spec) = spec else {
            return Ok(Self::Echo);
        };
        warnings(spec).for_each(|warning| log::warn!("{warning}"));
        match &spec.kind {
            AgentKind::Http {
                url,
                health,
                timeout,
            } => {
                let server = Server::new(url, health.clone(), client.clone())?;
                let timeout = timeout.or(settings.defaults.orchestration.timeout);
                Ok(Self::Http(Box::new(HttpAgent::new(server, timeout))))
            }
            AgentKind::Llm(llm) => {
                if !llm.tools.is_empty() && !settings.services.contains(&Service::Tools) {
                    return Err(
                        "the agent has tools, and the service tools is off on this node".to_owned(),
                    );
                }
                let agent = ModelAgent::new(spec, Llm::clone(llm), settings, memory)?;
                Ok(Self::Llm(Arc::new(agent)))
            }
        }
    }
}

fn warnings(agent: &Agent) -> impl Iterator<Item = String> {
    let warnings = agent.warnings.iter();
    warnings.map(|warning| format!("agent {}: {warning}", agent.name))
}
