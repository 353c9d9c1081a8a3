//! Streams of server-sent events that are never silent for long. While a model thinks, a proxy in front of this node would take the
//! connection for dead: many close it after 60 s.

use super::body::{Body, BoxError, read_bounded};
use super::response::{Response, disable_buffering, is_event_stream, is_json};
use crate::json_tree;
use crate::streams::event_splitter::{Delimiter, EventEnds};
use crate::streams::failed_response::{RESPONSE_FAILED, error_event, failed_event};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, future, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Bytes, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use serde::de::IgnoredAny;
use serde_json::{Map, json};
use std::mem::{replace, take};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// The silence before the first sign of life. Until then, an error still has its own status.
const FIRST: Duration = Duration::from_secs(25);

/// The time between two signs of life.
const NEXT: Duration = Duration::from_secs(15);

/// The longest error that a stream passes on.
const MAX_ERROR_BYTES: usize = 256 * 1_024;

/// What a client expects in a stream, besides its answer.
#[derive(Clone, Copy, Debug)]
pub struct StreamFormat {
    /// An event without a meaning.
    sign_of_life: &'static str,
    /// Makes the events that end the stream from the JSON of an error, which has no line breaks.
    error: fn(&[u8]) -> Vec<u8>,
}

impl StreamFormat {
    /// Comments, which every parser of such streams ignores.
    pub const COMMENTS: Self = Self {
        sign_of_life: ": keep-alive\n\n",
        error: |json| [b"data: ", json, b"\n\n"].concat(),
    };

    /// Comments, and the events of OpenAI's Responses.
    pub const RESPONSES: Self = Self {
        error: failed_response,
        ..Self::COMMENTS
    };

    /// As Anthropic's API does it. (<https://docs.anthropic.com/en/docs/build-with-claude/streaming>)
    pub const ANTHROPIC: Self = Self {
        sign_of_life: "event: ping\ndata: {\"type\": \"ping\"}\n\n",
        error: |json| [b"event: error\ndata: ", json, b"\n\n"].concat(),
    };
}

fn failed_response(json: &[u8]) -> Vec<u8> {
    let body = json_tree::outline(json).unwrap_or_default();
    let error = body.get("error").unwrap_or(&body);
    let (first, last) = (error_event(error, 0), failed_event(error, 1, &Map::new()));
    format!("event: error\ndata: {first}\n\nevent: {RESPONSE_FAILED}\ndata: {last}\n\n").into()
}

/// Returns the response for a client that wants a stream. If it takes long to come, the stream begins without it, and an error
/// becomes an event. Without a format, the client waits.
pub async fn kept_alive(
    response: impl Future<Output = Response> + Send + 'static,
    format: Option<StreamFormat>,
) -> Response {
    let Some(format) = format else {
        return response.await;
    };
    let mut response: BoxFuture<_> = Box::pin(response);
    let (head, source) = match timeout(FIRST, &mut response).await {
        Ok(response) if is_stream(&response) => {
            let (mut head, body) = response.into_parts();
            head.headers.remove(CONTENT_LENGTH);
            (head, Source::Events(body))
        }
        Ok(response) => return response,
        Err(_) => {
            let (mut head, ()) = hyper::Response::new(()).into_parts();
            let kind = HeaderValue::from_static("text/event-stream");
            head.headers.insert(CONTENT_TYPE, kind);
            disable_buffering(&mut head.headers);
            (head, Source::Response(response))
        }
    };
    let silence = match source {
        Source::Response(_) => Duration::ZERO,
        _ => FIRST,
    };
    let body = KeptAliveBody {
        source,
        format,
        last: Instant::now(),
        silence,
        timer: Box::pin(sleep(silence)),
        ends: EventEnds::new(Delimiter::EmptyLine),
        is_between_events: true,
    };
    Response::from_parts(head, Body::new(body))
}

fn is_stream(response: &Response) -> bool {
    response.status().is_success() && is_event_stream(response.headers())
}

