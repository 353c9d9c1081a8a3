//! The requests of other nodes, as an HTTP server passes them to a running node.

use super::Handle;
use crate::proto::IncomingRequest;
use crate::wire::{Endpoint, Peer};
use http::HeaderMap;

impl Handle {
    /// Answers the request that `peer` sent to `endpoint`. `None` if the driver has ended.
    ///
    /// `is_local` says whether the request comes from a program on this machine: only such a program can make the node leave
    /// the mesh or join it again. An invalid request is answered with status 400.
    pub async fn answer_http(
        &self,
        endpoint: Endpoint,
        peer: impl Into<Peer>,
        is_local: bool,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Option<http::Response<Vec<u8>>> {
        let request = IncomingRequest::from_http(endpoint, peer, is_local, headers, body);
        Some(self.respond(request).await?.to_http())
    }
}
