//! The events of a mesh, for readers of any speed.

use crate::event::Event;
use std::fmt;
use tokio::sync::broadcast::{self, error::RecvError};

/// How many events are kept for a slow reader.
pub(super) const EVENTS_KEPT: usize = 1_024;

/// Events of a [`Mesh`](super::Mesh), in order. Up to 1,024 are kept for a reader that is slow.
#[derive(Debug)]
pub struct Events(pub(super) broadcast::Receiver<Event>);

/// A reader of [`Events`] was too slow, and has missed events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lagged {
    missed: u64,
}

impl Events {
    /// The next event, or `None` when the node has stopped.
    ///
    /// A reader that is more than 1,024 events behind loses the oldest ones without notice. That is enough for a log. To keep a
    /// copy of the member list, use [`Events::recv`].
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            match self.0.recv().await {
                Ok(event) => return Some(event),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// The next event, or `None` when the node has stopped.
    ///
    /// A reader that is more than 1,024 events behind gets [`Lagged`] in place of all events so far. It must then start again
    /// from [`Mesh::members`](super::Mesh::members). The next events may repeat a change that this list already shows.
    /// ```
    /// use maia::tokio::Mesh;
    /// use maia::{Event, NodeId};
    /// use std::collections::BTreeSet;
    ///
    /// async fn follow(mesh: Mesh) {
    ///     let mut events = mesh.events();
    ///     let current = || mesh.members().iter().map(|member| member.id().clone()).collect();
    ///     let mut members: BTreeSet<NodeId> = current();
    ///     while let Some(event) = events.recv().await {
    ///         match event {
    ///             Ok(Event::Joined(member) | Event::Recovered(member)) => drop(members.insert(member.id)),
    ///             Ok(Event::Dead(member) | Event::Left(member) | Event::Forgotten(member)) => drop(members.remove(&member.id)),
    ///             Ok(_) => {}
    ///             Err(_lagged) => members = current(),
    ///         }
    ///     }
    /// }
    /// ```
    pub async fn recv(&mut self) -> Option<Result<Event, Lagged>> {
        match self.0.recv().await {
            Ok(event) => Some(Ok(event)),
            Err(RecvError::Lagged(lost)) => {
                // The events that are still kept are older than the list which the reader gets next.
                let current = self.0.resubscribe();
                let old = std::mem::replace(&mut self.0, current);
                let missed = lost + old.len() as u64;
                Some(Err(Lagged { missed }))
            }
            Err(RecvError::Closed) => None,
        }
    }

    /// Calls `log` with each event of [`Events::next`], until the node stops. Spawn this future.
    pub async fn log_with(mut self, mut log: impl FnMut(Event)) {
        while let Some(event) = self.next().await {
            log(event);
        }
    }
}

impl Lagged {
    /// How many events the reader has missed.
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

impl fmt::Display for Lagged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missed = self.missed;
        write!(
            f,
            "the reader has missed {missed} events; start again from the current members"
        )
    }
}

impl std::error::Error for Lagged {}
