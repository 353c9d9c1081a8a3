//! A limit for the total size of the running requests, such as the memory that their slots share.

/// How large the running requests of a [`ConcurrencyLimit`](super::ConcurrencyLimit) may be
/// together. A request that does not fit finds no free slot. A request that is alone always fits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SizeLimit {
    /// Only the slots count.
    #[default]
    None,
    /// The limit applies only to requests that [respect it](RequestSize::respects_soft_limit), and
    /// all others may pass them in the queue. Use it for a guess, and limit the time of the wait.
    Soft(u64),
    /// The limit applies to all requests. Small requests may pass the first one of the queue, but
    /// together they leave room for it, so it does not starve.
    Hard(u64),
}

/// What a request needs of a [`SizeLimit`]. The default needs nothing, and always fits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestSize {
    /// The size, in the unit of the limit.
    pub units: u32,
    /// Whether the request also waits for a [soft limit](SizeLimit::Soft).
    pub respects_soft_limit: bool,
}

/// The sizes of the running requests.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    pub(super) limit: SizeLimit,
    total: u64,
    /// The part of the total whose requests have passed another one in the queue.
    passed: u64,
}

/// What one running request adds to the [`Sizes`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeldSize {
    pub(super) units: u32,
    pub(super) has_passed: bool,
}

impl Sizes {
    /// Whether a request fits now. `first` is the first request of the queue, if it would pass that.
    pub(super) fn fits(&self, size: RequestSize, first: Option<RequestSize>) -> bool {
        let units = u64::from(size.units);
        if units == 0 {
            return true;
        }
        let is_within = |limit| self.total == 0 || self.total + units <= limit;
        match (self.limit, first) {
            (SizeLimit::None, _) => true,
            (SizeLimit::Soft(limit), _) => !size.respects_soft_limit || is_within(limit),
            (SizeLimit::Hard(limit), None) => is_within(limit),
            (SizeLimit::Hard(limit), Some(first)) => {
                is_within(limit) && self.passed + units + u64::from(first.units) <= limit
            }
        }
    }

    pub(super) fn add(&mut self, held: HeldSize) {
        self.total += u64::from(held.units);
        if held.has_passed {
            self.passed += u64::from(held.units);
        }
    }

    pub(super) fn remove(&mut self, held: HeldSize) {
        self.total -= u64::from(held.units);
        if held.has_passed {
            self.passed -= u64::from(held.units);
        }
    }
}
