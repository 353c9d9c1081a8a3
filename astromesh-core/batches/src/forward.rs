//! Requests for a list of which this node has no current replica. Only the answers of all machines prove that there is none.

use crate::Batches;
use crate::event_log::{StreamQuery, no_events};
use crate::head::PublicId;
use crate::nodes::Replica;
use crate::rejection::{Rejection, missing, reject};
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use astromesh_core::http::unforwarded_fields::strip_hop_by_hop;
use futures_util::StreamExt;
use hyper::body::Bytes;
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use std::future::ready;
use std::time::Duration;
use tokio::time::timeout;

/// How long a replica has for the beginning of its response. It may wait 7 s for the other replicas, twice.
const TIMEOUT: Duration = Duration::from_secs(20);

fn unavailable(reason: &str) -> Rejection {
    reject(StatusCode::SERVICE_UNAVAILABLE, reason)
}

impl Batches {
    /// Has another node answer that has the list. Only a request for a new batch has a `body`.
    pub(crate) async fn forward(
        &self,
        id: PublicId,
        head: &Parts,
        body: Bytes,
    ) -> Result<Response, Rejection> {
        let is_copying = || match StreamQuery::of(head.uri.query()) {
            // Only the machine that runs it has its events.
            Some(_) => no_events(),
            None => {
                unavailable("its copies are moving, or their machines do not answer: ask again")
            }
        };
        if self.nodes.router.origin(&head.headers).is_node() {
            return Err(is_copying());
        }
        let has_replica = || {
            let replicas = self.nodes.find_replicas(id.list());
            replicas.any(|replica| ready(matches!(replica, Replica::At(_))))
        };
        self.nodes.context.search(has_replica).await;
        let mut is_known = false;
        let mut is_incomplete = self.store.may_miss_objects(&self.conditions());
        let mut replicas = self.nodes.find_replicas(id.list());
        while let Some(replica) = replicas.next().await {
            let Replica::At(member) = replica else {
                is_incomplete |= matches!(replica, Replica::Unknown);
                continue;
            };
            is_known = true;
            let mut request = Request::from_parts(head.clone(), full(body.clone()));
            strip_hop_by_hop(request.headers_mut());
            request.headers_mut().remove(CONTENT_LENGTH);
            let response = self.nodes.router.network.send(&member, request);
            // A new batch waits for the copy of its file, and must not be made twice.
            let response = if body.is_empty() {
                timeout(TIMEOUT, response).await.ok().and_then(Result::ok)
            } else {
                Some(response.await.map_err(|cause| {
                    let reason = format!(
                        "the node with the input file has not responded, so the batch may or may not exist: {cause}"
                    );
                    reject(StatusCode::BAD_GATEWAY, reason)
                })?)
            };
            // Another replica may have all results, or the events.
            let response = response.filter(|it| it.status() != StatusCode::SERVICE_UNAVAILABLE);
            if let Some(response) = response {
                return Ok(response);
            }
        }
        Err(if is_known || self.head(id.list()).is_some() {
            is_copying()
        } else if is_incomplete {
            unavailable(
                "nodes that may have it do not answer, or this node is not in its mesh: ask again",
            )
        } else {
            missing(id)
        })
    }
}
