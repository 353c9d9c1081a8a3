//! The events of a mesh, for readers of any speed.

use super::receiving::Receiving;
use crate::values::event::Event;
use futures_core::Stream;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::broadcast::{self, error::RecvError};

/// How many events are kept for a slow reader.
pub(crate) const EVENTS_KEPT: usize = 1_024;

/// Events of a [`Mesh`](crate::tokio::Mesh), in order. Up to 1,024 are kept for a reader that is slow.
///
/// This is also a `Stream` of the events that [`Events::next`] returns. [`Events::into_try_stream`] makes one that reports lost events.
#[derive(Debug)]
pub struct Events(Receiving<broadcast::Receiver<Event>, Result<Event, RecvError>>);

/// The stream of [`Events::into_try_stream`].
struct TryEvents(Events);

/// A reader of [`Events`] was too slow, and has missed events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lagged {
    missed: u64,
}

impl Events {
    pub(crate) fn new(receiver: broadcast::Receiver<Event>) -> Self {
        Self(Receiving::new(receiver, |mut receiver| {
            Box::pin(async move { (receiver.recv().await, receiver) })
        }))
    }

    /// The next event, or `None` when the node has stopped.
    ///
    /// A reader that is more than 1,024 events behind loses the oldest ones without notice. That is enough for a log. To keep a
    /// copy of the member list, use [`Events::recv`].
    ///
    /// # Cancel safety
    /// This method is cancel-safe: if another branch of `select!` completes first, no event is lost.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// The next event, or `None` when the node has stopped.
    ///
    /// A reader that is more than 1,024 events behind gets [`Lagged`] in place of all events so far. It must then start again
    /// from [`Mesh::members`](crate::tokio::Mesh::members). The next events may repeat a change that this list already shows.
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
    ///
    /// # Cancel safety
    /// This method is cancel-safe: if another branch of `select!` completes first, no event is lost.
    pub async fn recv(&mut self) -> Option<Result<Event, Lagged>> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// A `Stream` of the results of [`Events::recv`].
    pub fn into_try_stream(self) -> impl Stream<Item = Result<Event, Lagged>> + Send + Unpin {
        TryEvents(self)
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Event, Lagged>>> {
        let (received, mut receiver) = ready!(self.0.poll(context));
        let item = match received {
            Ok(event) => Some(Ok(event)),
            Err(RecvError::Lagged(lost)) => {
                // The events that are still kept are older than the list which the reader gets next.
                let current = receiver.resubscribe();
                let old = std::mem::replace(&mut receiver, current);
                let missed = lost + old.len() as u64;
                Some(Err(Lagged { missed }))
            }
            Err(RecvError::Closed) => None,
        };
        self.0.resume(receiver);
        Poll::Ready(item)
    }

    /// Calls `log` with each event of [`Events::next`], until the node stops. Spawn this future.
    pub async fn log_with(mut self, mut log: impl FnMut(Event)) {
        while let Some(event) = self.next().await {
            log(event);
        }
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        loop {
            let (received, receiver) = ready!(self.0.poll(context));
            self.0.resume(receiver);
            if !matches!(received, Err(RecvError::Lagged(_))) {
                return Poll::Ready(received.ok());
            }
        }
    }
}

impl Stream for TryEvents {
    type Item = Result<Event, Lagged>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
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
