//! The open connections, and which of them are closed because of a limit.

use crate::Server;
use crate::half_close::HalfClosed;
use crate::https::ClientConnection;
use astromesh_core::api::Refusal;
use astromesh_core::config::settings::HttpLimits;
use astromesh_telemetry::requests::Recorder;
use maia::key::{ClientToken, KeyId};
use maia::tokio::Tls;
use parking_lot::{Mutex, MutexGuard};
use socket2::SockRef;
use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio::time::Instant;

/// A client that half-closes does so right after its request. If the stream ends later than this, the client has disconnected.
const HALF_CLOSE_DELAY: Duration = Duration::from_millis(500);

/// The same after the last part of a response. Nothing can be sent early then, to find out.
const HALF_CLOSE_DELAY_IN_RESPONSE: Duration = Duration::from_millis(100);

/// How long a request may take that a node sent with a key which is revoked now.
const REVOKED_TIMEOUT: Duration = Duration::from_secs(10);

/// For so long after its opening or its last response, a connection probably has a request on its way, and is the last to make room.
const ARRIVAL_TIME: Duration = Duration::from_secs(1);

/// How many bytes a connection receives before the others have their turn. Many megabytes would otherwise delay them all.
const TURN: usize = 64 * 1_024;

/// The tasks that serve connections.
#[derive(Default)]
pub(crate) struct Connections {
    open: HashMap<Id, OpenConnection>,
    tasks: JoinSet<()>,
}

struct OpenConnection {
    client: IpAddr,
    activity: Arc<Activity>,
    task: AbortHandle,
}

