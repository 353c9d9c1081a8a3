//! A run that comes again, such as the copy of a message, gets the outcome that its session has stored.

use crate::run::Run;
use crate::run::error::RunError;
use crate::run::event_stream::EventSender;
use crate::sessions::attempt::Attempt;
use crate::sessions::turn_list::Turn;
use astromesh_core::api::{RunAnswer, Usage};
use astromesh_core::model_api::chat_completions::parse_text;
use serde_json::Value;

/// The outcome of the `attempt` that has stored this turn. It has no steps, and uses no tokens.
pub(super) fn outcome(
    run: &Run,
    model: &str,
    (attempt, turn): (Attempt, Turn),
    events: &EventSender,
) -> Result<RunAnswer, RunError> {
    let last: Value = turn.last().and_then(|it| it.parse()).unwrap_or_default();
    let answer = parse_text(last.get("content"));
    if attempt.has_failed() {
        let detail = format!("this request has failed before: {answer}");
        return Err(RunError {
            session_id: Some(run.session.id.clone()),
            ..RunError::bad_gateway(detail).acted_if(true)
        });
    }
    events.send_text(&answer);
    Ok(RunAnswer {
        answer,
        finish_reason: attempt.incomplete_reason().map(str::to_owned),
        session_id: run.session.id.clone(),
        model: model.to_owned(),
        usage: Usage::default(),
        steps: Vec::new(),
        node: run.node_name.clone(),
    })
}
