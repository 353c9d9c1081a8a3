//! The only code that reads the wording of a message, where a release has no typed cause.

use crate::values::message::RejectionCause;

/// The cause of a rejection by a node up to 0.1.6, which sends only a text.
pub(crate) fn rejection_cause(detail: &str) -> Option<RejectionCause> {
    if detail.starts_with("record: the merge policy of ") {
        Some(RejectionCause::NotAdmitted)
    } else if detail.starts_with("url: nodes must not call ") {
        Some(RejectionCause::ForbiddenAddress)
    } else {
        None
    }
}
