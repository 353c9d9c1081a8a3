//! What the silence of a model server means: whether a probe is due, and how long it must go unanswered before the server counts as stalled.
//!
//! A false alarm costs more than a late one. So each harmless cause of a silence either rules the probe out, or gives the server more time.

use super::experience::Experience;
use super::progress::Progress;
use crate::formats::names;
use crate::server::slots::stream_counts::StreamCounts;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest silence after an answered probe, and while no client waits for a stream.
const LONG_SILENCE: Duration = Duration::from_secs(30);

/// The time that a probe gets if the silence may have a harmless cause that this node cannot see.
pub(super) const DOUBTFUL_TIMEOUT: Duration = Duration::from_secs(120);

/// How long prompts explain a silence at most, unless the server has shown that it needs over half of this for them.
const LONGEST_READING: Duration = Duration::from_secs(90);

/// So many different streams do not fall silent in the same moment by chance, even if they fill the server.
const ENOUGH_STREAMS: usize = 3;

/// How many requests the server runs at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capacity {
    /// By the settings, or by what the server says.
    Slots(usize),
    /// By the settings of an Ollama server, which runs one request at a time for some families of models.
    AtMost(usize),
    /// It begins each request at once by default, but may have been started with a limit.
    Many,
    Unknown,
}

/// A server that has requests, and has made no progress since some time.
#[derive(Debug)]
pub(super) struct Silence<'a> {
    pub(super) requests: &'a [Progress],
    /// Requests whose clients have left, and at which the server may still work.
    pub(super) abandoned: &'a [Progress],
    pub(super) streams: &'a StreamCounts,
    pub(super) since: Instant,
    /// Whether the server's last activity was the response to a probe.
    pub(super) follows_probe: bool,
    /// Whether it is known to begin a stream with its first token. Other servers may buffer a whole answer.
    pub(super) streams_at_once: bool,
}

/// How well an unanswered probe shows that the engine hangs.
#[derive(Clone, Copy, Debug)]
enum Strength {
    Strong,
    /// Requests that run in silence may fill the server, or other clients that this node does not see.
    Doubtful,
    /// Long requests without a stream may fill it, for any time.
    Weak,
}

/// A probe that is due.
#[derive(Debug)]
pub(super) struct Suspicion {
    /// The probe has the model, the API and the options of this request.
    pub(super) probed: Progress,
    /// From then on, new requests go to other servers first.
    pub(super) avoid_at: Instant,
    /// Until then, the server may be reading prompts, and no request goes to a fallback for its silence.
    pub(super) reading_end: Instant,
    /// From then on, the server counts as stalled. `None` if the open requests may keep the probe waiting for any time.
    pub(super) stall_at: Option<Instant>,
    /// Whether [`judge_departures`] has raised it.
    pub(super) follows_departures: bool,
}

/// The probe that is due for an idle server whose last two clients have left it in silence. One is no evidence, because tool calls and
/// whole answers are silent too.
///
/// Other programs may be using the server, so it never counts as stalled for this: no request is cancelled or refused.
pub(super) fn judge_departures(
    abandoned: &[Progress],
    experience: &Experience,
    now: Instant,
) -> Option<Suspicion> {
    let [.., first, second] = abandoned else {
        return None;
    };
    let is_unexplained = |request: &Progress| {
        let mut tolerated = experience.timeout();
        if request.last_token().is_none() {
            // An autocomplete gives up a long prompt again and again, and would lose its cache to the probe.
            tolerated = tolerated.max(experience.longest_prefill(request.prompt_tokens));
        }
        let is_loaded = !request.may_load || request.last_token().is_some();
        is_loaded && request.left_after >= tolerated
    };
    let is_due = is_unexplained(first)
        && is_unexplained(second)
        && second.wanted.api.text().is_some()
        && names::is_same(&first.wanted.model, &second.wanted.model);
    is_due.then(|| Suspicion {
        probed: second.clone(),
        // The next question must not take the slot.
        avoid_at: now,
        reading_end: now + experience.timeout(),
        stall_at: None,
        follows_departures: true,
    })
}

