//! The problem that only some nodes reject the tokens of a client. Each node accepts clients, so the others leave the mesh open.

use crate::api::{NodeServers, Problem, Severity, Topic};
use crate::report::health::text::some_of;
use crate::text::words::{count, shell_word};
use std::collections::{BTreeMap, BTreeSet};

/// Returns a line for each set of nodes that accept clients which other ones of these `nodes` reject.
pub(super) fn problems<'a>(nodes: impl Iterator<Item = &'a NodeServers> + Clone) -> Vec<Problem> {
    let current = nodes
        .clone()
        .filter_map(|node| Some((&node.node, node.revoked.as_ref()?)));
    let clients: BTreeSet<&String> = current
        .clone()
        .flat_map(|(_, it)| &it.only_in_settings)
        .collect();
    let mut by_nodes = BTreeMap::<Vec<String>, Vec<String>>::new();
    for client in clients {
        let accepting = current
            .clone()
            .filter(|(_, it)| !it.only_in_settings.contains(client));
        let accepting: Vec<_> = accepting.map(|(node, _)| node.clone()).collect();
        if !accepting.is_empty() {
            by_nodes.entry(accepting).or_default().push(client.clone());
        }
    }
    let mut texts = Vec::new();
    for (nodes, clients) in by_nodes {
        texts.push(format!(
            "the tokens of {} are revoked in spec.api.revoked of some nodes, but not of {}: astromeshctl key revoke {} revokes them at all nodes",
            some_of(&clients),
            some_of(&nodes),
            shell_word(&clients[0])
        ));
    }
    let in_mesh = current.map(|(_, it)| it.in_mesh).max().unwrap_or_default();
    // Static peers have no id, and may have no key.
    let unaware = nodes.filter(|node| node.revoked.is_none() && !node.node_id.is_empty());
    let unaware: Vec<_> = unaware.map(|node| node.node.clone()).collect();
    if in_mesh > 0 && !unaware.is_empty() {
        texts.push(format!(
            "the mesh has revoked {}, which {} does not learn: upgrade that node, or give it the key of the mesh",
            count(in_mesh as u64, "client"),
            some_of(&unaware)
        ));
    }
    let problem = |text| Problem::new(Severity::Warning, text).of(Topic::Settings);
    texts.into_iter().map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::RevokedClients;

    fn texts(nodes: &[(&str, Option<&[&str]>)], in_mesh: usize) -> Vec<String> {
        let node = |(name, clients): &(&str, Option<&[&str]>)| NodeServers {
            node: (*name).to_owned(),
            node_id: (*name).to_owned(),
            revoked: clients.map(|clients| RevokedClients {
                only_in_settings: clients.iter().map(ToString::to_string).collect(),
                in_mesh,
            }),
            ..NodeServers::default()
        };
        let nodes: Vec<_> = nodes.iter().map(node).collect();
        problems(nodes.iter())
            .into_iter()
            .map(|it| it.text)
            .collect()
    }

    #[test]
    fn a_client_is_a_problem_if_a_node_is_known_to_accept_it() {
        let nodes = [
            ("a", Some(&["app", "old"][..])),
            ("b", Some(&["old"][..])),
            ("c", None),
        ];
        let [in_settings] = &texts(&nodes, 0)[..] else {
            panic!("expected one line")
        };
        assert!(in_settings.starts_with(
            "the tokens of app are revoked in spec.api.revoked of some nodes, but not of b:"
        ));
        let [in_mesh] = &texts(&nodes[1..], 2)[..] else {
            panic!("expected one line")
        };
        assert!(in_mesh.starts_with("the mesh has revoked 2 clients, which c does not learn"));
    }
}
