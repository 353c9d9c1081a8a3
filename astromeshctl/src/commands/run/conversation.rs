//! The conversation to which a question belongs.

use serde_json::Value;

/// What the next question belongs to.
#[derive(Debug)]
pub(super) struct Conversation {
    /// The name of the agent or model that answers.
    pub(super) agent: String,
    /// The session, if an agent answers.
    pub(super) session: Option<String>,
    /// The questions and answers so far, if a model answers.
    pub(super) messages: Vec<Value>,
}

impl Conversation {
    /// Continues this session, or begins a conversation.
    pub(super) fn new(agent: String, session: Option<String>) -> Self {
        Self {
            agent,
            session,
            messages: Vec::new(),
        }
    }
}
