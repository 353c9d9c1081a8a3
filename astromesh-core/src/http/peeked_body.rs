//! Reads the start of a body without losing it.

use crate::http::{Body, BoxError, empty};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Makes a body of `first` and `rest`.
pub fn with(first: Frame<Bytes>, rest: Body) -> Body {
    peeked(Ok(first), rest)
}

fn peeked(first: Result<Frame<Bytes>, BoxError>, rest: Body) -> Body {
    let first = Some(first);
    Body::new(PeekedBody { first, rest })
}

/// Returns the bytes of a body if all `length` have arrived, as usual for short bodies, which come together with the
/// headers.
///
/// # Errors
/// The unchanged body, if it is not complete yet.
pub async fn take_if_buffered(mut body: Body, length: u64) -> Result<Bytes, Body> {
    if length == 0 {
        return Ok(Bytes::new());
    }
    let now = poll_fn(|context| Poll::Ready(Pin::new(&mut body).poll_frame(context))).await;
    let Poll::Ready(Some(first)) = now else {
        return Err(body);
    };
    match first.map(Frame::into_data) {
        Ok(Ok(data)) if data.len() as u64 == length => Ok(data),
        Ok(Ok(data)) => Err(with(Frame::data(data), body)),
        Ok(Err(trailers)) => Err(with(trailers, body)),
        Err(error) => Err(peeked(Err(error), body)),
    }
}

/// Reads about `most_bytes` of a body while `wait` runs, and returns the whole body when that has ended.
pub async fn read_during(
    wait: impl Future<Output = ()>,
    mut body: Body,
    most_bytes: usize,
) -> Body {
    let (mut read, mut last) = (Vec::new(), None);
    let reading = async {
        while read.len() < most_bytes && last.is_none() {
            let Some(frame) = body.frame().await else {
                body = empty();
                break;
            };
            match frame.map(Frame::into_data) {
                Ok(Ok(data)) => read.extend_from_slice(&data),
                Ok(Err(trailers)) => last = Some(Ok(trailers)),
                Err(error) => last = Some(Err(error)),
            }
        }
        pending::<()>().await;
    };
    tokio::select! {
        () = wait => {}
        () = reading => {}
    }
    if let Some(last) = last {
        body = peeked(last, body);
    }
    if read.is_empty() {
        return body;
    }
    with(Frame::data(read.into()), body)
}

/// A body whose first frame was read before.
struct PeekedBody {
    first: Option<Result<Frame<Bytes>, BoxError>>,
    rest: Body,
}

impl hyper::body::Body for PeekedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.first.take() {
            None => Pin::new(&mut self.rest).poll_frame(context),
            first => Poll::Ready(first),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let first = self.first.as_ref().and_then(|first| first.as_ref().ok());
        let first = first.and_then(Frame::data_ref);
        let taken = first.map_or(0, Bytes::len) as u64;
        match self.rest.size_hint().exact() {
            Some(rest) => SizeHint::with_exact(taken + rest),
            None => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::full;
    use std::time::Duration;
    use tokio::time::sleep;

    async fn whole(body: Body) -> Bytes {
        body.collect().await.expect("whole").to_bytes()
    }

    #[tokio::test]
    async fn a_complete_body_is_returned_at_once() {
        let hello = || full("hello");
        assert_eq!(
            take_if_buffered(hello(), 5).await.expect("it is there"),
            "hello"
        );
        assert_eq!(
            take_if_buffered(full(""), 0).await.expect("it is there"),
            ""
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_is_read_during_a_wait_stays_the_same() {
        let wait = || sleep(Duration::from_secs(1));
        for most_bytes in 0..7 {
            let parts = with(Frame::data("hel".into()), full("lo"));
            let body = read_during(wait(), parts, most_bytes).await;
            assert_eq!(body.size_hint().exact(), Some(5));
            assert_eq!(whole(body).await, "hello");
            let broken = peeked(Err("it broke".into()), empty());
            let broken = with(Frame::data("hel".into()), broken);
            let failed = read_during(wait(), broken, most_bytes).await.collect();
            assert_eq!(failed.await.expect_err("it fails").to_string(), "it broke");
        }
        assert!(read_during(wait(), empty(), 7).await.is_end_stream());
    }

    #[tokio::test]
    async fn an_incomplete_body_stays_complete() {
        let begun = || with(Frame::data("hel".into()), full("lo"));
        assert_eq!(begun().size_hint().exact(), Some(5));
        let body = take_if_buffered(begun(), 5)
            .await
            .expect_err("more is to come");
        assert_eq!(body.size_hint().exact(), Some(5));
        assert_eq!(whole(body).await, "hello");
        let body = take_if_buffered(peeked(Err("it broke".into()), full("")), 5).await;
        let failed = body.expect_err("it is broken").collect().await;
        assert_eq!(failed.expect_err("it fails").to_string(), "it broke");
    }
}
