//! Which requests go to the node or the server with the lowest cost, and what that is made of. Long prompts do. Short ones do if the
//! requests in flight would mislead: a server has a long backlog or a full context, or is slow.

use crate::ModelRequest;
use astromesh_core::api::PromptQuote;
use maia::selector::{Candidate, LowestCost, Prompt, Quote};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;

/// A short prompt avoids a longer backlog. A GPU reads this one in about half a second.
const LONG_BACKLOG: usize = 16 * 1_024;

/// How many prompts show what most of them begin with, and how many KiB of each are kept.
const RECENT_PROMPTS: usize = 16;
const MAX_SHARED_BLOCKS: usize = 512;

/// The beginnings of the last long prompts for one model.
#[derive(Debug, Default)]
pub(crate) struct RecentPrompts(Mutex<VecDeque<Vec<u64>>>);

/// A node or a server, and what it says of a prompt.
pub(crate) struct Quoted<'a> {
    pub(crate) candidate: Candidate<'a>,
    pub(crate) quote: PromptQuote,
    pub(crate) has_known_slots: bool,
}

/// The rule for one request.
pub(crate) struct Cost {
    pub(crate) rule: LowestCost,
    /// Whether it would choose better than least connections for a short prompt, too.
    pub(crate) is_uneven: bool,
}

impl RecentPrompts {
    /// Adds a prompt. Returns the length of its beginning that half of the earlier ones share, and at least two.
    fn add(&self, prompt: &Prompt) -> usize {
        let prefixes = &prompt.prefixes()[..prompt.prefixes().len().min(MAX_SHARED_BLOCKS)];
        let mut recent = self.0.lock();
        let common = |other: &Vec<u64>| {
            other
                .iter()
                .zip(prefixes)
                .take_while(|(one, other)| one == other)
                .count()
        };
        let mut lengths: Vec<_> = recent.iter().map(common).collect();
        recent.truncate(RECENT_PROMPTS - 1);
        recent.push_front(prefixes.to_vec());
        lengths.sort_unstable();
        let needed = lengths.len().div_ceil(2).max(2);
        lengths
            .len()
            .checked_sub(needed)
            .map_or(0, |place| lengths[place] * Prompt::BLOCK_BYTES)
    }
}

impl Quoted<'_> {
    pub(crate) fn load(&self) -> u64 {
        self.candidate
            .load
            .in_flight()
            .saturating_sub(self.candidate.other_load)
            .into()
    }

    /// Whether a further request would wait there, for a slot or for the reading of other prompts.
    fn is_occupied(&self) -> bool {
        self.quote.backlog_bytes > 0
            || self
                .candidate
                .slots
                .is_some_and(|slots| self.load() >= slots.into())
    }

    /// Whether it has nothing to do, and its speed may have changed.
    fn awaits_test(&self) -> bool {
        self.quote.is_speed_old && self.load() == 0
    }
}

/// Whether `request` is to measure an old speed again: it would give a sample, and would have to wait at each other candidate.
fn is_speed_test(request: &ModelRequest, quotes: &[Quoted<'_>]) -> bool {
    let gives_sample =
        request.is_stream && request.prompt().is_some() && !request.conversation.has_answer();
    let mut others = quotes.iter().filter(|it| !it.awaits_test()).peekable();
    gives_sample && others.peek().is_some() && others.all(Quoted::is_occupied)
}

impl Cost {
    /// Whether quotes may decide where a request goes.
    pub(crate) fn applies_to(request: &ModelRequest) -> bool {
        request.conversation.stored.is_none() && request.api.is_cache_aware()
    }

    /// `None` if the prompt is short, and least connections does as well.
    pub(crate) fn of(
        request: &ModelRequest,
        quotes: &[Quoted<'_>],
        recent: &RecentPrompts,
    ) -> Option<Self> {
        let least_load = quotes.iter().map(Quoted::load).min()?;
        // Its cache would draw requests into a queue inside the server, from which nothing moves. Session affinity has the same bound.
        let may_queue = |it: &Quoted<'_>| !it.has_known_slots && it.load() > least_load * 3 / 2 + 1;
        let caches = quotes.iter().filter(|it| !may_queue(it)).map(|it| {
            let PromptQuote {
                cached_bytes,
                age_bytes,
                recent_bytes,
                ..
            } = it.quote;
            (
                it.candidate.id().clone(),
                Quote {
                    cached_bytes,
                    age_bytes,
                    recent_bytes,
                },
            )
        });
        let mut rule = LowestCost::new(request.any_prompt().unwrap_or(&Prompt::new("")), caches)
            .for_stream(request.is_stream);
        let mut is_uneven = false;
        let is_speed_test = is_speed_test(request, quotes);
        for quoted in quotes {
            let Quoted {
                candidate, quote, ..
            } = quoted;
            let id = || candidate.id().clone();
            rule.set_backlog(id(), quote.backlog_bytes);
            rule.set_other_load(id(), candidate.other_load);
            rule.set_replaced(
                id(),
                quote.replaced_bytes,
                Duration::from_millis(quote.replaced_unused_ms),
            );
            if quote.overfills_context {
                rule.set_lacks_room(id());
            }
            match quote.prefill_bytes_per_second {
                // Without a speed, it counts as the fastest, and gets one prompt.
                Some(_) if is_speed_test && quoted.awaits_test() => is_uneven = true,
                Some(speed) if quote.is_speed_exact => rule.set_speed(id(), speed),
                Some(speed) => rule.set_min_speed(id(), speed),
                None => {}
            }
            is_uneven |= quote.backlog_bytes > LONG_BACKLOG || quote.overfills_context;
        }
        is_uneven |= rule.has_slow_member();
        if let Some(prompt) = request.prompt() {
            let shared_bytes = recent.add(prompt);
            if request.conversation.has_answer() {
                rule = rule.in_conversation(true);
            } else {
                rule.set_shared_prefix(shared_bytes);
            }
        } else if !is_uneven {
            return None;
        }
        Some(Self { rule, is_uneven })
    }
}
