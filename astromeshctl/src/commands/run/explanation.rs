//! `run --explain`: the nodes that could run a request, and why one of them was chosen.

use crate::output::{CommandError, CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use anstream::adapter::strip_str;
use anstyle::Style;
use astromesh_core::api::{AttemptOutcome, ChoiceReason, EXPLAIN_HEADER};
use astromesh_core::text::one_line;
use http::HeaderMap;
use percent_encoding::percent_decode;

const COLUMNS: [Column; 3] = [
    Column::left("  NODE"),
    Column::left("STATE"),
    Column::right("REQUESTS"),
];

/// Renders the explanation in the headers of a response, if there is one.
pub(super) fn render(headers: &HeaderMap) -> Option<String> {
    let json: Vec<u8> = percent_decode(headers.get(EXPLAIN_HEADER)?.as_bytes()).collect();
    let choices: Vec<ChoiceReason> = serde_json::from_slice(&json).ok()?;
    if choices.is_empty() {
        return Some(
            "no node was chosen: none can run this, or only the node that was asked".to_owned(),
        );
    }
    let choices: Vec<String> = choices.iter().map(choice).collect();
    Some(choices.join("\n"))
}

/// The result of a command whose request has failed, with the `explanation` before the error.
pub(super) fn failed(explanation: Option<String>, failure: CommandError) -> CommandResult {
    let Some(explanation) = explanation else {
        return Err(failure);
    };
    let outcome = CommandOutput::from(failure);
    let reason = outcome.remark.clone().unwrap_or_default();
    Ok(outcome.remarking(format!("{explanation}\n{reason}")))
}

fn choice(choice: &ChoiceReason) -> String {
    let rows = choice.candidates.iter().enumerate();
    let rows: Vec<TableRow> = rows
        .map(|(place, node)| {
            let mark = if place == 0 { '*' } else { ' ' };
            TableRow {
                cells: vec![
                    format!("{mark} {}", one_line(&node.name)),
                    one_line(&node.state),
                    node.requests.to_string(),
                ],
                style: Style::new(),
            }
        })
        .collect();
    let (node, reason) = (one_line(&choice.node), one_line(&choice.reason));
    // What goes to stderr has no colours.
    let table = strip_str(&table::render(&COLUMNS, &rows)).to_string();
    let ending = match (&choice.outcome, &choice.detail) {
        // The reason says that already.
        (Some(AttemptOutcome::Declined), _) | (_, None) => String::new(),
        (_, Some(detail)) => format!("\n{node} gave no answer: {}", one_line(detail)),
    };
    format!("{table}\n{node} was chosen: {reason}{ending}")
}
