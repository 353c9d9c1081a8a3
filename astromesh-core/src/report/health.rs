//! The one model of health: the state of each replica, and of each agent and model. The web page, the command line and the metrics show
//! the result, and have no rules of their own.
//!
//! Three things decide the state of a replica, in this order: the status of its node, the health check of its server, and the
//! outcomes of its requests. The node of the replica judges the last two, and says so in its [`NodeServers`].

pub mod text;

use crate::api::{
    HealthSummary, MemberState, MemberStatus, MeshHealth, MeshStatus, NodeServers, ReplicaHealth,
    ReplicaReport, ReplicaState, RoutingState, RoutingStatus, ServiceHealth, ServiceKind,
    ServiceState, Traffic, is_same_model,
};
use crate::clock;
use crate::report::mesh_summary::shown_status;
use crate::report::request_kind::named_service;
use crate::text::words::by_number;
use std::collections::BTreeMap;

/// For how long after its last error an unknown replica keeps its service from being healthy. Requests avoid a broken server, but test
/// it more often than that. A repaired one may never get a request, such as a fallback.
const DOUBT_SECONDS: u64 = 10 * 60;

/// A replica, as the list of its node describes it.
#[derive(Clone, Copy, Debug)]
pub struct ListedReplica<'a> {
    /// Whether it is an agent or a model.
    pub kind: ServiceKind,
    /// The name of the agent or the model.
    pub name: &'a str,
    /// The name of the model server. Empty for an agent.
    pub provider: &'a str,
    /// Why its server takes no requests for it.
    pub outage: Option<&'a str>,
    /// What its node says of its requests.
    pub report: Option<&'a ReplicaReport>,
    slots: Option<usize>,
    running: u32,
}

/// The replicas of each service.
type Replicas<'a> = BTreeMap<(ServiceKind, &'a str), Vec<ReplicaHealth>>;

/// Returns the health of all services. `nodes` are the lists of the present nodes, and `removed` the last lists of nodes that are no
/// members any more.
pub fn assess(
    nodes: &[NodeServers],
    removed: &[&NodeServers],
    mesh: Option<&MeshStatus>,
) -> MeshHealth {
    let members = mesh.into_iter().flat_map(|mesh| &mesh.members);
    let members: BTreeMap<_, _> = members.map(|it| (it.node_id.as_str(), it)).collect();
    let mut services = Replicas::new();
    for node in nodes {
        let of_node = match members.get(node.node_id.as_str()) {
            _ if node.asleep => Some((ReplicaState::Asleep, "a request wakes it".to_owned())),
            Some(member) => state_of_member(member),
            // It has left, or is back with another id.
            None if mesh.is_some() => continue,
            None => None,
        };
        let routing = members
            .get(node.node_id.as_str())
            .map(|member| &member.routing);
        add_replicas(&mut services, node, of_node.as_ref(), routing);
    }
    // An agent does not vanish with its last node. But a node that others have replaced does not keep it degraded.
    let mut lost = Replicas::new();
    let departed = mesh.into_iter().flat_map(|mesh| &mesh.departed);
    for dead in departed.filter(|node| node.status == MemberState::Dead) {
        let of_node = (ReplicaState::Unreachable, "its node is dead".to_owned());
        for node in removed.iter().filter(|node| node.node == dead.name) {
            add_replicas(&mut lost, node, Some(&of_node), None);
        }
    }
    for (key, replicas) in lost {
        services.entry(key).or_insert(replicas);
    }
    let services = services.into_iter();
    let services = services.map(|((kind, name), replicas)| service(kind, name, replicas));
    let mut services: Vec<_> = services.collect();
    add_queues(&mut services, nodes);
    services.sort_by_cached_key(|it| (service_rank(it), it.kind, by_number(&it.name)));
    MeshHealth { services }
}

