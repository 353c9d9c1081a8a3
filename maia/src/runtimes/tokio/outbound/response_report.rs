//! Tells the load balancer how a response went. A success counts only when the body has ended.

use super::recipient::Recipient;
use super::verdict::{Rule, Verdict};
use crate::runtimes::tokio::replay_body::BodyFailure;
use crate::values::view::Member;
use hyper::{HeaderMap, Response, Version};
use std::time::Duration;

/// The outcome of a response whose head has arrived. Only the first report counts. If the caller
/// drops the response before its end, it is a success.
pub(crate) struct ResponseReport {
    recipient: Recipient,
    /// The time until the head.
    latency: Duration,
    /// Judges the trailers of a gRPC call. `None` is the default rule.
    rule: Option<Rule>,
    upload: Option<BodyFailure>,
}

impl ResponseReport {
    /// Reports the `verdict` on the head at once, unless it is a success.
    pub(crate) fn new(
        recipient: Recipient,
        verdict: Verdict,
        rule: Option<Rule>,
        upload: Option<BodyFailure>,
    ) -> Self {
        let latency = match &recipient {
            Recipient::Chosen(choice) => choice.responded(),
            Recipient::Addressed(_) => Duration::ZERO,
        };
        let report = Self {
            recipient,
            latency,
            rule,
            upload,
        };
        if verdict != Verdict::Success {
            report.report(verdict);
        }
        report
    }

    pub(crate) fn member(&self) -> &Member {
        self.recipient.member()
    }

    /// The body is complete.
    pub(crate) fn ended(&self) {
        self.report(Verdict::Success);
    }

    /// The body has ended with `trailers`. A gRPC code there counts as it would in the head.
    pub(crate) fn ended_with(&self, trailers: &HeaderMap) {
        if trailers.get("grpc-status").is_none_or(|code| code == "0") {
            return self.ended();
        }
        let (mut head, ()) = Response::new(()).into_parts();
        head.version = Version::HTTP_2;
        head.headers = trailers.clone();
        self.report(Verdict::by(self.rule.as_ref(), &head));
    }

    /// The body has ended with an error.
    pub(crate) fn broke(&self) {
        let is_callers_fault = self.upload.as_ref().is_some_and(|it| it.get().is_some());
        match &self.recipient {
            Recipient::Chosen(choice) if is_callers_fault => choice.declined(),
            _ => self.report(Verdict::Failure),
        }
    }

    fn report(&self, verdict: Verdict) {
        let Recipient::Chosen(choice) = &self.recipient else {
            return;
        };
        match verdict {
            Verdict::Success => choice.answered_after(self.latency),
            // A member that runs nothing always looks idle. Rejections make it wait for its turn.
            Verdict::Rejected | Verdict::NotRun => choice.rejected(),
            Verdict::Failure => choice.failed(),
        }
    }
}

impl Drop for ResponseReport {
    fn drop(&mut self) {
        self.ended();
    }
}
