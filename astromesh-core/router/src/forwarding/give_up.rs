//! When this node gives up a request that another node has.
//!
//! The system of that node may keep the connection open, for example if the process hangs, and nobody closes it if the machine has no power.
//! But silence is only a guess: the link may be slow. So it ends a request only if another node can take that over. Otherwise the client
//! loses nothing by waiting.

use crate::health::health_check::HealthChecks;
use crate::network::Network;
use crate::request::routed::LostNode;
use crate::request::target::{Job, Ranking, penalty};
use astromesh_core::http::local_address::is_lost;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError};
use astromesh_mesh::NodeContext;
use hyper::body::{Body as _, Bytes, Frame};
use maia::selector::{Candidate, Health, Trust};
use maia::view::Status;
use maia::{NodeId, Url};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// How long a request must have been silent before a failed health check can move it. The check begins after a second of these.
const SILENCE: Duration = Duration::from_millis(2_900);

/// What is known of a node during the silence of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    Alive,
    /// It answers no health check either.
    Silent,
    /// No answer can come: it is dead, or one of the two machines has lost its address.
    Gone,
}

/// A node, and where it was when it got the request.
pub(crate) struct AskedNode {
    pub(crate) id: NodeId,
    url: Url,
    /// The address of this machine that the request uses.
    pub(crate) local: Option<IpAddr>,
    /// Whether another node may run the request as well. Otherwise a health check would change nothing.
    pub(crate) may_repeat: bool,
    /// If the node has another address now: the health check of the old one.
    old_address: OnceLock<Arc<AddressCheck>>,
}

/// The checks by which all silent requests [judge](AskedNode::liveness) their nodes.
#[derive(Debug)]
pub(crate) struct LivenessChecks {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    health: Arc<HealthChecks>,
    address_checks: AddressChecks,
}

impl LivenessChecks {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        health: &Arc<HealthChecks>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            health: Arc::clone(health),
            address_checks: AddressChecks::default(),
        }
    }
}

/// The checks of old addresses. All requests at one address share theirs.
#[derive(Debug, Default)]
struct AddressChecks(Mutex<HashMap<Url, Weak<AddressCheck>>>);

impl AddressChecks {
    fn of(&self, url: &Url) -> Arc<AddressCheck> {
        let mut checks = self.0.lock();
        if let Some(check) = checks.get(url).and_then(Weak::upgrade) {
            return check;
        }
        checks.retain(|_, check| check.strong_count() > 0);
        let check = Arc::default();
        checks.insert(url.clone(), Arc::downgrade(&check));
        check
    }
}

/// Finds out whether nobody answers at an address any more.
#[derive(Default)]
struct AddressCheck {
    is_running: AtomicBool,
    has_failed: AtomicBool,
}

impl AddressCheck {
    /// Whether a check has failed. Runs `responds` as the next one unless one is running: a check may be inconclusive, and the address
    /// may vanish after it.
    fn has_failed(
        self: &Arc<Self>,
        responds: impl Future<Output = Option<bool>> + Send + 'static,
    ) -> bool {
        if self.has_failed.load(Ordering::Relaxed) {
            return true;
        }
        if !self.is_running.swap(true, Ordering::Relaxed) {
            let check = Arc::clone(self);
            tokio::spawn(async move {
                match responds.await {
                    Some(false) => check.has_failed.store(true, Ordering::Relaxed),
                    Some(true) | None => check.is_running.store(false, Ordering::Relaxed),
                }
            });
        }
        false
    }
}

/// Lets the reader of a stream give up its silent node. Only the reader knows whether the stream can go on elsewhere.
#[derive(Clone, Debug, Default)]
pub struct StreamWatch(Option<Arc<WatchedStream>>);

#[derive(Debug)]
struct WatchedStream {
    node: NodeId,
    is_silent: AtomicBool,
    is_given_up: AtomicBool,
}

impl AskedNode {
    pub(crate) fn new(id: &NodeId, url: &Url) -> Self {
        Self {
            id: id.clone(),
            url: url.clone(),
            local: None,
            may_repeat: false,
            old_address: OnceLock::new(),
        }
    }

