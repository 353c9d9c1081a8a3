//! Text that a node writes as the answer of a model, in any API.

use serde_json::Value;

/// All of an answer.
#[derive(Debug)]
pub struct WholeText<'a> {
    /// The model that the answer names.
    pub model: &'a str,
    /// What the model says.
    pub text: String,
    /// The tokens of the request.
    pub prompt_tokens: usize,
    /// The tokens of the text.
    pub completion_tokens: usize,
}

/// The next part of a streamed answer.
#[derive(Debug)]
pub struct TextPart {
    pub(super) text: Value,
    pub(super) is_over: bool,
    /// Whether the token limit has ended the answer.
    pub(super) is_too_long: bool,
    pub(super) prompt_tokens: u64,
    pub(super) answer_tokens: u64,
}

impl WholeText<'_> {
    pub(super) fn pieces(&self) -> impl Iterator<Item = &str> {
        self.text.split_inclusive(char::is_whitespace)
    }
}
