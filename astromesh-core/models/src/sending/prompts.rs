//! What a server has probably cached, by the prompts that this node has sent to it.
//!
//! The hits that a server reports change nothing here. A miss seldom means that the cache is full:
//! a client may have turned it off, or the model may be unable to use it.

use crate::sending::last_prompts::{LastPrompts, SlotMatch};
use astromesh_core::api::PromptQuote;
use maia::selector::llm::{Prompt, PromptCache, Quote};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::time::Instant;

/// Clients choose the names of models, so the last prompts of only so many are kept.
const MAX_MODELS: usize = 64;

/// A server may have lost a prefix since whose last use it has read more new text than this for each slot.
const DOUBTFUL_AGE_BYTES: u64 = 128 * 1_024;

/// The prompts of one server.
#[derive(Debug, Default)]
pub(super) struct Prompts(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    all: PromptCache,
    /// By the [keys](crate::formats::names::key) of the models.
    last: HashMap<String, LastPrompts>,
}

/// What is known of the cache that a prompt would use.
#[derive(Clone, Debug)]
pub(super) struct CacheKind {
    pub(super) slots: u32,
    /// The key of the model, if a prompt can overwrite the last one of its slot.
    pub(super) last_prompts_of: Option<String>,
    /// Whether the server keeps more than the prompts in its slots.
    pub(super) saves_prompts: bool,
}

/// A prompt that the server has got. Requests with the same beginning follow it at once, and not only after its answer. Unless it is
/// [kept](Self::keep), it is removed again, so that a server that fails or hangs draws no further requests.
pub(super) struct SentPrompt<'a> {
    prompts: &'a Prompts,
    new_prefixes: &'a [u64],
    /// Its request, if the slots are all that the server keeps.
    in_slot: Option<Weak<Instant>>,
    is_kept: bool,
    pub(super) cached_bytes: usize,
    /// The same without a match that is so old that the server may have lost it.
    pub(super) sure_bytes: usize,
}

impl State {
    /// What the server has cached of a prompt, and the slot that this would overwrite.
    fn find(&self, kind: &CacheKind, prefixes: &[u64]) -> (Quote, SlotMatch<'_>) {
        let mut slot = SlotMatch::default();
        if let Some(model) = &kind.last_prompts_of {
            if let Some(last) = self.last.get(model) {
                slot = last.find(prefixes, kind.slots as usize);
            }
            if !kind.saves_prompts {
                let quote = Quote {
                    cached_bytes: slot.cached_bytes,
                    age_bytes: 0,
                    recent_bytes: slot.cached_bytes,
                };
                return (quote, slot);
            }
        }
        let quote = self.all.quote(prefixes, kind.slots);
        let has_better_match = quote.cached_bytes > slot.cached_bytes;
        if kind.slots == 1 && !has_better_match && !slot.is_similar(prefixes) {
            // The last prompt is saved, but only a few fit with a large model. It counts as a loss
            // for a new conversation, so that these do not all gather at one server.
            slot.rest = &[];
            return (quote, slot);
        }
        // With `-np`, idle slots keep their prompts, and the server does not say whether it has that.
        let may_have_own_slot = kind.slots > 1 && has_better_match;
        if may_have_own_slot || !slot.is_similar(prefixes) {
            slot = SlotMatch::default();
        }
        // The next turn of that conversation would overwrite this prompt too, so both losses count.
        // A short rest may be only the edited end of the same conversation, so it at most doubles.
        let own_rest = prefixes.len() * Prompt::BLOCK_BYTES - slot.cached_bytes;
        if own_rest < slot.cached_bytes {
            slot.replaced_bytes += own_rest.min(slot.replaced_bytes);
        }
        (quote, slot)
    }
}

impl Prompts {
    /// The figures of a quote that are about the cache.
    pub(super) fn quote(&self, kind: &CacheKind, prefixes: &[u64]) -> PromptQuote {
        let state = self.0.lock();
        let (quote, overwritten) = state.find(kind, prefixes);
        PromptQuote {
            cached_bytes: quote.cached_bytes,
            age_bytes: quote.age_bytes,
            recent_bytes: quote.recent_bytes,
            replaced_bytes: overwritten.replaced_bytes,
            replaced_unused_ms: overwritten.unused_for.as_millis() as u64,
            ..PromptQuote::default()
        }
    }

    /// The server gets a prompt now, for this open `request`. Even a prompt that is too short for a hash takes a slot.
    pub(super) fn insert<'a>(
        &'a self,
        kind: CacheKind,
        prompt: Option<&'a Prompt>,
        request: &Arc<Instant>,
    ) -> SentPrompt<'a> {
        let prefixes = prompt.map_or(&[][..], Prompt::prefixes);
        let state = &mut *self.0.lock();
        let (quote, overwritten) = state.find(&kind, prefixes);
        let lost = overwritten.rest.to_vec();
        state.all.remove(&lost);
        if let Some(model) = kind.last_prompts_of {
            if state.last.len() >= MAX_MODELS && !state.last.contains_key(&model) {
                state.last.clear();
            }
            let last = state.last.entry(model).or_default();
            if kind.saves_prompts {
                last.save_idle();
            }
            last.insert(prefixes, kind.slots as usize, request);
        }
        SentPrompt {
            prompts: self,
            new_prefixes: state.all.insert(prefixes, kind.slots),
            in_slot: (!kind.saves_prompts).then(|| Arc::downgrade(request)),
            is_kept: false,
            cached_bytes: quote.cached_bytes,
            sure_bytes: if quote.age_bytes > DOUBTFUL_AGE_BYTES {
                quote.recent_bytes
            } else {
                quote.cached_bytes
            },
        }
    }

    /// The server was away, and has lost its cache.
    pub(super) fn clear(&self) {
        *self.0.lock() = State::default();
    }
}

