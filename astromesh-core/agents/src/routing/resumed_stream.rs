//! The streamed answer of a run that another node resumes if the first one dies.
//!
//! The other node sends all events of the run again, and the client gets only the new ones. A model that cannot continue a text may say
//! something else than before. Then the answer breaks off, as without another node.

use crate::MAX_RUN_RESPONSE_BYTES;
use crate::run::event_stream::drive;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError, full, read_bounded};
use astromesh_core::json_tree;
use astromesh_core::streams::event_splitter::{Delimiter, EventSplitter};
use astromesh_core::streams::sse::Parser;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use serde_json::{Value, json as value};
use tokio::sync::mpsc::UnboundedSender;

/// A run that has sent more text does not go on elsewhere.
const MAX_SENT_BYTES: usize = 256 * 1_024;

/// How the line of a step begins, and what is kept of it. Steps can be long and many, and are only counted.
const STEP: &[u8] = b"data: {\"step\":";
const COUNTED_STEP: &[u8] = b"data: {\"step\":{}}\n";

/// Has another node resume the run, and returns its answer, if there is one. Gets the text of the answer that the model has not finished.
pub(crate) type Resume =
    Box<dyn FnOnce(String) -> BoxFuture<'static, Option<Response>> + Send + Sync>;

/// Passes the events of a run on, and those of `resume` if the first answer breaks off.
pub(crate) fn with_resumption(response: Response, resume: Resume) -> Response {
    let (head, body) = response.into_parts();
    let frames = drive(|client| async move {
        if let Err(error) = forward(body, resume, &client).await {
            drop(client.send(Err(error)));
        }
    });
    Response::from_parts(head, Body::new(StreamBody::new(frames)))
}

async fn forward(
    mut body: Body,
    resume: Resume,
    client: &UnboundedSender<Result<Frame<Bytes>, BoxError>>,
) -> Result<(), BoxError> {
    // The client gets whole events only, so that another node can go on after each.
    let mut events = EventSplitter::new(Delimiter::EmptyLine);
    // The events that the client has, without the contents of the steps.
    let mut sent = Some(Vec::new());
    let error = loop {
        let data = match body.frame().await {
            None => {
                let rest = events.finish();
                if !rest.is_empty() {
                    drop(client.send(Ok(Frame::data(rest))));
                }
                return Ok(());
            }
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(error)) => break error,
        };
        let events = events.take(data).joined();
        if let Some(sent) = &mut sent {
            for line in events.split_inclusive(|byte| *byte == b'\n') {
                sent.extend_from_slice(match line.starts_with(STEP) {
                    true => COUNTED_STEP,
                    false => line,
                });
            }
        }
        sent = sent.filter(|sent| sent.len() <= MAX_SENT_BYTES);
        if !events.is_empty() {
            drop(client.send(Ok(Frame::data(events))));
        }
    };
    let Some(sent) = sent else {
        return Err(error);
    };
    let (mut repeated, unfinished) = RepeatedEvents::new(&sent);
    let mut body = match resume(unfinished).await {
        Some(response) if response.status().is_success() => response.into_body(),
        Some(response) => error_event(response).await,
        None => return Err(error),
    };
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        let new = repeated.leave_out(&data)?;
        if !new.is_empty() {
            drop(client.send(Ok(Frame::data(new))));
        }
    }
    Ok(())
}

/// An error as the last event of a stream.
async fn error_event(response: Response) -> Body {
    let error = read_bounded(response.into_body(), MAX_RUN_RESPONSE_BYTES).await;
    let error = String::from_utf8_lossy(&error.unwrap_or_default()).into_owned();
    full(format!("data: {error}\n\n"))
}

/// The events that the client has, as far as the other node has not repeated them yet.
#[derive(Debug, Default)]
struct RepeatedEvents {
    parser: Parser,
    steps: usize,
    text: String,
}

