//! A response without a `Content-Type`, as the simplest servers send it. It may be a JSON answer, or a stream that must not be held back.

use crate::MAX_ANSWER_BYTES;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::json_tree;
use futures_util::stream::{self, StreamExt};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Bytes, Frame};

/// What such a body has turned out to be.
pub(super) enum UntypedBody {
    /// The whole body, which may be one JSON object.
    Object(Bytes),
    /// Something else, from its first byte on.
    Other(Body),
}

impl UntypedBody {
    /// Reads a body only as long as it can be a JSON answer.
    pub(super) async fn read(mut body: Body) -> Result<Self, BoxError> {
        let (mut read, mut has_line) = (Vec::new(), false);
        while let Some(frame) = body.frame().await {
            let data = frame?.into_data().unwrap_or_default();
            read.extend_from_slice(&data);
            let is_first_line_new = !has_line && data.contains(&b'\n');
            has_line |= is_first_line_new;
            let first = read.trim_ascii_start().first();
            if first.is_some_and(|first| *first != b'{')
                || is_first_line_new && begins_json_lines(&read)
                || read.len() > MAX_ANSWER_BYTES
            {
                let read = stream::iter([Ok(Frame::data(read.into()))]);
                let frames = StreamBody::new(read.chain(BodyStream::new(body)));
                return Ok(Self::Other(Body::new(frames)));
            }
        }
        Ok(Self::Object(read.into()))
    }
}

/// Whether the first line is a whole JSON value, and not yet the answer.
fn begins_json_lines(text: &[u8]) -> bool {
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    json_tree::outline_lossy(line).is_ok_and(|line| !line["answer"].is_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// Reads a body whose server sends these parts and then waits.
    fn read(parts: &[&'static str]) -> Option<UntypedBody> {
        let frames = parts
            .iter()
            .map(|part| Ok::<_, BoxError>(Frame::data(Bytes::from(*part))));
        let frames = stream::iter(frames.collect::<Vec<_>>()).chain(stream::pending());
        let read = UntypedBody::read(Body::new(StreamBody::new(frames))).now_or_never();
        read.map(|read| read.expect("it does not fail"))
    }

    #[test]
    fn only_a_possible_answer_is_held_back() {
        for stream in [
            &["data: 1\n\n"][..],
            &["\n", "One"],
            &["{\"delta\":", "\"a\"}\n"],
        ] {
            let Some(UntypedBody::Other(mut body)) = read(stream) else {
                panic!("{stream:?} is held back");
            };
            let first = body.frame().now_or_never().flatten().expect("a frame");
            let first = first.expect("no error").into_data().expect("data");
            assert_eq!(first, stream.concat());
        }
        for answer in ["{\n  \"answer\"", "{\"answer\":\"a\"}\n", " "] {
            assert!(read(&[answer]).is_none(), "{answer}");
        }
    }
}
