//! The transport of a node.

use crate::proto::exchange::{Request, Response};
use crate::values::address::Url;
use std::io;

/// Sends requests to other nodes. An async closure with the parameters of [`Transport::send`] is a transport, too.
///
/// With the feature `wire`, requests can be sent by HTTP: [`Request::to_http`]. Without it, the nodes of one program
/// can exchange requests in memory:
/// ```
/// use maia::{Handle, Request, Response, Transport, Url};
/// use std::io;
///
/// fn in_memory(find: fn(&Url) -> Option<Handle>) -> impl Transport {
///     move |to: Url, request: Request| async move {
///         let node = find(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
///         let response = node.answer(request).await;
///         response.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
///     }
/// }
/// ```
pub trait Transport: Send + Sync + 'static {
    /// Sends `request` to the node at `to`, and returns its response.
    ///
    /// The node drops the future when the request times out. Do not call an address that
    /// [`may_be_called`](crate::values::address::may_be_called) forbids, even if a host name resolves to it.
    ///
    /// # Errors
    /// `ConnectionRefused` means that no program listens at the address, `InvalidData` that the response is not that of
    /// a node, and `PermissionDenied` that the node does not have the key of the mesh, which keeps a starting node from
    /// leading. All others mean that the node cannot be reached.
    fn send(
        &self,
        to: Url,
        request: Request,
    ) -> impl Future<Output = io::Result<Response>> + Send + 'static;
}

impl<F, R> Transport for F
where
    F: Fn(Url, Request) -> R + Send + Sync + 'static,
    R: Future<Output = io::Result<Response>> + Send + 'static,
{
    fn send(
        &self,
        to: Url,
        request: Request,
    ) -> impl Future<Output = io::Result<Response>> + Send + 'static {
        self(to, request)
    }
}
