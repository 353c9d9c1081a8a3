//! The text that a run has sent to its client. A chat program sends it back with the next question.

use parking_lot::Mutex;
use std::sync::Arc;

/// The text of one run. Clones share it, so it outlasts a run whose client has left.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transcript(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    text: String,
    is_whole: bool,
}

impl Transcript {
    /// Adds a part of a stream.
    pub(crate) fn push(&self, text: &str) {
        self.0.lock().text += text;
    }

    /// The run has ended with this answer. A stream has had it already.
    pub(crate) fn finish(&self, answer: &str) {
        let mut state = self.0.lock();
        if state.text.is_empty() {
            state.text += answer;
        }
        state.is_whole = true;
    }

    /// The text so far, and whether it is the whole answer.
    pub(crate) fn get(&self) -> (String, bool) {
        let state = self.0.lock();
        (state.text.clone(), state.is_whole)
    }
}
