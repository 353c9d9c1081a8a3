//! The last events of the mesh, for the readers of `/v1/mesh/events`.
//!
//! Writing never waits for a reader. A reader that is too slow starts again with the current state.

mod description;
mod stream;

use astromesh_core::api::{EventKind, History, MeshEvent};
use astromesh_core::clock;
use maia::view::View;
use maia::{Event, NodeId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// How many events are kept.
const CAPACITY: usize = 1_024;

/// How many web pages and other readers there can be at once, and as many of `astromeshctl`: an operator always gets a place.
pub const MAX_READERS: usize = 64;

/// The events since the daemon started.
#[derive(Debug)]
pub struct EventLog {
    /// Distinguishes the ids of this start from those of an earlier one.
    start: String,
    /// When the daemon started, in unix seconds.
    started_at: f64,
    events: Mutex<VecDeque<MeshEvent>>,
    latest: watch::Sender<Latest>,
    /// Places for readers, and for operators.
    readers: [Arc<Semaphore>; 2],
}

/// The latest event. Readers wait for a change of it.
#[derive(Clone, Copy, Debug, Default)]
struct Latest {
    /// The id of the event; 0 if there is none.
    id: u64,
    /// Whether there will be no more.
    is_closed: bool,
}

/// What follows an event.
#[derive(Debug, PartialEq)]
enum Next {
    /// This event.
    Event(Box<MeshEvent>),
    /// Nothing yet.
    Nothing,
    /// Events that are no longer kept.
    Lost,
}

impl EventLog {
    /// No events yet, for the node `id`, which is new at each start.
    pub fn new(id: &NodeId) -> Self {
        Self {
            start: id.as_str().chars().take(8).collect(),
            started_at: unix_seconds(),
            events: Mutex::default(),
            latest: watch::Sender::default(),
            readers: [(); 2].map(|()| Arc::new(Semaphore::new(MAX_READERS))),
        }
    }

    /// Adds `event`, and returns its kind. `view` is the mesh before it, for names.
    pub fn add(&self, event: &Event, view: &View) -> EventKind {
        let events = self.events.lock();
        let mut added = description::describe(event, |id| name(id, view, &events));
        if let (true, Some(me)) = (added.node_id.is_empty(), view.me()) {
            added.node_id = me.id().to_string();
            added.name = me.name().to_string();
        }
        let kind = added.kind.clone();
        self.push(events, added);
        kind
    }

    /// Adds an event about a member that is not one of the membership protocol.
    pub fn add_about(
        &self,
        id: &NodeId,
        name: String,
        kind: EventKind,
        message: String,
        reason: Option<String>,
    ) {
        let added = MeshEvent {
            kind,
            message,
            node_id: id.to_string(),
            name,
            reason,
            ..MeshEvent::default()
        };
        self.push(self.events.lock(), added);
    }

    /// Adds an event that is complete but for its id and its time.
    pub fn add_complete(&self, event: MeshEvent) {
        self.push(self.events.lock(), event);
    }

    fn push(&self, mut events: MutexGuard<'_, VecDeque<MeshEvent>>, mut added: MeshEvent) {
        let id = self.latest.borrow().id + 1;
        (added.id, added.at) = (id, unix_seconds());
        events.push_back(added);
        if events.len() > CAPACITY {
            events.pop_front();
        }
        drop(events);
        self.latest.send_modify(|latest| latest.id = id);
    }

    /// Ends the streams of all readers, and rejects new ones.
    pub fn close(&self) {
        self.readers.iter().for_each(|readers| readers.close());
        self.latest.send_modify(|latest| latest.is_closed = true);
    }

    /// Returns the last `count` events that are wanted, the latest first.
    pub fn last(&self, count: usize, is_wanted: impl Fn(&MeshEvent) -> bool) -> Vec<MeshEvent> {
        self.events
            .lock()
            .iter()
            .rev()
            .filter(|event| is_wanted(event))
            .take(count)
            .cloned()
            .collect()
    }

    /// Returns the id of an event as readers get it, which is different for each start of the daemon.
    fn public_id(&self, id: u64) -> String {
        format!("{}-{id}", self.start)
    }

    /// Returns the id behind a public id, if that is one of this start.
    fn parse_id(&self, public_id: &str) -> Option<u64> {
        let (start, id) = public_id.rsplit_once('-')?;
        let id = id.parse().ok().filter(|_| start == self.start)?;
        (id <= self.latest.borrow().id).then_some(id)
    }

    /// Returns what follows the event with this id.
    fn after(&self, id: u64) -> Next {
        let events = self.events.lock();
        match events.front().map(|oldest| oldest.id) {
            Some(oldest) if id + 1 < oldest => Next::Lost,
            Some(oldest) => {
                let index = usize::try_from(id + 1 - oldest).unwrap_or(usize::MAX);
                let event = events.get(index);
                event.map_or(Next::Nothing, |event| Next::Event(event.clone().into()))
            }
            None => Next::Nothing,
        }
    }

    /// Returns the events since `at`, in unix seconds.
    pub fn since(&self, at: f64) -> History {
        let events = self.events.lock();
        let oldest = events.front().filter(|oldest| oldest.id > 1);
        let recent = events.iter().filter(|event| event.at >= at);
        History {
            complete_since: oldest.map_or(self.started_at, |oldest| oldest.at),
            events: recent.cloned().collect(),
        }
    }
}

/// Returns the name of a node by the view, else by its last event, else its id.
fn name(id: &NodeId, view: &View, events: &VecDeque<MeshEvent>) -> String {
    if let Some(member) = view.member(id) {
        return member.name().to_string();
    }
    let event = events
        .iter()
        .rev()
        .find(|event| event.node_id == id.as_str());
    event.map_or_else(|| id.to_string(), |event| event.name.clone())
}

/// Returns the current unix time in seconds, as JSON bodies have it.
pub fn unix_seconds() -> f64 {
    clock::unix_time().as_millis() as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_events_are_lost_and_there_is_nothing_after_the_last() {
        let id: NodeId = "0123456789".parse().expect("an id");
        let events = EventLog::new(&id);
        assert_eq!(events.start, "01234567");
        assert_eq!(events.after(0), Next::Nothing);
        assert_eq!(events.since(0.0).complete_since, events.started_at);
        for _ in 0..CAPACITY + 2 {
            events.add(&Event::Refuted, &View::default());
        }
        let last = CAPACITY as u64 + 2;
        let id_after = |id| match events.after(id) {
            Next::Event(event) => Some(event.id),
            _ => None,
        };
        assert_eq!(events.events.lock().len(), CAPACITY);
        assert_eq!(events.after(0), Next::Lost);
        assert_eq!(events.after(1), Next::Lost);
        assert_eq!(id_after(2), Some(3));
        assert_eq!(id_after(last - 1), Some(last));
        assert_eq!(events.after(last), Next::Nothing);
        let history = events.since(0.0);
        assert_eq!(history.events.len(), CAPACITY);
        assert_eq!(history.complete_since, history.events[0].at);
        assert_eq!(events.since(unix_seconds() + 1.0).events, []);
    }
}
