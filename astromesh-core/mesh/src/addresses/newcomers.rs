//! Finds out why a node that has joined does not answer the probes of the protocol.

use crate::Membership;
use astromesh_core::api::UnreachableNode;
use astromesh_core::http::{HttpError, Pool, PoolSettings, Reach, chain, empty};
use hyper::{Request, Uri};
use maia::view::View;
use maia::wire::Endpoint;
use maia::{NodeId, Url};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The time between two checks of a node.
const PAUSE: Duration = Duration::from_secs(5);

/// How long a check waits for a connection, and for an answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A node that accepts connections and answers nothing is reported after this time. A newcomer that is only short of processor time has
/// answered by then.
const LONGEST_SILENCE: Duration = Duration::from_secs(20);

/// A silence is forgotten if the node has not been checked for this time.
const SILENCE_KEPT: Duration = Duration::from_secs(60);

/// The most nodes that wait for a check: any client can report nodes that do not exist.
const MAX_NODES: usize = 16;

/// The nodes that have joined, and have not answered yet.
#[derive(Debug)]
pub(crate) struct Newcomers {
    waiting: Mutex<BTreeMap<NodeId, Newcomer>>,
    /// When the nodes were checked, within the last [`PAUSE`].
    checked: Mutex<BTreeMap<NodeId, Instant>>,
    /// The nodes whose last check got no answer. Such checks take long, so these are few.
    silent: Mutex<BTreeMap<NodeId, Silence>>,
    /// The time in which a newcomer can answer the protocol. Nearly all do, and need no check.
    probe_timeout: Duration,
    reach: Reach,
}

#[derive(Clone, Debug)]
struct Newcomer {
    name: String,
    url: Url,
    due: Instant,
}

/// The first and the last check in a row that a node has not answered.
#[derive(Clone, Copy, Debug)]
struct Silence {
    first: Instant,
    last: Instant,
}

/// How the check of a node has ended.
enum Check {
    Answered,
    Silent,
    Failed(String),
}

impl Newcomers {
    pub(crate) fn new(probe_timeout: Duration, reach: Reach) -> Self {
        Self {
            waiting: Mutex::default(),
            checked: Mutex::default(),
            silent: Mutex::default(),
            probe_timeout: probe_timeout.min(PAUSE),
            reach,
        }
    }

    /// Call this with each view: a node that refuses connections is in it only for a moment after each attempt to join.
    pub(crate) fn update(&self, view: &View) {
        let (mut waiting, mut checked) = (self.waiting.lock(), self.checked.lock());
        let is_confirmed = |id: &NodeId| view.member(id).is_some_and(|member| member.confirmed);
        waiting.retain(|id, _| !is_confirmed(id));
        checked.retain(|_, at| at.elapsed() < PAUSE);
        self.silent
            .lock()
            .retain(|id, silence| silence.last.elapsed() < SILENCE_KEPT && !is_confirmed(id));
        for member in &view.members {
            let is_unverified = !member.is_local && !member.confirmed;
            if is_unverified && waiting.len() < MAX_NODES && !checked.contains_key(member.id()) {
                let newcomer = || Newcomer {
                    name: member.name().to_string(),
                    url: member.url().clone(),
                    due: Instant::now() + self.probe_timeout,
                };
                waiting.entry(member.id().clone()).or_insert_with(newcomer);
            }
        }
    }

    fn next(&self) -> Option<(NodeId, Newcomer)> {
        let waiting = self.waiting.lock();
        let (id, newcomer) = waiting.iter().min_by_key(|(_, newcomer)| newcomer.due)?;
        Some((id.clone(), newcomer.clone()))
    }

    fn is_waiting(&self, id: &NodeId) -> bool {
        self.waiting.lock().contains_key(id)
    }

    /// Ends the check of a node that `began` then. Returns why the node cannot be reached, if that is clear by now.
    fn end_check(&self, id: &NodeId, began: Instant, check: Check) -> Option<String> {
        let now = Instant::now();
        self.checked.lock().insert(id.clone(), now);
        // It may have answered the protocol meanwhile.
        let Newcomer { url, .. } = self.waiting.lock().remove(id)?;
        let mut silent = self.silent.lock();
        let earlier = silent.remove(id);
        match check {
            Check::Answered => None,
            Check::Failed(reason) => Some(reason),
            Check::Silent => {
                let first = earlier.map_or(began, |silence| silence.first);
                silent.insert(id.clone(), Silence { first, last: now });
                (now - first >= LONGEST_SILENCE).then(|| {
                    format!(
                        "{url} accepts connections, but has not answered for {LONGEST_SILENCE:?}"
                    )
                })
            }
        }
    }
}

impl Membership {
    /// Checks one newcomer after the other, for as long as it is polled.
    pub(crate) async fn check_newcomers(&self) {
        let mut updates = self.updates();
        loop {
            self.prune_unreachable();
            let Some((id, Newcomer { name, url, due })) = self.newcomers.next() else {
                if updates.changed().await.is_err() {
                    return;
                }
                continue;
            };
            sleep_until(due).await;
            if !self.newcomers.is_waiting(&id) {
                continue;
            }
            let began = Instant::now();
            let check = self.check(&url).await;
            if let Some(reason) = self.newcomers.end_check(&id, began, check) {
                let (port, url) = (url.port(), url.to_string());
                self.add_unreachable(id, port, UnreachableNode { name, url, reason });
            }
        }
    }

    /// Finds out whether a server answers at `url`.
    async fn check(&self, url: &Url) -> Check {
        // Without TLS, the system of the node opens the connection, however little processor time the node gets.
        let plain = Pool::new(PoolSettings {
            connect_timeout: TIMEOUT,
            ..PoolSettings::new(self.newcomers.reach.clone())
        });
        if let Err(error) = plain.open_connection(url).await {
            return Check::Failed(chain(&error));
        }
        drop(plain);

        // A relay, or a firewall for programs, may accept a connection and then close it. Any client can report an address, so a
        // server there must only get calls of the mesh. Any status will do, and the answer to this call is short.
        let mut request = Request::new(empty());
        *request.uri_mut() = Uri::from_static(Endpoint::Heartbeat.path());
        match timeout(TIMEOUT, self.members.send(url, request)).await {
            Ok(Ok(_)) => Check::Answered,
            Ok(Err(HttpError::NotSent(cause))) => Check::Failed(chain(&cause)),
            Ok(Err(error)) => Check::Failed(chain(&error)),
            Err(_) => Check::Silent,
        }
    }
}
