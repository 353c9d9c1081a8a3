//! The member that gets a request of the program, and the reports on its health.

use super::send_error::SendErrorKind;
use crate::load_balancing::choice::Choice;
use crate::values::view::Member;

/// The member that gets a request. It is in a box, because each step of a request and of its response moves it.
#[derive(Debug)]
pub(crate) enum Recipient {
    /// The load balancer has chosen it, and learns the outcome.
    Chosen(Box<Choice>),
    /// The caller has named it. The request says nothing about a service, because the member need not offer one.
    Addressed(Box<Member>),
}

impl From<Choice> for Recipient {
    fn from(choice: Choice) -> Self {
        Self::Chosen(Box::new(choice))
    }
}

impl Recipient {
    pub(crate) fn member(&self) -> &Member {
        match self {
            Self::Chosen(choice) => choice,
            Self::Addressed(member) => member,
        }
    }

    pub(crate) fn report_declined(&self) {
        if let Self::Chosen(choice) = self {
            choice.declined();
        }
    }

    pub(crate) fn report_error(&self, kind: SendErrorKind) {
        let Self::Chosen(choice) = self else { return };
        match kind {
            SendErrorKind::Connect | SendErrorKind::MemberEnded => choice.unreachable(),
            // One request can cause this, if its handler panics or does not read its body. A dead
            // member also refuses the next connection.
            SendErrorKind::NoResponse => choice.failed(),
            // The timeout may be too short. A dropped choice compares the wait with the usual latency.
            SendErrorKind::Timeout => {}
            // The caller is at fault.
            SendErrorKind::NoMember
            | SendErrorKind::InvalidRequest
            | SendErrorKind::RequestBody => choice.declined(),
        }
    }
}
