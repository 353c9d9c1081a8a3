//! Decides when a server is so broken that other clients' requests go to a fallback.
//!
//! A failed request may be the reason itself, so it only raises suspicion. Where a fallback costs money, the node's own probe decides.
//! Otherwise only the number of different requests that have failed in a row can tell.

use crate::names;
use crate::request::ModelRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// So many different failures in a row convict a server that gets no probe.
const FAILURES_WITHOUT_PROBE: usize = 2;

/// The same for one that passes its probes: it may break each longer answer. The number is a guess.
const FAILURES_DESPITE_PROBE: usize = 8;

/// Clients choose the names of models, so their number is limited.
const MAX_MODELS: usize = 256;

/// The evidence against one server, by the keys of its models.
#[derive(Debug, Default)]
pub(crate) struct Breakdowns(Mutex<BTreeMap<String, Evidence>>);

/// What has happened since the last complete answer of a model.
#[derive(Debug, Default)]
struct Evidence {
    /// The [`ModelRequest::try_id`] of each of the latest failed requests.
    failed: Vec<u64>,
    has_failed_probe: bool,
    /// Whether a probe is open.
    is_probed: bool,
}

/// What follows from a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Judgement {
    pub(crate) is_broken: bool,
    /// Whether the caller has to send a probe, and [record](Breakdowns::record_probe) its end.
    pub(crate) needs_probe: bool,
}

impl Breakdowns {
    /// A request for `model` has had a slow error, a broken or unfinished answer, or a failed load. Without a `try_id`, it does not count.
    pub(crate) fn record_failure(
        &self,
        model: &str,
        try_id: Option<u64>,
        can_probe: bool,
    ) -> Judgement {
        let (mut models, key) = (self.0.lock(), names::key(model));
        if models.len() >= MAX_MODELS {
            models.retain(|name, evidence| *name == key || evidence.is_probed);
        }
        let evidence = models.entry(key).or_default();
        if let Some(try_id) = try_id {
            evidence.failed.retain(|id| *id != try_id);
            evidence.failed.insert(0, try_id);
            evidence.failed.truncate(FAILURES_DESPITE_PROBE);
        }
        let limit = match can_probe {
            true => FAILURES_DESPITE_PROBE,
            false => FAILURES_WITHOUT_PROBE,
        };
        let keeps_failing = evidence.failed.len() >= limit;
        let needs_probe = can_probe && !keeps_failing && !evidence.is_probed;
        evidence.is_probed |= needs_probe;
        Judgement {
            is_broken: keeps_failing || evidence.has_failed_probe,
            needs_probe,
        }
    }

    /// The probe for `model` has ended. Returns whether the server counts as broken now.
    pub(crate) fn record_probe(&self, model: &str, has_failed: bool) -> bool {
        let mut models = self.0.lock();
        let evidence = models.entry(names::key(model)).or_default();
        (evidence.is_probed, evidence.has_failed_probe) = (false, has_failed);
        has_failed || evidence.failed.len() >= FAILURES_DESPITE_PROBE
    }

    /// The server has completed an answer of `model`.
    pub(crate) fn record_answer(&self, model: &str) {
        let mut models = self.0.lock();
        if models.is_empty() {
            return;
        }
        let key = names::key(model);
        if models.remove(&key).is_some_and(|it| it.is_probed) {
            models.entry(key).or_default().is_probed = true;
        }
    }

    /// Whether an earlier try of this request has failed here, and its model has completed no answer since.
    pub(crate) fn has_failed(&self, request: &ModelRequest) -> bool {
        let (models, try_id) = (self.0.lock(), request.try_id());
        models.values().any(|it| it.failed.contains(&try_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many different requests fail until the server counts as broken, if it passes each probe.
    fn failures_until_broken(can_probe: bool) -> u64 {
        let breakdowns = Breakdowns::default();
        let is_broken = |id: &u64| {
            // Neither a retry, nor a failover, nor another model adds to the number.
            breakdowns.record_failure("m", None, can_probe);
            breakdowns.record_failure("other", Some(100 + id), can_probe);
            breakdowns.record_failure("m", Some(*id), can_probe);
            let judgement = breakdowns.record_failure("M:latest", Some(*id), can_probe);
            breakdowns.record_probe("m", false);
            judgement.is_broken
        };
        (1..100).find(is_broken).expect("it is convicted")
    }

    #[test]
    fn eight_failures_convict_despite_probes_and_two_without() {
        assert_eq!([true, false].map(failures_until_broken), [8, 2]);
    }

    #[test]
    fn one_probe_at_a_time_decides_until_the_next_one_or_an_answer() {
        let breakdowns = Breakdowns::default();
        let fail = |id| {
            let judgement = breakdowns.record_failure("m", Some(id), true);
            (judgement.is_broken, judgement.needs_probe)
        };
        assert_eq!([fail(1), fail(2)], [(false, true), (false, false)]);
        assert!(breakdowns.record_probe("m", true));
        assert_eq!(fail(3), (true, true));
        breakdowns.record_answer("m");
        assert_eq!(fail(4), (false, false), "the probe is still open");
        assert!(!breakdowns.record_probe("m", false));
        assert_eq!(fail(5), (false, true));
    }
}