impl Connections {
    /// Serves a connection on this runtime.
    pub(crate) fn add(
        &mut self,
        runtime: &Handle,
        client: IpAddr,
        activity: Arc<Activity>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self.tasks.spawn_on(task, runtime);
        let connection = OpenConnection {
            client,
            activity,
            task: task.clone(),
        };
        self.open.insert(task.id(), connection);
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn is_full(&mut self, limit: usize) -> bool {
        if self.open.len() >= limit {
            self.open
                .retain(|_, connection| !connection.task.is_finished());
        }
        self.open.len() >= limit
    }

    /// Waits until one has closed. Returns false if there is none.
    pub(crate) async fn next_closed(&mut self) -> bool {
        let Some(closed) = self.tasks.join_next_with_id().await else {
            return false;
        };
        let id = closed.map_or_else(|error| error.id(), |(id, ())| id);
        self.open.remove(&id);
        true
    }

    /// Closes the connections that have waited too long for a request.
    pub(crate) fn close_overdue(&mut self, server: &Server) {
        self.open.retain(|_, connection| {
            let Some(limit) = connection.activity.exceeded(&server.limits) else {
                return true;
            };
            connection.task.abort();
            if matches!(limit, "idle_timeout" | "first_byte_timeout") {
                // This is how most connections end. Browsers and connection pools open some that they never need.
                server.rejections.counters.count(limit);
            } else {
                server.rejections.over_limit(connection.client, limit);
            }
            false
        });
    }

    /// Closes the connections with a request whose token is no longer accepted.
    pub(crate) fn close_denied(&mut self, recheck: impl Fn(&ClientToken) -> Option<Refusal>) {
        self.open.retain(|_, connection| {
            let state = connection.activity.state();
            let Some((token, recorder)) = &state.token else {
                return true;
            };
            let Some(refusal) = recheck(token) else {
                return true;
            };
            if let Some(recorder) = recorder {
                recorder.refuse(refusal);
            }
            connection.task.abort();
            false
        });
    }

    /// Closes the connections that were opened with a revoked key. Other members may have opened some, so requests have a little time to
    /// finish.
    pub(crate) fn close_revoked(&mut self, is_revoked: impl Fn(KeyId) -> bool) {
        self.open.retain(|_, connection| {
            let mut state = connection.activity.state();
            if !state.key.is_some_and(&is_revoked) {
                return true;
            }
            let since = *state.revoked_since.get_or_insert_with(Instant::now);
            // A request that is on its way gets 421, and is sent again. After a close, its sender could not know whether it has run.
            let is_in_use = matches!(state.waiting(Instant::now()), None | Some(Waiting::Recent));
            let finishes = is_in_use && since.elapsed() < REVOKED_TIMEOUT;
            if !finishes {
                connection.task.abort();
            }
            finishes
        });
    }

    /// Closes up to `count` connections that have no request, in the order of [`Waiting`] and then the oldest first. Returns how many it
    /// has closed.
    pub(crate) fn make_room(&mut self, server: &Server, count: usize) -> usize {
        let now = Instant::now();
        let mut waiting = Vec::new();
        for (id, connection) in &self.open {
            let state = connection.activity.state();
            if let Some(kind) = state.waiting(now) {
                waiting.push((kind, state.since, *id));
            }
        }
        waiting.sort_unstable_by_key(|(kind, since, _)| (*kind, *since));
        waiting.truncate(count);
        for (_, _, id) in &waiting {
            if let Some(connection) = self.open.remove(id) {
                connection.task.abort();
                server
                    .rejections
                    .over_limit(connection.client, "connections");
            }
        }
        waiting.len()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionPhase {
    /// Nothing has been received.
    New,
    /// The header of a request is being received.
    Header,
    /// A request is being answered. The router limits the time for that.
    Request,
    /// The last response is complete, or at least in the buffer.
    Idle,
}

/// Why a connection has no request. The first kind is closed first if there is no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Waiting {
    /// It has never had one.
    Unused,
    Idle,
    /// It has just opened, begun to receive one or finished one. A request is probably on its way, and its client would lose that.
    Recent,
}

/// What a connection is doing.
#[derive(Debug)]
pub(crate) struct Activity(Mutex<ConnectionState>);

#[derive(Debug)]
struct ConnectionState {
    phase: ConnectionPhase,
    /// When the phase began, or data was last sent.
    since: Instant,
    had_request: bool,
    /// Whether a request has no response yet.
    awaits_response: bool,
    /// The token of the request that is being answered, if it has one, and the record of that request.
    token: Option<(ClientToken, Option<Recorder>)>,
    /// The key with which a member has opened the connection, and when it was found to be revoked.
    key: Option<KeyId>,
    revoked_since: Option<Instant>,
    /// What the client speaks instead of HTTP, if that is a usual mistake.
    foreign_protocol: Option<&'static str>,
    /// Wakes the connection when the request ends, if its client has closed its sending side.
    half_closed: Option<Waker>,
    /// Whether the connection ends as soon as it is idle and nothing has arrived.
    ends_when_idle: bool,
}

impl ConnectionState {
    /// `None` during a request.
    fn waiting(&self, now: Instant) -> Option<Waiting> {
        match self.phase {
            ConnectionPhase::Request => None,
            _ if now.saturating_duration_since(self.since) < ARRIVAL_TIME => Some(Waiting::Recent),
            _ if self.had_request => Some(Waiting::Idle),
            _ => Some(Waiting::Unused),
        }
    }
}

impl Default for Activity {
    fn default() -> Self {
        Self(Mutex::new(ConnectionState {
            phase: ConnectionPhase::New,
            since: Instant::now(),
            had_request: false,
            awaits_response: false,
            token: None,
            key: None,
            revoked_since: None,
            foreign_protocol: None,
            half_closed: None,
            ends_when_idle: false,
        }))
    }
}

impl Activity {
    fn state(&self) -> MutexGuard<'_, ConnectionState> {
        self.0.lock()
    }

    fn enter(&self, phase: ConnectionPhase) {
        let mut state = self.state();
        state.phase = phase;
        state.since = Instant::now();
        state.token = None;
        state.awaits_response = phase == ConnectionPhase::Request;
        state.had_request |= phase == ConnectionPhase::Request;
    }

    pub(crate) fn set_token(&self, token: ClientToken, recorder: Option<Recorder>) {
        self.state().token = Some((token, recorder));
    }

    pub(crate) fn set_key(&self, key: Option<KeyId>) {
        self.state().key = key;
    }

    /// Whether nothing has been received.
    pub(crate) fn is_new(&self) -> bool {
        self.state().phase == ConnectionPhase::New
    }

    /// If the connection is idle, makes its stream end, after a request that the system has already received. Returns whether it is.
    pub(crate) fn end_if_idle(&self) -> bool {
        let mut state = self.state();
        state.ends_when_idle = state.phase == ConnectionPhase::Idle;
        state.ends_when_idle
    }

    /// What the client does instead of speaking HTTP, if that is a usual mistake.
    pub(crate) fn foreign_protocol(&self) -> Option<&'static str> {
        self.state().foreign_protocol
    }

    /// Records a request until the returned value is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> ActiveRequest {
        self.enter(ConnectionPhase::Request);
        ActiveRequest(Arc::clone(self))
    }

    /// Returns the name of the limit that the connection has exceeded.
    fn exceeded(&self, limits: &HttpLimits) -> Option<&'static str> {
        let state = self.state();
        let (name, limit) = match state.phase {
            // A member has proved its key, and its link may be slow.
            ConnectionPhase::New | ConnectionPhase::Header if state.key.is_some() => {
                ("idle_timeout", limits.idle_timeout)
            }
            ConnectionPhase::New => ("first_byte_timeout", limits.first_byte_timeout),
            ConnectionPhase::Header => ("headers_timeout", limits.headers_timeout),
            ConnectionPhase::Idle => ("idle_timeout", limits.idle_timeout),
            ConnectionPhase::Request => return None,
        };
        (state.since.elapsed() > limit).then_some(name)
    }
}

/// A request that is being answered.
pub(crate) struct ActiveRequest(Arc<Activity>);

impl ActiveRequest {
    /// Its response is about to be written.
    pub(crate) fn responded(&self) {
        self.0.state().awaits_response = false;
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.enter(ConnectionPhase::Idle);
        if let Some(connection) = self.0.state().half_closed.take() {
            connection.wake();
        }
    }
}

/// What a caller with a key does at a node without one.
pub(crate) const MESH_TLS: &str =
    "opened a TLS connection with the key of a mesh (this node has no key)";