/// Returns the counts of the states, and the services that are not entirely healthy.
pub fn summarize(health: &MeshHealth) -> HealthSummary {
    let mut summary = HealthSummary::default();
    for service in &health.services {
        let counts = match service.kind {
            ServiceKind::Agent => &mut summary.agents,
            ServiceKind::Model => &mut summary.models,
        };
        *match service.state {
            ServiceState::Healthy => &mut counts.healthy,
            ServiceState::Degraded => &mut counts.degraded,
            ServiceState::Down => &mut counts.down,
            ServiceState::Unknown => &mut counts.unknown,
        } += 1;
        if service.reason.is_some() {
            let mut service = service.clone();
            (service.replicas).retain(|replica| replica.state != ReplicaState::Healthy);
            service.traffic = Traffic::default();
            for replica in &mut service.replicas {
                (replica.traffic, replica.last_errors) = Default::default();
            }
            summary.unhealthy.push(service);
        }
    }
    summary
}

/// Returns the agents of a node, and the models of each of its servers.
pub fn replicas_of(node: &NodeServers) -> impl Iterator<Item = ListedReplica<'_>> {
    let agents = node.agents.iter().map(|agent| ListedReplica {
        kind: ServiceKind::Agent,
        name: &agent.name,
        provider: "",
        outage: agent.trouble.as_deref(),
        report: agent.health.as_ref(),
        slots: agent.parallel,
        running: agent.active_requests,
    });
    let models = node.models.iter().flat_map(|server| {
        let listed = server.models.iter().map(|model| &model.id);
        // A server with prefixes has models that it does not list.
        let used = server.health.iter().flat_map(BTreeMap::keys);
        let unlisted = used.filter(|name| !server.models.iter().any(|it| it.id == **name));
        listed.chain(unlisted).map(|name| {
            let report = server.report(name);
            // Each failure pauses a model for a moment, which must not hide that its requests fail.
            let has_failures = report.is_some_and(|report| report.state.is_problem());
            let own_outage = || server.outage_of(name).filter(|_| !has_failures);
            ListedReplica {
                kind: ServiceKind::Model,
                name,
                provider: &server.name,
                outage: server.outage().or_else(own_outage),
                report,
                slots: server.parallel,
                running: report.map_or(0, |report| report.running),
            }
        })
    });
    agents.chain(models)
}

/// The state that all replicas of a member have, with the reason. `None` if it gets requests.
fn state_of_member(member: &MemberStatus) -> Option<(ReplicaState, String)> {
    let status = shown_status(member);
    let state = match status {
        MemberState::Alive => return None,
        MemberState::Drained | MemberState::Draining | MemberState::Left => ReplicaState::Drained,
        _ => ReplicaState::Unreachable,
    };
    let verb = if *status == MemberState::Left {
        "has"
    } else {
        "is"
    };
    Some((state, format!("its node {verb} {status}")))
}

/// Why a replica is ejected, by the `routing` to its node.
fn ejection(routing: &RoutingStatus, replica: &ListedReplica<'_>) -> Option<String> {
    let is_its_kind = |key: &String| {
        named_service(key)
            .is_some_and(|(kind, name)| kind == replica.kind && is_same_model(name, replica.name))
    };
    let kinds = &routing.ejected_for;
    let is_ejected = routing.state == RoutingState::Ejected
        && (kinds.is_empty() || kinds.iter().any(is_its_kind));
    is_ejected.then(|| routing.reason.clone().unwrap_or_default())
}