impl RepeatedEvents {
    /// Returns the events, and the text since the last step.
    fn new(sent: &[u8]) -> (Self, String) {
        let (mut repeated, mut finished) = (Self::default(), 0);
        for event in Parser::default().take(sent).unwrap_or_default() {
            let event: Value = json_tree::parse(event.data.as_bytes()).unwrap_or_default();
            if event.get("step").is_some() {
                (repeated.steps, finished) = (repeated.steps + 1, repeated.text.len());
            }
            let text = event.get("delta").and_then(Value::as_str);
            repeated.text.push_str(text.unwrap_or_default());
        }
        let unfinished = repeated.text[finished..].to_owned();
        (repeated, unfinished)
    }

    /// Returns the events in `data` that the client does not have. Fails if the text differs from what it has.
    fn leave_out(&mut self, data: &[u8]) -> Result<Bytes, BoxError> {
        let mut new = String::new();
        for event in self.parser.take(data)? {
            let json: Value = json_tree::parse(event.data.as_bytes()).unwrap_or_default();
            let data = if json.get("step").is_some() && self.steps > 0 {
                self.steps -= 1;
                continue;
            } else if let Some(text) = json.get("delta").and_then(Value::as_str) {
                match self.new_text(text)? {
                    "" => continue,
                    text => value!({ "delta": text }).to_string(),
                }
            } else if json.get("answer").is_some() && !self.text.is_empty() {
                return Err(DIFFERS.into());
            } else {
                event.data
            };
            new += &format!("data: {data}\n\n");
        }
        Ok(new.into())
    }

    fn new_text<'a>(&mut self, text: &'a str) -> Result<&'a str, BoxError> {
        if let Some(rest) = self.text.strip_prefix(text) {
            self.text = rest.to_owned();
            return Ok("");
        }
        let new = text.strip_prefix(self.text.as_str()).ok_or(DIFFERS)?;
        self.text.clear();
        Ok(new)
    }
}

const DIFFERS: &str = "the model gave another answer on the node that went on with the run";

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;

    fn events(events: &[Value]) -> String {
        let events = events.iter().map(|event| format!("data: {event}\n\n"));
        events.collect()
    }

    #[test]
    fn events_that_the_client_has_are_left_out() {
        let (one, two) = (value!({"step": {"n": 1}}), value!({"step": {"n": 2}}));
        let sent = [
            value!({"delta": "I lo"}),
            value!({"delta": "ok"}),
            one.clone(),
            value!({"delta": "It "}),
        ];
        let (mut repeated, unfinished) = RepeatedEvents::new(events(&sent).as_bytes());
        assert_eq!(unfinished, "It ");
        let again = [
            value!({"delta": "I look"}),
            one,
            two.clone(),
            value!({"delta": "It is"}),
            value!({"delta": " 7"}),
        ];
        let again = events(&again) + "data: [DONE]\n\n";
        let (first, second) = again.split_at(20);
        let new = [first, second].map(|part| {
            let new = repeated.leave_out(part.as_bytes()).expect("the same text");
            String::from_utf8(new.to_vec()).expect("text")
        });
        let expected = [two, value!({"delta": "is"}), value!({"delta": " 7"})];
        assert_eq!(new.concat(), events(&expected) + "data: [DONE]\n\n");
    }

    #[tokio::test]
    async fn long_steps_do_not_keep_a_run_from_going_on() {
        let step = |number: usize| value!({"step": {"n": number, "text": "x".repeat(10_000)}});
        let steps: Vec<_> = (0..50).map(step).collect();
        let sent: Vec<Result<_, BoxError>> = vec![
            Ok(Frame::data(events(&steps[..40]).into())),
            Err("the connection broke".into()),
        ];
        let all = events(&steps);
        let resume: Resume = Box::new(move |_| Box::pin(async { Some(Response::new(full(all))) }));
        let body = Body::new(StreamBody::new(stream::iter(sent)));
        let answer = with_resumption(Response::new(body), resume).into_body();
        let answer = answer.collect().await.expect("the run goes on").to_bytes();
        assert!(answer == events(&steps), "each step once");
    }

    #[test]
    fn another_text_ends_the_answer() {
        let sent = events(&[value!({"delta": "It is"})]);
        for other in [value!({"delta": "That"}), value!({"answer": "It"})] {
            let (mut repeated, _) = RepeatedEvents::new(sent.as_bytes());
            let new = repeated.leave_out(events(&[other]).as_bytes());
            new.expect_err("the client has another text");
        }
    }
}
