//! The failovers of one answer so far, and whether its text has advanced since the last one. Only then does its
//! [ledger](astromesh_router::RunLedger) begin anew.

use crate::formats::request::continuation::MIN_PROGRESS;

pub(super) struct Failovers {
    /// With so many tokens, the text has advanced.
    goal: usize,
    /// The servers that have ended a stream of this answer themselves.
    broken: Vec<String>,
    /// How often other requests have filled the context of its server. That is no fault of the request or of the server.
    pub(super) overflows: usize,
}

impl Failovers {
    /// For an answer of which the client has so many `tokens`. The next one shows that a server has read the prompt.
    pub(super) fn new(tokens: usize) -> Self {
        Self {
            goal: tokens.saturating_add(1),
            broken: Vec::new(),
            overflows: 0,
        }
    }

    /// Whether the text has advanced if the client has so many `tokens`.
    pub(super) fn has_advanced(&self, tokens: usize) -> bool {
        tokens >= self.goal
    }

    /// The server `source` has ended its stream. Returns whether it has done that before: Ollama ends the stream of a model that repeats
    /// itself, however far that advances.
    pub(super) fn repeats_break(&mut self, source: &str) -> bool {
        let is_repeated = self.broken.iter().any(|earlier| earlier == source);
        if !is_repeated {
            self.broken.push(source.to_owned());
        }
        is_repeated
    }

    /// Another stream takes over after so many `tokens`.
    pub(super) fn go_on(&mut self, tokens: usize, has_overflowed: bool) {
        let progress = if has_overflowed { 1 } else { MIN_PROGRESS };
        self.goal = self.goal.max(tokens.saturating_add(progress));
        self.overflows += usize::from(has_overflowed);
    }
}
