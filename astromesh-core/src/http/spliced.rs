//! A body in which one place is replaced. A copy of a request with a picture would double its memory.

use super::body::{Body, BoxError};
use hyper::body::{Bytes, Frame, SizeHint};
use std::mem::take;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The bytes before the place, those in it, and those behind it. Clones share them.
#[derive(Clone, Debug)]
pub struct SplicedBytes([Bytes; 3]);

impl SplicedBytes {
    /// The `original` with `text` in this `place`.
    ///
    /// # Panics
    /// If the place is outside of the original.
    pub fn new(original: &Bytes, place: Range<usize>, text: Bytes) -> Self {
        let (before, after) = (original.slice(..place.start), original.slice(place.end..));
        Self([before, text, after])
    }

    /// A copy of all bytes.
    pub fn to_bytes(&self) -> Bytes {
        self.0.concat().into()
    }

    /// A body with these bytes and their length.
    pub fn into_body(self) -> Body {
        Body::new(self)
    }
}

impl From<Bytes> for SplicedBytes {
    fn from(bytes: Bytes) -> Self {
        Self([bytes, Bytes::new(), Bytes::new()])
    }
}

impl hyper::body::Body for SplicedBytes {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let part = self.0.iter_mut().find(|part| !part.is_empty());
        Poll::Ready(part.map(|part| Ok(Frame::data(take(part)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.iter().all(Bytes::is_empty)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|part| part.len() as u64).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use hyper::body::Body as _;

    #[tokio::test]
    async fn each_place_can_be_replaced() {
        let original = "abc";
        for place in (0..=3).flat_map(|end| (0..=end).map(move |start| start..end)) {
            for text in ["", "xy"] {
                let mut expected = original.to_owned();
                expected.replace_range(place.clone(), text);
                let body = SplicedBytes::new(&original.into(), place.clone(), text.into());
                assert_eq!(body.size_hint().exact(), Some(expected.len() as u64));
                let sent = body.collect().await.expect("it cannot fail");
                assert_eq!(sent.to_bytes(), expected);
            }
        }
    }
}
