//! Requests and responses between nodes as HTTP carries them, under `/v1/mesh` (feature `wire`).
//!
//! A [`Transport`](crate::Transport) sends [`Request::to_http`] and passes what comes back to [`Request::read_response`]. A
//! server passes each request at an [`Endpoint`] to [`Handle::answer_http`](crate::Handle::answer_http). An event loop around
//! [`proto`](crate::proto) uses [`IncomingRequest::from_http`] and [`OutgoingResponse::to_http`] instead.

#[doc(hidden)]
pub mod codec;
mod digest;
mod values;

use crate::proto::exchange::{Request, Response};
use crate::proto::{IncomingRequest, OutgoingResponse};
use crate::values::address::Url;
use crate::values::id::{MeshNames, NodeId};
use crate::values::message::{Caller, Sender};
use http::header::{HeaderMap, HeaderValue};
use std::net::IpAddr;

/// The header that names the node which sends a request or a response.
pub const NODE_ID_HEADER: &str = "x-astromesh-node-id";

/// The header that names the mesh of the sender. No web page can set a header whose name begins with `Sec-`.
pub const MESH_HEADER: &str = "sec-astromesh-mesh";

/// The header of a request that names the node it is meant for.
pub const RECIPIENT_HEADER: &str = "x-astromesh-recipient";

/// The HTTP endpoints of a node. 0.40 nodes have them too, except [`Endpoint::Exchange`] and [`Endpoint::Reconcile`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `GET /v1/mesh/state`
    State,
    /// `POST /v1/mesh/join`
    Join,
    /// `POST /v1/mesh/gossip`
    Gossip,
    /// `POST /v1/mesh/exchange`: not JSON, but a digest.
    Exchange,
    /// `POST /v1/mesh/reconcile`
    Reconcile,
    /// `POST /v1/mesh/heartbeat`
    Heartbeat,
    /// `POST /v1/mesh/leave`
    Leave,
    /// `POST /v1/mesh/election`
    Election,
}

impl Endpoint {
    const ALL: [(Self, &'static str); 8] = [
        (Self::State, "/v1/mesh/state"),
        (Self::Join, "/v1/mesh/join"),
        (Self::Gossip, "/v1/mesh/gossip"),
        (Self::Exchange, "/v1/mesh/exchange"),
        (Self::Reconcile, "/v1/mesh/reconcile"),
        (Self::Heartbeat, "/v1/mesh/heartbeat"),
        (Self::Leave, "/v1/mesh/leave"),
        (Self::Election, "/v1/mesh/election"),
    ];

    /// The endpoint at `path`, if there is one.
    pub fn at(path: &str) -> Option<Self> {
        let found = Self::ALL.into_iter().find(|(_, at)| *at == path);
        found.map(|(endpoint, _)| endpoint)
    }

    /// Its path.
    pub fn path(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Its method.
    pub fn method(self) -> &'static str {
        match self {
            Self::State => "GET",
            _ => "POST",
        }
    }
}

/// The client of an HTTP request. An `IpAddr` is a client without the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its address.
    pub address: IpAddr,
    /// Whether it has proved that it has the key of the mesh.
    pub is_verified: bool,
}

impl From<IpAddr> for Peer {
    fn from(address: IpAddr) -> Self {
        let is_verified = false;
        Self {
            address,
            is_verified,
        }
    }
}

impl Request {
    /// The request as HTTP carries it to the node at `to`.
    pub fn to_http(&self, to: &Url) -> http::Request<Vec<u8>> {
        let mut request = codec::encode_request(&self.message);
        let uri = format!("{to}{}", request.uri()).parse();
        *request.uri_mut() = uri.expect("a URL with a path is a URI");
        sign(request.headers_mut(), &self.from);
        request
    }

    /// Reads the response to this request.
    pub fn read_response(&self, response: &http::Response<impl AsRef<[u8]>>) -> Response {
        let endpoint = codec::endpoint(&self.message);
        Response(codec::decode_answer(endpoint, response))
    }
}

impl IncomingRequest {
    /// Reads the request that `peer` sent to `endpoint`. The parameters are those of [`Handle::answer_http`](crate::Handle::answer_http). The node responds to an
    /// invalid request with status 400.
    pub fn from_http(
        endpoint: Endpoint,
        peer: impl Into<Peer>,
        is_local: bool,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Self {
        let peer = peer.into();
        let id = |name| NodeId::new(text(headers, name)?).ok();
        let caller = Caller {
            id: id(NODE_ID_HEADER),
            mesh: mesh_names(headers),
            recipient: id(RECIPIENT_HEADER),
            address: Some(peer.address.to_canonical()),
            is_local,
            is_verified: peer.is_verified,
        };
        let message = codec::decode_request(endpoint, text(headers, codec::ASK_HEADER), body);
        Self { caller, message }
    }
}

impl OutgoingResponse {
    /// The response as HTTP carries it.
    pub fn to_http(&self) -> http::Response<Vec<u8>> {
        let mut response = codec::encode_reply(&self.reply);
        sign(response.headers_mut(), &self.from);
        response
    }
}

/// Names the sender, and the node that a request is meant for.
fn sign(headers: &mut HeaderMap, from: &Sender) {
    let value = |text: &str| HeaderValue::from_str(text).expect("ids and labels are visible ASCII");
    headers.insert(NODE_ID_HEADER, value(from.id.as_str()));
    headers.insert(MESH_HEADER, value(&from.mesh.to_string()));
    if let Some(id) = &from.recipient {
        headers.insert(RECIPIENT_HEADER, value(id.as_str()));
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The names in [`MESH_HEADER`]: `default` if it is missing or invalid.
fn mesh_names(headers: &HeaderMap) -> MeshNames {
    let names = text(headers, MESH_HEADER).and_then(|names| names.parse().ok());
    names.unwrap_or_default()
}
