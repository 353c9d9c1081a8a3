//! Warm copies: if the machine is gone that had a model in memory, another one loads it before somebody asks.
//!
//! All nodes remember which models were in memory, because the leader may be the one that is gone. Only the present leader acts.

use crate::Copies;
use crate::progress::Refusal;
use astromesh_core::api::ModelServer;
use hyper::{Method, StatusCode};
use maia::NodeId;
use maia::view::{Member, Status};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(1);

/// How long a new leader can still act on a machine that is gone.
const REMEMBERED: Duration = Duration::from_secs(120);

/// The models of an Ollama server, as far as they matter here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ServerMemory {
    models: BTreeSet<String>,
    /// Those in memory, if that is known.
    loaded: BTreeSet<String>,
    is_known: bool,
}

/// Which models each node has had in memory.
#[derive(Debug, Default)]
struct LoadedModels(BTreeMap<NodeId, LastMemory>);

/// What a node had in memory when it was last there.
#[derive(Debug)]
struct LastMemory {
    seen: Instant,
    loaded: BTreeSet<String>,
    /// Those that another node was told to load since.
    replaced: BTreeSet<String>,
}

impl Copies {
    /// Has another machine load what a machine had in memory that is gone. Runs until it is dropped.
    pub async fn keep_warm(self: Arc<Self>) {
        let Some(mesh) = self.context.mesh.clone() else {
            return;
        };
        let mut remembered = LoadedModels::default();
        loop {
            self.context.node.ticker.tick(INTERVAL).await;
            let view = mesh.view();
            let others = self.router.inventory.others();
            let mut present = BTreeMap::new();
            for member in &view.members {
                let memory = match member.is_local {
                    true => ServerMemory::of(&self.models.providers_here().servers()),
                    false => others
                        .get(member.id())
                        .map(|list| ServerMemory::of(&list.models))
                        .unwrap_or_default(),
                };
                // The last list of a dead node may be newer than the last look at it.
                remembered.remember(member.id(), &memory, Instant::now());
                if is_present(member) {
                    present.insert(member.id().clone(), memory);
                }
            }
            let missing = remembered.missing(&present, Instant::now());
            if !mesh.leads_daemons() {
                continue;
            }
            for (model, node) in missing {
                remembered.replaced(&model);
                let copies = Arc::clone(&self);
                tokio::spawn(async move { copies.load(&node, &model).await });
            }
        }
    }

    /// Has the server of a member load a model. It keeps the model as long as after a question.
    async fn load(&self, node: &NodeId, model: &str) {
        log::info!("the machine is gone that had {model} in memory: {node} loads it");
        let body = json!({"model": model, "stream": false});
        let mut loaded = self.send(node, Method::POST, "/api/generate", &body).await;
        if let Err(Refusal {
            status: StatusCode::BAD_REQUEST,
            ..
        }) = loaded
        {
            // A model for vectors has no words. Without a text, it is only loaded. (ollama/ollama, `server/routes.go`, `EmbedHandler`)
            let body = json!({"model": model, "input": ""});
            loaded = self.send(node, Method::POST, "/api/embed", &body).await;
        }
        if let Err(refusal) = loaded {
            log::warn!("{model} is not loaded: {}", refusal.reason);
        }
    }
}

/// Whether a member can load a model now. A drained member stops soon, or its user needs the memory.
fn is_present(member: &Member) -> bool {
    let is_alive = member.confirmed && member.status == Status::Alive && !member.is_unreachable;
    (member.is_local || is_alive) && !member.is_draining()
}

impl ServerMemory {
    fn of(servers: &[ModelServer]) -> Self {
        let mut memory = Self::default();
        // Only Ollama has a version. It says at once which models it must load, and later which ones are in memory.
        for server in servers.iter().filter(|server| server.version.is_some()) {
            memory.is_known |= !server.unloaded.is_empty() || !server.loaded.is_empty();
            for model in &server.models {
                if !server.unloaded.contains(&model.id) {
                    memory.loaded.insert(model.id.clone());
                }
                memory.models.insert(model.id.clone());
            }
        }
        memory
    }

    /// Whether the server can load a model without unloading another one.
    fn is_free(&self) -> bool {
        self.is_known && self.loaded.is_empty()
    }
}

