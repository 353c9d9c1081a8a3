//! One attempt at another node, and the requests in flight.

use crate::forwarding::give_up::{AskedNode, Liveness, LivenessChecks, StreamWatch};
use crate::health::health_check::HealthChecks;
use crate::network::Network;
use crate::request::headers;
use crate::request::rejection::ran_nothing;
use astromesh_core::config::settings::{HttpLimits, Service};
use astromesh_core::http::cut_off::CutOff;
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::unforwarded_fields::is_coded;
use astromesh_core::http::{
    Body, BoxError, ConnectError, HttpError, Pool, PooledConnection, chain,
};
use astromesh_mesh::NodeContext;
use hyper::StatusCode;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::CONNECTION;
use hyper::http::request::Parts;
use maia::selector::{MemberLoad, Permit, RequestGuard};
use maia::{NodeId, Url};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// How often a request that waits for another node finds out whether that node is gone. Thousands of streams may wait.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How an attempt ended.
pub(crate) enum Forwarded {
    /// The node responded after this time.
    Response(Response, Duration),
    /// Nothing was sent.
    NotSent(ConnectError),
    /// The request was sent, but there is no response. Contains the status and the message for the client.
    Unknown(StatusCode, String),
    /// The node is silent, and another one is to take the request over. Contains the message in case that fails.
    Moved(String),
}

/// Gives the requests in flight their connections, and passes on what they show of load and health.
#[derive(Debug)]
pub(crate) struct Forwarder {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    health: Arc<HealthChecks>,
    liveness: LivenessChecks,
    /// Counts the requests in flight to each other node that are for no model.
    runs: Mutex<BTreeMap<NodeId, Arc<MemberLoad>>>,
}

impl Forwarder {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        health: &Arc<HealthChecks>,
        liveness: LivenessChecks,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            health: Arc::clone(health),
            liveness,
            runs: Mutex::default(),
        }
    }

    /// The connections to the node at `url`.
    pub(crate) fn connections(&self, url: &Url) -> &Pool {
        self.network.connections(url)
    }

    /// How many requests in flight to this node are for no model.
    pub(crate) fn runs(&self, id: &NodeId) -> u32 {
        self.runs.lock().get(id).map_or(0, |runs| runs.from_here())
    }

    fn begin_run(&self, id: &NodeId) -> RequestGuard {
        let mut all = self.runs.lock();
        if !all.contains_key(id) {
            all.retain(|_, runs| runs.from_here() > 0);
        }
        all.entry(id.clone()).or_default().begin()
    }

    /// A connection to the node has failed in a way that only a health check can judge.
    pub(crate) fn suspect(&self, id: &NodeId) {
        self.health.suspect(id);
    }
}

/// Counts a request as in flight until it is dropped.
pub(crate) struct InFlight {
    guard: Option<RequestGuard>,
    /// The slots of the [limits](crate::Job::limits).
    pub(crate) permits: [Option<Permit>; 2],
    pub(crate) forwarder: Arc<Forwarder>,
    /// The node that runs the request, if it is another one.
    member: Option<AskedNode>,
    /// Its part of [`Forwarder::runs`].
    run: Option<RequestGuard>,
}

impl InFlight {
    pub(crate) fn new(forwarder: &Arc<Forwarder>, load: &Arc<MemberLoad>) -> Self {
        Self {
            guard: Some(load.begin()),
            permits: [None, None],
            forwarder: Arc::clone(forwarder),
            member: None,
            run: None,
        }
    }

    fn limits(&self) -> &HttpLimits {
        &self.forwarder.context.settings.limits
    }

    pub(crate) fn with_member(mut self, id: &NodeId, url: &Url, service: Service) -> Self {
        self.forwarder.health.end_pause();
        self.run = (service != Service::Inference).then(|| self.forwarder.begin_run(id));
        self.member = Some(AskedNode::new(id, url));
        self
    }

    /// The response of the node ended early. A health check finds out at once whether the node is still there.
    fn broke_off(&self) {
        if let Some(AskedNode { id, .. }) = &self.member {
            self.forwarder.suspect(id);
        }
    }

