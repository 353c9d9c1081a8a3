//! An event of the library as a body of the API, with a message for people.

use astromesh_core::api::{EventKind, MeshEvent};
use maia::{Event, MemberEvent, NodeId, Url};
use std::time::Duration;

/// Returns `event` with a message, but without id and time. `name` returns the name of a node. An event of this node itself
/// has no node id yet.
pub(super) fn describe(event: &Event, name: impl Fn(&NodeId) -> String) -> MeshEvent {
    match event {
        Event::Joined(member) => {
            let message = format!("joined at {}", member.url);
            MeshEvent {
                url: Some(member.url.to_string()),
                after_seconds: Some(member.after.as_secs_f64()),
                ..about(member, EventKind::Joined, message)
            }
        }
        Event::Suspected(member) => silent(member, EventKind::Suspect),
        Event::Recovered(member) => MeshEvent {
            after_seconds: Some(member.after.as_secs_f64()),
            ..about(
                member,
                EventKind::Alive,
                format!("is alive again after {}", span(member.after)),
            )
        },
        Event::Dead(member) => silent(member, EventKind::Dead),
        Event::Left(member) => MeshEvent {
            after_seconds: Some(member.after.as_secs_f64()),
            ..about(member, EventKind::Left, format!("left: {}", member.reason))
        },
        Event::Forgotten(member) => MeshEvent {
            after_seconds: Some(member.after.as_secs_f64()),
            ..about(
                member,
                EventKind::Forgotten,
                after("was removed from the member list", member),
            )
        },
        Event::Replaced { member, by } => {
            let message = format!(
                "was replaced by a new node called {}, which now answers at {}",
                name(by),
                member.url
            );
            MeshEvent {
                url: Some(member.url.to_string()),
                reason: None,
                after_seconds: Some(member.after.as_secs_f64()),
                other_id: Some(by.to_string()),
                ..about(member, EventKind::Replaced, message)
            }
        }
        Event::LeaderChanged {
            leader,
            before,
            lasted,
        } => leader_changed(leader.as_ref(), before.as_ref(), *lasted, name),
        Event::AddressConflict { url, one, other } => MeshEvent {
            node_id: one.to_string(),
            name: name(one),
            url: Some(url.to_string()),
            other_id: Some(other.to_string()),
            ..of_kind(
                EventKind::Conflict,
                format!(
                    "and {} both answer at {url}: two nodes advertise the same address",
                    name(other)
                ),
            )
        },
        event => about_this_node(event),
    }
}

fn leader_changed(
    leader: Option<&NodeId>,
    before: Option<&NodeId>,
    lasted: Duration,
    name: impl Fn(&NodeId) -> String,
) -> MeshEvent {
    let previous = match before {
        Some(before) => format!(" ({} had led it for {})", name(before), span(lasted)),
        // The first node of a mesh leads it at once.
        None if lasted < Duration::from_millis(100) => String::new(),
        None => format!(" after {} without a leader", span(lasted)),
    };
    let told = MeshEvent {
        after_seconds: Some(lasted.as_secs_f64()),
        leader: leader.map(ToString::to_string),
        other_id: before.map(ToString::to_string),
        ..of_kind(EventKind::Leader, String::new())
    };
    match leader {
        Some(id) => MeshEvent {
            node_id: id.to_string(),
            name: name(id),
            message: format!("leads the mesh now{previous}"),
            ..told
        },
        None => MeshEvent {
            message: format!("sees no leader of the mesh{previous}"),
            ..told
        },
    }
}

/// Describes an event of this node itself.
fn about_this_node(event: &Event) -> MeshEvent {
    let (kind, message, url, reason): (_, String, Option<&Url>, Option<&String>) = match event {
        Event::Refuted => (
            EventKind::Refuted,
            "refuted outdated gossip about itself with a new incarnation".to_owned(),
            None,
            None,
        ),
        Event::JoinedThrough(seed) => (
            EventKind::JoinedThrough,
            format!("joined the mesh through {seed}"),
            Some(seed),
            None,
        ),
        Event::SeedFailed { seed, failure } => (
            EventKind::SeedFailed,
            format!("cannot join through {seed}: {failure}; trying again"),
            Some(seed),
            Some(failure),
        ),
        Event::SelfAddress(url) => (
            EventKind::Myself,
            format!("{url} is an address of this node itself"),
            Some(url),
            None,
        ),
        Event::QuorumProblem(problem) => (
            EventKind::Quorum,
            format!("finds that {problem}"),
            None,
            None,
        ),
        Event::QuorumProblemEnded(_) => (
            EventKind::QuorumOk,
            format!("finds that this is {event}"),
            None,
            None,
        ),
        other => (EventKind::Unspecified, other.to_string(), None, None),
    };
    MeshEvent {
        url: url.map(ToString::to_string),
        reason: reason.cloned(),
        ..of_kind(kind, message)
    }
}

fn about(member: &MemberEvent, kind: EventKind, message: String) -> MeshEvent {
    MeshEvent {
        node_id: member.id.to_string(),
        name: member.name.to_string(),
        reason: Some(member.reason.to_string()),
        ..of_kind(kind, message)
    }
}

/// A member that is suspect or dead because it is silent.
fn silent(member: &MemberEvent, kind: EventKind) -> MeshEvent {
    let message = after(&format!("is {kind}"), member);
    MeshEvent {
        silent_seconds: Some(member.after.as_secs_f64()),
        ..about(member, kind, message)
    }
}

fn of_kind(kind: EventKind, message: String) -> MeshEvent {
    MeshEvent {
        kind,
        message,
        ..MeshEvent::default()
    }
}

fn after(what: &str, member: &MemberEvent) -> String {
    format!("{what} after {}: {}", span(member.after), member.reason)
}

fn span(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