/// Recognises by the first bytes what load balancers and clients often send by mistake.
fn foreign_protocol(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x16, 0x03, ..] if Tls::is_member(start) => Some(MESH_TLS),
        [0x16, 0x03, ..] => Some("opened a TLS connection (https://, which needs spec.api.tls)"),
        [b'P', b'R', b'O', b'X', b'Y', b' ', ..] | [b'\r', b'\n', b'\r', b'\n', 0, ..] => {
            Some("sent a header of the PROXY protocol")
        }
        _ => None,
    }
}

/// A stream that records its activity, and delays its end while a request is being answered.
pub(crate) struct ClientStream {
    stream: ClientConnection,
    activity: Arc<Activity>,
    half_closed: Option<HalfClosed>,
    /// Since when it has sent nothing, and has had nothing to read.
    quiet_since: Option<Instant>,
    /// The bytes that it has received since the others last had their turn.
    received: usize,
    /// Whether a part of a response waits for room in the system's buffer.
    is_sending: bool,
}

impl ClientStream {
    pub(crate) fn new(stream: ClientConnection, activity: Arc<Activity>) -> Self {
        Self {
            stream,
            activity,
            half_closed: None,
            quiet_since: None,
            received: 0,
            is_sending: false,
        }
    }

    /// The client has closed its sending side. Returns when its connection should close.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.activity.state();
        let delay = if state.awaits_response {
            HALF_CLOSE_DELAY
        } else {
            HALF_CLOSE_DELAY_IN_RESPONSE
        };
        let has_given_up = self.half_closed.is_none()
            && self
                .quiet_since
                .is_some_and(|since| since.elapsed() > delay);
        if !self.is_sending && (has_given_up || state.phase != ConnectionPhase::Request) {
            return Poll::Ready(());
        }
        state.half_closed = Some(context.waker().clone());
        let is_before_response = state.awaits_response && !self.is_sending;
        drop(state);
        let half_closed = self.half_closed.get_or_insert_with(HalfClosed::new);
        half_closed.poll_gone(context, &mut self.stream, is_before_response)
    }

    /// Whether the server wants to close the connection, and loses no request by that.
    fn may_end(&self) -> bool {
        let state = self.activity.state();
        let is_wanted = state.ends_when_idle && state.phase == ConnectionPhase::Idle;
        drop(state);
        // The runtime learns only between tasks what has arrived, which takes long if many connections close at once.
        let socket = SockRef::from(self.stream.tcp());
        is_wanted && !self.is_sending && socket.peek(&mut [MaybeUninit::uninit()]).is_err()
    }

    fn record_sent(&mut self, context: &Context<'_>, sent: &Poll<io::Result<usize>>) {
        self.is_sending = sent.is_pending();
        if sent.is_ready() {
            let mut state = self.activity.state();
            state.since = Instant::now();
            self.quiet_since = Some(state.since);
            if let Some(half_closed) = &mut self.half_closed {
                half_closed.has_sent = true;
            }
            if self.half_closed.is_some() || state.ends_when_idle {
                // This may have been the last part.
                context.waker().wake_by_ref();
            }
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.half_closed.is_none() {
            if self.received >= TURN {
                self.received = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let before = buffer.filled().len();
            let read = Pin::new(&mut self.stream).poll_read(context, buffer);
            if read.is_pending() {
                if self.may_end() {
                    return Poll::Ready(Ok(()));
                }
                self.quiet_since.get_or_insert_with(Instant::now);
            }
            ready!(read)?;
            if buffer.filled().len() > before {
                self.quiet_since = None;
                self.received += buffer.filled().len() - before;
                let phase = self.activity.state().phase;
                if phase == ConnectionPhase::New {
                    let protocol = foreign_protocol(&buffer.filled()[before..]);
                    self.activity.state().foreign_protocol = protocol;
                }
                if matches!(phase, ConnectionPhase::New | ConnectionPhase::Idle) {
                    self.activity.enter(ConnectionPhase::Header);
                }
                return Poll::Ready(Ok(()));
            }
        }
        self.poll_end(context).map(Ok)
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(half_closed) = &mut self.half_closed
            && let Some(bytes) = half_closed.take_early_bytes(data.len())
        {
            return Poll::Ready(Ok(bytes));
        }
        let sent = Pin::new(&mut self.stream).poll_write(context, data);
        self.record_sent(context, &sent);
        sent
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(half_closed) = &mut self.half_closed
            && let Some(bytes) =
                half_closed.take_early_bytes(data.iter().map(|part| part.len()).sum())
        {
            return Poll::Ready(Ok(bytes));
        }
        let sent = Pin::new(&mut self.stream).poll_write_vectored(context, data);
        self.record_sent(context, &sent);
        sent
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_mistakes_are_recognised() {
        for (start, is_known) in [
            (&b"\x16\x03\x01\x02\x00"[..], true),
            (b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", true),
            (b"\r\n\r\n\x00\r\nQUIT\n", true),
            (b"PROPFIND / HTTP/1.1\r\n", false),
            (b"\r\n\r\nGET / HTTP/1.1\r\n", false),
        ] {
            assert_eq!(foreign_protocol(start).is_some(), is_known, "{start:?}");
        }
    }
}
