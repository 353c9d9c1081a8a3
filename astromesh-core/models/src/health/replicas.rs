//! The health of each model of one server, by how its requests have ended.

use crate::formats::names::{self, NameMatch};
use crate::health::verdict::{CallOutcome, Verdict};
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind};
use astromesh_core::api::{ModelServer, ReplicaReport};
use astromesh_telemetry::replica_log::{ReplicaLog, ReplicaRun, RunEnding};
use hyper::HeaderMap;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many models of one server have a log. A server with prefixes takes any name.
const MAX_MODELS: usize = 128;

/// The logs by the names under which the server lists the models.
#[derive(Debug, Default)]
pub(crate) struct ModelLogs(Mutex<BTreeMap<String, Arc<ReplicaLog>>>);

impl ModelLogs {
    /// Begins to count a request for the model `name`. `None` if it is not known which model of the server answers it.
    pub(crate) fn begin_run(&self, server: &ModelServer, name: &str) -> Option<ReplicaRun> {
        let name = match (names::find(server, name)?, server.models.as_slice()) {
            // llama.cpp answers for any name with its one model.
            ((NameMatch::Unlisted, _), [only]) => only.id.as_str(),
            ((NameMatch::Unlisted, _), _) => return None,
            ((_, listed), _) => listed,
        };
        let mut logs = self.0.lock();
        if let Some(log) = logs.get(name) {
            return Some(log.begin());
        }
        if logs.len() >= MAX_MODELS {
            let is_used = |report: ReplicaReport| report.running > 0 || report.traffic.requests > 0;
            logs.retain(|_, log| log.report().is_some_and(is_used));
        }
        (logs.len() < MAX_MODELS).then(|| logs.entry(name.to_owned()).or_default().begin())
    }

    /// The reports of the models that `server` still has.
    pub(crate) fn reports(&self, server: &ModelServer) -> BTreeMap<String, ReplicaReport> {
        let is_there = |name: &str| names::find(server, name) == Some((NameMatch::Listed, name));
        let logs = self.0.lock();
        let present = logs.iter().filter(|(name, _)| is_there(name));
        let reports = present.filter_map(|(name, log)| Some((name.clone(), log.report()?)));
        reports.collect()
    }
}

/// Counts a request that the server has not answered.
pub(crate) fn end_run(
    run: Option<ReplicaRun>,
    headers: &HeaderMap,
    no_answer: &NoAnswer,
    verdict: &Verdict,
) {
    let Some(run) = run else { return };
    let reason = format!("the server {}", no_answer.reason);
    // The SDKs of OpenAI and Anthropic send a request three times that gets a 500.
    let is_retry = headers
        .get("x-stainless-retry-count")
        .is_some_and(|count| count != "0");
    run.end(match no_answer.kind {
        NoAnswerKind::NotSent => RunEnding::NotSent(reason),
        _ if verdict.is_failure() && no_answer.is_for_client() && is_retry => {
            RunEnding::FailedAgain(reason)
        }
        _ if verdict.is_failure() => RunEnding::Failed(reason),
        // A mistyped name is no replica.
        _ if verdict.outcome == CallOutcome::LacksModel => return,
        _ => RunEnding::Refused,
    });
}
