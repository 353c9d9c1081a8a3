//! A summary of a mesh as text: the number of nodes, and all problems. For `astromeshctl` and the web page of the daemon.
//!
//! The texts contain names and reasons from other nodes. The caller must escape them.

mod client_requests;
mod rejected;
mod revoked_clients;
pub mod setup;

pub use crate::api::{Problem, Severity};

use crate::api::{
    BatchReplicas, DepartedNode, MemberState, MemberStatus, MeshStatus, NodeServers, ReplicaHealth,
    ReplicaState, RoutingState, SeedState, SeedStatus, ServiceHealth, ServiceState, Traffic,
    Withheld,
};
use crate::report::health::text::{self as health_text, some_of};
use crate::report::request_kind::named_service;
use crate::text::words::{age, by_number, count, shell_word};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For how long a failure is a problem unless it happens again. An idle mesh has no request that could show a recovery.
pub const CURRENT: Duration = Duration::from_secs(60);

/// How long the recovery of an ejected node is reported, in seconds.
const RECENT: f64 = 600.0;

/// Returns all problems that a node knows. It is the one list behind every view. `services` are needed only without a mesh, and
/// `nodes` are the lists of all nodes.
pub fn all_problems(
    mesh: Option<&MeshStatus>,
    services: &[ServiceHealth],
    nodes: &[NodeServers],
) -> Vec<Problem> {
    let mut all = match mesh {
        Some(mesh) => problems(mesh),
        None => {
            let mut all = service_problems(services);
            for node in nodes {
                let troubles = node.troubles();
                let lines = troubles.map(|(name, reason)| server_problem(&node.node, name, reason));
                all.extend(lines.map(|line| line.about_node(&node.node_id)));
            }
            all
        }
    };
    all.extend(running(mesh, nodes).flat_map(rejected::problems));
    all.extend(setup::problems(mesh, running(mesh, nodes)));
    all.extend(revoked_clients::problems(running(mesh, nodes)));
    all.extend(client_requests::problem(running(mesh, nodes)));
    all
}

/// Returns the requests of the clients of all nodes in the last ten minutes.
pub fn client_traffic(mesh: Option<&MeshStatus>, nodes: &[NodeServers]) -> Traffic {
    client_requests::traffic(running(mesh, nodes))
}

/// Returns the names of the nodes that cannot store their data now.
pub fn unable_to_store(mesh: &MeshStatus, nodes: &[NodeServers]) -> Vec<String> {
    let unable = running(Some(mesh), nodes).filter(|node| node.cannot_store);
    unable.map(|node| node.node.clone()).collect()
}

/// The lists that describe the present. The last list of a node that is silent or gone does not.
fn running<'a>(
    mesh: Option<&MeshStatus>,
    nodes: &'a [NodeServers],
) -> impl Iterator<Item = &'a NodeServers> + Clone {
    let members = mesh.iter().flat_map(|mesh| &mesh.members);
    let members = members.filter(|member| member.here || member.status == MemberState::Alive);
    let ids: BTreeSet<&str> = members.map(|member| member.node_id.as_str()).collect();
    let nodes = nodes.iter();
    nodes.filter(move |node| !node.asleep && (mesh.is_none() || ids.contains(&*node.node_id)))
}

