//! What has gone wrong in the attempts at a request, and the response that the client gets if no node runs it.

use crate::attempts::Attempts;
use crate::attempts::attempt_end::AttemptEnd;
use crate::request::rejection::Rejection;
use crate::request::routed::{RouteOutcome, Routed};
use crate::request::target::{ErrorResponses, Target};
use astromesh_core::api::SERVER_ERROR_HEADER;
use astromesh_core::http::response::Response;
use astromesh_core::text::excerpt;
use hyper::StatusCode;

/// The failed attempts at one request.
#[derive(Default)]
pub(crate) struct Failures {
    /// Why nodes could not be reached.
    unreachable: Vec<String>,
    /// The most telling one of the nodes that ran nothing.
    rejection: Option<Box<Rejection>>,
    /// The response if the outcome stays unknown.
    unknown: Option<Routed>,
}

impl Failures {
    /// Keeps what an attempt says, for the case that no later one succeeds.
    pub(crate) fn add(&mut self, end: AttemptEnd) {
        match end {
            // The node is gone, and another one has its address. No client would retry that status.
            AttemptEnd::Rejected(_, rejection, _) if rejection.is_misdirected() => {
                self.add_unreachable(rejection.outcome().to_string());
            }
            AttemptEnd::RejectedHere(rejection) | AttemptEnd::Rejected(_, rejection, _) => {
                self.add_rejection(rejection);
            }
            AttemptEnd::NotSent(node) | AttemptEnd::Skipped(Some(node)) => {
                self.add_unreachable(node.reason);
            }
            AttemptEnd::Lost { unknown, .. } | AttemptEnd::Silent(_, unknown) => {
                self.unknown = Some(unknown);
            }
            AttemptEnd::Responded(_)
            | AttemptEnd::Declined(_)
            | AttemptEnd::Skipped(None)
            | AttemptEnd::SlowConnection
            | AttemptEnd::BodyGone => {}
        }
    }

    pub(crate) fn add_unreachable(&mut self, reason: String) {
        self.unreachable.push(reason);
    }

    /// If one node cannot run the request now, that says more than that another never can. If one has the target and lacks the API, that
    /// says more than that another does not have it. The error of a model server says more than that another one is down.
    pub(crate) fn add_rejection(&mut self, mut new: Box<Rejection>) {
        if let Some(last) = &self.rejection {
            let says_more = match new.status {
                StatusCode::NOT_FOUND => false,
                StatusCode::TOO_MANY_REQUESTS => true,
                _ if new.is_refusal() => last.is_not_found(),
                _ => !last.is_server_error(),
            };
            if !says_more {
                return;
            }
            if let Some(error) = last.headers.get(SERVER_ERROR_HEADER) {
                new.headers.insert(SERVER_ERROR_HEADER, error.clone());
            }
        }
        self.rejection = Some(new);
    }

    /// Adds the nodes that have the target, or had it, unless a node has said more than that it lacks it.
    pub(crate) fn add_unavailable_nodes(&mut self, target: &impl ErrorResponses) {
        if self
            .rejection
            .as_ref()
            .is_none_or(|rejection| rejection.is_not_found())
        {
            self.unreachable.extend(target.unavailable());
        }
    }

    /// The response for a request that gets no retry after this `end`.
    pub(crate) fn end_with<T: Target>(
        &mut self,
        end: AttemptEnd,
        attempts: &Attempts<'_, T>,
    ) -> Routed {
        match end {
            AttemptEnd::Responded(routed) => routed,
            AttemptEnd::Rejected(node, rejection, waited) if !rejection.is_misdirected() => {
                Routed {
                    node: Some(node),
                    waited,
                    ..Routed::rejected(
                        response(*rejection, attempts.target),
                        RouteOutcome::Forwarded,
                    )
                }
            }
            end => {
                self.add(end);
                self.response(attempts, true)
            }
        }
    }

    /// The response if no node has run the request. `is_known` says whether some node has the target.
    pub(crate) fn response<T: Target>(
        &mut self,
        attempts: &Attempts<'_, T>,
        is_known: bool,
    ) -> Routed {
        if let Some(unknown) = self.unknown.take() {
            return unknown;
        }
        match self.rejection.take() {
            // A node that could not be reached may be able to run it.
            Some(rejection) if self.unreachable.is_empty() || rejection.is_server_error() => {
                let outcome = match rejection.status {
                    StatusCode::NOT_FOUND => RouteOutcome::NotFound,
                    StatusCode::TOO_MANY_REQUESTS => RouteOutcome::Overloaded,
                    _ if rejection.is_refusal() => RouteOutcome::Refused,
                    _ => RouteOutcome::Unavailable,
                };
                Routed::rejected(response(*rejection, attempts.target), outcome)
            }
            None if self.unreachable.is_empty() && !is_known => {
                Routed::rejected(attempts.target.not_found(), RouteOutcome::NotFound)
            }
            _ => {
                let mut detail = format!(
                    "No available node provides {}",
                    attempts.target.description()
                );
                if !self.unreachable.is_empty() {
                    detail = format!("{detail} ({})", self.unreachable.join("; "));
                }
                attempts.debug(format_args!("is given up: {}", excerpt(&detail)));
                attempts.unavailable(&detail)
            }
        }
    }
}

fn response(rejection: Rejection, target: &impl ErrorResponses) -> Response {
    rejection.into_response(|status, reason| match status {
        StatusCode::NOT_FOUND => target.not_found(),
        _ => target.error(status, reason),
    })
}
