//! Nodes on different hosts that advertise the same address, as the first container on each Docker host does.
//!
//! The protocol ignores a record with the node's own address, because that usually is its own from before a restart. So both nodes stay
//! alone, although the join succeeds. The seed notices this in the requests of the other node, and that node in the state of the seed.

use crate::{LOG, Membership};
use astromesh_core::api::UnreachableNode;
use astromesh_core::http::{empty, read_bounded};
use hyper::header::HOST;
use hyper::{HeaderMap, Request, Uri};
use maia::wire::NODE_ID_HEADER;
use maia::{Name, NodeId, Url};
use serde::Deserialize;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long a seed may take to send its state.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest state of a seed that is read. If a seed has more members, this node has joined them.
const MAX_STATE_BYTES: usize = 1_024 * 1_024;

/// The longest request that is examined. A node that is alone sends only its own record.
const MAX_REQUEST_BYTES: usize = 16 * 1_024;

/// What matters here of the record of a node.
#[derive(Deserialize)]
struct Record {
    node_id: String,
    name: String,
    url: String,
}

#[derive(Deserialize)]
struct Records {
    nodes: Vec<Record>,
}

impl Membership {
    /// Examines a request of the protocol from the address `caller`. If its sender advertises the address of this node, it is listed as
    /// unreachable, with the addresses that both nodes should advertise.
    pub fn check_caller_address(&self, caller: IpAddr, headers: &HeaderMap, body: &[u8]) {
        if body.len() > MAX_REQUEST_BYTES {
            return;
        }
        let Some((id, name, own)) = self.sender_with_own_address(headers, body) else {
            return;
        };
        let there = own.on_host(caller);
        let called = headers.get(HOST).and_then(|host| host.to_str().ok());
        let here = called.and_then(|host| Url::lenient(host).ok());
        let here = here.map_or_else(
            || "the address of the host".to_owned(),
            |url| url.to_string(),
        );
        let reason = format!(
            "it advertises {own} as this node does, which happens to containers on different hosts: it should advertise {there}, and this node {here}"
        );
        let (name, url) = (name.to_string(), own.to_string());
        self.add_unreachable(id, own.port(), UnreachableNode { name, url, reason });
    }

    /// Asks the seeds for their addresses while no other node has called this one, for as long as it is polled.
    pub(crate) async fn check_seed_addresses(&self) {
        loop {
            self.ticker.tick(self.config.gossip_interval).await;
            let problem = self.find_seed_with_own_address().await;
            let mut known = self.seed_with_own_address.lock();
            if let (None, Some(problem)) = (&*known, &problem) {
                log::warn!(target: LOG, "{problem}");
            }
            *known = problem;
        }
    }

    async fn find_seed_with_own_address(&self) -> Option<String> {
        let view = self.view();
        if view.left || view.members.len() > 1 || view.last_called().is_some() {
            return None;
        }
        let mut seeds = view.seeds.iter();
        let seed = &seeds.find(|seed| seed.outcome == Some(Ok(())))?.url;
        let state = async {
            let mut request = Request::new(empty());
            *request.uri_mut() = Uri::from_static("/v1/mesh/state");
            let (head, body) = self.members.send(seed, request).await.ok()?.into_parts();
            let body = read_bounded(body, MAX_STATE_BYTES).await.ok()?;
            Some((head.headers, body))
        };
        let (headers, body) = timeout(STATE_TIMEOUT, state).await.ok()??;
        let (_, name, own) = self.sender_with_own_address(&headers, &body)?;
        Some(format!(
            "the seed {name} advertises {own} as this node does, which happens to containers on different hosts: set ASTROMESH_ADVERTISE to {seed} there, and here to the address of the host with the published port"
        ))
    }

    /// Returns the sender of a message if it is no member, and its record in the message has the address of this node.
    fn sender_with_own_address(
        &self,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Option<(NodeId, Name, Url)> {
        let sender = NodeId::new(headers.get(NODE_ID_HEADER)?.to_str().ok()?).ok()?;
        let view = self.view();
        if view.member(&sender).is_some() {
            return None;
        }
        let list = serde_json::from_slice(body).map(|list: Records| list.nodes);
        let records = list.or_else(|_| serde_json::from_slice(body).map(|one| vec![one]));
        let mut records = records.ok()?.into_iter();
        let record = records.find(|record| record.node_id == sender.as_str())?;
        let (name, url) = (Name::new(&record.name).ok()?, Url::new(&record.url).ok()?);
        (url == *view.me()?.url()).then_some((sender, name, url))
    }
}
