//! The nodes that left or died within the last day. They disappear from the member list after a minute, and are listed here so that
//! somebody who comes later sees that one is missing.

use crate::events::EventLog;
use crate::members::announced::{drain_status, is_asleep};
use crate::members::announced_changes::{report_drains, report_sleep};
use crate::members::identity::ROLE;
use crate::members::namesakes::{Namesakes, alive_members, has_returned};
use astromesh_core::api::{DepartedNode, Forgotten, MemberState};
use astromesh_core::clock;
use maia::view::{Member, Status, View};
use maia::{Event, MemberEvent, NodeId, Reason, Url};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long nodes that are gone are listed, and how many of them.
const KEPT: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_DEPARTED: usize = 64;

/// The nodes that left or died within the last day.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<KnownDepartures>);

#[derive(Debug, Default)]
struct KnownDepartures {
    /// The view before the present event. It still has the member that the event is about.
    view: Arc<View>,
    namesakes: Namesakes,
    /// The oldest first.
    nodes: VecDeque<Departure>,
    /// The nodes that `mesh forget` on any member has taken off the lists, the oldest first.
    forgotten: VecDeque<Forgotten>,
}

#[derive(Debug)]
struct Departure {
    node: DepartedNode,
    /// When the `since_seconds` of the node was true.
    at: Instant,
    namesakes: usize,
    /// Whether it died before this node started.
    is_restored: bool,
}

/// A dead member, in the form in which a node stores it for its next start.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeadMember {
    node_id: String,
    name: String,
    url: String,
    role: Option<String>,
    version: Option<String>,
    /// In Unix seconds.
    died: u64,
    /// How many other members of its name were alive together with it.
    #[serde(default)]
    namesakes: usize,
}

impl Departures {
    /// Returns all dead nodes, whether or not they are still in the member list. `now` is the time of the protocol.
    pub(crate) fn dead_members(&self, now: maia::Instant) -> Vec<DeadMember> {
        let mut state = self.0.lock();
        state.expire();
        let mut dead: Vec<_> = state
            .nodes
            .iter()
            .filter(|departure| departure.is_dead())
            .map(Departure::to_stored)
            .collect();
        for member in &state.view.members {
            if has_died(member, &state.view) {
                dead.push(
                    state
                        .departure(member, MemberState::Dead, now.since(member.since))
                        .to_stored(),
                );
            }
        }
        dead
    }

    /// Lists the nodes that were dead before this one started.
    pub(crate) fn restore(&self, dead: &[DeadMember]) {
        let mut state = self.0.lock();
        for member in dead.iter().rev().take(MAX_DEPARTED) {
            let departure = Departure::from_stored(member.clone());
            if !departure.has_returned(&state.view) {
                state.nodes.push_front(departure);
            }
        }
    }

    /// Whether a listed node has died since this one started.
    pub(crate) fn has_seen_death(&self) -> bool {
        let state = self.0.lock();
        state
            .nodes
            .iter()
            .any(|departure| departure.is_dead() && !departure.is_restored)
    }

    pub(crate) fn namesakes(&self, id: &NodeId) -> usize {
        self.0.lock().namesakes.count(id)
    }

    /// Takes in an event. Pass the view that belongs to it afterwards.
    pub(crate) fn add(&self, event: &Event) {
        let mut state = self.0.lock();
        match event {
            Event::Left(member) => state.add(member, MemberState::Left, Duration::ZERO),
            Event::Suspected(member) if state.has_drained(member) => {
                state.add(member, MemberState::Left, Duration::ZERO);
            }
            // Of nodes that left, the view has none.
            Event::Forgotten(member) if state.is_expected(member) => {}
            Event::Forgotten(member) if member.reason == Reason::Expired => {
                state.add(member, MemberState::Dead, member.after);
            }
            Event::Forgotten(member) | Event::Joined(member) | Event::Recovered(member) => {
                // Gossip may bring the old record of a restored node, so the view decides about that one.
                state
                    .nodes
                    .retain(|departure| departure.is_restored || !departure.is_about(member));
            }
            _ => {}
        }
    }

