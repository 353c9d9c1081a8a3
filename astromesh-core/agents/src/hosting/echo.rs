//! The built-in agent `echo`. It answers with the query, so that a mesh can be tried without a model.

use crate::run::Run;
use crate::run::event_stream;
use astromesh_core::api::{RunAnswer, Usage};
use astromesh_core::http::response::Response;

/// A streamed answer comes in at most so many parts.
const MAX_PARTS: usize = 4;

/// Answers with the query.
pub(crate) async fn run(run: Run) -> Response {
    // Each word counts as a token.
    let tokens = run.body.request.query.split_whitespace().count() as u64;
    let answer = RunAnswer {
        finish_reason: None,
        answer: run.body.request.query,
        session_id: run.session.id,
        model: "echo".to_owned(),
        usage: Usage {
            prompt_tokens: tokens,
            completion_tokens: tokens,
            total_tokens: 2 * tokens,
        },
        steps: Vec::new(),
        node: run.node_name,
    };
    event_stream::respond(run.body.request.stream, |events| async move {
        for part in split(&answer.answer) {
            events.send_text(&part);
        }
        Ok(answer)
    })
    .await
}

/// Splits a text between words into at most [`MAX_PARTS`] parts.
fn split(text: &str) -> Vec<String> {
    let words: Vec<&str> = text.split_inclusive(char::is_whitespace).collect();
    let part_words = words.len().div_ceil(MAX_PARTS).max(1);
    words.chunks(part_words).map(<[&str]>::concat).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_make_up_the_text() {
        for text in ["", "one", "one two", "a b c d e f  g\nh ", "ä ö ü"] {
            let parts = split(text);
            assert!(parts.len() <= MAX_PARTS, "{parts:?}");
            assert_eq!(parts.concat(), text);
        }
    }
}