impl LoadedModels {
    /// Stores what a member had in memory by its last list.
    fn remember(&mut self, node: &NodeId, memory: &ServerMemory, now: Instant) {
        if !memory.is_known {
            return;
        }
        let last = self.0.entry(node.clone()).or_insert_with(|| LastMemory {
            seen: now,
            loaded: BTreeSet::new(),
            replaced: BTreeSet::new(),
        });
        last.loaded.clone_from(&memory.loaded);
    }

    /// Returns the models that only nodes had in memory that are gone now, each with the node that can load it.
    fn missing(
        &mut self,
        present: &BTreeMap<NodeId, ServerMemory>,
        now: Instant,
    ) -> Vec<(String, NodeId)> {
        for (_, last) in self
            .0
            .iter_mut()
            .filter(|(node, _)| present.contains_key(*node))
        {
            last.seen = now;
            last.replaced.clear();
        }
        self.0
            .retain(|_, last| now.duration_since(last.seen) < REMEMBERED);
        let gone = self
            .0
            .iter()
            .filter(|(node, _)| !present.contains_key(*node));
        let models: BTreeSet<&String> = gone
            .flat_map(|(_, last)| last.loaded.difference(&last.replaced))
            .collect();
        let mut chosen = BTreeSet::new();
        let missing = models.into_iter().filter_map(|model| {
            if present.values().any(|memory| memory.loaded.contains(model)) {
                return None;
            }
            // A server with another model in memory could unload that one.
            let mut able = present.iter().filter(|(node, memory)| {
                memory.is_free() && memory.models.contains(model) && !chosen.contains(*node)
            });
            let (node, _) = able.next()?;
            chosen.insert(node);
            Some((model.clone(), node.clone()))
        });
        missing.collect()
    }

    /// Another node loads the model.
    fn replaced(&mut self, model: &str) {
        for last in self.0.values_mut() {
            last.replaced.insert(model.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LoadedModels {
        fn look(
            &mut self,
            present: &BTreeMap<NodeId, ServerMemory>,
            now: Instant,
        ) -> Vec<(String, NodeId)> {
            for (node, memory) in present {
                self.remember(node, memory, now);
            }
            self.missing(present, now)
        }
    }

    fn nodes(nodes: &[(&str, &[&str], &[&str])]) -> BTreeMap<NodeId, ServerMemory> {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let nodes = nodes.iter().map(|(node, models, loaded)| {
            let memory = ServerMemory {
                models: names(models),
                loaded: names(loaded),
                is_known: true,
            };
            (node.parse().expect("a plain id"), memory)
        });
        nodes.collect()
    }

    #[test]
    fn a_model_is_loaded_again_only_where_it_replaces_no_other() {
        let all = ["fox", "bear"];
        for (present, expected) in [
            (nodes(&[("b", &all, &[])]), Some("b")),
            (nodes(&[("b", &all, &["bear"])]), None),
            (
                nodes(&[("b", &all, &["bear"]), ("c", &all, &[])]),
                Some("c"),
            ),
            (nodes(&[("b", &all, &[]), ("c", &all, &["fox"])]), None),
            (nodes(&[("b", &["bear"], &[])]), None),
            (nodes(&[("a", &all, &[]), ("b", &all, &[])]), None),
        ] {
            let (mut remembered, now) = (LoadedModels::default(), Instant::now());
            let before = nodes(&[("a", &all, &["fox"]), ("b", &all, &[])]);
            let later = now + Duration::from_secs(5);
            assert_eq!(remembered.look(&before, now), []);
            let missing = remembered.look(&present, later);
            let missing: Vec<_> = missing.iter().map(|(_, node)| node.as_str()).collect();
            assert_eq!(missing, Vec::from_iter(expected), "{present:?}");
            remembered.replaced("fox");
            assert_eq!(remembered.look(&present, later), []);
        }
    }

    #[test]
    fn a_machine_that_is_gone_for_long_is_forgotten() {
        let (mut remembered, now) = (LoadedModels::default(), Instant::now());
        remembered.look(&nodes(&[("a", &["fox"], &["fox"])]), now);
        let later = nodes(&[("b", &["fox"], &[])]);
        assert_eq!(remembered.look(&later, now + REMEMBERED), []);
    }
}
