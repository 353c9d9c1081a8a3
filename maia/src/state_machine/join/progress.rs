//! How far a node has come with joining.

use super::former::FormerMembers;
use crate::values::address::Url;
use crate::values::config::Config;
use crate::values::id::NodeId;
use crate::values::seed_failure::{FailedAttempt, SeedFailure};
use crate::values::time::Instant;
use crate::values::view::SeedView;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The longest pause between two attempts to join, in gossip intervals.
const LONGEST_PAUSE: u32 = 4;

/// After so many attempts, the seeds are probably gone.
const MANY_ATTEMPTS: u32 = 3;

/// The seeds of a node, its attempts to join through them, and the introductions that follow.
#[derive(Debug)]
pub(crate) struct Join {
    seeds: Vec<Seed>,
    pub(crate) former: FormerMembers,
    /// Whether a node without seeds waits for some.
    seeds_follow: bool,
    /// Whether the program has yet to send the first list of seeds, which may be empty.
    awaits_first_seeds: bool,
    has_joined: bool,
    /// Whether all seeds have been silent at one time since the node began to join.
    has_been_alone: bool,
    /// Whether the node has named a leader since it began to join.
    pub(crate) has_named_leader: bool,
    /// How often it has tried, at most [`LONGEST_PAUSE`].
    attempts: u32,
    /// The next attempt.
    due: Instant,
    /// Members that it still has to introduce itself to, and until when.
    introductions: VecDeque<NodeId>,
    introductions_end: Instant,
}

/// An address to join through.
#[derive(Debug)]
struct Seed {
    url: Url,
    /// The result of the last attempt to join.
    outcome: Option<Result<(), FailedAttempt>>,
    /// The other node that answered there last.
    node: Option<NodeId>,
    /// Whether this node itself has answered there since.
    is_local: bool,
    /// Whether the member there has left for good or was forgotten, and no node has answered there since.
    is_forgotten: bool,
}

impl Seed {
    fn new(url: Url) -> Self {
        Self {
            url,
            outcome: None,
            node: None,
            is_local: false,
            is_forgotten: false,
        }
    }
}

