//! Reads the first bytes of a body. Servers often send a wrong `Content-Type`, so these bytes say
//! whether an answer is whole or a stream.

use astromesh_core::http::{Body, BoxError, empty, peeked_body};
use astromesh_core::runs::body::START_BYTES;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};

/// Some servers keep a connection open with empty lines. After this many, the start is unknown.
const MAX_SPACE_BYTES: usize = 16 * 1_024;

/// Returns the first bytes after white space, and the whole body.
pub(crate) async fn peek(mut body: Body) -> (Vec<u8>, Body) {
    let mut read = Vec::<u8>::new();
    let rest = loop {
        if read.len() > MAX_SPACE_BYTES || read.trim_ascii_start().len() >= START_BYTES {
            break body;
        }
        match body.frame().await {
            Some(Ok(frame)) => read.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(error)) => break failing(error),
            None => break empty(),
        }
    };
    let start = read.trim_ascii_start();
    let start = start[..start.len().min(START_BYTES)].to_vec();
    (start, peeked_body::with(Frame::data(read.into()), rest))
}

fn failing(error: BoxError) -> Body {
    Body::new(StreamBody::new(stream::iter([Err::<Frame<Bytes>, _>(
        error,
    )])))
}
