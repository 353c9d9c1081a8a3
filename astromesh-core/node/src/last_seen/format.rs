//! The content of `last_seen.json`. Later releases must read it. Times are Unix seconds.

use astromesh_core::api::{AgentServer, Model, ModelServer, NodeServers};
use astromesh_core::config::settings::Settings;
use astromesh_mesh::DeadMember;
use astromesh_models::model;
use astromesh_router::LastList;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

const HOUR: u64 = 60 * 60;
const DAY: u64 = 24 * HOUR;

#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Stored {
    pub(super) mesh: MeshIdentity,
    pub(super) dead: Vec<DeadMember>,
    pub(super) members: Vec<StoredMember>,
    pub(super) providers: Vec<StoredProvider>,
}

/// The settings that say which mesh the members belong to.
#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct MeshIdentity {
    name: String,
    seeds: BTreeSet<String>,
}

#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct StoredMember {
    node_id: String,
    name: String,
    url: String,
    namesakes: usize,
    seen: u64,
    agents: Vec<String>,
    servers: Vec<StoredServer>,
}

#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct StoredServer {
    name: String,
    models: Vec<String>,
    /// Aliases, and the names on an earlier list of a server that was off.
    other_names: Vec<String>,
    prefixes: Vec<String>,
    /// Whether it had sent no list.
    incomplete: bool,
}

#[derive(PartialEq, Deserialize, Serialize)]
pub(super) struct StoredProvider {
    pub(super) base_url: String,
    pub(super) seen: u64,
    pub(super) models: Vec<String>,
}

/// Rounds a time down, so that a provider without changes causes one write a day.
pub(super) fn start_of_day(seconds: u64) -> u64 {
    seconds - seconds % DAY
}

/// Rounds a time up to the last second of its hour. If this node is killed, it has seen its members until then at the latest.
pub(super) fn end_of_hour(seconds: u64) -> u64 {
    seconds - seconds % HOUR + (HOUR - 1)
}

impl MeshIdentity {
    pub(super) fn new(settings: &Settings) -> Self {
        let Some(mesh) = &settings.mesh else {
            return Self::default();
        };
        Self {
            name: mesh.config.mesh.to_string(),
            seeds: mesh.configured_seeds().map(ToString::to_string).collect(),
        }
    }

    /// False if the operator has moved the node. A further seed is no move.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let have_seeds = !self.seeds.is_empty() && !other.seeds.is_empty();
        let has_other_seeds = have_seeds && self.seeds.is_disjoint(&other.seeds);
        self.name == other.name && !has_other_seeds
    }
}

impl StoredMember {
    pub(super) fn from_list(list: LastList) -> Self {
        Self {
            node_id: list.node_id,
            name: list.servers.node.clone(),
            url: list.url,
            namesakes: list.namesakes,
            seen: list.seen,
            agents: list
                .servers
                .agents
                .iter()
                .map(|agent| agent.name.clone())
                .collect(),
            servers: list
                .servers
                .models
                .iter()
                .map(StoredServer::from_server)
                .collect(),
        }
    }

    pub(super) fn to_list(&self) -> LastList {
        let agents = self.agents.iter().map(|name| AgentServer {
            name: name.clone(),
            ..AgentServer::default()
        });
        let servers = NodeServers {
            node_id: self.node_id.clone(),
            node: self.name.clone(),
            agents: agents.collect(),
            models: self.servers.iter().map(StoredServer::to_server).collect(),
            ..NodeServers::default()
        };
        let mut seen = self.seen;
        if seen == start_of_day(seen) {
            // Release 0.1.7 stores only the day.
            seen = seen.saturating_add(DAY - 1);
        }
        LastList {
            node_id: self.node_id.clone(),
            url: self.url.clone(),
            namesakes: self.namesakes,
            seen,
            servers: Arc::new(servers),
        }
    }
}

impl StoredServer {
    fn from_server(server: &ModelServer) -> Self {
        let mut other_names = server.last_models.clone();
        other_names.extend(
            server
                .models
                .iter()
                .flat_map(Model::aliases)
                .map(str::to_owned),
        );
        Self {
            name: server.name.clone(),
            models: server.models.iter().map(|model| model.id.clone()).collect(),
            other_names,
            prefixes: server.prefixes.clone(),
            incomplete: server.incomplete,
        }
    }

    fn to_server(&self) -> ModelServer {
        ModelServer {
            name: self.name.clone(),
            models: self
                .models
                .iter()
                .map(|id| model(id, None, "", None))
                .collect(),
            last_models: self.other_names.clone(),
            prefixes: self.prefixes.clone(),
            incomplete: self.incomplete,
            only_listed: true,
            ..ModelServer::default()
        }
    }
}
