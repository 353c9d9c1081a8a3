//! The nodes that left or died within the last day. They disappear from the member list after a minute, and are listed here so that
//! somebody who comes later sees that one is missing.

use crate::announced::{drain_status, is_asleep};
use crate::drain;
use crate::events::EventLog;
use crate::identity::ROLE;
use crate::sleep;
use astromesh_core::api::{DepartedNode, Forgotten};
use maia::view::{Member, Status, View};
use maia::{Event, MemberEvent, NodeId, Reason, Url};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long nodes that are gone are listed, and how many of them.
const KEPT: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_DEPARTED: usize = 64;

/// The status of a node that has died, in contrast to one that has left.
pub(crate) const DEAD: &str = "dead";

/// The nodes that left or died within the last day.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<KnownDepartures>);

#[derive(Debug, Default)]
struct KnownDepartures {
    /// The view before the present event. It still has the member that the event is about.
    view: Arc<View>,
    /// The oldest first, each with the time of its departure.
    nodes: VecDeque<(Instant, DepartedNode)>,
    /// The nodes that `mesh forget` on any member has taken off the lists, the oldest first.
    forgotten: VecDeque<Forgotten>,
}

impl Departures {
    /// Takes in an event. Pass the view that belongs to it afterwards.
    pub(crate) fn add(&self, event: &Event) {
        let mut state = self.0.lock();
        match event {
            Event::Left(member) => state.add(member, "left", Duration::ZERO),
            Event::Suspected(member) if state.has_drained(member) => {
                state.add(member, "left", Duration::ZERO);
            }
            // Of nodes that left, the view has none.
            Event::Forgotten(member) if state.is_expected(member) => {}
            Event::Forgotten(member) if member.reason == Reason::Expired => {
                state.add(member, DEAD, member.after);
            }
            Event::Forgotten(member) | Event::Joined(member) | Event::Recovered(member) => {
                let (name, url) = (member.name.as_str(), member.url.as_str());
                let nodes = &mut state.nodes;
                nodes.retain(|(_, node)| node.name != name && node.url != url);
            }
            _ => {}
        }
    }

    /// Takes in the next view, drops the nodes that another member has forgotten, and adds an event for each member that was drained, or is no longer.
    pub(crate) fn update(&self, view: &Arc<View>, events: &EventLog) {
        let mut state = self.0.lock();
        let before = std::mem::replace(&mut state.view, Arc::clone(view));
        for (at, node) in std::mem::take(&mut state.nodes) {
            if is_forgotten(&node.url, view) {
                state.add_forgotten(&node.node_id, &node.name);
            } else {
                state.nodes.push_back((at, node));
            }
        }
        for member in &view.members {
            if member.status == Status::Dead && view.is_forgotten(member.url()) {
                state.add_forgotten(member.id().as_str(), member.name().as_str());
            }
        }
        drop(state);
        drain::report_changes(&before, view, events);
        sleep::report_changes(&before, view, events);
    }

    /// Removes the node `id`, and returns its name.
    pub(crate) fn remove(&self, id: &NodeId) -> Option<String> {
        let nodes = &mut self.0.lock().nodes;
        let place = nodes
            .iter()
            .position(|(_, node)| node.node_id == id.as_str())?;
        nodes.remove(place).map(|(_, node)| node.name)
    }

    /// Records that a node was taken off the lists.
    pub(crate) fn add_forgotten(&self, id: &str, name: &str) {
        self.0.lock().add_forgotten(id, name);
    }

    /// Returns the last node with this id or name that was taken off the lists.
    pub(crate) fn find_forgotten(&self, who: &str) -> Option<Forgotten> {
        let state = self.0.lock();
        let mut nodes = state.forgotten.iter();
        nodes
            .rfind(|node| node.node_id == who || node.name == who)
            .cloned()
    }

    /// Returns the nodes, the last one first.
    pub(crate) fn nodes(&self) -> Vec<DepartedNode> {
        let mut state = self.0.lock();
        // A node that has lost all its members stays unready for them, so operators must still see and forget them.
        let is_alone = !has_living_member(&state.view);
        state
            .nodes
            .retain(|(at, node)| at.elapsed() < KEPT || is_alone && node.status == DEAD);
        let nodes = state.nodes.iter().rev();
        let nodes = nodes.map(|(at, node)| DepartedNode {
            since_seconds: node.since_seconds + at.elapsed().as_secs_f64(),
            ..node.clone()
        });
        nodes.collect()
    }
}

/// Whether another verified member is alive or suspect.
pub(crate) fn has_living_member(view: &View) -> bool {
    let mut others = view
        .members
        .iter()
        .filter(|it| !it.is_local && it.confirmed);
    others.any(|member| matches!(member.status, Status::Alive | Status::Suspect))
}

/// Whether the silence of a member is no loss: it had taken no more requests, because somebody stopped or drained it, or it is back at
/// another address. Or its machine is asleep, or about to be. Or an operator has said that it will not return.
pub(crate) fn is_expected(member: &Member, view: &View) -> bool {
    let is_back = |other: &Member| {
        other.status == Status::Alive && other.name() == member.name() && other.since > member.heard
    };
    let is_silent = matches!(member.status, Status::Suspect | Status::Dead);
    is_asleep(member)
        || is_silent && (member.is_draining() || view.members.iter().any(is_back))
        || member.status == Status::Dead && view.is_forgotten(member.url())
}

/// Whether `mesh forget` on any member has taken the node at this address off the lists.
pub(crate) fn is_forgotten(url: &str, view: &View) -> bool {
    Url::new(url).is_ok_and(|url| view.is_forgotten(&url))
}

impl KnownDepartures {
    fn add_forgotten(&mut self, id: &str, name: &str) {
        self.forgotten.retain(|node| node.node_id != id);
        self.forgotten.push_back(Forgotten {
            node_id: id.to_owned(),
            name: name.to_owned(),
        });
        if self.forgotten.len() > MAX_DEPARTED {
            self.forgotten.pop_front();
        }
    }

    fn has_drained(&self, event: &MemberEvent) -> bool {
        let member = self.view.member(&event.id);
        member.is_some_and(Member::is_draining)
    }

    fn is_expected(&self, event: &MemberEvent) -> bool {
        let member = self.view.member(&event.id);
        member.is_some_and(|member| is_expected(member, &self.view))
    }

    fn add(&mut self, event: &MemberEvent, status: &str, since: Duration) {
        let Some(member) = self.view.member(&event.id) else {
            return;
        };
        let reason = drain_status(member).map(|drain| drain.reason);
        let node = DepartedNode {
            node_id: event.id.to_string(),
            name: event.name.to_string(),
            url: event.url.to_string(),
            role: member.metadata().get(ROLE).map(str::to_owned),
            version: member.release().map(ToString::to_string),
            status: status.to_owned(),
            since_seconds: since.as_secs_f64(),
            reason: reason.filter(|reason| !reason.is_empty()),
        };
        self.nodes.retain(|(_, other)| other.name != node.name);
        self.nodes.push_back((Instant::now(), node));
        if self.nodes.len() > MAX_DEPARTED {
            self.nodes.pop_front();
        }
    }
}
