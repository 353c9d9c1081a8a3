//! The member that gets a request of the program, and the reports on its health.

use super::send_error::SendErrorKind;
use super::verdict::Verdict;
use crate::choice::Choice;
use crate::view::Member;

/// The member that gets a request.
#[derive(Debug)]
pub(super) enum Recipient {
    /// The load balancer has chosen it, and learns the outcome.
    Chosen(Choice),
    /// The caller has named it. The request says nothing about a service, because the member need not offer one.
    Addressed(Member),
}

impl Recipient {
    pub(super) fn member(&self) -> &Member {
        match self {
            Self::Chosen(choice) => choice,
            Self::Addressed(member) => member,
        }
    }

    pub(super) fn report_response(&self, verdict: Verdict) {
        let Self::Chosen(choice) = self else { return };
        match verdict {
            Verdict::Success => choice.answered(),
            // A member that runs nothing always looks idle. Rejections make it wait for its turn.
            Verdict::Rejected | Verdict::NotRun => choice.rejected(),
            Verdict::Failure => choice.failed(),
        }
    }

    pub(super) fn report_error(&self, kind: SendErrorKind) {
        let Self::Chosen(choice) = self else { return };
        match kind {
            SendErrorKind::Connect | SendErrorKind::MemberEnded | SendErrorKind::NoResponse => {
                choice.unreachable();
            }
            // The timeout may be too short. A dropped choice compares the wait with the usual latency.
            SendErrorKind::Timeout => {}
            // The caller is at fault.
            SendErrorKind::NoMember
            | SendErrorKind::InvalidRequest
            | SendErrorKind::RequestBody => choice.declined(),
        }
    }
}
