//! Finds the answer or the error of a run in the JSON of a body or of an event.

use crate::run::error::RunError;
use crate::run::json_editor::JsonObject;
use crate::run::outcome::RunEnd;
use astromesh_core::api::RunAnswer;
use astromesh_core::json_tree;
use astromesh_core::model_api::error_reason::error_reason;
use hyper::StatusCode;
use hyper::body::Bytes;
use serde_json::Value;

/// The answer or the error in one JSON object or in JSON Lines, with its line.
pub(super) fn find_end_line(body: &Bytes, is_text: bool) -> Option<(RunEnd, Bytes)> {
    let is_one_object = JsonObject::parse(body).is_ok();
    // 0x1e separates the values of `application/json-seq`.
    let is_json = matches!(body.trim_ascii_start(), [b'{' | 0x1e, ..]);
    let lines = body.rsplit(|byte| !is_one_object && matches!(byte, b'\n' | 0x1e));
    let mut last_error = None;
    for (from_end, line) in lines
        .filter(|line| !line.trim_ascii().is_empty())
        .enumerate()
    {
        // A text may quote an answer or an error.
        if !is_json && from_end > 0 {
            break;
        }
        if !line.trim_ascii_start().starts_with(b"{") {
            continue;
        }
        let outline = json_tree::outline_lossy(line).unwrap_or_default();
        match find_end(&outline, line) {
            Some(RunEnd::Failed(_)) if is_text || !is_json => {}
            Some(RunEnd::Failed(_)) if !is_clear_error(&outline) && from_end > 0 => {}
            Some(end @ RunEnd::Failed(_)) if !is_clear_error(&outline) => {
                last_error = Some((end, body.slice_ref(line)));
            }
            Some(end) => return Some((end, body.slice_ref(line))),
            None => {}
        }
    }
    last_error
}

/// Whether an error cannot be a report of progress, which often has a `detail` beside other fields.
pub(super) fn is_clear_error(outline: &Value) -> bool {
    is_named_error(outline) || has_error(outline) || outline["may_have_acted"] == true
}

/// Beside other fields, an empty text means no error, as servers in Go write it.
fn has_error(outline: &Value) -> bool {
    let error = &outline["error"];
    error.is_object()
        || error
            .as_str()
            .is_some_and(|text| !text.is_empty() || is_named_error(outline))
}

/// Whether the message is the only field, or another field such as `type` says "error".
fn is_named_error(outline: &Value) -> bool {
    let has_one_field = outline.as_object().is_some_and(|fields| fields.len() == 1);
    has_one_field
        || ["type", "event", "status"]
            .iter()
            .any(|name| outline[*name] == "error")
}

/// The answer or the error in a JSON `text`, which has this outline.
pub(super) fn find_end(outline: &Value, text: &[u8]) -> Option<RunEnd> {
    // A text with a number such as 1e999 has no outline.
    let may_be_answer = outline["answer"].is_string() || outline.is_null();
    if may_be_answer && let Some(answer) = RunAnswer::find(text) {
        return Some(RunEnd::Answered(answer));
    }
    if outline["detail"].is_string() || has_error(outline) {
        return Some(RunEnd::Failed(parse_error(
            StatusCode::BAD_GATEWAY,
            outline,
            text,
        )));
    }
    None
}

pub(super) fn parse_error(status: StatusCode, outline: &Value, text: &[u8]) -> RunError {
    let detail = match outline["detail"].as_str() {
        Some(detail) => detail.to_owned(),
        None => error_reason(text),
    };
    RunError {
        may_have_acted: outline["may_have_acted"] == true,
        session_id: outline["session_id"].as_str().map(str::to_owned),
        steps: outline["steps"].as_array().cloned().unwrap_or_default(),
        ..RunError::new(status, detail)
    }
}
