//! Events for changes in the health of replicas. Each node derives them from the lists of all nodes, so all report the same.
//!
//! A problem is reported when it begins and when it gets worse. A replica that has become `unknown` has not recovered, and gets no event.

use astromesh_core::api::{EventKind, MeshEvent, NodeServers, ReplicaState, ServiceKind};
use astromesh_core::report::health::{ListedReplica, replicas_of};
use std::collections::BTreeMap;

/// The problems that have been reported, and have not ended.
#[derive(Debug, Default)]
pub(crate) struct HealthEvents(BTreeMap<Subject, ReplicaState>);

/// An agent, a model on a server, or a whole model server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    node_id: String,
    agent: Option<String>,
    model: Option<String>,
    provider: Option<String>,
    /// Whether the health check fails, as opposed to the requests. An agent can have both problems at once.
    is_outage: bool,
}

impl HealthEvents {
    /// Compares the lists of all nodes with what has been reported, and returns the new events.
    pub(crate) fn review<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a NodeServers>,
    ) -> Vec<MeshEvent> {
        let (before, mut events) = (std::mem::take(&mut self.0), Vec::new());
        for node in nodes {
            let had_problems = before.keys().any(|subject| subject.node_id == node.node_id);
            for (subject, state, reason) in observations(node, had_problems) {
                let reported = before.get(&subject).copied();
                let is_worse = state.is_problem() && reported.is_none_or(|last| state < last);
                let has_ended = state == ReplicaState::Healthy && reported.is_some();
                if is_worse || has_ended {
                    events.push(event(node, &subject, state, reason));
                }
                let open = if is_worse { Some(state) } else { reported };
                if let Some(state) = open.filter(|_| !has_ended) {
                    self.0.insert(subject, state);
                }
            }
        }
        events
    }
}

/// The states of the servers and replicas of a node, with their reasons. Servers without an outage only matter if it `had_problems`.
fn observations(
    node: &NodeServers,
    had_problems: bool,
) -> impl Iterator<Item = (Subject, ReplicaState, &str)> {
    let subject = |agent: Option<&str>, model: Option<&str>, provider: Option<&str>| Subject {
        node_id: node.node_id.clone(),
        agent: agent.map(str::to_owned),
        model: model.map(str::to_owned),
        provider: provider.map(str::to_owned),
        is_outage: false,
    };
    let agents = node.agents.iter();
    let agents = agents.map(|it| (Some(it.name.as_str()), None, it.trouble.as_deref()));
    let models = node.models.iter();
    let models = models.map(|it| (None, Some(it.name.as_str()), it.outage()));
    let servers = agents.chain(models);
    let servers = servers.filter(move |(_, _, outage)| had_problems || outage.is_some());
    let servers = servers.map(move |(agent, provider, outage)| {
        let subject = Subject {
            is_outage: true,
            ..subject(agent, None, provider)
        };
        let state = outage.map_or(ReplicaState::Healthy, |_| ReplicaState::Unavailable);
        (subject, state, outage.unwrap_or_default())
    });
    let replicas = replicas_of(node).filter_map(move |replica| {
        let ListedReplica { name, provider, .. } = replica;
        let report = replica.report?;
        // A replica without a reason has never had a problem, or has replaced one that had.
        let reason = report.reason.as_deref()?;
        let subject = match replica.kind {
            ServiceKind::Agent => subject(Some(name), None, None),
            ServiceKind::Model => subject(None, Some(name), Some(provider)),
        };
        Some((subject, report.state, reason))
    });
    servers.chain(replicas)
}

fn event(node: &NodeServers, subject: &Subject, state: ReplicaState, reason: &str) -> MeshEvent {
    let provider = subject.provider.as_deref().unwrap_or_default();
    let what = match (&subject.agent, &subject.model) {
        (Some(agent), _) => format!("agent {agent}"),
        (None, Some(model)) => format!("model {model} on {provider}"),
        (None, None) => format!("the model server {provider}"),
    };
    let (kind, message) = match state {
        ReplicaState::Failing => (EventKind::Failing, format!("fails the requests for {what}")),
        ReplicaState::Degraded => (
            EventKind::Degraded,
            format!("fails some requests for {what}"),
        ),
        ReplicaState::Unavailable => (EventKind::Unavailable, format!("cannot use {what}")),
        _ if subject.is_outage => (EventKind::Available, format!("can use {what} again")),
        _ => (
            EventKind::Recovered,
            format!("answers requests for {what} again"),
        ),
    };
    let reason = state.is_problem().then(|| reason.to_owned());
    MeshEvent {
        kind,
        message: match &reason {
            Some(reason) => format!("{message} ({reason})"),
            None => message,
        },
        node_id: node.node_id.clone(),
        name: node.node.clone(),
        reason,
        agent: subject.agent.clone(),
        model: subject.model.clone(),
        provider: subject.provider.clone(),
        ..MeshEvent::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    /// The types of the events for an agent that has these descriptions, one after the other.
    fn events_for(agents: impl IntoIterator<Item = Value>) -> String {
        let mut events = HealthEvents::default();
        let kinds = agents.into_iter().flat_map(|mut agent| {
            agent["name"] = json!("coder");
            let node = json!({"node": "a", "node_id": "1", "agents": [agent]});
            let node: NodeServers = from_value(node).expect("a list");
            events.review([&node].into_iter())
        });
        kinds
            .map(|event| event.kind.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn a_problem_is_reported_once_and_a_recovery_only_after_a_success() {
        for (states, expected) in [
            ("failing failing healthy healthy", "failing recovered"),
            ("failing unknown failing unknown", "failing"),
            ("failing unknown healthy", "failing recovered"),
            ("degraded failing degraded failing", "degraded failing"),
            ("failing replaced healthy", "failing"),
            ("healthy unknown", ""),
        ] {
            let agents = states.split(' ').map(|state| match state {
                "replaced" => json!({}),
                _ => json!({"health": {"state": state, "reason": "HTTP 500"}}),
            });
            assert_eq!(events_for(agents), expected, "{states}");
        }
    }

    #[test]
    fn a_failed_health_check_is_reported_until_it_passes() {
        let down = json!({"trouble": "connection refused"});
        let agents = [json!({}), down.clone(), down, json!({}), json!({})];
        assert_eq!(events_for(agents), "unavailable available");
    }
}
