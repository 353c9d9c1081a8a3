//! The events as server-sent events, whose format is in the HTML standard of WHATWG, section 9.2.
//!
//! A stream continues after the event in `Last-Event-ID`. Without this header, or if events are missing, it begins with a
//! `reset`, which contains the current state of the mesh. A client that applies all events in order always has the current
//! state.

use super::{EventLog, Latest, Next, unix_seconds};
use astromesh_core::api::{EventKind, MemberState, MeshEvent, MeshStatus};
use futures_util::stream::{self, Stream, StreamExt};
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, TryAcquireError, watch};
use tokio::time::timeout;

/// After this time without an event, a comment is sent. Proxies and clients close silent connections.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How long clients wait before they connect again, in milliseconds.
const RETRY_MILLIS: u32 = 1_000;

impl EventLog {
    /// Returns the events after `last_event_id`, and then each new one. A client that does not read uses no memory for waiting
    /// events. `is_operator` says that `astromeshctl` reads them. `status` returns the current state of the mesh.
    ///
    /// # Errors
    /// If there are [`MAX_READERS`](super::MAX_READERS), or the events are closed.
    pub fn stream(
        self: &Arc<Self>,
        last_event_id: Option<&HeaderValue>,
        is_operator: bool,
        status: impl Fn() -> MeshStatus + Send + 'static,
    ) -> Result<impl Stream<Item = Bytes> + Send + 'static, TryAcquireError> {
        let permit = Arc::clone(&self.readers[usize::from(is_operator)]).try_acquire_owned()?;
        let last_id = last_event_id.map(|id| self.parse_id(id.to_str().ok()?));
        let (last, reset) = match last_id {
            Some(Some(id)) => (id, None),
            Some(None) => (0, Some("the daemon was restarted")),
            None => (0, Some("the events begin here")),
        };
        let reader = EventReader {
            events: Arc::clone(self),
            status,
            last,
            reset,
            latest: self.latest.subscribe(),
            _permit: permit,
        };
        let start = format!("retry: {RETRY_MILLIS}\n\n");
        let parts = stream::unfold(reader, |mut reader| async {
            Some((reader.next().await?, reader))
        });
        Ok(stream::iter([start]).chain(parts).map(Bytes::from))
    }
}

/// The position of a client in the events.
struct EventReader<F> {
    events: Arc<EventLog>,
    status: F,
    /// The id of the last event that was sent.
    last: u64,
    /// Why the next event must be a `reset`, if it must.
    reset: Option<&'static str>,
    latest: watch::Receiver<Latest>,
    _permit: OwnedSemaphorePermit,
}

impl<F: Fn() -> MeshStatus> EventReader<F> {
    /// Waits for the next part of the stream. `None` at the end.
    async fn next(&mut self) -> Option<String> {
        loop {
            let latest = *self.latest.borrow_and_update();
            if let Some(reason) = self.reset.take() {
                self.last = latest.id;
                return Some(self.to_sse(&reset(latest.id, reason, (self.status)())));
            }
            match self.events.after(self.last) {
                Next::Event(event) => {
                    self.last = event.id;
                    return Some(self.to_sse(&event));
                }
                Next::Lost => {
                    self.reset = Some("events were lost: this client is too slow");
                    continue;
                }
                Next::Nothing if latest.is_closed => return None,
                Next::Nothing => {}
            }
            if timeout(KEEP_ALIVE, self.latest.changed()).await.is_err() {
                return Some(": keep-alive\n\n".to_owned());
            }
        }
    }

    /// Formats an event as a server-sent event.
    fn to_sse(&self, event: &MeshEvent) -> String {
        let json =
            serde_json::to_string(event).expect("text keys and finite numbers always make JSON");
        let (id, kind) = (self.events.public_id(event.id), &event.kind);
        format!("id: {id}\nevent: {kind}\ndata: {json}\n\n")
    }
}

/// Makes a `reset` event with the current state of the mesh.
fn reset(id: u64, reason: &str, status: MeshStatus) -> MeshEvent {
    let this_node = status.members.iter().find(|member| member.here);
    MeshEvent {
        id,
        at: unix_seconds(),
        kind: EventKind::Reset,
        message: format!("sees {} ({reason})", summary(&status)),
        node_id: status.node_id.clone(),
        name: this_node.map_or_else(String::new, |member| member.name.clone()),
        reason: Some(reason.to_owned()),
        leader: status.leader.as_ref().map(|leader| leader.node_id.clone()),
        mesh: Some(Box::new(status)),
        ..MeshEvent::default()
    }
}

fn summary(mesh: &MeshStatus) -> String {
    let count = |status: MemberState| {
        let members = mesh.members.iter();
        members.filter(|member| member.status == status).count()
    };
    let leader = match &mesh.leader {
        Some(leader) => format!("the leader is {}", leader.name),
        None => "there is no leader".to_owned(),
    };
    let (alive, suspect, dead) = (
        count(MemberState::Alive),
        count(MemberState::Suspect),
        count(MemberState::Dead),
    );
    format!("{alive} alive, {suspect} suspect, {dead} dead; {leader}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::CAPACITY;
    use maia::Event;
    use maia::view::View;
    use std::pin::{Pin, pin};

    fn events() -> Arc<EventLog> {
        Arc::new(EventLog::new(&"0123456789".parse().expect("an id")))
    }

    async fn next(parts: &mut Pin<&mut impl Stream<Item = Bytes>>) -> String {
        let part = parts.next().await.expect("the stream goes on");
        String::from_utf8(part.into()).expect("text")
    }

    #[test]
    fn an_operator_always_gets_a_place() {
        let events = events();
        let read = |is_operator| events.stream(None, is_operator, MeshStatus::default).ok();
        let pages: Vec<_> = std::iter::from_fn(|| read(false)).collect();
        assert_eq!(pages.len(), super::super::MAX_READERS);
        assert!(read(true).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_sends_comments() {
        let events = events();
        let parts = events
            .stream(None, false, MeshStatus::default)
            .expect("a permit");
        let mut parts = pin!(parts);
        assert_eq!(next(&mut parts).await, "retry: 1000\n\n");
        let reset = next(&mut parts).await;
        assert!(reset.contains("\nevent: reset\n"), "{reset}");
        let before = tokio::time::Instant::now();
        assert_eq!(next(&mut parts).await, ": keep-alive\n\n");
        assert!(before.elapsed() >= KEEP_ALIVE, "{:?}", before.elapsed());
    }

    #[tokio::test]
    async fn a_slow_client_gets_a_reset() {
        let events = events();
        let parts = events
            .stream(None, false, MeshStatus::default)
            .expect("a permit");
        let mut parts = pin!(parts);
        next(&mut parts).await;
        next(&mut parts).await;
        let add = || events.add(&Event::Refuted, &View::default());
        for _ in 0..=CAPACITY {
            add();
        }
        let reset = next(&mut parts).await;
        assert!(reset.contains("events were lost"), "{reset}");
        add();
        let event = next(&mut parts).await;
        assert!(event.contains("\nevent: refuted\n"), "{event}");
        events.close();
        assert_eq!(parts.next().await, None);
    }
}
