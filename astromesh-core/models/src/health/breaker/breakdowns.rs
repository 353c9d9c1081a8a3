//! Decides when a server is so broken that other clients' requests go to a fallback.
//!
//! A failed request may be the reason itself, so only different requests that fail in a row raise suspicion. Where a fallback costs money,
//! the node's own probe then decides, and can acquit the server. Elsewhere the suspicion stands.

use crate::formats::names;
use crate::formats::request::ModelRequest;
use crate::health::breaker::event::Suspicion;
use astromesh_core::model_api::server_error::ErrorSubject;
use std::collections::BTreeMap;

/// So many different failures in a row raise suspicion. A probe after each single one would replace the cached prompt of an agent
/// with each malformed tool call.
const SUSPECT_FAILURES: usize = 2;

/// So many convict a server that passes its probes: it may break each longer answer. The number is a guess.
const FAILURES_DESPITE_PROBE: usize = 8;

/// Clients choose the names of models, so their number is limited.
const MAX_MODELS: usize = 256;

/// The evidence against one server, by the keys of its models.
#[derive(Debug, Default)]
pub(super) struct Breakdowns(BTreeMap<String, Evidence>);

/// What has happened since the last complete answer of a model.
#[derive(Debug, Default)]
struct Evidence {
    /// The latest come first.
    failed: Vec<FailedRequest>,
    has_failed_probe: bool,
    /// Whether a probe is open.
    is_probed: bool,
    /// Whether a request has failed when the probes had already ended.
    has_failed_test: bool,
}

#[derive(Debug)]
struct FailedRequest {
    /// Its [`ModelRequest::try_id`].
    try_id: u64,
    /// Whether its next try should go to a fallback. An error that the server reports often depends on the sampled text, so one is too few.
    would_fail_again: bool,
}

/// What follows from a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Judgement {
    pub(super) is_broken: bool,
    /// Whether the caller has to send a probe, and [record](Breakdowns::record_probe) its end.
    pub(super) needs_probe: bool,
}

impl Breakdowns {
    /// A request for `model` has had a slow error, a broken or unfinished answer, or a failed load.
    pub(super) fn record_failure(&mut self, model: &str, suspicion: Suspicion) -> Judgement {
        let Suspicion {
            try_id,
            subject,
            can_probe,
        } = suspicion;
        let (models, key) = (&mut self.0, names::key(model));
        if models.len() >= MAX_MODELS {
            models.retain(|name, evidence| *name == key || evidence.is_probed);
        }
        let evidence = models.entry(key).or_default();
        let is_failed_load = subject == Some(ErrorSubject::Loading);
        if let Some(try_id) = try_id {
            evidence.has_failed_test = evidence.failed.len() >= FAILURES_DESPITE_PROBE;
            let earlier = evidence.failed.iter().position(|it| it.try_id == try_id);
            let earlier = earlier.map(|index| evidence.failed.remove(index));
            let request = FailedRequest {
                try_id,
                would_fail_again: earlier.is_some() || subject.is_none() || is_failed_load,
            };
            evidence.failed.insert(0, request);
            evidence.failed.truncate(FAILURES_DESPITE_PROBE);
        }
        let count = evidence.failed.len();
        let keeps_failing = match can_probe {
            true => count >= FAILURES_DESPITE_PROBE,
            false => count >= SUSPECT_FAILURES,
        };
        // A load takes long, and leaves no cache to lose.
        let is_suspect = count >= SUSPECT_FAILURES || is_failed_load || evidence.has_failed_probe;
        let needs_probe = can_probe && is_suspect && !keeps_failing && !evidence.is_probed;
        evidence.is_probed |= needs_probe;
        Judgement {
            is_broken: keeps_failing || evidence.has_failed_probe,
            needs_probe,
        }
    }

    /// The probe for `model` has ended. Returns whether the server counts as broken now.
    pub(super) fn record_probe(&mut self, model: &str, has_failed: bool) -> bool {
        let evidence = self.0.entry(names::key(model)).or_default();
        (evidence.is_probed, evidence.has_failed_probe) = (false, has_failed);
        has_failed || evidence.failed.len() >= FAILURES_DESPITE_PROBE
    }

    /// The server has completed an answer of `model`.
    pub(super) fn record_answer(&mut self, model: &str) {
        let models = &mut self.0;
        if models.is_empty() {
            return;
        }
        let key = names::key(model);
        if models.remove(&key).is_some_and(|it| it.is_probed) {
            models.entry(key).or_default().is_probed = true;
        }
    }

    /// Whether the server gets no more probes for `model`, and has failed a further request since then.
    pub(super) fn has_failed_test(&self, model: &str) -> bool {
        let evidence = self.0.get(&names::key(model));
        evidence.is_some_and(|it| it.has_failed_test)
    }

    /// Whether the earlier tries of this request show that it would fail here again.
    pub(super) fn would_fail(&self, request: &ModelRequest) -> bool {
        let try_id = request.try_id();
        let mut failed = self.0.values().flat_map(|evidence| &evidence.failed);
        failed.any(|it| it.try_id == try_id && it.would_fail_again)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspicion(try_id: Option<u64>, can_probe: bool) -> Suspicion {
        Suspicion {
            try_id,
            subject: None,
            can_probe,
        }
    }

    /// How many different requests fail until the server counts as broken, if it passes each probe.
    fn failures_until_broken(can_probe: bool) -> u64 {
        let mut breakdowns = Breakdowns::default();
        let is_broken = |id: &u64| {
            // Neither a retry, nor a failover, nor another model adds to the number.
            breakdowns.record_failure("m", suspicion(None, can_probe));
            breakdowns.record_failure("other", suspicion(Some(100 + id), can_probe));
            breakdowns.record_failure("m", suspicion(Some(*id), can_probe));
            let judgement = breakdowns.record_failure("M:latest", suspicion(Some(*id), can_probe));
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
        let mut breakdowns = Breakdowns::default();
        let fail = |breakdowns: &mut Breakdowns, id| {
            let judgement = breakdowns.record_failure("m", suspicion(Some(id), true));
            (judgement.is_broken, judgement.needs_probe)
        };
        assert_eq!(
            [1, 2, 3].map(|id| fail(&mut breakdowns, id)),
            [(false, false), (false, true), (false, false)]
        );
        assert!(breakdowns.record_probe("m", true));
        assert_eq!(fail(&mut breakdowns, 4), (true, true));
        breakdowns.record_answer("m");
        assert_eq!(
            [5, 6].map(|id| fail(&mut breakdowns, id)),
            [(false, false); 2],
            "one is open"
        );
        assert!(!breakdowns.record_probe("m", false));
        assert_eq!(fail(&mut breakdowns, 7), (false, true));
    }
}
