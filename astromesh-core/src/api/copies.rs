//! Calls that change which models the machines have. They are those of Ollama, whose programs can send them; further fields are for
//! several machines.

use super::NodeServers;
use super::model_name::{is_same_model, short_name};
use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// `POST /api/pull`. The fields after `stream` are unknown to Ollama.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PullRequest {
    /// The model.
    pub model: String,
    /// The same, as older programs send it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// With `false`, only the end is answered. By default, each step has a line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<bool>,
    /// How many machines are to have the model; 1 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<usize>,
    /// The names of the machines that are to have it, chosen by a person. Their owners need not have set a limit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<String>,
    /// Between nodes: the ids of the nodes whose servers have the model.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<String>,
    /// Between nodes: the longest model in bytes that the other machines can take that are to have it, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fits_others: Option<u64>,
}

/// A line of the answer to [`PullRequest`]. The last one has the status `success`, or an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PullProgress {
    /// What happens.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub status: String,
    /// The layer that is transferred.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Its length in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// How much of it has arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<u64>,
    /// Why the model does not come.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// With an error: the machines that would take the model if a person chose them, because their owners have set no limit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undecided: Vec<String>,
}

impl PullProgress {
    /// A line with this status.
    pub fn status(status: impl Into<String>) -> Self {
        Self {
            status: status.into(),
            ..Self::default()
        }
    }
}

impl NodeServers {
    /// The size of a model on this node in bytes, 0 if that is unknown. `None` if the node lacks the model.
    pub fn model_size(&self, name: &str) -> Option<u64> {
        let models = self.models.iter().flat_map(|server| &server.models);
        let sizes = models.filter(|model| is_same_model(&model.id, name));
        sizes.map(|model| model.size.unwrap_or_default()).max()
    }
}

/// The machines that have each model of an Ollama server. Empty unless at least two machines have a server whose models the mesh can
/// change: with one, nobody can do anything about it.
pub fn model_copies<'a>(
    nodes: impl Iterator<Item = &'a NodeServers> + Clone,
) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let managed = nodes.clone().filter(|node| node.storage.is_some());
    if managed.count() < 2 {
        return BTreeMap::new();
    }
    /// The first name, the machines, and whether one of these can give it to others.
    type Copies<'a> = (&'a str, BTreeSet<&'a str>, bool);
    let mut models: BTreeMap<String, Copies<'_>> = BTreeMap::new();
    for node in nodes {
        for server in &node.models {
            let is_managed = node.storage.is_some() && server.version.is_some();
            for model in &server.models {
                let copies = models
                    .entry(short_name(&model.id))
                    .or_insert_with(|| (&model.id, BTreeSet::new(), false));
                copies.1.insert(&node.node);
                copies.2 |= is_managed;
            }
        }
    }
    let models = models
        .into_values()
        .filter(|(_, _, is_managed)| *is_managed);
    models.map(|(model, nodes, _)| (model, nodes)).collect()
}

/// The models that only one machine has, by the names of the machines.
pub fn single_copies<'a>(
    nodes: impl Iterator<Item = &'a NodeServers> + Clone,
) -> BTreeMap<String, Vec<String>> {
    let mut single: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (model, nodes) in model_copies(nodes) {
        if let (1, Some(node)) = (nodes.len(), nodes.first()) {
            let models = single.entry((*node).to_owned()).or_default();
            models.push(model.to_owned());
        }
    }
    single
}

/// A number of bytes for people: `5.2 GB`.
pub fn size(bytes: u64) -> impl fmt::Display {
    ByteSize::b(bytes).display().si()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ModelStorage;

    #[test]
    fn sizes_are_as_ollama_shows_them() {
        let sizes = [0, 98_000_000, 5_200_000_000].map(|bytes| size(bytes).to_string());
        assert_eq!(sizes, ["0 B", "98.0 MB", "5.2 GB"]);
    }
    #[test]
    fn a_model_counts_as_single_only_if_another_machine_could_have_it() {
        let model = |id: &str| {
            let model = serde_json::json!({
                "id": id, "object": "model", "type": "model", "created": 0, "created_at": "", "owned_by": "",
                "display_name": id,
            });
            serde_json::from_value(model).expect("a model")
        };
        let node = |name: &str, version: Option<&str>, models: &[&str]| NodeServers {
            node: name.to_owned(),
            models: vec![crate::api::ModelServer {
                version: version.map(str::to_owned),
                models: models.iter().map(|id| model(id)).collect(),
                ..crate::api::ModelServer::default()
            }],
            storage: version.map(|_| ModelStorage::default()),
            ..NodeServers::default()
        };
        let desk = node("desk", Some("0.32"), &["fox:latest", "bear:7b", "owl"]);
        let laptop = node("laptop", Some("0.32"), &["Fox"]);
        let gpu = node("gpu", None, &["owl", "whale"]);
        assert!(single_copies([&desk, &gpu].into_iter()).is_empty());
        let single = single_copies([&desk, &laptop, &gpu].into_iter());
        assert_eq!(
            single,
            [("desk".to_owned(), vec!["bear:7b".to_owned()])].into()
        );
    }
}
