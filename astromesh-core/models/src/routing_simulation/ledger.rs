//! The ledger of a scenario: a line for each question of a person.

use parking_lot::Mutex;
use std::time::Duration;

/// The questions, in the order in which they were asked.
#[derive(Debug, Default)]
pub(super) struct Ledger(Mutex<Vec<Question>>);

/// What happened to one question, with all its tries.
#[derive(Clone, Debug)]
pub(super) struct Question {
    pub(super) person: usize,
    /// How long an idle server with a warm cache needs for the first word.
    pub(super) least: Duration,
    /// From the question to the first word, or to the end without one.
    pub(super) first: Duration,
    /// From the question to the last word.
    pub(super) last: Duration,
    pub(super) ending: Ending,
    pub(super) wanted: &'static str,
    /// The model that answered.
    pub(super) got: &'static str,
    /// How many servers got the question.
    pub(super) arrivals: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Answered,
    /// Another model answered.
    Wrong,
    /// There was no answer.
    Failed,
    /// Nobody waits for the answer, or no longer.
    Stopped,
}

impl Ledger {
    /// Adds a question. Returns its place.
    pub(super) fn ask(&self, question: Question) -> usize {
        let mut questions = self.0.lock();
        questions.push(question);
        questions.len() - 1
    }

    pub(super) fn note(&self, question: usize, change: impl FnOnce(&mut Question)) {
        change(&mut self.0.lock()[question]);
    }

    pub(super) fn questions(&self) -> Vec<Question> {
        self.0.lock().clone()
    }
}

impl Question {
    /// How much later than from an idle server the first word came, in seconds.
    pub(super) fn wait(&self) -> f64 {
        self.first.as_secs_f64() - self.least.as_secs_f64()
    }
}
