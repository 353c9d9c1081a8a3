//! Events: changes in the mesh, as this node sees them.

use crate::values::address::Url;
#[cfg(feature = "wire")]
use crate::values::durations::as_seconds;
use crate::values::error::Invalid;
use crate::values::id::{MeshNames, Name, NodeId};
use crate::values::quorum_problem::QuorumProblem;
use std::fmt;
use std::time::Duration;

/// An event. `Display` writes one line for a log, with the id and the address of its member, because instances often share a name.
/// If yours do not, [`View::describe`](crate::View::describe) writes a shorter line, with only the names of all members.
/// ```
/// use maia::Event;
///
/// fn report(event: &Event) {
///     match event {
///         Event::Dead(member) => eprintln!("{} is dead, no heartbeat for {:?}", member.name, member.after),
///         other => println!("{other}"),
///     }
/// }
/// ```
///
/// With the feature `wire`, serde writes an event as `{"kind": "leader_changed", "details": {…}}`. Durations are seconds, as in
/// `lasted_seconds`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Serialize))]
#[cfg_attr(
    feature = "wire",
    serde(tag = "kind", content = "details", rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum Event {
    /// A member was confirmed: it has answered, or a confirmed member has reported it. `after` is the time since this
    /// node learned of it.
    Joined(MemberEvent),
    /// A member has sent no heartbeat for `failure_timeout`, and no probe reached it. `after` is the time since its
    /// last heartbeat.
    Suspected(MemberEvent),
    /// A member is alive again: it answered, or a new heartbeat arrived. `after` is how long it had been suspect, dead
    /// or left, and `reason` is why.
    Recovered(MemberEvent),
    /// A member is dead: it has sent no heartbeat for `dead_timeout`, or for the shorter time of a
    /// [`FailureDetector`](crate::FailureDetector). `after` is the time since its last heartbeat.
    Dead(MemberEvent),
    /// A member has left the mesh. `after` is how long its incarnation has been known.
    Left(MemberEvent),
    /// A member was removed from the member list. Outdated gossip does not bring it back. `after` is how long it had
    /// had its last status, which is usually dead or left.
    Forgotten(MemberEvent),
    /// Another node answers at the address of a member, and replaces it. [`Event::Forgotten`] follows for the member.
    Replaced {
        /// The member. `after` is how long its incarnation had been known.
        member: MemberEvent,
        /// The node that answers there now.
        by: NodeId,
    },
    /// Two ids answer alternately at one address: two nodes share it, or one advertises it wrongly. [`Event::Forgotten`] follows for
    /// the node that answered before.
    AddressConflict {
        /// The address.
        url: Url,
        /// The node that answered before.
        one: NodeId,
        /// The node that answers now.
        other: NodeId,
    },
    /// The leader has changed.
    LeaderChanged {
        /// The new leader, if there is one.
        leader: Option<NodeId>,
        /// The previous leader.
        before: Option<NodeId>,
        /// How long the previous leader led, or how long there was none.
        #[cfg_attr(feature = "wire", serde(rename = "lasted_seconds"))]
        #[cfg_attr(feature = "wire", serde(serialize_with = "as_seconds"))]
        lasted: Duration,
    },
    /// Another node has sent a record of this node that this node did not write. To refute it, this node has started a
    /// new incarnation.
    Refuted,
    /// This node has joined the mesh through this seed.
    JoinedThrough(Url),
    /// This node could not join through a seed. It tries again.
    SeedFailed {
        /// The seed.
        seed: Url,
        /// Why.
        failure: String,
    },
    /// A node of another mesh called this one, or answered it. Both ignore each other.
    OtherMesh {
        /// The names of this node's mesh.
        own: MeshNames,
        /// The names of the other mesh.
        other: MeshNames,
        /// The address of the other node.
        address: String,
    },
    /// A [`Command`](crate::Command) was not carried out.
    CommandRejected(Invalid),
    /// This address of a seed belongs to this node itself. It is not called again.
    SelfAddress(Url),
    /// This node no longer calls this address: the member there has left for good or was forgotten, or another mesh uses the address.
    /// If you store [former members](crate::FormerMember), remove it from them.
    AddressForgotten(Url),
    /// The task of `Mesh::lead` has panicked on this node. It starts again, here or on another member.
    LeaderTaskPanicked {
        /// The message of the panic.
        message: String,
        /// For how long this node does not start the task.
        #[cfg_attr(feature = "wire", serde(rename = "pause_seconds"))]
        #[cfg_attr(feature = "wire", serde(serialize_with = "as_seconds"))]
        pause: Duration,
    },
    /// [`Config::expected_nodes`](crate::Config::expected_nodes) does not fit the mesh.
    QuorumProblem(QuorumProblem),
    /// A problem that [`Event::QuorumProblem`] has reported is over.
    QuorumProblemEnded(QuorumProblem),
    /// The task of `Mesh::lead` has returned on this node, which stays the leader. No member runs
    /// the task until the next term.
    LeaderTaskReturned {
        /// The term that the task had.
        term: u64,
    },
    /// Another member has restarted with its id, has begun or ended a drain, or has changed its name, address, services, agents or
    /// metadata. The view has the new values. Heartbeats and loads do not cause this event, and changes in quick succession may cause
    /// only one.
    #[non_exhaustive]
    Updated {
        /// The id of the member.
        id: NodeId,
        /// Its name.
        name: Name,
        /// Its address.
        url: Url,
        /// Whether it may have lost what it had in memory. This is true after each restart, but also if it has rejoined, was suspended,
        /// has refuted a record, or its clock was set.
        may_have_restarted: bool,
    },
    /// Another running process has the id of this node. The members list the two in turns, until one of them stops.
    #[non_exhaustive]
    DuplicateId {
        /// The id.
        id: NodeId,
        /// The address that the other process advertises.
        url: Url,
    },
    /// The [`MergePolicy`](crate::MergePolicy) of each member rejects this node, so it does not lead. It keeps calling them, and
    /// returns when one admits it again. Until then, [`View::is_rejected`](crate::View::is_rejected) is true.
    #[non_exhaustive]
    NotAdmitted {
        /// The id of the member that has rejected it last.
        by: NodeId,
        /// Its address.
        url: Url,
        /// What the member says, with the [reason](crate::MergePolicy::reason) of its policy.
        reason: String,
    },
    /// This node reaches other members, but none of them calls it, so it gets no requests. A
    /// firewall may block its port, or it advertises a wrong address. Until a call arrives,
    /// [`View::is_unreached`](crate::View::is_unreached) is true.
    #[non_exhaustive]
    Unreached {
        /// The address that this node advertises.
        url: Url,
    },
}

/// What happened to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Serialize))]
#[non_exhaustive]
pub struct MemberEvent {
    /// The id of the member.
    pub id: NodeId,
    /// Its name.
    pub name: Name,
    /// Its address.
    pub url: Url,
    /// How long the previous state lasted.
    #[cfg_attr(feature = "wire", serde(rename = "after_seconds"))]
    #[cfg_attr(feature = "wire", serde(serialize_with = "as_seconds"))]
    pub after: Duration,
    /// Why its status has changed.
    pub reason: Reason,
}

/// Why the status of a member has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "wire", derive(serde::Serialize))]
#[cfg_attr(feature = "wire", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Reason {
    /// Joined: it has answered at its address.
    DirectAck,
    /// Joined: a confirmed member has reported it.
    ViaMember,
    /// Suspect: no heartbeat arrived, and no probe reached it.
    Timeout,
    /// Left: its own record says so.
    Leave,
    /// Left: other nodes report it, and the member is not at its address.
    ReportedLeft,
    /// Removed: it has been dead or left for `forget_after`.
    Expired,
    /// Removed by [`Command::Forget`](crate::Command::Forget).
    Removed,
    /// Removed: another node answers at its address.
    Replaced,
    /// Removed: this node has left the mesh, and no longer learns the status of the member.
    Outdated,
    /// Removed: the [`MergePolicy`](crate::MergePolicy) of this node no longer admits it.
    NotAdmitted,
    /// Its merge policy does not admit this node. No event has this reason, because such a member stays in the list.
    Rejected,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DirectAck => "it answered",
            Self::ViaMember => "a member reported it",
            Self::Timeout => "no heartbeat, and no answer to probes",
            Self::Leave => "it sent a leave message",
            Self::ReportedLeft => "other nodes report that it left, and it is not at its address",
            Self::Expired => "it did not return",
            Self::Removed => "removed on request",
            Self::Replaced => "another node answers at its address",
            Self::Outdated => "this node has left the mesh",
            Self::NotAdmitted => "the merge policy does not admit it",
            Self::Rejected => "its merge policy does not admit this node",
        })
    }
}