/// Returns the problems in the status of a mesh: first those of the responding node, then those of agents and models, then those of
/// the members in their [`order`].
pub fn problems(mesh: &MeshStatus) -> Vec<Problem> {
    let unreached = mesh.unreached.then(|| {
        let members = mesh.members.iter();
        let here = members.filter(|member| member.here).map(|member| &*member.url);
        let url = here.collect::<String>();
        error(format!(
            "no other node reaches this one at {url}; open its TCP port there, or set ASTROMESH_ADVERTISE"
        ))
    });
    let problem = mesh.problem.iter().cloned().map(error);
    let unreachable = mesh.unreachable.iter().map(|node| {
        let (name, reason) = (&node.name, &node.reason);
        error(format!(
            "{name} joined, but this node cannot reach it: {reason}; open its TCP port there, or set ASTROMESH_ADVERTISE"
        ))
    });
    let seeds = mesh.seeds.iter().filter(|seed| {
        is_alone(mesh) && !matches!(&seed.status, SeedState::Joined | SeedState::Itself)
    });
    let unhealthy = mesh.health.as_ref().map_or(&[][..], |it| &it.unhealthy);
    let mut members: Vec<&MemberStatus> = mesh.members.iter().collect();
    members.sort_by_cached_key(|member| order(member));
    let members = members.into_iter().flat_map(|member| {
        let (problem, troubles) = match &member.status {
            MemberState::Alive => (
                drain_note(member).or_else(|| routing_problem(member, unhealthy)),
                &member.troubles[..],
            ),
            _ => (Some(member_problem(member)), &[][..]),
        };
        let trouble = |it: &Withheld| server_problem(&member.name, &it.name, &it.reason);
        // The line of a failing model has the error of its server already.
        let is_new = |server: &&Withheld| {
            let mut failing = failing_at(member, unhealthy);
            !failing.any(|(_, it)| it.state.is_problem() && it.provider == server.name)
        };
        let problems = problem.into_iter();
        let problems = problems.chain(troubles.iter().filter(is_new).map(trouble));
        let about = |problem: Problem| problem.about_node(&member.node_id);
        problems.map(about).collect::<Vec<_>>()
    });
    let own = unreached.into_iter().chain(problem).chain(unreachable);
    // Codes are for meshes with a key.
    let has_key = mesh.members.iter().any(|member| !member.keys.is_empty());
    let moved = (has_key && !mesh.configured && is_alone(mesh)).then(|| {
        warning("if the other machines have new addresses and are not found within two minutes, end this node unless it is a service, and type a new code here: astromeshd --join CODE; astromeshctl mesh invite shows one there".to_owned())
    });
    let others = seeds.map(seed_problem).chain(moved);
    let others = others.chain(service_problems(unhealthy)).chain(members);
    let departed = departures(mesh);
    let departed = departed.map(|node| departure_note(node).about_node(&node.node_id));
    let others_left = others_left(mesh).map(intended);
    let quorum = mesh.quorum_problems.iter().map(|it| match &*it.kind {
        "no_spare_member" | "majority_out_of_reach" => warning(it.message.clone()),
        _ => error(it.message.clone()),
    });
    let clashes = mesh.clashes.iter().cloned().map(warning);
    let continued = mesh.continued.iter().map(|answers| {
        let (from, to, age) = (&answers.from, &answers.to, age(answers.since_seconds));
        let count = count(answers.count, "answer");
        resolved(format!("{from} broke off {count}; {to} went on, {age} ago"))
    });
    let lost = mesh.lost.iter().map(|answers| {
        let (from, reason, age) = (&answers.from, &answers.reason, age(answers.since_seconds));
        let lost = count(answers.count, "answer");
        let text = format!("{lost} of {from} lost, {age} ago: {reason}");
        if answers.since_seconds < CURRENT.as_secs_f64() {
            warning(text)
        } else {
            resolved(text)
        }
    });
    let single = mesh.single_copies.iter();
    let single = single.map(|(machine, models)| single_copies(machine, models));
    let others = others
        .chain(lost)
        .chain(continued)
        .chain(same_names(mesh))
        .chain(clashes)
        .chain(quorum)
        .chain(departed)
        .chain(others_left)
        .chain(single)
        .chain(batch_notes(mesh.batch_replicas));
    own.chain(others).collect()
}

/// Returns a line for each agent and model whose requests fail, and one for all others that are down. A dead node or a failed health
/// check has a line of its own, and may concern hundreds of services.
pub fn service_problems<'a>(services: impl IntoIterator<Item = &'a ServiceHealth>) -> Vec<Problem> {
    let (mut problems, mut without_replica) = (Vec::new(), Vec::new());
    let line = |severity, service: &ServiceHealth| {
        let problem = Problem::new(severity, health_text::problem(service)?);
        Some(problem.about_service(service.kind, &service.name))
    };
    for service in services {
        let has_errors = service.has(ReplicaState::Failing) || service.has(ReplicaState::Degraded);
        let severity = match service.state {
            ServiceState::Down if has_errors => Severity::Error,
            ServiceState::Down => {
                without_replica.push(service);
                continue;
            }
            _ if has_errors => Severity::Warning,
            ServiceState::Healthy | ServiceState::Unknown => Severity::Intended,
            ServiceState::Degraded => continue,
        };
        problems.extend(line(severity, service));
    }
    let down = match without_replica.as_slice() {
        [] => None,
        [one] => line(Severity::Error, one),
        several @ [first, ..] => {
            let names = several.iter().map(|it| format!("{} {}", it.kind, it.name));
            let names = some_of(&names.collect::<Vec<_>>());
            let problem = error(format!("{names} are down: no replica is available"));
            Some(problem.of(first.kind.into()))
        }
    };
    down.into_iter().chain(problems).collect()
}

