//! Compares a replica that has missed a request with the other replicas.
//!
//! A request is *missed* if the replica refused it, failed, or did not answer before the client gave up. A replica that misses requests
//! quickly has none in flight, so least connections would give it all of them. From its first miss, it therefore takes [turns](Turn): it
//! gets fewer requests than with round robin, until it succeeds again or the others miss as many.
//!
//! A refusal does not say whether the request or the replica is at fault. The turns find out. They come at random distances, whatever the
//! load is, so that the replica gets the same mix of good and bad requests as the others. If it then refuses a series of requests that
//! chance does not explain, the replica is at fault (Fisher's exact test).

use std::ops::Sub;

/// A shorter series of refusals ejects no replica.
const MIN_REFUSALS: u64 = 5;

/// A series of refusals ejects a replica if the chance for it is lower. A client can send thousands of bad requests a second.
const MAX_CHANCE: f64 = 1e-9;

/// A comparison begins again after so many requests to the replica, because the mix of requests changes.
const WINDOW: u64 = 64;

/// A comparison ends after two successes in a row for each miss, and at most after this many.
const ENOUGH_SUCCESSES: u64 = 8;

/// After so many misses in a row, a replica waits for its turn even if the others must warm up.
const PERSISTENT_MISSES: u64 = 3;

/// Whether a member should get the next request that no affinity key assigns to a member. The best comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Turn {
    /// It gets the request whatever its load, which tests whether it still fails or refuses requests.
    Due,
    /// Its load decides.
    #[default]
    Free,
    /// It has missed a request, so the other members come first for a few requests.
    Waiting,
}

/// How many requests were accepted and missed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) accepted: u64,
    pub(super) missed: u64,
}

/// The outcomes at one replica and at all others, since some moment.
#[derive(Debug)]
struct Period {
    /// The outcomes at all replicas before that moment.
    before: Tally,
    own: Tally,
}

/// How a replica has done since it missed a request.
#[derive(Debug)]
pub(super) struct Comparison {
    window: Period,
    /// The time since the last success.
    series: Period,
    /// The refusals in the series that count against the replica.
    refusals: u64,
    /// The successes since the last miss.
    successes: u64,
    /// All misses of this comparison.
    misses: u64,
    has_refused: bool,
    has_succeeded: bool,
    /// Whether it has neither accepted nor refused a request, and its last miss was a failure. A few more then eject the replica, so it
    /// need not wait.
    has_only_failed: bool,
    /// Its next turn comes when so many requests have been sent to all replicas.
    pub(super) next_turn: u64,
}

impl Tally {
    pub(super) fn total(self) -> u64 {
        self.accepted + self.missed
    }
}

impl Sub for Tally {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            accepted: self.accepted.saturating_sub(other.accepted),
            missed: self.missed.saturating_sub(other.missed),
        }
    }
}

impl Period {
    fn new(before: Tally) -> Self {
        let own = Tally::default();
        Self { before, own }
    }

    fn others(&self, all: Tally) -> Tally {
        all - self.before - self.own
    }
}

impl Comparison {
    /// Begins a comparison. In each method, `all` has the outcomes at all replicas, without the one that is being added.
    pub(super) fn new(all: Tally, next_turn: u64) -> Self {
        Self {
            window: Period::new(all),
            series: Period::new(all),
            refusals: 0,
            successes: 0,
            misses: 0,
            has_refused: false,
            has_succeeded: false,
            has_only_failed: true,
            next_turn,
        }
    }

    /// The turn of the replica after `sent` requests to all replicas.
    pub(super) fn turn(&self, all: Tally, sent: u64) -> Turn {
        if self.has_only_failed || self.is_like_the_others(all) {
            Turn::Free
        } else if sent < self.next_turn {
            Turn::Waiting
        } else if self.has_refused {
            Turn::Due
        } else {
            // Failures need no test, and a replica that does not answer should get no more than its load allows.
            Turn::Free
        }
    }

    /// Whether the replica has missed several requests in a row.
    pub(super) fn is_persistent(&self) -> bool {
        self.series.own.missed >= PERSISTENT_MISSES
    }

    /// Whether the replica has missed several requests, in a row or not.
    pub(super) fn has_several_misses(&self) -> bool {
        self.misses >= PERSISTENT_MISSES
    }

    /// Whether the others miss at least half as often, and accept at most twice as often. Then the requests are the likely cause.
    fn is_like_the_others(&self, all: Tally) -> bool {
        let (own, others) = (self.window.own, self.window.others(all));
        // Others that get no requests show nothing, whatever they did before.
        let is_current = self.series.own.missed <= self.series.others(all).total() + 2;
        is_current
            && others.missed > 0
            && 2 * others.missed * own.total() >= own.missed * others.total()
            && 2 * (own.accepted + 1) * others.total() >= others.accepted * own.total()
    }

    /// Adds a success. Returns whether the comparison is over.
    pub(super) fn add_success(&mut self, all: Tally) -> bool {
        self.limit_window(all);
        self.window.own.accepted += 1;
        self.successes += 1;
        self.has_succeeded = true;
        self.has_only_failed = false;
        self.begin_series(all);
        self.successes >= ENOUGH_SUCCESSES.min(2 * self.misses)
    }

    /// Adds a request that was refused, failed or got no answer.
    pub(super) fn add_miss(&mut self, all: Tally, is_failure: bool) {
        self.has_only_failed = is_failure && !self.has_succeeded && !self.has_refused;
        self.limit_window(all);
        if self.successes > 0 || self.series.own.missed >= 2 * WINDOW {
            self.begin_series(all);
        }
        self.window.own.missed += 1;
        self.series.own.missed += 1;
        self.misses += 1;
        self.successes = 0;
    }

    /// Notes that the last miss was a refusal. It `is_sample` if the request came to this replica by chance.
    pub(super) fn note_refusal(&mut self, is_sample: bool) {
        self.has_refused = true;
        self.refusals += u64::from(is_sample);
    }

    /// Says what shows that the replica refuses requests that the others accept. `None` if nothing does.
    pub(super) fn evidence(&self, all: Tally) -> Option<String> {
        let others = self.series.others(all);
        // If all replicas are alike, this is the chance that only requests of the missed kind came to this one.
        let factors =
            (1..=self.refusals).map(|n| (others.missed + n) as f64 / (others.total() + n) as f64);
        (self.refusals >= MIN_REFUSALS && factors.product::<f64>() < MAX_CHANCE).then(|| {
            format!(
                "it refused its last {} requests, while the others accepted {} of {}",
                self.series.own.missed,
                others.accepted,
                others.total()
            )
        })
    }

    fn begin_series(&mut self, all: Tally) {
        (self.series, self.refusals) = (Period::new(all), 0);
    }

    fn limit_window(&mut self, all: Tally) {
        if self.window.own.total() >= WINDOW {
            self.window = Period::new(all);
        }
    }
}