impl Event {
    /// Whether an operator should look at this event, so that it belongs in the log as a warning. That holds for a member that is
    /// suspect or dead, a seed that fails, a conflict of addresses or ids, a node that is not admitted or not reached, a
    /// [`QuorumProblem`](Self::QuorumProblem), a rejected command, and a panic of the leader's task. Joins, leaves, changes of the
    /// leader and recoveries are no problems.
    /// ```
    /// fn log(event: &maia::Event) {
    ///     let level = if event.is_problem() { "WARN" } else { "INFO" };
    ///     eprintln!("{level} {event}");
    /// }
    /// ```
    pub fn is_problem(&self) -> bool {
        match self {
            Self::Suspected(_)
            | Self::Dead(_)
            | Self::AddressConflict { .. }
            | Self::SeedFailed { .. }
            | Self::CommandRejected(_)
            | Self::LeaderTaskPanicked { .. }
            | Self::QuorumProblem(_)
            | Self::DuplicateId { .. }
            | Self::NotAdmitted { .. }
            | Self::Unreached { .. } => true,
            Self::Joined(_)
            | Self::Recovered(_)
            | Self::Left(_)
            | Self::Forgotten(_)
            | Self::Replaced { .. }
            | Self::LeaderChanged { .. }
            | Self::Refuted
            | Self::JoinedThrough(_)
            // Reused addresses cause this in a healthy mesh. A node with a wrong name reports `SeedFailed`.
            | Self::OtherMesh { .. }
            | Self::SelfAddress(_)
            | Self::AddressForgotten(_)
            | Self::QuorumProblemEnded(_)
            // A task may be meant to run once in each term.
            | Self::LeaderTaskReturned { .. }
            | Self::Updated { .. } => false,
        }
    }

