//! `GET /v1/agents` and `GET /v1/agents/{name}`: the agents, and the nodes that host them. Also the agents for MCP clients.

use crate::Agents;
use crate::tools::tool_names;
use astromesh_core::api::{
    AgentList, AgentServer, AgentStatus, Carrier, HOPS_HEADER, MemberState, UnavailableAgent,
};
use astromesh_core::http::response::{Response, error_response, json};
use astromesh_router::{FormerMembers, Need};
use hyper::{HeaderMap, StatusCode};
use maia::view::Status;
use maia::wire::NODE_ID_HEADER;
use maia::{Label, Url};
use percent_encoding::percent_decode_str;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time for the lists of other nodes.
const LIST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Agents by name.
type ByName = BTreeMap<String, AgentStatus>;

/// Returns the agent in a part of a path, if it is a valid name.
pub fn agent_name(part: &str) -> Option<Label> {
    let decoded = percent_decode_str(part).decode_utf8().ok()?;
    Label::new(&decoded).ok()
}

impl Agents {
    /// The response to `GET /v1/agents/{name}`.
    pub async fn answer_one(&self, name: &str, headers: &HeaderMap) -> Response {
        let Some(label) = agent_name(name) else {
            return self.not_found(name);
        };
        if !headers.contains_key(NODE_ID_HEADER) {
            self.search(name).await;
        }
        let mut agents = self.list(headers).await.agents.into_iter();
        if let Some(agent) = agents.find(|agent| agent.name == label.as_str()) {
            return json(StatusCode::OK, &agent);
        }
        let reasons = self.unavailable_nodes(&label);
        match reasons.is_empty() {
            true => self.not_found(name),
            false => {
                let detail = format!(
                    "agent {name:?} is not available now ({})",
                    reasons.join("; ")
                );
                error_response(StatusCode::SERVICE_UNAVAILABLE, detail)
            }
        }
    }

    /// Waits while this node may not know all members, until it or a member has the agent or the MCP tool `name`.
    pub async fn search(&self, name: &str) {
        let is_found = || async {
            let names = self.names();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            names.contains(&name) || tool_names::find(&names, name).is_some()
        };
        self.context.search(is_found).await;
    }

    /// The other nodes that have the agent, or had it, and why each cannot run it now.
    pub(crate) fn unavailable_nodes(&self, agent: &Label) -> Vec<String> {
        self.router
            .absences
            .unavailable_nodes(FormerMembers::Expected, |member, list| {
                // A node does not advertise what it cannot run.
                if member.is_some_and(|member| member.agents().contains(agent)) {
                    return Some(None);
                }
                let mut servers = list.agents.iter();
                let server = servers.find(|server| server.name == agent.as_str())?;
                let trouble = server.trouble.clone();
                Some(trouble.or_else(|| Some("not available now".to_owned())))
            })
    }

    /// The agents of all nodes, or of this one if another node asks with these headers.
    pub async fn list(&self, headers: &HeaderMap) -> AgentList {
        let is_own = match self.context.mesh {
            // A member knows the others itself.
            _ if headers.contains_key(NODE_ID_HEADER) => true,
            Some(_) => false,
            // Two static peers of each other would ask each other in a circle.
            None => headers.contains_key(HOPS_HEADER),
        };
        let mut agents = match is_own {
            true => self.own(),
            false => self.known(Need::Load).await,
        };
        for agent in agents.values_mut() {
            agent.nodes.sort_by(|one, other| one.name.cmp(&other.name));
        }
        AgentList {
            agents: agents.into_values().collect(),
            withheld: self.hosted.registry().unavailable(),
            rejected_files: self.rejected_files(),
            unavailable: match is_own {
                true => Vec::new(),
                false => self.unavailable_elsewhere(),
            },
        }
    }

    /// The agents that a node can run now, with their descriptions.
    pub(crate) async fn available(&self) -> Vec<AgentStatus> {
        let agents = self.known(Need::Routing).await.into_values();
        agents.filter(can_run).collect()
    }

    /// The agent that a tool for MCP clients stands for.
    pub(crate) async fn of_tool(&self, tool: &str) -> Option<Label> {
        // Only this character replaces others in the name of a tool.
        if tool.contains('_') {
            self.search(tool).await;
            let mut agents = self.known(Need::Routing).await;
            if !agents.contains_key(tool) {
                agents.retain(|_, agent| can_run(agent));
                let names: Vec<&str> = agents.keys().map(String::as_str).collect();
                let agent = tool_names::find(&names, tool).map(|index| names[index]);
                return Label::new(agent.unwrap_or(tool)).ok();
            }
        }
        Label::new(tool).ok()
    }