fn server_problem(node: &str, server: &str, reason: &str) -> Problem {
    warning(format!("{node}/{server}: {reason}")).about_server(server)
}

/// Returns the services whose requests fail on a member, each with its replica there.
fn failing_at<'a>(
    member: &'a MemberStatus,
    unhealthy: &'a [ServiceHealth],
) -> impl Iterator<Item = (&'a ServiceHealth, &'a ReplicaHealth)> {
    unhealthy.iter().flat_map(move |service| {
        let replicas = service.replicas.iter();
        let replicas =
            replicas.filter(move |it| it.state.has_errors() && it.node_id == member.node_id);
        replicas.map(move |replica| (service, replica))
    })
}

/// Returns how many nodes there are, by their status. A dead node counts for as long as it is listed, also after its removal from the
/// member list.
pub fn tally(mesh: &MeshStatus) -> String {
    if mesh.left {
        return "left".to_owned();
    }
    let with = |status: MemberState| {
        let members = mesh.members.iter();
        members.filter(|member| member.status == status).count()
    };
    let removed = mesh.departed.iter();
    let removed = removed
        .filter(|node| node.status == MemberState::Dead)
        .count();
    let tally = format!(
        "{}: {} alive, {} suspect, {} dead",
        count((mesh.members.len() + removed) as u64, "node"),
        with(MemberState::Alive),
        with(MemberState::Suspect),
        with(MemberState::Dead) + removed
    );
    let members = mesh.members.iter();
    let ejected = members.filter(|member| is_ejected(member)).count();
    let departed = mesh.departed.iter();
    let asleep = departed
        .filter(|node| node.status == MemberState::Asleep)
        .count();
    let others = [
        (ejected, MemberState::Ejected),
        (asleep, MemberState::Asleep),
    ];
    let others = others.iter().filter(|(count, _)| *count > 0);
    others.fold(tally, |tally, (count, what)| {
        format!("{tally}; {count} {what}")
    })
}

/// Returns the sort key of a member: those with problems first, then by name and id.
pub fn order(member: &MemberStatus) -> (u8, Vec<(String, u64)>, String) {
    let rank = match shown_status(member) {
        MemberState::Dead => 0,
        MemberState::Suspect => 1,
        MemberState::Ejected => 2,
        MemberState::Alive => 4,
        _ => 3,
    };
    (rank, by_number(&member.name), member.node_id.clone())
}

/// Returns the status to show. An alive member may be `ejected`, `drained` by an operator, or `draining` before it stops.
pub fn shown_status(member: &MemberStatus) -> &MemberState {
    match &member.status {
        MemberState::Alive if is_ejected(member) => &MemberState::Ejected,
        MemberState::Alive if member.drain.is_some() => &MemberState::Drained,
        MemberState::Alive if member.draining => &MemberState::Draining,
        status => status,
    }
}

/// Returns for how many seconds the member has had its [`shown_status`].
pub fn status_age(member: &MemberStatus) -> f64 {
    match (shown_status(member), member.routing.since_seconds) {
        (MemberState::Ejected, Some(since)) => since,
        (MemberState::Drained, _) => member
            .drain
            .as_ref()
            .map_or(0.0, |drain| drain.since_seconds),
        _ => member.since_seconds,
    }
}

/// Returns the role of a member. A program that embeds the library has none.
pub fn role(member: &MemberStatus) -> &str {
    member.role.as_deref().unwrap_or("other programs")
}

/// Whether the load of a member is current. For dead members it is the last one that they reported.
pub fn has_load(member: &MemberStatus) -> bool {
    !matches!(&member.status, MemberState::Dead | MemberState::Left)
}

/// Returns the requests in flight of a member, which for a gateway are those that it has forwarded. `None` if its load is not current.
pub fn in_flight(member: &MemberStatus) -> Option<u32> {
    has_load(member).then(|| member.in_flight_requests.unwrap_or(member.active_requests))
}

/// Returns when the status of a member changes. A dead one stays listed as dead after its removal from the member list.
pub fn next_status(member: &MemberStatus) -> Option<&str> {
    member.next.as_deref().filter(|_| has_load(member))
}

/// Whether the member also reports how busy its machine is. A program that embeds the library may not, and some memory is always in
/// use.
pub fn has_machine_load(member: &MemberStatus) -> bool {
    has_load(member) && member.memory_percent > 0.0
}

