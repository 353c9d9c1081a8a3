//! The models that Ollama servers load with different context windows.

use super::Check;
use astromesh_core::api::ServerList;
use astromesh_core::report::health::text::some_of;
use std::collections::BTreeMap;

/// Names these models with their windows. Nodes route around a small window, so this is advice and no problem. `None` if there are none.
pub(super) fn unequal(servers: &ServerList) -> Option<Check> {
    let mut models: BTreeMap<&str, BTreeMap<u64, Vec<String>>> = BTreeMap::new();
    for node in &servers.nodes {
        for server in &node.models {
            for (model, window) in &server.default_windows {
                let places = models.entry(model).or_default().entry(*window).or_default();
                places.push(format!("{}/{}", node.node, server.name));
            }
        }
    }
    models.retain(|_, windows| windows.len() > 1);
    if models.is_empty() {
        return None;
    }
    let mut result = String::new();
    for (model, windows) in models {
        let windows = windows.iter();
        let windows: Vec<_> = windows
            .map(|(window, places)| format!("{window} tokens on {}", some_of(places)))
            .collect();
        result += &format!(
            "{model} was loaded with a context window of {}. ",
            windows.join(", and of ")
        );
    }
    result += "Long chats prefer the larger window, because Ollama drops the messages that do not fit: set OLLAMA_CONTEXT_LENGTH to the same \
               number on each machine. These numbers change with the next chats";
    Some(Check {
        name: "context",
        result,
        problems: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::api::{ModelServer, NodeServers};

    fn advice(windows: &[(&str, &str, u64)]) -> Option<String> {
        let node = |(node, model, window): &(&str, &str, u64)| NodeServers {
            node: (*node).to_owned(),
            models: vec![ModelServer {
                name: "ollama".to_owned(),
                default_windows: [((*model).to_owned(), *window)].into(),
                ..ModelServer::default()
            }],
            ..NodeServers::default()
        };
        let servers = ServerList {
            nodes: windows.iter().map(node).collect(),
        };
        let check = unequal(&servers)?;
        assert!(check.problems.is_empty());
        Some(check.result)
    }

    #[test]
    fn only_different_windows_of_one_model_are_named() {
        assert_eq!(advice(&[("desk", "m", 4_096), ("mini", "m", 4_096)]), None);
        assert_eq!(advice(&[("desk", "m", 32_768), ("mini", "n", 4_096)]), None);
        let text = advice(&[("desk", "m", 32_768), ("mini", "m", 4_096)]).expect("they differ");
        let windows = "m was loaded with a context window of 4096 tokens on mini/ollama, and of 32768 tokens on desk/ollama. ";
        assert!(text.starts_with(windows), "{text}");
        assert!(text.contains("OLLAMA_CONTEXT_LENGTH"), "{text}");
    }
}