    /// The names of all agents that are known.
    pub fn names(&self) -> BTreeSet<String> {
        self.by_name().into_keys().collect()
    }

    /// The agents of this node and all others, after a look at the lists of these.
    async fn known(&self, need: Need) -> ByName {
        let router = &self.router;
        let need = match self.context.mesh {
            Some(_) => need,
            None => Need::Missing,
        };
        router.queries.request_servers(need);
        router.inventory.wait(LIST_TIMEOUT).await;
        self.by_name()
    }

    /// The agents of all members, dead ones included. Without a mesh, those of this node and of the static peers that answered.
    fn by_name(&self) -> ByName {
        let router = &self.router;
        let others = router.inventory.others();
        let Some(mesh) = &self.context.mesh else {
            let mut agents = self.own();
            for (id, node, _) in others.lists() {
                if let Some((name, url)) = router.network.peer(id) {
                    add_all(&mut agents, &node.agents, &name, &url);
                }
            }
            return agents;
        };
        let (mut agents, own) = (ByName::new(), self.hosted.registry().servers());
        for member in &mesh.view().members {
            if member.status == Status::Left || !(member.confirmed || member.is_local) {
                continue;
            }
            let servers = match member.is_local {
                true => own.as_slice(),
                false => others.get(member.id()).map_or(&[][..], |node| &node.agents),
            };
            for agent in member.agents() {
                let server = servers.iter().find(|server| server.name == agent.as_str());
                let node = Carrier {
                    node_id: member.id().to_string(),
                    name: member.name().to_string(),
                    url: member.url().to_string(),
                    status: member.status.into(),
                    active_requests: server.map(|server| server.active_requests),
                };
                add(&mut agents, agent.as_str(), server, node);
            }
        }
        agents
    }

    /// The agents of this node.
    fn own(&self) -> ByName {
        let (context, mut agents) = (&self.context, ByName::new());
        let name = context.node.name.as_str();
        add_all(
            &mut agents,
            &self.hosted.registry().servers(),
            name,
            &context.url(),
        );
        agents
    }

    /// The agents that other members have but cannot run now.
    fn unavailable_elsewhere(&self) -> Vec<UnavailableAgent> {
        let Some(mesh) = &self.context.mesh else {
            return Vec::new();
        };
        let (view, mut unavailable) = (mesh.view(), Vec::new());
        for (id, node, _) in self.router.inventory.others().lists() {
            let Some(member) = view.member(id) else {
                continue;
            };
            for agent in &node.agents {
                unavailable.extend(agent.trouble.clone().map(|reason| UnavailableAgent {
                    name: agent.name.clone(),
                    node: member.name().to_string(),
                    reason,
                }));
            }
        }
        unavailable.sort_by(|one, other| (&one.name, &one.node).cmp(&(&other.name, &other.node)));
        unavailable
    }
}

/// Whether a node can run the agent now.
fn can_run(agent: &AgentStatus) -> bool {
    agent
        .nodes
        .iter()
        .any(|node| node.status != MemberState::Dead)
}

/// Adds what a node without a mesh can run.
fn add_all(agents: &mut ByName, servers: &[AgentServer], name: &str, url: &Url) {
    for server in servers.iter().filter(|server| server.trouble.is_none()) {
        let node = Carrier {
            node_id: String::new(),
            name: name.to_owned(),
            url: url.to_string(),
            status: MemberState::Alive,
            active_requests: Some(server.active_requests),
        };
        add(agents, &server.name, Some(server), node);
    }
}

/// Adds an agent at a node. `server` is what that node says about it.
fn add(agents: &mut ByName, name: &str, server: Option<&AgentServer>, node: Carrier) {
    let agent = agents.entry(name.to_owned());
    let agent = agent.or_insert_with(|| AgentStatus {
        name: name.to_owned(),
        description: None,
        idempotent: server.is_some(),
        idempotency_key: server.is_some(),
        nodes: Vec::new(),
    });
    if let Some(server) = server {
        agent.idempotent &= server.idempotent;
        agent.idempotency_key &= server.idempotency_key;
        let description = agent.description.take();
        agent.description = description.or_else(|| server.description.clone());
    }
    agent.nodes.push(node);
}
