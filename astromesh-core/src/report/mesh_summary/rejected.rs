//! The problems of a node that does not use what its files say.

use crate::api::{NodeServers, Problem, Severity, Topic, Withheld};
use crate::report::health::text::some_of;
use std::collections::BTreeMap;

pub(super) fn problems(node: &NodeServers) -> Vec<Problem> {
    let (name, rejected) = (&node.node, &node.rejected);
    let settings = rejected.settings.iter().map(|reason| {
        let text = format!("a change of the settings on {name} is not applied: {reason}");
        (Topic::Settings, text)
    });
    let files = agent_lines(name, &rejected.agent_files).map(|text| (Topic::Agents, text));
    let agents = agent_lines(name, &rejected.agents).map(|text| (Topic::Servers, text));
    let lines = settings.chain(files).chain(agents);
    let problem = |(topic, text)| Problem::new(Severity::Warning, text).of(topic);
    (lines.map(|line| problem(line).about_node(&node.node_id))).collect()
}

/// One line for each reason. Hundreds of agents can have the same one.
fn agent_lines(node: &str, agents: &[Withheld]) -> impl Iterator<Item = String> {
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for agent in agents {
        let names = by_reason.entry(&agent.reason).or_default();
        names.push(agent.name.clone());
    }
    by_reason.into_iter().map(move |(reason, names)| {
        let noun = if names.len() == 1 { "agent" } else { "agents" };
        format!("{noun} {} on {node}: {reason}", some_of(&names))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_with_the_same_reason_share_a_line() {
        let agent = |n: usize| Withheld {
            name: format!("a{n}"),
            reason: if n == 1 { "no model" } else { "too large" }.to_owned(),
        };
        let agents: Vec<_> = (0..400).map(agent).collect();
        let expected = [
            "agent a1 on w: no model",
            "agents a0, a2, a3 and 396 more on w: too large",
        ];
        assert_eq!(agent_lines("w", &agents).collect::<Vec<_>>(), expected);
    }
}
