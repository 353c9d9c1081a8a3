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

/// The most nodes that wait for a check: any client can report nodes that do not exist.
const MAX_NODES: usize = 16;

/// The nodes that have joined, and have not answered yet.
#[derive(Debug)]
pub(crate) struct Newcomers {
    waiting: Mutex<BTreeMap<NodeId, Newcomer>>,
    /// When the nodes were checked, within the last [`PAUSE`].
    checked: Mutex<BTreeMap<NodeId, Instant>>,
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

impl Newcomers {
    pub(crate) fn new(probe_timeout: Duration, reach: Reach) -> Self {
        Self {
            waiting: Mutex::default(),
            checked: Mutex::default(),
            probe_timeout: probe_timeout.min(PAUSE),
            reach,
        }
    }

    /// Call this with each view: a node that refuses connections is in it only for a moment after each attempt to join.
    pub(crate) fn update(&self, view: &View) {
        let (mut waiting, mut checked) = (self.waiting.lock(), self.checked.lock());
        waiting.retain(|id, _| !view.member(id).is_some_and(|member| member.confirmed));
        checked.retain(|_, at| at.elapsed() < PAUSE);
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

    /// Ends the check of a node. False if the node has answered the protocol meanwhile.
    fn end_check(&self, id: &NodeId) -> bool {
        self.checked.lock().insert(id.clone(), Instant::now());
        self.waiting.lock().remove(id).is_some()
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
            let result = self.call(&url).await;
            if self.newcomers.end_check(&id)
                && let Err(reason) = result
            {
                let (port, url) = (url.port(), url.to_string());
                self.add_unreachable(id, port, UnreachableNode { name, url, reason });
            }
        }
    }

    /// Returns why no server can be reached at `url`, if none can.
    async fn call(&self, url: &Url) -> Result<(), String> {
        // Without TLS, the system of the node opens the connection, however little processor time the node gets.
        let plain = Pool::new(PoolSettings {
            connect_timeout: TIMEOUT,
            ..PoolSettings::new(self.newcomers.reach.clone())
        });
        let opened = plain.open_connection(url).await;
        opened.map_err(|error| chain(&error))?;
        drop(plain);

        // A relay, or a firewall for programs, may accept a connection and then close it. Any client can report an address, so a
        // server there must only get calls of the mesh. Any status will do, and the answer to this call is short.
        let mut request = Request::new(empty());
        *request.uri_mut() = Uri::from_static(Endpoint::Heartbeat.path());
        match timeout(TIMEOUT, self.members.send(url, request)).await {
            Ok(Err(HttpError::NotSent(cause))) => Err(chain(&cause)),
            Ok(Err(error)) => Err(chain(&error)),
            // A late answer shows a busy node, and no firewall.
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }
}
