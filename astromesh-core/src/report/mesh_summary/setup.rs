//! The problems in the setup of nodes: their settings, folders and certificates, and the limits of their systems.

use crate::api::{MeshStatus, NodeServers, Problem, Severity, Topic};
use crate::clock;
use crate::report::health::text::some_of;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Programs that renew certificates do so a month before the end.
const RENEWAL_OVERDUE_SECONDS: u64 = 14 * 86_400;

/// Each agent file can add warnings, and all nodes read the list.
const MAX_WARNINGS: usize = 32;

/// Says how to name a model server, if the `nodes` have only the built-in one. That is no problem: agents may have their own servers.
pub fn model_server_hint(nodes: &[NodeServers]) -> Option<&'static str> {
    const HINT: &str = "No model server is known: start one. If it is not found, set OLLAMA_HOST (OLLAMA_URL in the Compose recipes) or OPENAI_BASE_URL on a node with the role full or inference";
    let mut servers = nodes.iter().flat_map(|node| &node.models);
    (!nodes.is_empty() && servers.all(|server| server.name == "echo")).then_some(HINT)
}

/// Returns the [`NodeServers::warnings`] of a node with these warnings, and with these keys that need a restart.
pub fn published_warnings(warnings: &[String], needs_restart: &[String]) -> Vec<String> {
    let waiting = needs_restart.iter();
    let waiting = waiting.map(|key| format!("{key} has changed: restart the node to apply it"));
    let mut all: Vec<String> = waiting.chain(warnings.iter().cloned()).collect();
    if all.len() > MAX_WARNINGS {
        let more = all.split_off(MAX_WARNINGS).len();
        all.push(format!("the log of the node has further warnings ({more})"));
    }
    all
}

/// Returns the problems of these nodes. Nodes with the same warning share a line, because they often share a configuration.
pub fn problems<'a>(
    mesh: Option<&MeshStatus>,
    nodes: impl IntoIterator<Item = &'a NodeServers>,
) -> Vec<Problem> {
    let listed = mesh.and_then(|mesh| mesh.problem.as_ref());
    let mut problems = Vec::new();
    let mut by_warning = BTreeMap::<&str, Vec<&NodeServers>>::new();
    for node in nodes {
        problems.extend(certificate(node, clock::unix_time().as_secs()));
        for warning in node.warnings.iter().filter(|it| Some(*it) != listed) {
            by_warning.entry(warning).or_default().push(node);
        }
    }
    for (warning, nodes) in by_warning {
        let names: Vec<String> = nodes.iter().map(|node| node.node.clone()).collect();
        let text = format!("{}: {warning}", some_of(&names));
        let problem = Problem::new(Severity::Warning, text).of(Topic::Settings);
        problems.push(match nodes[..] {
            [node] => problem.about_node(&node.node_id),
            _ => problem,
        });
    }
    problems
}

fn certificate(node: &NodeServers, now_seconds: u64) -> Option<Problem> {
    let ends = node.certificate_ends?;
    let (severity, verb) = match ends.checked_sub(now_seconds) {
        None => (Severity::Error, "ended"),
        Some(..RENEWAL_OVERDUE_SECONDS) => (Severity::Warning, "ends"),
        Some(_) => return None,
    };
    let time = Timestamp::from_second(ends.try_into().ok()?).ok()?;
    let text = format!(
        "{}: the certificate for HTTPS {verb} at {time}: replace its files; the node reads them again",
        node.node
    );
    let problem = Problem::new(severity, text).of(Topic::Certificate);
    Some(problem.about_node(&node.node_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_warning_for_two_weeks_and_then_an_error() {
        let node = NodeServers {
            certificate_ends: Some(100 * 86_400),
            ..NodeServers::default()
        };
        let severities = [86, 87, 101].map(|day| Some(certificate(&node, day * 86_400)?.severity));
        assert_eq!(
            severities,
            [None, Some(Severity::Warning), Some(Severity::Error)]
        );
    }

    #[test]
    fn many_nodes_with_many_warnings_make_a_short_list() {
        let warnings: Vec<String> = (0..400).map(|n| format!("a{n} is ignored")).collect();
        let node = |n| NodeServers {
            node: format!("w{n}"),
            warnings: published_warnings(&warnings, &[]),
            ..NodeServers::default()
        };
        let lines = problems(None, &(0..50).map(node).collect::<Vec<_>>());
        assert_eq!(lines.len(), MAX_WARNINGS + 1);
        assert_eq!(lines[0].text, "w0, w1, w2 and 47 more: a0 is ignored");
        assert!(lines[MAX_WARNINGS].text.ends_with("further warnings (368)"));
    }
}
