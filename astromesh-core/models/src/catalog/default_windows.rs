//! The context window that an Ollama server gives each model for requests without `num_ctx`.
//!
//! Ollama names only the window of a model in memory, which another program may have loaded with its own `num_ctx`. So a window is a guess
//! until it has been read right after an answer to this node. A wrong guess can attract one long chat, which corrects it. It must not
//! keep them away, because nothing would correct that.

use crate::names;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest time between two confirmations for one model.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DefaultWindow {
    pub(super) tokens: u64,
    pub(super) is_confirmed: bool,
}

/// The windows of one server, by the keys of its models. They stay known after a model has left the memory.
#[derive(Debug, Default)]
pub(super) struct DefaultWindows {
    windows: BTreeMap<String, DefaultWindow>,
    /// When the recent confirmations began.
    confirmations: BTreeMap<String, Instant>,
}

impl DefaultWindows {
    pub(super) fn get(&self, model: &str) -> Option<DefaultWindow> {
        self.windows.get(&names::key(model)).copied()
    }

    /// Records the window of a model in memory. Another program may have chosen it.
    pub(super) fn observe(&mut self, model: &str, tokens: u64) {
        let guess = DefaultWindow {
            tokens,
            is_confirmed: false,
        };
        let known = self.windows.entry(names::key(model)).or_insert(guess);
        if tokens > known.tokens {
            // The owner may have raised the window. The next long chat shows that.
            known.is_confirmed = false;
        } else if !known.is_confirmed {
            // A server that unloads its model with the answer never confirms a guess, which would then attract all long chats.
            known.tokens = tokens;
        }
    }

    /// Whether the caller is to read the window of a model that has just answered.
    pub(super) fn begin_confirmation(&mut self, model: &str, now: Instant) -> bool {
        self.confirmations
            .retain(|_, began| now.saturating_duration_since(*began) < CONFIRMATION_INTERVAL);
        let key = names::key(model);
        if self.confirmations.contains_key(&key) {
            return false;
        }
        self.confirmations.insert(key, now);
        true
    }

    pub(super) fn confirm(&mut self, model: &str, tokens: u64) {
        let window = DefaultWindow {
            tokens,
            is_confirmed: true,
        };
        self.windows.insert(names::key(model), window);
    }

    /// Forgets the windows of all other models.
    pub(super) fn retain<'a>(&mut self, models: impl Iterator<Item = &'a String>) {
        let keys: Vec<_> = models.map(|model| names::key(model)).collect();
        self.windows.retain(|key, _| keys.contains(key));
    }
}
