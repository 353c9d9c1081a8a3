//! Says why a node was chosen: to the record of the request, to the log, and to a client that asks for it.

use crate::attempts::Attempts;
use crate::nodes::affinity::continues;
use crate::request::target::{Reason, Target};
use astromesh_core::api::{
    AttemptOutcome, CandidateCost, CandidateStatus, ChoiceReason, RecordedChoice,
};
use astromesh_core::http::response::header_text;
use astromesh_telemetry::requests::AttemptChoice;
use hyper::header::HeaderValue;
use maia::selector::{Candidate, Candidates, Health, LowestCost, Trust, Turn};
use maia::view::Status;

/// The most candidates that a client is told of: they must fit into a header.
const MAX_CANDIDATES: usize = 16;

/// The most candidates whose costs are recorded.
const MAX_COSTS: usize = 4;

/// Whether a request has waited for the slot of its attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    None,
    /// It has got a slot of the node that was chosen before the wait.
    ForChosenNode,
    ForOtherNode,
}

impl<T: Target> Attempts<'_, T> {
    /// Records that the next attempt goes to `node`.
    pub(crate) fn record_choice(&self, candidates: &Candidates, node: &Candidate<'_>, wait: Wait) {
        let Some(recorder) = &self.recorder else {
            return;
        };
        let reason = self.reason(node, wait);
        let mut costs = Vec::new();
        if let Some(cost) = self.target.lowest_cost() {
            costs = candidate_costs(
                cost,
                &candidates.suitable(|node| self.target.suits(node)),
                node,
            );
        }
        let recorded = RecordedChoice {
            reason: reason.for_operators.to_owned(),
            costs,
        };
        if log::log_enabled!(log::Level::Debug) {
            let states = self.states(candidates, node).into_iter();
            let states: Vec<_> = states
                .map(|it| format!("{} is {} with {} in flight", it.name, it.state, it.requests))
                .collect();
            self.debug(format_args!(
                "goes to {} because {}: {}",
                node.name(),
                recorded.reason,
                states.join(", ")
            ));
        }
        let for_client = self
            .explains
            .then(|| (reason.for_clients, self.states(candidates, node)));
        recorder.begin_attempt(
            node.id(),
            node.name().as_str(),
            Some(AttemptChoice {
                recorded,
                for_client,
            }),
        );
    }

    fn reason(&self, node: &Candidate<'_>, wait: Wait) -> Reason {
        if wait == Wait::None {
            return self.reason_of_selector(node);
        }
        let mut reason = Reason::public("it had the first free slot");
        // A request waits for its cache or its session also beside an idle node.
        let has_affinity = self.job.session.is_some() || self.target.reason(node.id()).is_some();
        if wait == Wait::ForChosenNode && has_affinity {
            reason.for_operators = self.reason_of_selector(node).for_operators;
        }
        reason
    }

    fn reason_of_selector(&self, node: &Candidate<'_>) -> Reason {
        let session = self.job.session.as_ref();
        Reason::public(match session {
            _ if self.context().mesh.is_none() => {
                "its turn among the peers with the fewest requests in flight"
            }
            Some(session) if continues(session, node) => "it has the history of the session",
            _ if node.health() == Health::HalfOpen => "it is tested after failures",
            None if node.turn() == Turn::Due => "it is tested after it refused a request",
            _ if let Some(reason) = self.target.reason(node.id()) => return reason,
            Some(_) => "the conversation belongs to it, and it is not much busier than others",
            None => return Reason::least_connections(node.slots.is_some()),
        })
    }

    /// The nodes that have what the request needs, the chosen one first.
    fn states(&self, candidates: &Candidates, chosen: &Candidate<'_>) -> Vec<CandidateStatus> {
        let mut states: Vec<_> = candidates.iter().collect();
        states.sort_by_key(|node| node.id() != chosen.id());
        let states = states.into_iter().map(|node| CandidateStatus {
            name: node.name().to_string(),
            state: state(&node).to_owned(),
            requests: node.load.in_flight(),
        });
        let view = self.context().view().unwrap_or_default();
        let others = view.with(self.job.capability);
        let others = others.filter(|member| candidates.iter().all(|node| node.id() != member.id()));
        let others = others.map(|member| CandidateStatus {
            name: member.name().to_string(),
            state: match member.status {
                Status::Alive | Status::Suspect => "unreachable".to_owned(),
                status => status.to_string(),
            },
            requests: 0,
        });
        states.chain(others).take(MAX_CANDIDATES).collect()
    }
}

/// The costs of the `chosen` node or server, and of the best others that are `available`.
pub fn candidate_costs(
    cost: &LowestCost,
    available: &[Candidate<'_>],
    chosen: &Candidate<'_>,
) -> Vec<CandidateCost> {
    let mut all = vec![*chosen];
    let is_rival = |other: &&Candidate<'_>| other.id() != chosen.id() && cost.knows(other.id());
    all.extend(available.iter().filter(is_rival));
    let estimates = all.iter().zip(cost.estimates(&all));
    let mut estimates: Vec<_> = estimates.collect();
    estimates[1..].sort_by(|(_, one), (_, other)| one.seconds.total_cmp(&other.seconds));
    let costs = estimates
        .into_iter()
        .take(MAX_COSTS)
        .map(|(candidate, estimate)| CandidateCost {
            name: candidate.name().to_string(),
            cached_bytes: estimate.cached_bytes as u64,
            backlog_bytes: estimate.backlog_bytes as u64,
            load: estimate.load,
            bytes_per_second: estimate.bytes_per_second as u64,
            replaced_bytes: estimate.replaced_bytes as u64,
            seconds: estimate.seconds,
            overfills_context: estimate.lacks_room,
        });
    costs.collect()
}

/// Returns the choices as a header value: JSON, percent-encoded outside visible ASCII.
pub(crate) fn header(mut choices: Vec<ChoiceReason>) -> HeaderValue {
    for choice in &mut choices {
        if let (Some(AttemptOutcome::Declined), Some(detail)) = (&choice.outcome, &choice.detail) {
            choice.reason += &format!("; but {detail}");
        }
    }
    header_text(&serde_json::to_string(&choices).expect("text keys always make JSON"))
}

fn state(member: &Candidate<'_>) -> &'static str {
    match (member.trust, member.health()) {
        (Trust::Suspect, _) => "suspect",
        (Trust::Unverified, _) => "unverified",
        (Trust::Alive, Health::Healthy) if member.load.is_delayed() => "connecting",
        (Trust::Alive, Health::Healthy) if member.load.is_full() => "full",
        (Trust::Alive, Health::Healthy) if member.turn() == Turn::Waiting => "waiting",
        (Trust::Alive, Health::Healthy) => "healthy",
        (Trust::Alive, Health::HalfOpen) => "half-open",
        (Trust::Alive, Health::Ejected) => "ejected",
        (Trust::Alive, Health::Probing | Health::Unreachable) => "unreachable",
    }
}
