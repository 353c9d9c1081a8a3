//! Why an attempt to join through a seed has failed.

use crate::values::message::{RejectionCause, RequestError};

/// Why a node could not join through a seed: see [`View::seed_failure`](crate::View::seed_failure).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SeedFailure {
    /// No node has answered. The seed is off or out of reach, or it has sent a server error, as a
    /// load balancer without nodes does.
    Silent,
    /// The [`MergePolicy`](crate::MergePolicy) of one of the two nodes does not admit the other one.
    NotAdmitted,
    /// The seed may not call the address of this node, such as a loopback address.
    ForbiddenAddress,
    /// Any other answer. For example, the seed has another key or mesh name, or is another program.
    Rejected,
}

impl SeedFailure {
    pub(crate) fn from_error(error: &RequestError) -> Self {
        match error {
            RequestError::Refused
            | RequestError::TimedOut
            | RequestError::Unreachable(_)
            | RequestError::InTrouble(_) => Self::Silent,
            RequestError::Rejected { cause, .. } => match cause {
                Some(RejectionCause::NotAdmitted) => Self::NotAdmitted,
                Some(RejectionCause::ForbiddenAddress) => Self::ForbiddenAddress,
                None => Self::Rejected,
            },
            RequestError::Unusable(_)
            | RequestError::Key(_)
            | RequestError::SameId
            | RequestError::Left
            | RequestError::OtherMesh(_)
            | RequestError::OtherNode(_) => Self::Rejected,
        }
    }
}

/// A failed attempt, with its cause for programs and its text for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedAttempt {
    pub(crate) cause: SeedFailure,
    pub(crate) text: String,
}
