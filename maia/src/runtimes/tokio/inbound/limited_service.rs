//! A service that runs only so many requests at once, and answers the reservations of clients.

use crate::load_balancing::selector::{ConcurrencyLimit, HeldSlots, MAX_GRANT, Permit, QueueFull};
use crate::runtimes::driver::Handle;
use crate::runtimes::tokio::network::body::{BoxError, READ_TIMEOUT, read_body};
use crate::runtimes::tokio::protocol_thread;
use crate::runtimes::tokio::slot_messages::{
    self, AGE, CLIENT, DECLINED, DECLINED_BYTES, FULL, IF_FREE, MORE_SLOTS, RELEASE_PATH,
    RESERVE_PATH, RETURNED, SERVICE, SLOT, WANTED,
};
use crate::runtimes::tokio::{Mesh, SystemClock};
use crate::values::id::Label;
use crate::values::view::Capability;
use crate::wire::Peer;
use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, SizeHint};
use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode, Version};
use std::fmt;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tower_service::Service;

/// Longer names of clients are ignored.
const MAX_NAME_BYTES: usize = 64;

/// No reservation counts as older.
const MAX_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// How long the body of a returned request is read. Most of it has arrived while the request waited.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

/// A tower service with a concurrency limit. Made by [`Mesh::limit`]. Clones share the slots.
#[derive(Clone, Debug)]
pub struct LimitedService<S> {
    service: S,
    slots: Arc<Slots>,
}

/// The body of a response of a [`LimitedService`]. Its request keeps the slot until this is dropped.
pub struct LimitedBody<B> {
    /// `None` if the request has not run.
    running: Option<(Pin<Box<B>>, Permit)>,
}

#[derive(Debug)]
struct Slots {
    limit: Arc<ConcurrencyLimit>,
    held: HeldSlots<Permit>,
    clock: SystemClock,
    node: Handle,
    has_left: watch::Receiver<bool>,
    is_closing: watch::Receiver<bool>,
}

/// What a request says about its slot.
struct Claim {
    client: String,
    /// Whether the sender may name a client and hold slots.
    is_trusted: bool,
    may_decline: bool,
    held: Option<u64>,
    /// The service whose other members the sender can call instead.
    service: Option<Label>,
}

impl Mesh {
    /// Lets `service` run at most `slots` requests at once, and `max_queued` more wait. Serve the
    /// result in its place, and call it through a client with [late binding](crate::tokio::Client::late_binding).
    /// Call this once for a member: the other members learn the number of slots, and compare loads per slot.
    ///
    /// A request keeps its slot until its response has ended, and counts as load of this member
    /// without [`Mesh::running`]. Clients take turns in the queue. If it is full, a request gets the
    /// status 429, and a [`Client`](crate::tokio::Client) tries the next member. When this member leaves, it returns the
    /// queued requests of such clients, if another member offers their service.
    ///
    /// The result also answers the reservations of other members, below the path `/v1/slots/`. To keep
    /// some routes out of the limit, make it the `fallback_service` of an axum router that has them.
    /// Do that for each route whose handler calls the limited service, or it holds the slot that it waits for.
    /// In a mesh with a key, only a verified [`Peer`] can reserve a slot.
    pub fn limit<S>(&self, slots: u32, max_queued: usize, service: S) -> LimitedService<S> {
        let slots = Arc::new(Slots {
            limit: self.0.node.limit(slots, max_queued),
            held: HeldSlots::default(),
            clock: SystemClock::start(),
            node: self.0.node.clone(),
            has_left: self.0.has_left.subscribe(),
            is_closing: self.0.is_closing.subscribe(),
        });
        LimitedService { service, slots }
    }
}

impl<S> LimitedService<S> {
    /// The limit, which says how many requests run and wait.
    pub fn concurrency_limit(&self) -> &Arc<ConcurrencyLimit> {
        &self.slots.limit
    }
}

impl<S, R, B> Service<Request<R>> for LimitedService<S>
where
    S: Service<Request<R>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    R: Body<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    type Response = Response<LimitedBody<B>>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<R>) -> Self::Future {
        let Self { mut service, slots } = self.clone();
        Box::pin(async move {
            let not_run =
                |response: Response<()>| Ok(response.map(|()| LimitedBody { running: None }));
            let (mut head, body) = request.into_parts();
            let claim = slots.take_claim(&mut head);
            if let Some(response) = slots.answer(&head, &claim).await {
                return not_run(response);
            }
            let permit = match slots.admit(&claim).await {
                Ok(permit) => permit,
                Err(rejection) => {
                    // With an unread body, HTTP/1.1 closes the connection, and the client may lose the response.
                    if rejection.headers().contains_key(RETURNED) {
                        if head.version < Version::HTTP_2 {
                            drop(timeout(DISCARD_TIMEOUT, discard(body)).await);
                        }
                    } else if body.size_hint().upper().is_some() {
                        drop(timeout(READ_TIMEOUT, read_body(body, DECLINED_BYTES)).await);
                    }
                    return not_run(*rejection);
                }
            };
            poll_fn(|context| service.poll_ready(context)).await?;
            let response = service.call(Request::from_parts(head, body)).await?;
            Ok(response.map(|body| LimitedBody {
                running: Some((Box::pin(body), permit)),
            }))
        })
    }
}