    /// One line for a log. `name` names the members of which the event only has an id.
    pub(crate) fn text(&self, name: impl Fn(&NodeId) -> String) -> String {
        match self {
            Self::Joined(MemberEvent { name, url, .. }) => format!("{name} joined, at {url}"),
            Self::Suspected(MemberEvent { name, after, reason, .. }) => {
                format!("{name} is suspect after {:.1} s: {reason}", after.as_secs_f64())
            }
            Self::Recovered(MemberEvent { name, after, .. }) => {
                format!("{name} is alive again after {:.1} s", after.as_secs_f64())
            }
            Self::Dead(MemberEvent { name, after, .. }) => {
                format!("{name} is dead after {:.1} s without a heartbeat", after.as_secs_f64())
            }
            Self::Left(MemberEvent { name, reason, .. }) => match reason {
                Reason::Leave => format!("{name} left"),
                reason => format!("{name} left: {reason}"),
            },
            Self::Forgotten(MemberEvent { name, after, reason, .. }) => {
                format!("{name} was removed from the member list after {:.1} s: {reason}", after.as_secs_f64())
            }
            Self::Replaced { member, by } => format!(
                "{} was replaced by {}, which now answers at {}", member.name, name(by), member.url
            ),
            Self::AddressConflict { url, one, other } => format!(
                "{} and {} both answer at {url}: two nodes advertise the same address",
                name(one),
                name(other)
            ),
            Self::LeaderChanged {
                leader: Some(id), ..
            } => format!("the leader is {}", name(id)),
            Self::LeaderChanged { leader: None, .. } => "there is no leader".to_owned(),
            Self::Refuted => "another node sent a wrong record of this node, which refutes it with a new incarnation".to_owned(),
            Self::JoinedThrough(seed) => format!("joined the mesh through {seed}"),
            Self::SeedFailed { seed, failure } => {
                format!("cannot join through {seed}: {failure}; trying again")
            }
            Self::OtherMesh {
                own,
                other,
                address,
            } => format!(
                "rejected {address}: it belongs to the mesh {other}, and this node to {own}"
            ),
            Self::CommandRejected(reason) => format!("a command was rejected: {reason}"),
            Self::SelfAddress(url) => format!("{url} is an address of this node itself"),
            Self::AddressForgotten(url) => format!("{url} is no longer an address of this mesh"),
            Self::LeaderTaskPanicked { message, pause } => format!(
                "the leader's task has panicked with {message:?}; this node can start it again in {:.1} s", pause.as_secs_f64()
            ),
            Self::LeaderTaskReturned { term } => format!(
                "the leader's task has returned in term {term}; no member runs it until the next term"
            ),
            Self::Updated { name, url, may_have_restarted: true, .. } => format!("{name} may have restarted, at {url}"),
            Self::Updated { name, url, .. } => format!("{name} has changed what it publishes, at {url}"),
            Self::DuplicateId { id, url } => format!(
                "the process at {url} also has the id {id}: stop one of the two, or give each its own id"
            ),
            Self::NotAdmitted { url, reason, .. } => format!("the member at {url} rejects this node: {reason}"),
            Self::Unreached { url } => format!(
                "no member reaches this node at {url}: open that port in the firewall, or advertise another address"
            ),
            Self::QuorumProblem(problem) => problem.to_string(),
            Self::QuorumProblemEnded(problem) => format!("no longer a problem: {}", problem.finding()),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(ToString::to_string))?;
        match self {
            // Their texts have the address.
            Self::Joined(MemberEvent { id, .. }) | Self::Updated { id, .. } => {
                write!(f, " (id {id})")
            }
            Self::Replaced { member, .. } => write!(f, " (its id was {})", member.id),
            Self::Suspected(member)
            | Self::Recovered(member)
            | Self::Dead(member)
            | Self::Left(member)
            | Self::Forgotten(member) => write!(f, " (id {}, at {})", member.id, member.url),
            _ => Ok(()),
        }
    }
}