/// Whether the node has seeds and has not joined a mesh yet.
pub fn is_alone(mesh: &MeshStatus) -> bool {
    !mesh.joined && !mesh.left && !mesh.seeds.is_empty()
}

/// Says that the node at `url` has left, with the command that brings it back. The command names the node, because it may be
/// typed on another machine, where it would reach another node.
pub fn left_hint(name: &str, url: &str) -> String {
    let url = shell_word(url);
    format!("{name} has left the mesh; astromeshctl mesh join --url {url} brings it back")
}

fn error(text: String) -> Problem {
    Problem::new(Severity::Error, text)
}

fn warning(text: String) -> Problem {
    Problem::new(Severity::Warning, text)
}

fn resolved(text: String) -> Problem {
    Problem::new(Severity::Resolved, text)
}

fn intended(text: String) -> Problem {
    Problem::new(Severity::Intended, text)
}

/// Says why an operator drained a member.
fn drain_note(member: &MemberStatus) -> Option<Problem> {
    let drain = member.drain.as_ref()?;
    let (name, age) = (&member.name, age(drain.since_seconds));
    let (reason, node) = (reason(&drain.reason), shell_word(name));
    Some(intended(format!(
        "{name} drained for {age}{reason}; astromeshctl mesh undrain {node} ends this"
    )))
}

/// How many nodes that left gracefully are named, and how many models that only one machine has.
const MOST_NAMED: usize = 3;

fn have_many_left(mesh: &MeshStatus) -> bool {
    let left = mesh
        .departed
        .iter()
        .filter(|node| node.status == MemberState::Left);
    left.count() > MOST_NAMED
}

/// Returns the departed nodes that get a line each. If many have left, as with an autoscaler, only dead nodes get one.
pub fn departures(mesh: &MeshStatus) -> impl Iterator<Item = &DepartedNode> {
    let have_many_left = have_many_left(mesh);
    let departed = mesh.departed.iter();
    departed.filter(move |node| !have_many_left || node.status != MemberState::Left)
}

/// Says how many nodes have left, if they are not named.
fn others_left(mesh: &MeshStatus) -> Option<String> {
    let left = mesh
        .departed
        .iter()
        .filter(|node| node.status == MemberState::Left);
    let number = left.count() as u64;
    have_many_left(mesh).then(|| format!("{} left in the last 24h", count(number, "node")))
}

fn departure_note(node: &DepartedNode) -> Problem {
    let (name, age) = (&node.name, age(node.since_seconds));
    let reason = reason(node.reason.as_deref().unwrap_or_default());
    match &node.status {
        MemberState::Left => intended(format!("{name} left {age} ago{reason}")),
        MemberState::Asleep => intended(format!("{name} asleep for {age}")),
        // It may only be off, and nothing is solved.
        status => error(format!(
            "{name} {status} for {age}{reason}; {}",
            forget_hint(name)
        )),
    }
}

fn forget_hint(name: &str) -> String {
    let name = shell_word(name);
    format!("if it will not return, astromeshctl mesh forget {name} takes it off the list")
}

/// Says which models are gone if a machine is. Nobody has to change that.
pub fn single_copies(machine: &str, models: &[String]) -> Problem {
    let named = models[..models.len().min(MOST_NAMED)].join(", ");
    let further = match models.len().saturating_sub(MOST_NAMED) {
        0 => String::new(),
        further => format!(" and {further} more"),
    };
    intended(format!(
        "only {machine} has {named}{further}; to copy a model, run: astromeshctl pull MODEL --copies 2"
    ))
}

/// Says which batches are gone if this machine is, and what waits for another machine.
fn batch_notes(batches: BatchReplicas) -> impl Iterator<Item = Problem> {
    let named = |number: u64| match number {
        1 => "1 batch or file".to_owned(),
        _ => format!("{number} batches and files"),
    };
    let held = (batches.held_requests > 0).then(|| {
        let requests = count(batches.held_requests, "batch request");
        warning(format!(
            "two nodes crashed while they ran {requests}, which the last node does not run; start another node"
        ))
    });
    let only_here = (batches.only_here > 0).then(|| {
        let batches = named(batches.only_here);
        intended(format!(
            "only this machine has {batches}; keep its folder, or start another node, which copies them"
        ))
    });
    let copying = (batches.copying > 0).then(|| {
        let batches = named(batches.copying);
        intended(format!("this machine is copying {batches} from others"))
    });
    held.into_iter().chain(only_here).chain(copying)
}