impl Join {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let mut join = Self {
            seeds: config.seeds.iter().cloned().map(Seed::new).collect(),
            former: FormerMembers::default(),
            seeds_follow: config.seeds_follow,
            awaits_first_seeds: config.seeds_follow && config.seeds.is_empty(),
            has_joined: false,
            has_been_alone: false,
            has_named_leader: false,
            attempts: 0,
            due: now,
            introductions: VecDeque::new(),
            introductions_end: now,
        };
        join.has_joined = join.is_its_only_seed();
        join
    }

    /// Begins again after this node has left.
    pub(crate) fn begin_again(&mut self, now: Instant) {
        self.former.begin_again();
        self.has_joined = self.is_its_only_seed();
        (self.has_been_alone, self.has_named_leader) = (false, false);
        (self.attempts, self.due) = (0, now);
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    pub(crate) fn has_been_alone(&self) -> bool {
        self.has_been_alone
    }

    /// Whether no seed has answered its last attempt. Former members that reject this node count only if all of them do: other
    /// machines may have their addresses by now.
    fn is_alone(&self) -> bool {
        let is_silent = |outcome: &Option<Result<(), FailedAttempt>>| match outcome {
            Some(Err(failed)) => failed.cause == SeedFailure::Silent,
            _ => false,
        };
        let is_any_silent = self.outcomes().any(|(_, outcome)| is_silent(outcome));
        self.outcomes().all(|(url, outcome)| {
            let is_failed_former_member = matches!(outcome, Some(Err(_))) && !self.is_seed(url);
            is_silent(outcome) || is_failed_former_member && is_any_silent
        })
    }

    /// The next attempt, unless the node has joined.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.has_joined).then_some(self.due)
    }

    /// Begins an attempt, and returns the addresses of the seeds. The pause before the next one is random (`fraction`), so that nodes that
    /// start together do not try again together.
    pub(crate) fn begin_attempt(
        &mut self,
        now: Instant,
        interval: Duration,
        fraction: f64,
    ) -> Vec<Url> {
        self.attempts = (self.attempts + 1).min(LONGEST_PAUSE);
        self.due = now + (interval * self.attempts).mul_f64(0.5 + fraction);
        self.other_seeds().map(|seed| seed.url.clone()).collect()
    }

    /// Whether no seed has answered several attempts.
    pub(crate) fn has_silent_seeds(&self) -> bool {
        self.attempts >= MANY_ATTEMPTS
    }

    /// The node has joined. Returns whether that is new.
    pub(crate) fn complete(&mut self) -> bool {
        !std::mem::replace(&mut self.has_joined, true)
    }

    /// The seeds that are other nodes.
    fn other_seeds(&self) -> impl Iterator<Item = &Seed> {
        self.seeds.iter().filter(|seed| !seed.is_local)
    }

    pub(crate) fn has_other_seeds(&self) -> bool {
        self.other_seeds().next().is_some()
    }

    /// Whether this node starts a new mesh: it has no other seed, waits for none, and no former member has answered.
    pub(crate) fn is_its_only_seed(&self) -> bool {
        let waits_for_seeds = self.seeds_follow && self.seeds.is_empty();
        !waits_for_seeds && !self.has_other_seeds() && self.former.are_given_up()
    }

    pub(crate) fn is_seed(&self, url: &Url) -> bool {
        self.seeds.iter().any(|seed| seed.url == *url)
    }

    /// Whether `url` is the address of a seed or of a former member.
    pub(crate) fn may_join_at(&self, url: &Url) -> bool {
        self.is_seed(url) || self.former.contains(url)
    }

    /// Notes that the seed at `url`, if there is one, no longer belongs to the mesh.
    pub(crate) fn forget_seed(&mut self, url: &Url) {
        let seeds = self.seeds.iter_mut().filter(|seed| seed.url == *url);
        seeds.for_each(|seed| seed.is_forgotten = true);
    }

    /// The addresses of the seeds and of the former members.
    pub(crate) fn urls(&self) -> impl Iterator<Item = &Url> {
        let seeds = self.seeds.iter().map(|seed| &seed.url);
        seeds.chain(self.former.urls())
    }

    /// The result of the last attempt at each seed and each former member.
    fn outcomes(&self) -> impl Iterator<Item = (&Url, &Option<Result<(), FailedAttempt>>)> {
        let seeds = self.other_seeds().map(|seed| (&seed.url, &seed.outcome));
        seeds.chain(self.former.outcomes().filter(|(url, _)| !self.is_seed(url)))
    }

    pub(crate) fn seed_views(&self) -> Vec<SeedView> {
        let views = self.outcomes().map(|(url, outcome)| SeedView {
            url: url.clone(),
            outcome: outcome
                .clone()
                .map(|result| result.map_err(|failed| failed.text)),
        });
        views.collect()
    }

    pub(crate) fn seed_failures(&self) -> BTreeMap<Url, SeedFailure> {
        let mut failures = BTreeMap::new();
        for (url, outcome) in self.outcomes() {
            if let Some(Err(failed)) = outcome {
                failures.insert(url.clone(), failed.cause);
            }
        }
        failures
    }

    /// Replaces the seeds, and keeps the results of those that stay. New ones are tried at once.
    pub(crate) fn replace_seeds(&mut self, urls: Vec<Url>, now: Instant) {
        self.awaits_first_seeds = false;
        let mut held = std::mem::take(&mut self.seeds);
        for url in urls {
            if self.is_seed(&url) {
                continue;
            }
            let place = held.iter().position(|seed| seed.url == url);
            if place.is_none() {
                self.due = now;
            }
            let seed = place.map_or_else(|| Seed::new(url), |place| held.swap_remove(place));
            self.seeds.push(seed);
        }
        self.has_joined |= self.is_its_only_seed();
    }

    /// Notes that this node is alone, if the results of its attempts say so. Returns whether that is news.
    pub(crate) fn note_if_alone(&mut self) -> bool {
        let is_news =
            !self.has_joined && !self.has_been_alone && !self.awaits_first_seeds && self.is_alone();
        self.has_been_alone |= is_news;
        is_news
    }

    /// Notes that `node` has answered at `url`, which may be a seed.
    pub(crate) fn has_answered(&mut self, url: &Url, node: &NodeId) {
        if let Some(seed) = self.seeds.iter_mut().find(|seed| seed.url == *url) {
            (seed.node, seed.is_local) = (Some(node.clone()), false);
            (seed.outcome, seed.is_forgotten) = (Some(Ok(())), false);
        }
        self.former.has_answered(url, node);
    }

    /// Notes that this node itself has answered at `url`. Returns whether that is news: behind a load balancer, it answers now and then.
    pub(crate) fn found_itself(&mut self, url: &Url) -> bool {
        let seed = self.seeds.iter_mut().find(|seed| seed.url == *url);
        let is_news = seed.is_some_and(|seed| {
            !std::mem::replace(&mut seed.is_local, true) && seed.node.is_none()
        });
        self.former.remove(url);
        self.has_joined |= self.is_its_only_seed();
        is_news
    }

    /// Notes why a seed did not let this node join. Returns whether that is news.
    pub(crate) fn has_failed(&mut self, url: &Url, failure: &FailedAttempt) -> bool {
        let is_news = self.former.has_failed(url, failure);
        let seed = self.seeds.iter_mut().find(|seed| seed.url == *url);
        seed.map_or(is_news, |seed| {
            let outcome = Some(Err(failure.clone()));
            std::mem::replace(&mut seed.outcome, outcome.clone()) != outcome
        })
    }

    /// The seeds whose last node is not present. Forgotten seeds count only if there are no others: a node that starts there without
    /// seeds could not find the mesh otherwise.
    pub(crate) fn missing_seeds(&self, is_present: impl Fn(&NodeId) -> bool) -> Vec<Url> {
        let has_others = self.other_seeds().any(|seed| !seed.is_forgotten);
        let seeds = self
            .other_seeds()
            .filter(|seed| !(seed.is_forgotten && has_others));
        let missing = seeds.filter(|seed| !seed.node.as_ref().is_some_and(&is_present));
        missing.map(|seed| seed.url.clone()).collect()
    }

    /// The seeds that are no address of the node that answered there. This node has the address `own`, and others that of `address_of`.
    pub(crate) fn shared_seeds<'a>(
        &self,
        own: &'a Url,
        address_of: impl Fn(&NodeId) -> Option<&'a Url>,
    ) -> Vec<Url> {
        let is_shared = |seed: &&Seed| {
            let answered = match seed.is_local {
                true => Some(own),
                false => seed.node.as_ref().and_then(&address_of),
            };
            answered.is_some_and(|url| *url != seed.url)
        };
        let shared = self.seeds.iter().filter(is_shared);
        shared.map(|seed| seed.url.clone()).collect()
    }

    pub(crate) fn begin_introductions(
        &mut self,
        members: impl Iterator<Item = NodeId>,
        end: Instant,
    ) {
        self.introductions_end = end;
        self.introductions = members.collect();
    }

    pub(crate) fn next_introduction(&self, now: Instant) -> Option<&NodeId> {
        self.introductions
            .front()
            .filter(|_| now < self.introductions_end)
    }

    pub(crate) fn end_introduction(&mut self) {
        self.introductions.pop_front();
    }

    pub(crate) fn stop_introductions(&mut self) {
        self.introductions.clear();
    }
}