/// Where the next bytes come from.
enum Source {
    Response(BoxFuture<'static, Response>),
    Events(Body),
    /// An error. It ends the stream.
    Whole(BoxFuture<'static, Bytes>),
    Ended,
}

struct KeptAliveBody {
    source: Source,
    format: StreamFormat,
    /// When the client last got something.
    last: Instant,
    /// How long it may hear nothing from then on.
    silence: Duration,
    timer: Pin<Box<Sleep>>,
    ends: EventEnds,
    is_between_events: bool,
}

impl KeptAliveBody {
    fn poll_source(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        loop {
            self.source = match &mut self.source {
                Source::Response(response) => {
                    let response = ready!(response.as_mut().poll(context));
                    if is_stream(&response) {
                        Source::Events(response.into_body())
                    } else if response.status().is_success() {
                        Source::Events(as_events(response))
                    } else {
                        Source::Whole(Box::pin(late_error(response, self.format)))
                    }
                }
                Source::Events(body) => return Pin::new(body).poll_frame(context),
                Source::Whole(event) => {
                    let event = ready!(event.as_mut().poll(context));
                    self.source = Source::Ended;
                    return Poll::Ready(Some(Ok(Frame::data(event))));
                }
                Source::Ended => return Poll::Ready(None),
            }
        }
    }
}

impl hyper::body::Body for KeptAliveBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        if let Poll::Ready(frame) = this.poll_source(context) {
            if let Some(Ok(frame)) = &frame
                && let Some(data) = frame.data_ref().filter(|data| !data.is_empty())
            {
                let ends = this.ends.find(data);
                this.is_between_events = ends.is_some_and(|(_, last)| last == data.len());
            }
            (this.last, this.silence) = (Instant::now(), FIRST);
            return Poll::Ready(frame);
        }
        loop {
            ready!(this.timer.as_mut().poll(context));
            let (now, due) = (Instant::now(), this.last + this.silence);
            if now < due {
                // The timer is not set with each event, because there are many.
                this.timer.as_mut().reset(due);
                continue;
            }
            (this.last, this.silence) = (now, NEXT);
            this.timer.as_mut().reset(now + NEXT);
            if this.is_between_events {
                let sign = Bytes::from_static(this.format.sign_of_life.as_bytes());
                return Poll::Ready(Some(Ok(Frame::data(sign))));
            }
        }
    }
}

/// Makes events of a success of another content type, which comes too late to tell the client its type. A JSON value becomes one event,
/// and otherwise each line does.
fn as_events(response: Response) -> Body {
    let is_one_value = is_json(response.headers());
    let mut is_in_event = false;
    // `None` marks the end.
    let parts = response.into_body().into_data_stream().map(Some);
    let events = parts.chain(stream::iter([None])).map(move |part| {
        let (part, mut events) = (part.transpose()?, Vec::new());
        let ends_event = part.is_none() || !is_one_value;
        for byte in part.as_deref().unwrap_or(b"\n") {
            if !is_line_break(*byte) {
                if !replace(&mut is_in_event, true) {
                    events.extend_from_slice(b"data: ");
                }
                events.push(*byte);
            } else if ends_event && take(&mut is_in_event) {
                events.extend_from_slice(b"\n\n");
            }
        }
        Ok::<_, BoxError>(Bytes::from(events))
    });
    Body::new(StreamBody::new(
        events
            .try_filter(|events| future::ready(!events.is_empty()))
            .map_ok(Frame::data),
    ))
}

/// Makes events of an error whose status comes too late.
async fn late_error(response: Response, format: StreamFormat) -> Bytes {
    let (status, body) = (response.status(), response.into_body());
    let body = read_bounded(body, MAX_ERROR_BYTES).await;
    let mut body = Vec::from(body.unwrap_or_default());
    if serde_json::from_slice::<IgnoredAny>(&body).is_err() {
        body = json!({"error": {"message": status.to_string()}})
            .to_string()
            .into();
    }
    // In JSON, a line break is only white space.
    body.retain(|byte| !is_line_break(*byte));
    (format.error)(&body).into()
}