fn reason(reason: &str) -> String {
    match reason {
        "" => String::new(),
        reason => format!(": {reason}"),
    }
}

/// Whether an alive member gets no requests at all. If it is only avoided for some agents or models, these have the problem.
fn is_ejected(member: &MemberStatus) -> bool {
    let routing = &member.routing;
    member.status == MemberState::Alive
        && routing.state == RoutingState::Ejected
        && routing.ejected_for.is_empty()
        && !routing.untested
}

/// A problem for each name that several members have. One without a heartbeat in the last rounds may be a container that has returned
/// at another address. Instances of a program that embeds `maia` may have one name; they report no version.
fn same_names(mesh: &MeshStatus) -> impl Iterator<Item = Problem> {
    let mut counts = BTreeMap::new();
    let members = mesh.members.iter();
    let round = mesh
        .times
        .as_ref()
        .map_or(2.0, |times| times.gossip_interval);
    let is_heard = |member: &&MemberStatus| {
        member.status == MemberState::Alive && member.silent_seconds <= 1.5 * round
    };
    let members = members.filter(|member| member.version.is_some());
    for member in members.filter(is_heard) {
        *counts.entry(&member.name).or_insert(0) += 1;
    }
    let several = counts.into_iter().filter(|(_, count)| *count > 1);
    several.map(|(name, count): (&String, u32)| {
        warning(format!(
            "{count} nodes are called {name}: set ASTROMESH_NODE_NAME on each, or ASTROMESH_MESH_NAME if two meshes have merged"
        ))
    })
}

fn member_problem(member: &MemberStatus) -> Problem {
    let (name, status) = (&member.name, &member.status);
    if *status == MemberState::Left {
        // Only the responding node itself has this status.
        return warning(left_hint(name, &member.url));
    }
    let reason = match &member.reason {
        Some(reason) => reason.clone(),
        None => format!("last heartbeat {} ago", age(member.silent_seconds)),
    };
    let text = format!(
        "{name} {status} for {}: {reason}",
        age(member.since_seconds)
    );
    if *status == MemberState::Dead {
        return error(format!("{text}; {}", forget_hint(name)));
    }
    let next = next_status(member).unwrap_or("becomes dead if no heartbeat arrives");
    warning(format!("{text}; {next}"))
}

/// Says why the responding node avoids an alive member, or that it has stopped doing so. It leaves out what the lines of the `unhealthy`
/// services say, which all nodes have.
fn routing_problem(member: &MemberStatus, unhealthy: &[ServiceHealth]) -> Option<Problem> {
    let (name, routing) = (&member.name, &member.routing);
    let is_said = |text: &String| {
        let mut failing = failing_at(member, unhealthy);
        failing.any(|(it, _)| named_service(text) == Some((it.kind, &it.name)))
    };
    if let Some(failing) = &routing.failing {
        return (!is_said(failing)).then(|| warning(format!("{name} fails: {failing}")));
    }
    let since = routing.since_seconds?;
    let (reason, age) = (routing.reason.as_ref()?, age(since));
    if routing.untested {
        let text = format!(
            "{name} has been avoided for {age} ({reason}); further requests show whether it has recovered"
        );
        let is_new = routing.ejected_for.is_empty() || !routing.ejected_for.iter().all(is_said);
        return is_new.then(|| intended(text));
    }
    if is_ejected(member) {
        let text = format!("{name} ejected for {age}: {reason}; tested until it recovers");
        return Some(warning(text));
    }
    if !routing.ejected_for.is_empty() {
        let text = format!("{name} is avoided for {reason}; it still gets other requests");
        return (!routing.ejected_for.iter().all(is_said)).then(|| warning(text));
    }
    let text = || format!("{name} healthy again for {age}; it was ejected: {reason}");
    // Only requests show that an agent or a model has recovered, and its own state follows those.
    let was_whole = named_service(reason).is_none();
    (since < RECENT && was_whole).then(|| resolved(text()))
}

fn seed_problem(seed: &SeedStatus) -> Problem {
    let reason = match (&seed.reason, seed.addresses.as_slice()) {
        (Some(reason), _) => reason.clone(),
        (None, []) => "no answer yet".to_owned(),
        (None, some) => format!("no answer yet from {}", some.join(", ")),
    };
    let (url, status) = (&seed.url, &seed.status);
    warning(format!(
        "seed {url} {status}: {reason}; retried until it answers"
    ))
}
