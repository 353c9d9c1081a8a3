//! What a server has probably cached, by the prompts that this node has sent to it. The cache hits that it reports correct this belief.

use crate::provider::last_prompts::LastPrompts;
use astromesh_core::api::PromptQuote;
use maia::selector::llm::{PrefixAges, Prompt, PromptCache};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::time::Instant;

/// Clients choose the names of models, so the last prompts of only so many are kept.
const MAX_MODELS: usize = 64;

/// The prompts of one server.
#[derive(Debug, Default)]
pub(super) struct Prompts(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    all: PromptCache,
    /// By the [keys](crate::names::key) of the models.
    last: HashMap<String, LastPrompts>,
    /// Whether the server has reported a hit that its last prompts do not explain.
    keeps_more: bool,
}

/// What is known of the cache that a prompt would use.
#[derive(Clone, Debug)]
pub(super) struct CacheKind {
    pub(super) slots: u32,
    /// The key of the model, if the product keeps only the last prompt of each of its slots.
    pub(super) last_prompts_of: Option<String>,
}

/// A prompt that the server has got. Requests with the same beginning follow it at once, and not only after its answer. Unless it is
/// [kept](Self::keep), it is removed again, so that a server that fails or hangs draws no further requests.
pub(super) struct SentPrompt<'a> {
    prompts: &'a Arc<Prompts>,
    new_prefixes: &'a [u64],
    request: Weak<Instant>,
    /// `None` when it is kept.
    expected: Option<ExpectedHit>,
    pub(super) cached_bytes: usize,
}

/// What the node has expected of a prompt, for a comparison with the server's report.
#[derive(Debug)]
pub(super) struct ExpectedHit {
    prompts: Arc<Prompts>,
    ages: PrefixAges,
    prompt_bytes: usize,
    cached_bytes: usize,
}

impl Prompts {
    /// The figures of a quote that are about the cache.
    pub(super) fn quote(&self, kind: &CacheKind, prefixes: &[u64]) -> PromptQuote {
        let state = self.0.lock();
        let Some(model) = kind.last_prompts_of.as_ref().filter(|_| !state.keeps_more) else {
            let quote = state.all.quote(prefixes, kind.slots);
            return PromptQuote {
                cached_bytes: quote.cached_bytes,
                age_bytes: quote.age_bytes,
                recent_bytes: quote.recent_bytes,
                ..PromptQuote::default()
            };
        };
        let last = state.last.get(model);
        let found = last
            .map(|it| it.find(prefixes, kind.slots as usize))
            .unwrap_or_default();
        PromptQuote {
            cached_bytes: found.cached_bytes,
            recent_bytes: found.cached_bytes,
            replaced_bytes: found.replaced_bytes,
            replaced_unused_ms: found.unused_for.as_millis() as u64,
            ..PromptQuote::default()
        }
    }

    /// The server gets a prompt now, for this open `request`. Even a prompt that is too short for a hash replaces the slot's last one.
    pub(super) fn insert<'a>(
        self: &'a Arc<Self>,
        kind: CacheKind,
        prompt: Option<&'a Prompt>,
        request: &Arc<Instant>,
    ) -> SentPrompt<'a> {
        let prefixes = prompt.map_or(&[][..], Prompt::prefixes);
        let state = &mut *self.0.lock();
        let ages = state.all.ages(prefixes);
        let new_prefixes = state.all.insert(prefixes, kind.slots);
        let mut cached_bytes = (prefixes.len() - new_prefixes.len()) * Prompt::BLOCK_BYTES;
        if let Some(model) = kind.last_prompts_of.filter(|_| !state.keeps_more) {
            if state.last.len() >= MAX_MODELS && !state.last.contains_key(&model) {
                state.last.clear();
            }
            let last = state.last.entry(model).or_default();
            cached_bytes = last.find(prefixes, kind.slots as usize).cached_bytes;
            last.insert(prefixes, kind.slots as usize, request);
        }
        SentPrompt {
            prompts: self,
            new_prefixes,
            request: Arc::downgrade(request),
            expected: Some(ExpectedHit {
                prompts: Arc::clone(self),
                ages,
                prompt_bytes: prompt.map_or(0, Prompt::bytes),
                cached_bytes,
            }),
            cached_bytes,
        }
    }

    /// The server was away, and has lost its cache.
    pub(super) fn clear(&self) {
        *self.0.lock() = State::default();
    }
}

impl SentPrompt<'_> {
    /// The server answers.
    pub(super) fn keep(mut self) -> Option<ExpectedHit> {
        self.expected.take()
    }
}

impl Drop for SentPrompt<'_> {
    fn drop(&mut self) {
        if self.expected.is_none() {
            return;
        }
        let mut state = self.prompts.0.lock();
        state.all.remove(self.new_prefixes);
        for last in state.last.values_mut() {
            last.shorten(&self.request, self.cached_bytes / Prompt::BLOCK_BYTES);
        }
    }
}

impl ExpectedHit {
    /// The server reports that it had so many of the prompt's `tokens` in its cache.
    pub(super) fn compare(self, tokens: u64, cached_tokens: u64) {
        if tokens == 0 {
            return;
        }
        let cached_bytes =
            (self.prompt_bytes as f64 * cached_tokens as f64 / tokens as f64) as usize;
        let mut state = self.prompts.0.lock();
        state.all.learn(&self.ages, self.prompt_bytes, cached_bytes);
        // A slot also has the last answer, which the node does not hash. So only a hit in a replaced prompt counts.
        let margin = Prompt::MIN_BYTES.max(self.prompt_bytes / 4);
        state.keeps_more |= cached_bytes.min(self.ages.known_bytes()) >= self.cached_bytes + margin;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1_024;

    fn ollama(model: &str) -> CacheKind {
        CacheKind {
            slots: 1,
            last_prompts_of: Some(model.to_owned()),
        }
    }

    fn prompt(letter: u8) -> Prompt {
        let mut prompt = Prompt::new("m");
        prompt.push(&[letter; 8 * KIB]);
        prompt
    }

    fn send(prompts: &Arc<Prompts>, model: &str, prompt: Option<&Prompt>) -> ExpectedHit {
        let sent = prompts.insert(ollama(model), prompt, &Arc::new(Instant::now()));
        sent.keep().expect("it is kept once")
    }

    #[test]
    fn each_prompt_for_the_same_model_replaces_the_last_one() {
        let (prompts, first) = (Arc::default(), prompt(b'a'));
        send(&prompts, "m", Some(&first));
        for (model, cached) in [("other", 8 * KIB), ("m", 0)] {
            send(&prompts, model, None);
            assert_eq!(
                prompts.quote(&ollama("m"), first.prefixes()).cached_bytes,
                cached
            );
        }
    }

    #[test]
    fn a_hit_in_a_replaced_prompt_shows_that_the_server_keeps_more() {
        for (cached_tokens, expected) in [(0, 0), (2_000, 8 * KIB)] {
            let (prompts, [one, other]) = (Arc::default(), b"ab".map(prompt));
            send(&prompts, "m", Some(&one));
            send(&prompts, "m", Some(&other));
            send(&prompts, "m", Some(&one)).compare(2_000, cached_tokens);
            assert_eq!(
                prompts.quote(&ollama("m"), other.prefixes()).cached_bytes,
                expected
            );
        }
    }
}
