//! What the clients of all nodes have got. A request that reaches no replica is in the figures of none, so only these show it.

use crate::api::{NodeServers, Problem, Severity, Topic, Traffic, grouped};

/// Failed requests are a problem for so many periods of the traffic. The last one has only begun, so this is at least a minute.
const CURRENT_PERIODS: usize = 3;

pub(super) fn traffic<'a>(nodes: impl Iterator<Item = &'a NodeServers>) -> Traffic {
    Traffic::sum(nodes.filter_map(|node| Some(&node.clients.as_ref()?.traffic)))
}

/// Says how many requests have failed in the last ten minutes, with one of the last errors. `None` if none has.
pub(super) fn problem<'a>(nodes: impl Iterator<Item = &'a NodeServers> + Clone) -> Option<Problem> {
    let total = traffic(nodes.clone());
    let errors = nodes.filter_map(|node| {
        let clients = node.clients.as_ref()?;
        let mut periods = clients.traffic.recent_errors.iter().rev();
        let periods_ago = periods.position(|errors| *errors > 0)?;
        Some((periods_ago, node, clients.last_error.as_ref()?))
    });
    // The name decides between equals, so that all nodes quote the same error.
    let (periods_ago, node, error) = errors.min_by_key(|(ago, node, _)| (*ago, &node.node))?;
    let (severity, when) = match periods_ago < CURRENT_PERIODS {
        true => (Severity::Warning, ""),
        false => (Severity::Resolved, ", none in the last minute"),
    };
    let failed = match total.errors {
        1 => "1 request of a client".to_owned(),
        errors => format!("{} requests of clients", grouped(errors)),
    };
    let name = &node.node;
    let text = format!("{failed} failed in 10 min{when}; the last one was sent to {name}: {error}");
    let problem = Problem::new(severity, text).of(Topic::Requests);
    Some(problem.about_node(&node.node_id))
}
