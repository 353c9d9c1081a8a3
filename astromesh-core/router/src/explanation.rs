//! Tells a client that asks for it which nodes could run its request, and why one of them was chosen.

use crate::outcome::Outcome;
use astromesh_core::api::{CandidateStatus, ChoiceReason};
use astromesh_core::http::response::header_text;
use hyper::header::HeaderValue;
use maia::selector::{Candidate, Health, Trust, Turn};
use maia::view::{Member, Status};

/// The most candidates that are named, and the most attempts that are explained: they must fit into a header.
const MAX_CANDIDATES: usize = 16;
const MAX_CHOICES: usize = 3;

/// The choices for one request, in order.
#[derive(Debug, Default)]
pub(crate) struct Explanation(Vec<ChoiceReason>);

impl Explanation {
    /// Records that `chosen` was chosen among `candidates` for this reason. `others` cannot run the request now.
    pub(crate) fn add<'a>(
        &mut self,
        chosen: &Candidate<'_>,
        reason: &str,
        candidates: impl Iterator<Item = Candidate<'a>>,
        others: impl Iterator<Item = &'a Member>,
    ) {
        if self.0.len() >= MAX_CHOICES {
            return;
        }
        let candidates = candidates.map(|member| CandidateStatus {
            name: member.name().to_string(),
            state: state(&member).to_owned(),
            requests: member.load.in_flight(),
        });
        let others = others.map(|member| CandidateStatus {
            name: member.name().to_string(),
            state: match member.status {
                Status::Alive | Status::Suspect => "unreachable".to_owned(),
                status => status.to_string(),
            },
            requests: 0,
        });
        let mut candidates: Vec<CandidateStatus> = candidates.chain(others).collect();
        let is_chosen = |candidate: &CandidateStatus| *candidate.name == *chosen.name().as_str();
        candidates.sort_by_key(|candidate| !is_chosen(candidate));
        candidates.truncate(MAX_CANDIDATES);
        self.0.push(ChoiceReason {
            node: chosen.name().to_string(),
            reason: reason.to_owned(),
            candidates,
            outcome: None,
            detail: None,
        });
    }

    /// Records how the last attempt at the node with this name has ended.
    pub(crate) fn ended(&mut self, node: &str, outcome: &Outcome) {
        let mut choices = self.0.iter_mut().rev();
        let Some(choice) = choices.find(|choice| choice.node == node) else {
            return;
        };
        // Later attempts at the node may not fit into the header.
        if choice.outcome.as_deref() == Some(Outcome::Declined.name()) {
            return;
        }
        if *outcome == Outcome::Declined {
            choice.reason += &format!("; but {outcome}");
        }
        choice.outcome = Some(outcome.name().to_owned());
        choice.detail = Some(outcome.to_string());
    }

    /// Returns the choices as a header value: JSON, percent-encoded outside visible ASCII.
    pub(crate) fn into_header(self) -> HeaderValue {
        let json = serde_json::to_string(&self.0).expect("text keys always make JSON");
        header_text(&json)
    }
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
