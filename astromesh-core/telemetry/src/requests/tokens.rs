//! How the record of a request gets its tokens from the node that runs it.
//!
//! That node removes the usage from a stream whose client has not asked for it, so it sends the numbers in a trailer. A whole answer has them
//! in its body.

use crate::metrics::reported_tokens::ReportedTokens;
use crate::requests::recorder::Recorder;
use astromesh_core::api::{RequestTokens, TOKENS_TRAILER};
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::{Body, BoxError, empty};
use astromesh_core::model_api::row::Tokens;
use hyper::HeaderMap;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, HeaderValue, TRAILER};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The answer of this node to another one.
struct SendingBody {
    body: Body,
    /// `None` when the trailer is sent.
    recorder: Option<Recorder>,
}

/// The answer of another node.
struct ReceivingBody {
    body: Body,
    recorder: Recorder,
    /// `None` for a stream.
    reported: Option<Box<ReportedTokens>>,
}

impl Recorder {
    /// Ends a stream with a trailer that has the tokens of this record. They must be set when the body is dropped.
    pub fn send_tokens(self, mut response: Response) -> Response {
        if !is_stream(response.headers()) || response.headers().contains_key(CONTENT_LENGTH) {
            return response;
        }
        response
            .headers_mut()
            .insert(TRAILER, TOKENS_TRAILER.into());
        response.map(|body| {
            Body::new(SendingBody {
                body,
                recorder: Some(self),
            })
        })
    }

    /// Records the tokens in the answer of another node, and removes its trailer. `tokens` says where its API has them.
    pub fn receive_tokens(&self, mut response: Response, tokens: Tokens) -> Response {
        response.headers_mut().remove(TRAILER);
        let is_whole = !is_stream(response.headers());
        let reported = is_whole.then(|| Box::new(ReportedTokens::new(false, tokens)));
        response.map(|body| {
            Body::new(ReceivingBody {
                body,
                recorder: self.clone(),
                reported,
            })
        })
    }
}

impl hyper::body::Body for SendingBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) {
            return Poll::Ready(Some(frame));
        }
        // The tokens are counted when the body is dropped.
        self.body = empty();
        let trailer = self.recorder.take().and_then(|recorder| {
            let json = serde_json::to_vec(&recorder.tokens()).ok()?;
            Some(HeaderMap::from_iter([(
                TOKENS_TRAILER,
                HeaderValue::from_bytes(&json).ok()?,
            )]))
        });
        Poll::Ready(trailer.map(|trailer| Ok(Frame::trailers(trailer))))
    }
}

impl hyper::body::Body for ReceivingBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        loop {
            let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
            let Some(Ok(part)) = &frame else {
                return Poll::Ready(frame);
            };
            if let (Some(data), Some(reported)) = (part.data_ref(), &mut this.reported) {
                reported.add(data);
            }
            let Some(trailer) = part
                .trailers_ref()
                .and_then(|fields| fields.get(TOKENS_TRAILER))
            else {
                return Poll::Ready(frame);
            };
            if let Ok(tokens) = serde_json::from_slice(trailer.as_bytes()) {
                this.recorder.set_tokens(tokens);
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ReceivingBody {
    fn drop(&mut self) {
        if let Some(reported) = &self.reported {
            let counts = reported.counts();
            self.recorder.set_tokens(RequestTokens {
                prompt: counts.input(),
                cached: counts.cached(),
                answer: counts.output(),
            });
        }
    }
}