fn is_line_break(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::full;
    use crate::http::response::{error_response, event_stream, json as json_response};
    use futures_util::FutureExt;
    use hyper::StatusCode;

    /// What a client gets, and after how many seconds.
    async fn received(response: Response) -> Vec<(u64, String)> {
        let (start, mut body, mut events) = (Instant::now(), response.into_body(), Vec::new());
        while let Some(frame) = body.frame().await {
            let data = frame
                .expect("it is whole")
                .into_data()
                .expect("no trailers");
            let text = String::from_utf8(data.to_vec()).expect("it is text");
            events.push((start.elapsed().as_secs(), text.trim_end().to_owned()));
        }
        events
    }

    /// An answer that begins after so many seconds, and pauses for as long after each of its parts.
    async fn slow(seconds: u64, parts: &'static [&'static str]) -> Response {
        let pause = Duration::from_secs(seconds);
        sleep(pause).await;
        event_stream(stream::unfold(parts, move |parts| async move {
            let (first, rest) = parts.split_first()?;
            sleep(pause).await;
            Some((Bytes::from_static(first.as_bytes()), rest))
        }))
    }

    fn texts(events: &[(u64, &str)]) -> Vec<(u64, String)> {
        let events = events.iter();
        events.map(|(at, text)| (*at, (*text).to_owned())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_has_signs_of_life_between_its_events() {
        let comment = ": keep-alive";
        for (seconds, parts, expected) in [
            (20, &["data: 1\n\n"][..], vec![(20, "data: 1")]),
            (
                24,
                &["data: 1\n\n", "data: 2\n\n"],
                vec![(24, "data: 1"), (48, "data: 2")],
            ),
            (
                45,
                &["data: 1\n\n"],
                vec![
                    (0, comment),
                    (15, comment),
                    (30, comment),
                    (45, comment),
                    (60, comment),
                    (65, "data: 1"),
                ],
            ),
        ] {
            let response = kept_alive(slow(seconds, parts), Some(StreamFormat::COMMENTS)).await;
            assert_eq!(response.status(), 200);
            assert_eq!(received(response).await, texts(&expected), "{seconds}");
        }
        // Half an event must not get another one inside.
        let response = slow(22, &["data: ", "1\n\n"]).boxed();
        let response = kept_alive(response, Some(StreamFormat::COMMENTS)).await;
        assert_eq!(received(response).await, texts(&[(22, "data:"), (44, "1")]));
        // The end of an event may arrive in two parts.
        let response = slow(24, &["data: 1\n", "\n", "data: 2\n\n"]).boxed();
        let response = kept_alive(response, Some(StreamFormat::COMMENTS)).await;
        let expected = [(24, "data: 1"), (48, ""), (72, "data: 2")];
        assert_eq!(received(response).await, texts(&expected));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_success_of_another_type_keeps_its_text() {
        for (kind, body, expected) in [
            (
                "application/json",
                "{\"z\":\n 1.10,\"a\":1e999}\n",
                "data: {\"z\": 1.10,\"a\":1e999}\n\n",
            ),
            (
                "application/jsonl",
                "{\"a\":1}\r\n{\"a\":2}",
                "data: {\"a\":1}\n\ndata: {\"a\":2}\n\n",
            ),
        ] {
            let response = async move {
                sleep(Duration::from_secs(30)).await;
                let response = hyper::Response::builder().header(CONTENT_TYPE, kind);
                response.body(full(body)).expect("it is valid")
            };
            let response = kept_alive(response, Some(StreamFormat::COMMENTS)).await;
            let received = response.into_body().collect().await.expect("it is whole");
            assert_eq!(received.to_bytes(), format!(": keep-alive\n\n{expected}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_error_is_an_event_and_an_early_one_has_its_status() {
        for (seconds, format, expected) in [
            (9, StreamFormat::ANTHROPIC, None),
            (
                30,
                StreamFormat::ANTHROPIC,
                Some("event: error\ndata: {\"detail\":\"no\"}"),
            ),
            (
                30,
                StreamFormat::COMMENTS,
                Some("data: {\"detail\":\"no\"}"),
            ),
        ] {
            let response = async move {
                sleep(Duration::from_secs(seconds)).await;
                error_response(StatusCode::SERVICE_UNAVAILABLE, "no")
            };
            let response = kept_alive(response, Some(format)).await;
            let status = response.status();
            let events = received(response).await;
            match expected {
                Some(event) => {
                    assert_eq!((status.as_u16(), events[0].0), (200, 0));
                    assert_eq!(events[0].1, format.sign_of_life.trim_end());
                    assert_eq!(events[1..], texts(&[(5, event)]));
                }
                None => assert_eq!(status, 503),
            }
        }
        let whole = async { json_response(StatusCode::OK, &json!({"a": 1})) };
        let whole = kept_alive(whole, Some(StreamFormat::COMMENTS)).await;
        assert_eq!(received(whole).await, texts(&[(0, "{\"a\":1}")]));
    }
}