    /// The request is sent on this connection. `may_repeat` says whether it may run twice.
    pub(crate) fn set_connection(&mut self, connection: &PooledConnection, may_repeat: bool) {
        if let Some(member) = &mut self.member {
            member.local = connection.local_address();
            member.may_repeat = may_repeat;
        }
    }

    fn liveness(&self, silence: Duration) -> Liveness {
        match &self.member {
            Some(member) => member.liveness(&self.forwarder.liveness, silence),
            None => Liveness::Alive,
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.permits = [None, None];
        drop(self.guard.take());
    }
}

/// Why a request may succeed on a new connection to the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StaleConnection {
    /// It has closed before a response began. The node may only have closed an idle connection, or it may have run the request.
    Closed,
    /// The node refuses it, because its key is revoked. The request has not run.
    Refused,
}

impl StaleConnection {
    fn of(sent: &Result<Response, HttpError>) -> Option<Self> {
        match sent {
            Ok(response) => {
                let is_refused = response.status() == StatusCode::MISDIRECTED_REQUEST
                    && ran_nothing(response)
                    && response
                        .headers()
                        .get(CONNECTION)
                        .is_some_and(|it| it == "close");
                is_refused.then_some(Self::Refused)
            }
            Err(error) => error.is_closed().then_some(Self::Closed),
        }
    }
}

/// Sends a request to the node at `url` on `connection`. If that is stale, the request is sent on a new one, provided that `again`
/// returns its body. `try_move` says whether another node takes it over from a silent one.
pub(crate) async fn forward(
    url: &Url,
    connection: PooledConnection,
    head: &Parts,
    body: Body,
    again: impl FnOnce(StaleConnection) -> Option<Body>,
    try_move: impl Fn() -> bool,
    in_flight: InFlight,
) -> Forwarded {
    // Sends after all that has arrived has been read: a receiver that is woken for each request costs more than the forwarding.
    yield_now().await;
    let forwarder = Arc::clone(&in_flight.forwarder);
    let limit = in_flight.limits().node_first_byte_timeout;
    let start = Instant::now();
    let send = async {
        let sent = connection.send(head, body).await;
        let Some(body) = StaleConnection::of(&sent).and_then(again) else {
            return sent;
        };
        let connections = forwarder.connections(url);
        Box::pin(connections.send_parts(url, head, body, true)).await
    };
    let mut send = pin!(send);
    let sent = loop {
        let left = limit.saturating_sub(start.elapsed());
        let sent = timeout(left.min(CHECK_INTERVAL), &mut send).await;
        if sent.is_ok() || left <= CHECK_INTERVAL {
            break sent;
        }
        let detail = || unknown_outcome(url, "no longer responds");
        match in_flight.liveness(start.elapsed()) {
            Liveness::Gone => {
                log::warn!("the connection to {url} broke: the node no longer responds");
                return Forwarded::Unknown(StatusCode::BAD_GATEWAY, detail());
            }
            Liveness::Silent if try_move() => return Forwarded::Moved(detail()),
            Liveness::Silent | Liveness::Alive => {}
        }
    };
    match sent {
        Ok(Ok(mut response)) => match invalid(&response) {
            Some(reason) => broken(url, reason),
            None => {
                headers::prepare_response(&mut response);
                Forwarded::Response(guarded(response, in_flight), start.elapsed())
            }
        },
        Ok(Err(HttpError::NotSent(cause))) => Forwarded::NotSent(cause),
        Ok(Err(error @ HttpError::Request(_))) => {
            log::debug!("{}", chain(&error));
            Forwarded::Unknown(StatusCode::BAD_REQUEST, "the body ended early".to_owned())
        }
        Ok(Err(HttpError::Broken(error))) => broken(url, &error.to_string()),
        Err(_) => {
            let what = format!("did not respond within {limit:?} (limits.node_first_byte_timeout)");
            Forwarded::Unknown(StatusCode::GATEWAY_TIMEOUT, unknown_outcome(url, &what))
        }
    }
}