impl Silence<'_> {
    /// `None` if no probe is due, or its result would say nothing. `capacity` is that for a model.
    pub(super) fn judge(
        &self,
        experience: &Experience,
        capacity: impl Fn(&str) -> Capacity,
        now: Instant,
    ) -> Option<Suspicion> {
        // A server that does one thing at a time waits for a client that does not read.
        if !self.requests.iter().all(|request| request.is_awaited) {
            return None;
        }
        let texts = self
            .requests
            .iter()
            .filter(|it| it.wanted.api.text().is_some());
        let probed = texts.rev().max_by_key(|request| request.last_token())?;
        let blockers = self.possible_blockers(experience);
        if blockers.iter().any(|request| may_load(request, probed)) {
            return None;
        }
        let prompts = || blockers.iter().map(|request| request.prompt_tokens);
        let usual_prefill = experience.usual_prefill(prompts().max().unwrap_or(0));
        if now < self.since + self.tolerated(experience) + usual_prefill {
            return None;
        }
        let timeout = experience.timeout();
        let probe_timeout =
            match self.strength(experience, capacity(&probed.wanted.model), probed)? {
                Strength::Strong => Some(timeout),
                Strength::Doubtful => Some(timeout.max(DOUBTFUL_TIMEOUT)),
                Strength::Weak => None,
            };
        let sent = blockers.iter().map(|request| request.sent);
        let prefills: Duration = prompts().map(|it| experience.longest_prefill(it)).sum();
        let start = sent.fold(self.since, Instant::max);
        // Each prompt counts from its own arrival, so short chats that queue behind a long one add only their own time.
        let reading_ends = blockers.iter().map(|first| {
            let queue = blockers.iter().filter(|it| it.sent >= first.sent);
            let queue: Vec<_> = queue.map(|it| it.prompt_tokens).collect();
            first.sent.max(self.since) + reading_time(&queue, experience)
        });
        Some(Suspicion {
            probed: probed.clone(),
            avoid_at: now + timeout,
            reading_end: reading_ends.max().unwrap_or(self.since),
            stall_at: probe_timeout
                .map(|probe_timeout| (now + probe_timeout).max(start + prefills + timeout)),
            follows_departures: false,
        })
    }

    /// How long the server may be silent without a probe, if it has no prompt to read.
    fn tolerated(&self, experience: &Experience) -> Duration {
        let has_streams = self.requests.iter().any(|request| request.is_stream);
        if has_streams && !self.follows_probe {
            experience.timeout()
        } else {
            experience.timeout().max(LONG_SILENCE)
        }
    }

    /// The streams whose last tokens came in the moment in which the silence began.
    fn stopped_together(&self, experience: &Experience) -> impl Iterator<Item = &Progress> {
        let is_last = |at: Instant| self.since <= at + experience.moment();
        let requests = self.requests.iter();
        requests.filter(move |request| request.last_token().is_some_and(is_last))
    }

    /// Whether the server had the request when the silence began.
    fn was_open(&self, request: &Progress, experience: &Experience) -> bool {
        request.sent <= self.since + experience.moment()
    }

    /// The requests without a token, whose prompts or models may keep the engine busy. One that came after several streams had stopped
    /// is not the cause.
    fn possible_blockers(&self, experience: &Experience) -> Vec<&Progress> {
        let is_sudden = self.stopped_together(experience).count() >= 2;
        let requests = self.requests.iter().chain(self.abandoned);
        let unbegun = requests.filter(|it| it.last_token().is_none());
        let early = unbegun.filter(|request| !is_sudden || self.was_open(request, experience));
        early.collect()
    }

    /// What it would mean if a probe like the request `probed` got no answer. `None` if it would wait for a request that runs in silence.
    fn strength(
        &self,
        experience: &Experience,
        capacity: Capacity,
        probed: &Progress,
    ) -> Option<Strength> {
        let mut all = self.requests.iter().chain(self.abandoned);
        let slots = match capacity {
            Capacity::Slots(slots) => slots,
            // If none of the requests runs in silence, it does no harm that they may have the only slot.
            Capacity::AtMost(slots) if !all.any(Progress::may_run_silently) => slots,
            Capacity::AtMost(_) | Capacity::Many | Capacity::Unknown => {
                self.streams.most(Some(&names::key(&probed.wanted.model)))
            }
        };
        // The others would show their progress as soon as they had a slot.
        let may_have_slot =
            |it: &&Progress| !(self.streams_at_once && it.is_stream) || it.parts > 0;
        let requests = || self.requests.iter().filter(may_have_slot);
        let has_free_slot = requests().count() < slots;
        let had_free_slot = (requests().filter(|it| self.was_open(it, experience))).count() < slots;
        let begins_all = capacity == Capacity::Many;
        let stopped = || self.stopped_together(experience);
        // The same request, sent several times, falls silent at the same place.
        let lengths: BTreeSet<_> = stopped().map(|stream| stream.parts).collect();
        if has_free_slot && probed.last_token().is_some()
            || (had_free_slot || begins_all) && lengths.len() >= 2
            || lengths.len() >= ENOUGH_STREAMS
        {
            Some(Strength::Strong)
        } else if has_free_slot
            || stopped().count() >= 2
            || begins_all && requests().all(|request| request.is_stream)
        {
            Some(Strength::Doubtful)
        } else {
            begins_all.then_some(Strength::Weak)
        }
    }
}

/// For how long prompts with these numbers of tokens explain a silence.
fn reading_time(prompts: &[usize], experience: &Experience) -> Duration {
    let prompts = || prompts.iter().copied();
    let likely: Option<Duration> = prompts().map(|it| experience.likely_prefill(it)).sum();
    let longest = prompts().map(|it| experience.longest_prefill(it)).sum();
    // The worst case would keep clients from the fallback of a hung server for half an hour.
    let so_far: Duration = prompts().map(|it| experience.prefill_so_far(it)).sum();
    likely
        .unwrap_or(longest)
        .min(LONGEST_READING.max(2 * so_far))
}

/// Whether the server may be loading a model for `request`. A model is loaded if one of its streams has sent tokens, which `probed` may have.
fn may_load(request: &Progress, probed: &Progress) -> bool {
    let (wanted, other) = (&request.wanted, &probed.wanted);
    let is_same = names::is_same(&wanted.model, &other.model) && wanted.window == other.window;
    request.may_load && !(is_same && probed.last_token().is_some())
}