impl SentPrompt<'_> {
    /// The server answers.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for SentPrompt<'_> {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let mut state = self.prompts.0.lock();
        state.all.remove(self.new_prefixes);
        if let Some(request) = &self.in_slot {
            for last in state.last.values_mut() {
                last.shorten(request, self.cached_bytes / Prompt::BLOCK_BYTES);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1_024;

    fn kind(model: &str, slots: u32, saves_prompts: bool) -> CacheKind {
        CacheKind {
            slots,
            last_prompts_of: Some(model.to_owned()),
            saves_prompts,
        }
    }

    /// A system prompt of 8 KiB, and this many KiB of a letter.
    fn prompt(letter: u8, kib: usize) -> Prompt {
        let mut prompt = Prompt::new("m");
        prompt.push(&[b's'; 8 * KIB]);
        prompt.push(&vec![letter; kib * KIB]);
        prompt
    }

    /// The request runs until the result is dropped.
    fn send(prompts: &Prompts, kind: &CacheKind, prompt: Option<&Prompt>) -> Arc<Instant> {
        let request = Arc::new(Instant::now());
        prompts.insert(kind.clone(), prompt, &request).keep();
        request
    }

    #[test]
    fn without_saving_each_prompt_for_the_same_model_replaces_the_last_one() {
        let prompts = Prompts::default();
        let first = prompt(b'a', 0);
        send(&prompts, &kind("m", 1, false), Some(&first));
        for (model, cached) in [("other", 8 * KIB), ("m", 0)] {
            send(&prompts, &kind(model, 1, false), None);
            assert_eq!(
                prompts
                    .quote(&kind("m", 1, false), first.prefixes())
                    .cached_bytes,
                cached
            );
        }
    }

    #[test]
    fn an_old_match_counts_as_cached_but_not_as_sure() {
        let vllm = CacheKind {
            last_prompts_of: None,
            ..kind("m", 8, true)
        };
        for (between_kib, sure_kib) in [(1_000, 28), (1_100, 8)] {
            let (prompts, old) = (Prompts::default(), prompt(b'a', 20));
            send(&prompts, &vllm, Some(&old));
            send(&prompts, &vllm, Some(&prompt(b'b', between_kib)));
            let sent = prompts.insert(vllm.clone(), Some(&old), &Arc::new(Instant::now()));
            assert_eq!(sent.cached_bytes, 28 * KIB);
            assert_eq!(sent.sure_bytes, sure_kib * KIB);
        }
    }

    #[test]
    fn a_similar_prompt_overwrites_an_idle_one_and_any_other_one_saves_it() {
        for (old_kib, new_kib, lost_kib) in [(7, 9, 7), (9, 2, 0), (7, 80, 0)] {
            let prompts = Prompts::default();
            let llama = kind("m", 4, true);
            let old = prompt(b'a', old_kib);
            let new = prompt(b'b', new_kib);
            send(&prompts, &llama, Some(&old));
            assert_eq!(
                prompts.quote(&llama, new.prefixes()).replaced_bytes,
                lost_kib * KIB
            );
            send(&prompts, &llama, Some(&new));
            assert_eq!(
                prompts.quote(&llama, old.prefixes()).cached_bytes,
                old.bytes() - lost_kib * KIB
            );
        }
    }

    #[test]
    fn a_saved_prompt_of_the_only_slot_is_a_cost_only_for_a_new_conversation() {
        let prompts = Prompts::default();
        let ollama = kind("m", 1, true);
        let [old, new] = [prompt(b'a', 20), prompt(b'b', 20)];
        send(&prompts, &ollama, Some(&old));
        assert_eq!(
            prompts.quote(&ollama, new.prefixes()).replaced_bytes,
            20 * KIB
        );
        send(&prompts, &ollama, Some(&new));
        let quote = prompts.quote(&ollama, old.prefixes());
        assert_eq!((quote.cached_bytes, quote.replaced_bytes), (28 * KIB, 0));
    }

    #[test]
    fn the_losses_of_both_conversations_count_if_they_take_turns() {
        let prompts = Prompts::default();
        let llama = kind("m", 4, true);
        send(&prompts, &llama, Some(&prompt(b'a', 3)));
        for (letter, kib, lost_kib) in [(b'a', 4, 0), (b'b', 2, 5), (b'b', 7, 6), (b'b', 9, 3)] {
            let quote = prompts.quote(&llama, prompt(letter, kib).prefixes());
            assert_eq!(quote.replaced_bytes, lost_kib * KIB);
        }
    }

    #[test]
    fn conversations_that_have_run_side_by_side_keep_their_slots() {
        let prompts = Prompts::default();
        let llama = kind("m", 4, true);
        let talks = [prompt(b'a', 4), prompt(b'b', 4)];
        drop(
            talks
                .each_ref()
                .map(|talk| send(&prompts, &llama, Some(talk))),
        );
        for talk in talks.iter().chain(&talks) {
            assert_eq!(
                prompts.quote(&llama, talk.prefixes()).cached_bytes,
                12 * KIB
            );
            send(&prompts, &llama, Some(talk));
        }
    }
}