    /// Takes in the next view, drops the nodes that another member has forgotten, and adds an event for each member that was drained, or is no longer.
    pub(crate) fn update(&self, view: &Arc<View>, events: &EventLog) {
        let mut state = self.0.lock();
        let before = std::mem::replace(&mut state.view, Arc::clone(view));
        state.namesakes.update(view);
        for departure in std::mem::take(&mut state.nodes) {
            let node = &departure.node;
            if is_forgotten(&node.url, view) {
                state.add_forgotten(&node.node_id, &node.name);
            } else if !departure.has_returned(view) {
                state.nodes.push_back(departure);
            }
        }
        for member in &view.members {
            if member.status == Status::Dead && view.is_forgotten(member.url()) {
                state.add_forgotten(member.id().as_str(), member.name().as_str());
            }
        }
        drop(state);
        report_drains(&before, view, events);
        report_sleep(&before, view, events);
    }

    /// Removes the node `id`, and returns it.
    pub(crate) fn remove(&self, id: &NodeId) -> Option<DepartedNode> {
        let nodes = &mut self.0.lock().nodes;
        let place = nodes
            .iter()
            .position(|departure| departure.node.node_id == id.as_str())?;
        nodes.remove(place).map(|departure| departure.node)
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
        state.expire();
        let nodes = state.nodes.iter().rev().map(|departure| DepartedNode {
            since_seconds: departure.age_seconds(),
            ..departure.node.clone()
        });
        nodes.collect()
    }
}

impl Departure {
    fn from_stored(member: DeadMember) -> Self {
        let node = DepartedNode {
            node_id: member.node_id,
            name: member.name,
            url: member.url,
            role: member.role,
            version: member.version,
            status: MemberState::Dead,
            since_seconds: clock::unix_time()
                .saturating_sub(Duration::from_secs(member.died))
                .as_secs_f64(),
            reason: None,
        };
        Self {
            node,
            at: Instant::now(),
            namesakes: member.namesakes,
            is_restored: true,
        }
    }

    fn to_stored(&self) -> DeadMember {
        let node = self.node.clone();
        DeadMember {
            node_id: node.node_id,
            name: node.name,
            url: node.url,
            role: node.role,
            version: node.version,
            died: (clock::unix_time().as_secs_f64() - self.age_seconds()).round() as u64,
            namesakes: self.namesakes,
        }
    }

    fn age_seconds(&self) -> f64 {
        self.node.since_seconds + self.at.elapsed().as_secs_f64()
    }

    fn is_dead(&self) -> bool {
        self.node.status == MemberState::Dead
    }

    /// Whether an event is about this node, or about its successor.
    fn is_about(&self, event: &MemberEvent) -> bool {
        let has_name = self.namesakes == 0 && self.node.name == event.name.as_str();
        has_name || self.node.url == event.url.as_str()
    }

    /// Whether a dead node is alive again, or another one has its address.
    fn has_returned(&self, view: &View) -> bool {
        let is_there = |member: &Member| member.url().as_str() == self.node.url;
        self.is_dead()
            && (has_returned(&self.node.name, self.namesakes, view)
                || alive_members(view).any(is_there))
    }
}

/// Whether a verified member is dead, and that is a loss.
pub(crate) fn has_died(member: &Member, view: &View) -> bool {
    member.confirmed && member.status == Status::Dead && !is_expected(member, view)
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
    fn expire(&mut self) {
        // A node that has lost all its members stays unready for them, so operators must still see and forget them.
        let is_alone = !has_living_member(&self.view);
        self.nodes.retain(|departure| {
            if departure.is_restored {
                return departure.age_seconds() < KEPT.as_secs_f64();
            }
            departure.at.elapsed() < KEPT || is_alone && departure.is_dead()
        });
    }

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

    fn add(&mut self, event: &MemberEvent, status: MemberState, since: Duration) {
        let Some(member) = self.view.member(&event.id) else {
            return;
        };
        let departure = self.departure(member, status, since);
        self.nodes
            .retain(|other| other.node.name != departure.node.name || !other.is_about(event));
        self.nodes.push_back(departure);
        if self.nodes.len() > MAX_DEPARTED {
            self.nodes.pop_front();
        }
    }

    fn departure(&self, member: &Member, status: MemberState, since: Duration) -> Departure {
        let reason = drain_status(member).map(|drain| drain.reason);
        let node = DepartedNode {
            node_id: member.id().to_string(),
            name: member.name().to_string(),
            url: member.url().to_string(),
            role: member.metadata().get(ROLE).map(str::to_owned),
            version: member.release().map(ToString::to_string),
            status,
            since_seconds: since.as_secs_f64(),
            reason: reason.filter(|reason| !reason.is_empty()),
        };
        let namesakes = if node.status == MemberState::Dead {
            self.namesakes.count(member.id())
        } else {
            0
        };
        Departure {
            node,
            at: Instant::now(),
            namesakes,
            is_restored: false,
        }
    }
}
