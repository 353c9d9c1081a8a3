//! How a request asks a node for a slot, and how the node declines it.

use astromesh_core::api::SLOT_HEADER;
use astromesh_core::http::response::Response;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, StatusCode};
use maia::selector::{ConcurrencyLimit, LimitOffer, Permit};
use std::sync::Arc;

/// The values of [`SLOT_HEADER`] in a request that may not wait, and in the response that declines it.
const IF_FREE: &str = "if-free";
const DECLINED: &str = "declined";

/// The queues in which a kind of request waits on this node.
#[derive(Debug, Default)]
pub struct SlotQueues {
    /// It needs a slot of each of these, in this order.
    pub limits: Vec<Arc<ConcurrencyLimit>>,
    /// It then needs a slot of one of these, if there are any.
    pub servers: Vec<LimitOffer>,
    /// Whether a server has failed such a request, and not answered one since. A grant then has one slot, for a test.
    pub is_half_open: bool,
}

/// How a request gets a slot of a model server.
#[derive(Debug)]
pub enum Admission {
    /// It waits in the queue.
    Queue,
    /// If none is free, the node declines the request.
    IfFree,
    /// This one was reserved for it.
    Reserved(Permit),
}

/// The same, as a gateway says it in [`SLOT_HEADER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SlotRequest {
    #[default]
    Queue,
    IfFree,
    /// The node holds the slot with this number. If that has expired, the request waits in the queue.
    Reserved(u64),
}

impl SlotRequest {
    /// Takes the header out of a request.
    pub(crate) fn take(headers: &mut HeaderMap) -> Self {
        match headers.remove(SLOT_HEADER) {
            None => Self::Queue,
            Some(value) if value == IF_FREE => Self::IfFree,
            Some(value) => {
                let number = value.to_str().ok().and_then(|text| text.parse().ok());
                number.map_or(Self::Queue, Self::Reserved)
            }
        }
    }

    pub(crate) fn write(self, headers: &mut HeaderMap) {
        match self {
            Self::Queue => headers.remove(SLOT_HEADER),
            Self::IfFree => headers.insert(SLOT_HEADER, HeaderValue::from_static(IF_FREE)),
            Self::Reserved(number) => headers.insert(SLOT_HEADER, number.into()),
        };
    }
}

/// The response to a request that may not wait and finds no free slot. Only a gateway gets it. It has no body, so the connection is idle at
/// once.
pub(crate) fn declined() -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    let value = HeaderValue::from_static(DECLINED);
    response.headers_mut().insert(SLOT_HEADER, value);
    response
}

/// Whether this response declines a request that may not wait. Nothing was run, and nothing has failed.
pub fn is_declined(response: &Response) -> bool {
    response.status() == StatusCode::TOO_MANY_REQUESTS
        && (response.headers().get(SLOT_HEADER)).is_some_and(|value| value == DECLINED)
}
