//! The state of a node, a service or a replica as a word with a colour and a shape.

use askama::Template;
use astromesh_core::api::{MemberState, Problem, ReplicaState, ServiceState, Severity};
use std::fmt;

/// How a state looks, the worst first. The style sheet has a class for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    Bad,
    Warning,
    /// Neither a problem nor known to be well.
    Neutral,
    Good,
}

#[derive(Clone, Debug, Template)]
#[template(
    source = r#"<span class="state {{ tone }}">{{ name }}</span>"#,
    ext = "html"
)]
pub(super) struct StateLabel {
    pub(super) name: String,
    pub(super) tone: Tone,
}

impl Tone {
    pub(super) fn of(state: ServiceState) -> Self {
        match state {
            ServiceState::Down => Self::Bad,
            ServiceState::Degraded => Self::Warning,
            ServiceState::Unknown => Self::Neutral,
            ServiceState::Healthy => Self::Good,
        }
    }

    pub(super) fn of_replica(state: ReplicaState) -> Self {
        match state {
            ReplicaState::Healthy => Self::Good,
            ReplicaState::Degraded => Self::Warning,
            state if state.is_problem() => Self::Bad,
            _ => Self::Neutral,
        }
    }

    pub(super) fn of_problem(problem: &Problem) -> Self {
        match problem.severity {
            Severity::Error => Self::Bad,
            Severity::Warning => Self::Warning,
            Severity::Resolved | Severity::Intended => Self::Neutral,
        }
    }

    pub(super) fn is_problem(self) -> bool {
        self <= Self::Warning
    }
}

impl fmt::Display for Tone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bad => "bad",
            Self::Warning => "warning",
            Self::Neutral => "neutral",
            Self::Good => "good",
        })
    }
}

impl StateLabel {
    pub(super) fn of_node(status: &MemberState) -> Self {
        let tone = match status {
            MemberState::Alive => Tone::Good,
            MemberState::Dead => Tone::Bad,
            MemberState::Suspect | MemberState::Ejected => Tone::Warning,
            _ => Tone::Neutral,
        };
        let name = status.to_string();
        Self { name, tone }
    }

    pub(super) fn of_service(state: ServiceState) -> Self {
        let (name, tone) = (state.to_string(), Tone::of(state));
        Self { name, tone }
    }

    pub(super) fn of_replica(state: ReplicaState) -> Self {
        let (name, tone) = (state.to_string(), Tone::of_replica(state));
        Self { name, tone }
    }
}
