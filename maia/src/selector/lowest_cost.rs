//! Cache-aware load balancing: the text that a member would have to read, times its load, plus the text that it has to read first.

use crate::id::NodeId;
use crate::rng::Rng;
use crate::selector::affinity::score;
use crate::selector::prompt::Prompt;
use crate::selector::prompt_cache::Quote;
use crate::selector::{Candidate, Capacity, RequestInfo, Selector, Turn, is_any_half_open, least};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// How fast a member is taken to read that does not say it: a small model on a processor, or a large one on a small GPU.
const ASSUMED_BYTES_PER_SECOND: u64 = 2_048;

/// Each number of slots up to 16 divides this, so that equal costs stay equal.
const UNIT: u128 = 720_720;

/// Chooses the member with the lowest cost for one prompt: **((length − ⅞ × cached) × (load + 1) + backlog) ÷ slots**.
///
/// Make one for each request, from the [quotes](Quote) of the candidates. The longest match counts as cached, and the youngest among equal
/// ones. On other members only the recent part counts, because their servers may have removed the rest. A member without a quote has
/// nothing cached. The backlog is 0 unless you [set it](Self::set_backlog). Among equal costs, the [affinity key](RequestInfo::affinity_key) decides.
///
/// Use it together with [late binding](crate::Choices::wait), and only if the [slots](Candidate::slots) are the true numbers. Otherwise
/// requests queue at the member with the cache while others are idle.
///
/// ```
/// use maia::selector::{LowestCost, Prompt, Quote};
/// use maia::{Balancer, NodeId};
///
/// fn for_prompt(members: &Balancer, prompt: &Prompt, quotes: Vec<(NodeId, Quote)>) -> Balancer {
///     members.clone().with_selector(LowestCost::new(prompt, quotes))
/// }
/// ```
#[derive(Clone, Debug)]
pub struct LowestCost {
    prompt_bytes: usize,
    /// The members that have a part of the prompt, with its length.
    cached: BTreeMap<NodeId, usize>,
    backlogs: BTreeMap<NodeId, usize>,
    /// In bytes a second.
    speeds: BTreeMap<NodeId, u64>,
    is_conversation: bool,
}

impl LowestCost {
    /// The rule for `prompt`, with what the members say about it.
    pub fn new(prompt: &Prompt, quotes: impl IntoIterator<Item = (NodeId, Quote)>) -> Self {
        let quotes: Vec<_> = quotes.into_iter().collect();
        // Among equal matches, all gateways choose the same member, and another one for each prompt.
        let start = prompt.prefixes().first().copied().unwrap_or_default();
        let start = start.to_string();
        let best = quotes.iter().max_by_key(|(id, quote)| {
            let luck = score(&start, id.as_str());
            (quote.cached_bytes, Reverse(quote.age_bytes), luck)
        });
        let cached = quotes.iter().filter_map(|(id, quote)| {
            let is_best = best.is_some_and(|(best, _)| best == id);
            let bytes = if is_best {
                quote.cached_bytes
            } else {
                quote.recent_bytes
            };
            (bytes > 0).then(|| (id.clone(), bytes.min(prompt.bytes())))
        });
        Self {
            prompt_bytes: prompt.bytes(),
            cached: cached.collect(),
            backlogs: BTreeMap::new(),
            speeds: BTreeMap::new(),
            is_conversation: false,
        }
    }

    /// The member still has to read so many `bytes` of other prompts. A model server reads them in their order, so this one would wait.
    pub fn set_backlog(&mut self, member: NodeId, bytes: usize) {
        self.backlogs.insert(member, bytes);
    }

    /// The member reads so many bytes of uncached text in a second. Otherwise 2 KiB are assumed. It decides how long a
    /// [conversation](Self::in_conversation) waits for its cache before this member may run it.
    pub fn set_speed(&mut self, member: NodeId, bytes_per_second: u64) {
        self.speeds.insert(member, bytes_per_second.max(1));
    }

    /// Says whether the prompt contains an earlier answer. If so, and the chosen member has no free slot, the request waits for it about
    /// as long as reading again would take: another member may run it after the time that it [needs](Self::set_speed) for the text that
    /// it has cached less.
    #[must_use]
    pub fn in_conversation(self, is_conversation: bool) -> Self {
        Self {
            is_conversation,
            ..self
        }
    }

    /// A member that must warm up has lost its cache.
    fn cached(&self, member: &Candidate<'_>) -> usize {
        let cached = self.cached.get(member.id()).filter(|_| member.warm_up == 0);
        cached.copied().unwrap_or(0)
    }
}

impl Selector for LowestCost {
    fn select<'a>(
        &self,
        request: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        let capacity = Capacity::common_to(available);
        let slots = |member: &Candidate<'_>| u128::from(capacity.of(member));
        // More slots do not load a model sooner.
        let fewest_slots = available.iter().map(slots).min()?;
        let has_turns = !self.follows_key() || is_any_half_open(available);
        // A conversation tests no other member, and does not move to one that has missed a request.
        let turn = |member: &Candidate<'_>| match member.turn() {
            turn if has_turns => turn,
            Turn::Waiting if self.cached(member) == 0 => Turn::Waiting,
            _ => Turn::Free,
        };
        let rank = |member: &Candidate<'_>| {
            // A request with a short prompt still takes the time for its answer.
            let length = self.prompt_bytes.max(Prompt::MIN_BYTES);
            let backlog = 8 * self.backlogs.get(member.id()).copied().unwrap_or(0) as u128;
            let unread = 8 * length as u128 - 7 * self.cached(member) as u128;
            let load = (u128::from(member.load.in_flight()) + 1) * UNIT / slots(member);
            let warm_up = u128::from(member.warm_up) * UNIT / fewest_slots;
            (
                turn(member),
                member.load.is_full(),
                unread * (load + warm_up) + backlog * UNIT / slots(member),
                member.pressure(capacity),
                member.swap,
            )
        };
        let least = least(available.iter().copied(), rank);
        match request.affinity_key {
            Some(key) => least
                .into_iter()
                .max_by_key(|it| score(key, it.id().as_str())),
            None => least.get(rng.below(least.len())).copied(),
        }
    }

    fn follows_key(&self) -> bool {
        self.is_conversation && !self.cached.is_empty()
    }

    fn spill_delay(
        &self,
        _: &RequestInfo<'_>,
        chosen: &Candidate<'_>,
        other: &Candidate<'_>,
    ) -> Option<Duration> {
        let lost = self.cached(chosen).saturating_sub(self.cached(other));
        let lost = if self.is_conversation { lost } else { 0 };
        let speed = self.speeds.get(other.id()).copied();
        let speed = speed.unwrap_or(ASSUMED_BYTES_PER_SECOND);
        Some(Duration::from_secs_f64(lost as f64 / speed as f64))
    }
}
