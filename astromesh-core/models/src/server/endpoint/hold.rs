//! Holds an answer that is no stream until it has arrived. If it has failed, the client has no status 200 yet, and another server can
//! take the request.

use crate::server::endpoint::Endpoint;
use crate::server::endpoint::error_response::error_message;
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind};
use astromesh_core::api::SERVER_ERROR_HEADER;
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::{full, peeked_body};
use astromesh_core::model_api::answer_outcome::{AnswerOutcome, missing_end};
use astromesh_core::model_api::answer_reader::{AnswerReader, TextAnswer};
use astromesh_core::model_api::chat_completions::{cause_of_abort, has_null_finish_reason};
use astromesh_core::model_api::model_servers::Product;
use astromesh_core::streams::event_splitter::MAX_HELD_BYTES;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame};
use hyper::header::HeaderValue;
use std::time::Duration;
use tokio::time::timeout;

/// Most servers send the body with the status. Others keep the connection open with empty lines, which proxies have to see.
const MAX_HOLD: Duration = Duration::from_secs(5);

/// Returns the response of a `product` with the status that its body stands for.
pub(crate) async fn hold(
    endpoint: &Endpoint,
    response: Response,
    text: TextAnswer,
    product: &Product,
) -> Result<Response, NoAnswer> {
    if !response.status().is_success() || is_stream(response.headers()) {
        return Ok(response);
    }
    let (mut head, mut body) = response.into_parts();
    // A server that is a node has judged by the same signs.
    head.headers.remove(SERVER_ERROR_HEADER);
    let mut reader = AnswerReader::new(&head.headers, Some(text));
    let (mut held, mut is_broken) = (Vec::new(), false);
    let read = async {
        while *reader.outcome() == AnswerOutcome::Abandoned && held.len() <= MAX_HELD_BYTES {
            let frame = body.frame().await;
            reader.read_frame(frame.as_ref(), body.is_end_stream());
            is_broken |= matches!(frame, Some(Err(_)));
            if let Some(Ok(frame)) = frame
                && let Some(data) = frame.data_ref()
            {
                held.extend_from_slice(data);
            }
        }
    };
    drop(timeout(MAX_HOLD, read).await);
    let outcome = reader.outcome();
    if let Some((status, _)) = outcome.reported_error() {
        head.status = status;
    }
    let sign = match (outcome, text.api.completion()) {
        (AnswerOutcome::CutOff(_), Some(completion)) if !is_broken => {
            missing_end(&held, completion)
        }
        (AnswerOutcome::Complete, Some(_)) if product.marks_unfinished_choices => {
            has_null_finish_reason(&held).then_some("its finish_reason is null")
        }
        _ => None,
    };
    if let Some(sign) = sign {
        let mut reply = endpoint.reply(&head, held.into());
        reply
            .headers
            .insert(SERVER_ERROR_HEADER, HeaderValue::from_static("true"));
        let reason = format!("has not finished its answer: {sign}");
        return Err(NoAnswer::new(NoAnswerKind::Incomplete(reply), reason));
    }
    let body = match outcome {
        AnswerOutcome::Aborted(sign) => {
            let mut reason = format!("broke off its answer ({sign})");
            if let Some(cause) = cause_of_abort(&endpoint.secrets.remove(held.into())) {
                reason = format!("{reason}: {}", error_message(cause.as_bytes()));
            }
            return Err(NoAnswer::new(NoAnswerKind::Aborted, reason));
        }
        AnswerOutcome::CutOff(reason) => {
            return Err(NoAnswer::new(
                NoAnswerKind::Broken,
                format!("broke off its answer: {reason}"),
            ));
        }
        AnswerOutcome::Abandoned => peeked_body::with(Frame::data(held.into()), body),
        AnswerOutcome::Complete | AnswerOutcome::Refused(_) | AnswerOutcome::Failed(_) => {
            full(held)
        }
    };
    Ok(Response::from_parts(head, body))
}