/// Returns why a response cannot be forwarded.
fn invalid(response: &Response) -> Option<&'static str> {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        Some("it switches to a protocol that was not requested")
    } else if is_coded(response.headers()) {
        Some("it uses a transfer encoding other than chunked")
    } else {
        None
    }
}

fn broken(url: &Url, cause: &str) -> Forwarded {
    log::warn!("the connection to {url} broke: {cause}");
    let detail = unknown_outcome(url, "closed the connection");
    Forwarded::Unknown(StatusCode::BAD_GATEWAY, detail)
}

fn unknown_outcome(url: &Url, what: &str) -> String {
    format!("{url} {what} after the request was sent: its outcome is unknown")
}

/// Counts the request as in flight until the last byte of its response has been sent, and limits the time for that.
pub(crate) fn guarded(mut response: Response, in_flight: InFlight) -> Response {
    let mut watch = StreamWatch::default();
    if let Some(member) = &in_flight.member
        && member.may_repeat
        && is_stream(response.headers())
    {
        watch = StreamWatch::new(&member.id);
        response.extensions_mut().insert(watch.clone());
    }
    response.map(|body| {
        Body::new(GuardedBody {
            body,
            in_flight,
            watch,
            start: Instant::now(),
            pause: None,
            alarm: None,
        })
    })
}

struct GuardedBody {
    body: Body,
    in_flight: InFlight,
    watch: StreamWatch,
    start: Instant,
    /// When the present pause of the body began.
    pause: Option<Instant>,
    /// Most responses arrive in one piece and need none.
    alarm: Option<Pin<Box<Sleep>>>,
}

impl GuardedBody {
    /// Returns the time left for the whole response.
    fn left(&self) -> Duration {
        let limit = self.in_flight.limits().node_answer_timeout;
        limit.saturating_sub(self.start.elapsed())
    }

    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<CutOff> {
        if self.watch.is_given_up() {
            return Poll::Ready(CutOff::SilentNode);
        }
        let idle_limit = self.in_flight.limits().node_idle_timeout;
        let mut is_set = self.pause.is_some();
        let pause = *self.pause.get_or_insert_with(Instant::now);
        loop {
            let idle_left = idle_limit.saturating_sub(pause.elapsed());
            let wait = idle_left.min(self.left()).min(CHECK_INTERVAL);
            let alarm = self.alarm.get_or_insert_with(|| Box::pin(sleep(wait)));
            if !is_set {
                alarm.as_mut().reset(Instant::now() + wait);
            }
            ready!(alarm.as_mut().poll(context));
            is_set = false;
            if self.left().is_zero() {
                return Poll::Ready(self.overdue());
            }
            if pause.elapsed() >= idle_limit {
                let limit = "limits.node_idle_timeout";
                return Poll::Ready(CutOff::Limit(format!(
                    "the response paused for {idle_limit:?} ({limit})"
                )));
            }
            match self.in_flight.liveness(pause.elapsed()) {
                Liveness::Gone => return Poll::Ready(CutOff::SilentNode),
                Liveness::Silent => self.watch.report_silence(),
                Liveness::Alive => {}
            }
        }
    }

    fn overdue(&self) -> CutOff {
        let limit = self.in_flight.limits().node_answer_timeout;
        CutOff::Limit(format!(
            "the response took longer than {limit:?} (limits.node_answer_timeout)"
        ))
    }
}

/// Ends a response early, and logs why: the client only sees that it is incomplete.
fn cut_off(cause: CutOff) -> Option<Result<Frame<Bytes>, BoxError>> {
    log::warn!("a response was cut off: {cause}");
    Some(Err(cause.into()))
}

impl hyper::body::Body for GuardedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_pending() {
            return self.poll_timeout(context).map(cut_off);
        }
        self.pause = None;
        if self.alarm.is_some() && self.left().is_zero() {
            return Poll::Ready(cut_off(self.overdue()));
        }
        if let Poll::Ready(Some(Err(_))) = &frame {
            self.in_flight.broke_off();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