fn add_replicas<'a>(
    services: &mut Replicas<'a>,
    node: &'a NodeServers,
    of_node: Option<&(ReplicaState, String)>,
    routing: Option<&RoutingStatus>,
) {
    for listed in replicas_of(node) {
        let mut report = listed.report.cloned().unwrap_or_default();
        let (state, reason) = match (of_node, listed.outage) {
            (Some((state, reason)), _) => (*state, Some(reason.clone())),
            (None, Some(outage)) => (ReplicaState::Unavailable, Some(outage.to_owned())),
            (None, None) => (report.state, report.reason.take()),
        };
        // The last list of such a node says nothing of the present.
        let is_stale = matches!(state, ReplicaState::Unreachable | ReplicaState::Asleep);
        if is_stale {
            report.traffic = Traffic::default();
        }
        let replicas = services.entry((listed.kind, listed.name)).or_default();
        replicas.push(ReplicaHealth {
            node: node.node.clone(),
            node_id: node.node_id.clone(),
            provider: listed.provider.to_owned(),
            state,
            reason: reason.filter(|_| state != ReplicaState::Healthy),
            avoided: routing.and_then(|routing| ejection(routing, &listed)),
            slots: listed.slots.map(|slots| slots as u64),
            slots_used: if is_stale { 0 } else { listed.running },
            traffic: report.traffic,
            last_errors: report.last_errors,
        });
    }
}

fn service(kind: ServiceKind, name: &str, mut replicas: Vec<ReplicaHealth>) -> ServiceHealth {
    replicas.sort_by_cached_key(|it| (replica_rank(it.state), by_number(&it.place())));
    let count = |is_counted: fn(ReplicaState) -> bool| {
        replicas.iter().filter(|it| is_counted(it.state)).count() as u32
    };
    let healthy_replicas = count(|state| state == ReplicaState::Healthy);
    let state = if count(ReplicaState::may_answer) == 0 {
        ServiceState::Down
    } else if count(ReplicaState::is_problem) > 0 {
        ServiceState::Degraded
    } else if healthy_replicas == 0 || replicas.iter().any(may_be_broken) {
        ServiceState::Unknown
    } else {
        ServiceState::Healthy
    };
    let gets_requests =
        |it: &&ReplicaHealth| it.state.may_answer() || it.state == ReplicaState::Failing;
    let mut slots = replicas.iter().filter(gets_requests).map(|it| it.slots);
    let used = replicas.iter().map(|replica| replica.slots_used);
    ServiceHealth {
        kind,
        name: name.to_owned(),
        state,
        reason: text::reason(state, &replicas),
        healthy_replicas,
        total_replicas: replicas.len() as u32,
        slots: slots.try_fold(0_u64, |sum, slots| Some(sum.saturating_add(slots?))),
        slots_used: used.fold(0, u32::saturating_add),
        queued_requests: 0,
        traffic: Traffic::sum(replicas.iter().map(|replica| &replica.traffic)),
        replicas,
    }
}

/// Whether the last request of a replica has failed, and that is recent. The list of an idle node is not renewed, so its figures do not
/// show the age.
fn may_be_broken(replica: &ReplicaHealth) -> bool {
    let now = clock::unix_time().as_secs();
    let last = replica.last_errors.first();
    replica.state == ReplicaState::Unknown
        && last.is_some_and(|error| now.saturating_sub(error.at) < DOUBT_SECONDS)
}

fn add_queues(services: &mut [ServiceHealth], nodes: &[NodeServers]) {
    for queue in nodes.iter().flat_map(|node| &node.queued) {
        let is_wanted = |service: &&mut ServiceHealth| {
            let is_same = match queue.kind {
                ServiceKind::Agent => service.name == queue.name,
                ServiceKind::Model => is_same_model(&service.name, &queue.name),
            };
            service.kind == queue.kind && is_same
        };
        if let Some(service) = services.iter_mut().find(is_wanted) {
            service.queued_requests = service.queued_requests.saturating_add(queue.count);
        }
    }
}

/// The sort key of a state: the healthy ones come last.
fn replica_rank(state: ReplicaState) -> (bool, ReplicaState) {
    (state == ReplicaState::Healthy, state)
}

fn service_rank(service: &ServiceHealth) -> (bool, ServiceState) {
    (service.state == ServiceState::Healthy, service.state)
}

#[cfg(test)]
mod tests;
