//! The size of messages: bodies as the real encoders write them, with HTTP headers.

use crate::values::message::{MeshRequest, Reply};
use crate::wire::codec::{encode_reply, encode_request};

/// The size of the HTTP headers of a request and of an answer with an id of 36 characters. A test of the daemon measures them.
const REQUEST_HEAD: usize = 175;
const REPLY_HEAD: usize = 175;

/// Bytes of a request on the wire, TCP and IP not counted.
pub(super) fn request_bytes(request: &MeshRequest) -> usize {
    REQUEST_HEAD + encode_request(request).body().len()
}

/// Bytes of an answer on the wire, TCP and IP not counted.
pub(super) fn reply_bytes(reply: &Reply) -> usize {
    REPLY_HEAD + encode_reply(reply).body().len()
}
