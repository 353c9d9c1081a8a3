//! Which model a server has in its memory, as far as its requests tell.

use crate::formats::names;
use std::time::Duration;
use tokio::time::Instant;

/// A server that takes longer for another model than before has loaded it.
const LOADING: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LastModel {
    /// The model of the last request.
    name: Option<String>,
    /// When it took the place of another one, until it answers.
    changed: Option<Instant>,
    /// Whether the last change took long, as if the server had to load the model.
    loads: bool,
}

impl LastModel {
    pub(super) fn begin(&mut self, model: &str, now: Instant) {
        if !self.is(model) {
            let before = self.name.replace(model.to_owned());
            self.changed = before.map(|_| now);
        }
    }

    pub(super) fn answered(&mut self, model: &str, now: Instant) {
        if self.is(model)
            && let Some(changed) = self.changed.take()
        {
            self.loads = now.saturating_duration_since(changed) >= LOADING;
        }
    }

    pub(super) fn swap(&self, model: &str) -> u8 {
        match self.name {
            None => 1,
            Some(_) if self.is(model) => 0,
            Some(_) => 2,
        }
    }

    pub(super) fn must_load(&self, model: &str) -> bool {
        self.loads && !self.is(model)
    }

    fn is(&self, model: &str) -> bool {
        let last = self.name.as_ref();
        last.is_some_and(|last| names::is_same(last, model))
    }
}
