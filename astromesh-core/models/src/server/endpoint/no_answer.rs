//! Why a model server has not answered a request. This stays a value until it is known that the client gets it.

use astromesh_core::api::AttemptOutcome;
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use astromesh_core::model_api::server_error::{ErrorSubject, ServerError};
use hyper::body::Bytes;
use hyper::{HeaderMap, StatusCode};
use std::time::Duration;

/// A server has not answered.
#[derive(Clone, Debug)]
pub(crate) struct NoAnswer {
    pub(crate) kind: NoAnswerKind,
    /// A text that continues after the name of the provider. For [`NoAnswerKind::TooManyRequests`], it is the message for the client.
    pub(crate) reason: String,
}

/// What has happened instead of an answer.
#[derive(Clone, Debug)]
pub(crate) enum NoAnswerKind {
    /// The server has sent an error.
    Error(Box<ServerReply>),
    /// It has sent a whole body with the status 200, but has not finished the text in it.
    Incomplete(Box<ServerReply>),
    /// It has ended the text early, and says so.
    Aborted,
    /// The connection closed before an answer.
    Broken,
    /// There was no answer in time. The model may still be working.
    Late,
    /// There was no connection.
    NotSent,
    /// This node has not asked the server, which does not offer the API.
    LacksApi,
    /// This node has left the server, which answers no health checks.
    Silent,
    /// This node has not asked the server, or has left it before it began the work.
    Unavailable,
    /// This node has not asked the server, which has too many requests for so long.
    TooManyRequests(Duration),
}

/// What a server has sent instead of an answer, without its key.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerReply {
    pub(crate) status: StatusCode,
    /// Those that a client may get.
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// How long the server wants no requests.
    pub(crate) retry_after: Option<Duration>,
}

impl NoAnswer {
    pub(crate) fn new(kind: NoAnswerKind, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
        }
    }

    /// What the server has sent, if anything.
    pub(crate) fn reply(&self) -> Option<&ServerReply> {
        match &self.kind {
            NoAnswerKind::Error(reply) | NoAnswerKind::Incomplete(reply) => Some(reply),
            _ => None,
        }
    }

    /// The outcome of the attempt, for the record of the request.
    pub(crate) fn outcome(&self) -> AttemptOutcome {
        match &self.kind {
            NoAnswerKind::Error(reply) if reply.status.is_client_error() => AttemptOutcome::Refused,
            NoAnswerKind::Error(_) => AttemptOutcome::ServerError,
            NoAnswerKind::Incomplete(_) | NoAnswerKind::Aborted => AttemptOutcome::BrokeOff,
            NoAnswerKind::Broken => AttemptOutcome::Broken,
            NoAnswerKind::Late => AttemptOutcome::Timeout,
            NoAnswerKind::NotSent => AttemptOutcome::NotSent,
            NoAnswerKind::LacksApi | NoAnswerKind::TooManyRequests(_) => AttemptOutcome::Rejected,
            NoAnswerKind::Silent | NoAnswerKind::Unavailable => AttemptOutcome::Unavailable,
        }
    }

    /// What the error is about, if the server has sent one.
    pub(crate) fn subject(&self) -> Option<ErrorSubject> {
        Some(self.reply()?.error().subject())
    }

    /// Whether the client gets the reply if no server does better: a 500 with a message, a 400 for a failed load, or an incomplete answer.
    pub(crate) fn is_for_client(&self) -> bool {
        match &self.kind {
            NoAnswerKind::Error(reply) if reply.status == StatusCode::BAD_REQUEST => {
                reply.error().subject() == ErrorSubject::Loading
            }
            NoAnswerKind::Error(reply) => {
                reply.status == StatusCode::INTERNAL_SERVER_ERROR && reply.has_message()
            }
            kind => matches!(kind, NoAnswerKind::Incomplete(_)),
        }
    }

    /// Whether the server has failed in a way that does not say whether it or the request is at fault.
    pub(crate) fn may_be_caused_by_request(&self) -> bool {
        match &self.kind {
            NoAnswerKind::Error(reply) => reply.status == StatusCode::INTERNAL_SERVER_ERROR,
            kind => matches!(
                kind,
                NoAnswerKind::Incomplete(_) | NoAnswerKind::Broken | NoAnswerKind::Aborted
            ),
        }
    }
}

impl ServerReply {
    pub(crate) fn error(&self) -> ServerError {
        ServerError::of_response(self.status, &self.body)
    }

    pub(crate) fn has_message(&self) -> bool {
        !self.error().message.is_empty()
    }

    /// The response for the client.
    pub(crate) fn to_response(&self) -> Response {
        let mut response = Response::new(full(self.body.clone()));
        *response.status_mut() = self.status;
        response.headers_mut().clone_from(&self.headers);
        response
    }
}
