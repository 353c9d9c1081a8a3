//! How much a server's prompt cache keeps, by the hits and misses that the server reports.

/// A report counts until so many later ones have come. Other programs may have begun or ceased to use the cache by then.
const REPORTS: u64 = 128;

/// The limits of the size of a cache. They are ages: the new text that the server has read since the last use of a prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct CacheSize {
    /// The oldest hit.
    hit: Option<Report>,
    /// The youngest miss that is older than this hit.
    miss: Option<Report>,
    reports: u64,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    age_bytes: u64,
    number: u64,
}

impl CacheSize {
    /// Whether the server has shown that it keeps a prefix of this age.
    pub(super) fn keeps(&self, age_bytes: u64) -> bool {
        self.hit.is_some_and(|hit| age_bytes <= hit.age_bytes)
    }

    /// Whether it has shown that it does not.
    pub(super) fn has_lost(&self, age_bytes: u64) -> bool {
        self.miss.is_some_and(|miss| age_bytes >= miss.age_bytes)
    }

    /// The server has answered a prompt. It had a prefix with the age `hit`, and lacked a longer prefix with the age `miss`.
    pub(super) fn add(&mut self, hit: Option<u64>, miss: Option<u64>) {
        self.reports += 1;
        let number = self.reports;
        let is_current = |report: &Report| number - report.number < REPORTS;
        self.hit = self.hit.filter(is_current);
        self.miss = self.miss.filter(is_current);
        if let Some(age_bytes) = hit {
            if self.hit.is_none_or(|hit| age_bytes >= hit.age_bytes) {
                self.hit = Some(Report { age_bytes, number });
            }
            if self.has_lost(age_bytes) {
                self.miss = None;
            }
        }
        // A younger miss has another cause: llama.cpp, for example, cannot use the cache of a busy slot. Some servers always report 0.
        if let (Some(age_bytes), Some(hit)) = (miss, self.hit) {
            let is_youngest = self.miss.is_none_or(|miss| age_bytes <= miss.age_bytes);
            if age_bytes > hit.age_bytes && is_youngest {
                self.miss = Some(Report { age_bytes, number });
            }
        }
    }
}