    /// Judges the node after this `silence` of the request, and has its health checked.
    pub(crate) fn liveness(&self, checks: &LivenessChecks, silence: Duration) -> Liveness {
        if self.local.is_some_and(is_lost) {
            return Liveness::Gone;
        }
        if let Some(member) = checks.network.member(&self.id)
            && (member.status == Status::Dead || self.has_moved(checks, member.url()))
        {
            return Liveness::Gone;
        }
        if !self.may_repeat {
            return Liveness::Alive;
        }
        checks.health.suspect(&self.id);
        if silence >= SILENCE
            && checks.context.loads.member(&self.id).health() == Health::Unreachable
        {
            return Liveness::Silent;
        }
        Liveness::Alive
    }

    /// Whether the node has another address now, and nobody answers at the one that got the request.
    fn has_moved(&self, checks: &LivenessChecks, now: &Url) -> bool {
        if *now == self.url {
            return false;
        }
        let health = Arc::clone(&checks.health);
        let url = self.url.clone();
        let check = self
            .old_address
            .get_or_init(|| checks.address_checks.of(&url));
        check.has_failed(async move { health.responds(&url).await })
    }
}

impl StreamWatch {
    pub(crate) fn new(node: &NodeId) -> Self {
        Self(Some(Arc::new(WatchedStream {
            node: node.clone(),
            is_silent: AtomicBool::new(false),
            is_given_up: AtomicBool::new(false),
        })))
    }

    /// The watch for a response of the router. It does nothing unless that is a stream from another node.
    pub fn of(response: &Response) -> Self {
        response.extensions().get().cloned().unwrap_or_default()
    }

    /// Returns the next frame of the response's `body`. While its node is silent, `can_move` is asked each second with the id of that
    /// node. If it returns true, the body ends with an error.
    pub async fn next_frame(
        &self,
        body: &mut Body,
        mut can_move: impl FnMut(&NodeId) -> bool,
    ) -> Option<Result<Frame<Bytes>, BoxError>> {
        poll_fn(|context| {
            let frame = Pin::new(&mut *body).poll_frame(context);
            if let Some(stream) = &self.0
                && frame.is_pending()
                && stream.is_silent.swap(false, Ordering::Relaxed)
                && can_move(&stream.node)
            {
                stream.is_given_up.store(true, Ordering::Relaxed);
                return Pin::new(&mut *body).poll_frame(context);
            }
            frame
        })
        .await
    }

    /// How the node was lost, after the stream has broken off.
    pub fn lost_node(&self) -> Option<LostNode> {
        let node = self.0.as_ref()?.node.clone();
        Some(match self.is_given_up() {
            true => LostNode::Silent(node),
            false => LostNode::Closed(node),
        })
    }

    pub(crate) fn report_silence(&self) {
        if let Some(stream) = &self.0 {
            stream.is_silent.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|it| it.is_given_up.load(Ordering::Relaxed))
    }
}

/// Whether a reachable node that `is_other` accepts is ready for the request. Static peers say that only when they get it.
pub(crate) fn has_other_node(
    network: &Network,
    job: &Job<'_>,
    target: &impl Ranking,
    is_other: impl Fn(&NodeId) -> bool,
) -> bool {
    target.refresh();
    network.candidates(job).iter().any(|mut node| {
        is_other(node.id())
            && can_take_over(&node)
            && target.suits(&mut node)
            && (node.preference < penalty::NOT_READY || !network.has_mesh())
    })
}

/// Whether a request would be better off at this node than at a silent one.
pub fn can_take_over(node: &Candidate<'_>) -> bool {
    node.trust == Trust::Alive && node.load.health() != Health::Unreachable
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    #[tokio::test(start_paused = true)]
    async fn an_old_address_is_checked_until_nobody_answers_there() {
        let checks = AddressChecks::default();
        let url = "http://127.0.0.1:1".parse().expect("a URL");
        let check = checks.of(&url);
        for result in [None, Some(true), Some(false)] {
            assert!(!check.has_failed(ready(result)));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(check.has_failed(ready(None)));
        assert!(
            checks.of(&url).has_failed(ready(None)),
            "another request needs no check of its own"
        );
    }
}
