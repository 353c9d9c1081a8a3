//! Calls from this node to another one. Each verifies the member first and names it as the recipient, so that a node which has
//! taken over the address rejects the call.

use crate::network::Network;
use crate::request::headers;
use astromesh_core::api::HOPS_HEADER;
use astromesh_core::http::response::{Response, header_text};
use astromesh_core::http::{Body, MeasuresRoundTrip, NodeLink, full, read_bounded};
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, StatusCode};
use maia::view::Member;
use maia::{NodeId, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A node is distant if its round trip is so much longer than that of the nearest one.
const DISTANT: Duration = Duration::from_millis(50);

/// Makes a `POST` request with a JSON body, for another node.
pub fn json_post(path: &str, body: &impl Serialize) -> Request<Bytes> {
    let body = serde_json::to_vec(body).expect("text and numbers always make JSON");
    let request = Request::post(path).header(CONTENT_TYPE, "application/json");
    request.body(body.into()).expect("the path is valid")
}

/// The same for a request that the node answers at once, and that may run twice. It measures the round trip.
pub fn timed_post(path: &str, body: &impl Serialize) -> Request<Bytes> {
    let mut request = json_post(path, body);
    request.extensions_mut().insert(MeasuresRoundTrip);
    request
}

impl Network {
    /// What is known of the link to a member.
    pub fn link(&self, member: &Member) -> Arc<NodeLink> {
        self.connections(member.url()).link(member.url())
    }

    /// Says for each of these members whether it is much farther away than the nearest one. Optional calls do not wait for such a member.
    pub fn are_distant<'a>(&self, members: impl IntoIterator<Item = &'a Member>) -> Vec<bool> {
        let round_trips: Vec<_> = members
            .into_iter()
            .map(|it| self.link(it).round_trip())
            .collect();
        let nearest = round_trips.iter().min().copied().unwrap_or_default();
        round_trips
            .iter()
            .map(|it| *it > nearest + DISTANT)
            .collect()
    }

    /// Sends a request to another member, and parses its JSON response. Returns `None` if the member does not respond with 200
    /// and at most `max_bytes` within `limit`, for example because its release lacks the route. The limit grows with the round trip.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        member: &Member,
        request: Request<Bytes>,
        max_bytes: usize,
        limit: Duration,
    ) -> Option<T> {
        let body = async {
            let response = self.send(member, request.map(full)).await.ok()?;
            if response.status() != StatusCode::OK {
                return None;
            }
            read_bounded(response.into_body(), max_bytes).await.ok()
        };
        let limit = self.link(member).extend(limit);
        serde_json::from_slice(&timeout(limit, body).await.ok()??).ok()
    }

    /// Sends a request to another member, and returns the head of its response. The caller limits the time: a transfer may
    /// take hours.
    ///
    /// # Errors
    /// Says why there is no response.
    pub async fn send(&self, member: &Member, request: Request<Body>) -> Result<Response, String> {
        self.send_to(member.id(), member.url(), 1, request).await
    }

    /// Sends a request that has been forwarded `hops` times to a member or a static peer.
    pub(crate) async fn send_to(
        &self,
        id: &NodeId,
        url: &Url,
        hops: u32,
        mut request: Request<Body>,
    ) -> Result<Response, String> {
        self.address_request(id, hops, request.headers_mut())
            .await?;
        let response = self.connections(url).send(url, request).await;
        response.map_err(|error| error.to_string())
    }

    /// Verifies the recipient of a request, and names it and this node in the header `fields`.
    pub(super) async fn address_request(
        &self,
        id: &NodeId,
        hops: u32,
        fields: &mut HeaderMap,
    ) -> Result<(), String> {
        fields.insert(HOPS_HEADER, HeaderValue::from(hops));
        let (name, value) = self.context.node.own_header.clone();
        fields.insert(name, value);
        if let Some(mesh) = &self.context.mesh {
            if !mesh.node.verify(id).await {
                return Err("it does not prove that it is a member".to_owned());
            }
            // A member answers another one with its own servers only.
            fields.insert(headers::NODE_ID, self.context.node.id_value.clone());
            fields.insert(headers::RECIPIENT, header_text(id.as_str()));
        }
        Ok(())
    }
}