impl Slots {
    /// Removes the headers, so that a handler does not forward them.
    fn take_claim(&self, head: &mut Parts) -> Claim {
        let peer = head.extensions.get::<Peer>();
        let is_trusted = !self.node.requires_key() || peer.is_some_and(|it| it.is_verified);
        let held = slot_messages::number(&head.headers, SLOT);
        let may_decline = head.headers.remove(SLOT) == Some(IF_FREE);
        let client = match head.headers.remove(CLIENT) {
            Some(name) if is_trusted && name.len() <= MAX_NAME_BYTES => {
                String::from_utf8_lossy(name.as_bytes()).into_owned()
            }
            _ => peer.map(|it| it.address.to_string()).unwrap_or_default(),
        };
        let service = head.headers.remove(SERVICE);
        Claim {
            service: service.and_then(|name| Label::new(name.to_str().ok()?).ok()),
            client,
            is_trusted,
            may_decline,
            held: held.filter(|_| is_trusted),
        }
    }

    /// The response, if the request makes a reservation or gives a slot back.
    async fn answer(&self, head: &Parts, claim: &Claim) -> Option<Response<()>> {
        let path = head.uri.path();
        if head.method != Method::POST || ![RESERVE_PATH, RELEASE_PATH].contains(&path) {
            return None;
        }
        let mut response = Response::new(());
        if !claim.is_trusted {
            *response.status_mut() = StatusCode::FORBIDDEN;
        } else if path == RELEASE_PATH {
            drop(self.take_held(claim));
        } else {
            let age = Duration::from_millis(slot_messages::number(&head.headers, AGE).unwrap_or(0));
            let reserved = tokio::select! {
                biased;
                // No request could come for the slot, because the port closes.
                () = until_set(&self.has_left) => return Some(returned()),
                reserved = self.limit.reserve(&claim.client, age.min(MAX_AGE)) => reserved,
            };
            let permit = match reserved {
                Ok(permit) => permit,
                Err(full) => return Some(queue_full(full)),
            };
            response
                .headers_mut()
                .insert(SLOT, self.hold(permit).into());
            let wanted = slot_messages::number(&head.headers, WANTED).unwrap_or(1);
            let free = (1..wanted.min(MAX_GRANT as u64))
                .map_while(|_| self.limit.try_acquire(&claim.client));
            let more: Vec<_> = free.map(|permit| self.hold(permit).to_string()).collect();
            if !more.is_empty() {
                let more =
                    HeaderValue::try_from(more.join(",")).expect("digits and commas are valid");
                response.headers_mut().insert(MORE_SLOTS, more);
            }
        }
        Some(response)
    }

    /// Holds a slot for a reservation, and returns its number.
    fn hold(&self, permit: Permit) -> u64 {
        // The slot must expire even if the runtime of this request ends.
        let runtime = protocol_thread::runtime();
        let _entered = runtime.enter();
        let (number, expiry) = self.held.hold(permit, &self.clock);
        runtime.spawn(async { drop(expiry.await) });
        number
    }

    /// A slot for a request, or the response that rejects it.
    async fn admit(&self, claim: &Claim) -> Result<Permit, Box<Response<()>>> {
        if let Some(mut permit) = self.take_held(claim) {
            permit.transfer(&claim.client);
            return Ok(permit);
        }
        if claim.may_decline {
            let permit = self.limit.try_acquire(&claim.client);
            return permit.ok_or_else(|| Box::new(too_many_requests(DECLINED)));
        }
        tokio::select! {
            biased;
            permit = self.limit.acquire(&claim.client) => permit.map_err(|full| Box::new(queue_full(full))),
            () = self.until_returned(claim) => Err(Box::new(returned())),
        }
    }

    /// Waits until a shutdown ends the wait of a request. A request that no other member can run stays for as long as possible.
    async fn until_returned(&self, claim: &Claim) {
        until_set(&self.has_left).await;
        if !self.can_move(claim) {
            until_set(&self.is_closing).await;
        }
    }

    fn can_move(&self, claim: &Claim) -> bool {
        let Some(service) = &claim.service else {
            return false;
        };
        let view = self.node.view();
        let mut members = view.with(Capability::Service(service));
        members.any(|it| !it.is_local && it.confirmed && it.takes_requests())
    }

    fn take_held(&self, claim: &Claim) -> Option<Permit> {
        self.held.take(claim.held?)
    }
}

async fn until_set(flag: &watch::Receiver<bool>) {
    if flag.clone().wait_for(|is_set| *is_set).await.is_err() {
        pending::<()>().await;
    }
}

async fn discard(body: impl Body) {
    let mut body = pin!(body);
    while body.frame().await.is_some_and(|frame| frame.is_ok()) {}
}

fn returned() -> Response<()> {
    let mut response = too_many_requests(FULL);
    response.headers_mut().insert(RETRY_AFTER, 1.into());
    response.headers_mut().insert(RETURNED, 1.into());
    response
}

fn queue_full(full: QueueFull) -> Response<()> {
    let mut response = too_many_requests(FULL);
    let seconds = full.retry_after.as_secs().max(1);
    response.headers_mut().insert(RETRY_AFTER, seconds.into());
    response
}

fn too_many_requests(reason: HeaderValue) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response.headers_mut().insert(SLOT, reason);
    response
}

impl<B: Body> Body for LimitedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        match &mut self.running {
            Some((body, _)) => body.as_mut().poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.running
            .as_ref()
            .is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.running {
            Some((body, _)) => body.size_hint(),
            None => SizeHint::with_exact(0),
        }
    }
}

impl<B> fmt::Debug for LimitedBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LimitedBody").finish_non_exhaustive()
    }
}
