//! Decides when a server is so broken that other clients' requests go to a fallback.
//!
//! A failed request may be the reason itself, so only different requests that fail in a row raise suspicion. Where a fallback costs money,
//! the node's own probe then decides, and can acquit the server. Elsewhere the suspicion stands.

use crate::formats::names;
use crate::formats::request::ModelRequest;
use astromesh_core::model_api::server_error::ErrorSubject;
use parking_lot::Mutex;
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
pub(crate) struct Breakdowns(Mutex<BTreeMap<String, Evidence>>);

/// What has happened since the last complete answer of a model.
#[derive(Debug, Default)]
struct Evidence {
    /// The latest come first.
    failed: Vec<FailedRequest>,
    has_failed_probe: bool,
    /// Whether a probe is open.
    is_probed: bool,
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
pub(crate) struct Judgement {
    pub(crate) is_broken: bool,
    /// Whether the caller has to send a probe, and [record](Breakdowns::record_probe) its end.
    pub(crate) needs_probe: bool,
}

impl Breakdowns {
    /// A request for `model` has had a slow error, a broken or unfinished answer, or a failed load. `subject` is that of its error.
    /// Without a `try_id`, it does not count.
    pub(crate) fn record_failure(
        &self,
        model: &str,
        try_id: Option<u64>,
        subject: Option<ErrorSubject>,
        can_probe: bool,
    ) -> Judgement {
        let (mut models, key) = (self.0.lock(), names::key(model));
        if models.len() >= MAX_MODELS {
            models.retain(|name, evidence| *name == key || evidence.is_probed);
        }
        let evidence = models.entry(key).or_default();
        let is_failed_load = subject == Some(ErrorSubject::Loading);
        if let Some(try_id) = try_id {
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

    /// Whether the earlier tries of this request show that it would fail here again.
    pub(crate) fn would_fail(&self, request: &ModelRequest) -> bool {
        let (models, try_id) = (self.0.lock(), request.try_id());
        let mut failed = models.values().flat_map(|evidence| &evidence.failed);
        failed.any(|it| it.try_id == try_id && it.would_fail_again)
    }
}
