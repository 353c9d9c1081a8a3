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

/// Whether no node answered, for `SeedView::is_silent`, which has only the text of the failure.
pub(crate) fn is_silence(failure: &str) -> bool {
    let beginnings = [
        "connection refused",
        "no answer in time",
        "cannot be reached",
        "it answers with an error",
    ];
    beginnings.iter().any(|text| failure.starts_with(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::message::RequestError;
    use crate::values::seed_failure::SeedFailure;

    #[test]
    fn the_text_of_a_failure_agrees_with_its_cause() {
        for (error, is_silent) in [
            (RequestError::Refused, true),
            (RequestError::TimedOut, true),
            (RequestError::Unreachable("no route".into()), true),
            (RequestError::InTrouble("status 503".into()), true),
            (RequestError::Unusable("status 404".into()), false),
            (RequestError::Key("another key".into()), false),
            (RequestError::SameId, false),
            (RequestError::Left, false),
        ] {
            assert_eq!(is_silence(&error.to_string()), is_silent, "{error}");
            assert_eq!(
                SeedFailure::from_error(&error) == SeedFailure::Silent,
                is_silent,
                "{error}"
            );
        }
    }
}
