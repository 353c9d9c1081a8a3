//! Streams of speech, transcripts and images. No server can continue one, but another server can begin it again while the client has
//! nothing of it.

use super::{is_timeout, source};
use crate::formats::answer::events::body_of;
use crate::service::call::ModelCall;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError};
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_core::model_api::server_error::ErrorSubject;
use astromesh_router::{BudgetExemption, Routed, StreamWatch};
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use hyper::header::CONTENT_LENGTH;
use std::sync::Arc;
use tokio::time::Instant;

struct MediaStream {
    body: Body,
    watch: StreamWatch,
    source: String,
    /// When its head arrived.
    start: Instant,
    of_server: AnswerStatus,
    of_client: AnswerStatus,
    /// `None` once the stream cannot begin again.
    call: Option<Arc<ModelCall>>,
}

/// Repeats the request once if the stream fails before its first output, but not after a timeout or a refusal.
pub(super) fn with_restart(mut response: Response, call: Arc<ModelCall>) -> Response {
    if call.request.has_acting_tools || !call.models.context.bodies.has_room() {
        return response;
    }
    let of_server = AnswerStatus::follow(&mut response, None);
    let of_client = AnswerStatus::default();
    response.extensions_mut().insert(of_client.clone());
    response.headers_mut().remove(CONTENT_LENGTH);
    let (watch, source) = (StreamWatch::of(&response), source(response.headers()));
    response.map(|body| {
        let media = MediaStream {
            body,
            watch,
            source,
            start: Instant::now(),
            of_server,
            of_client,
            call: Some(call),
        };
        body_of(stream::unfold(media, async |mut media| {
            Some((media.next().await?, media))
        }))
    })
}

/// Whether the server reports an error in the request, which another run would have too.
fn is_refusal(outcome: &AnswerOutcome) -> bool {
    if outcome.subject() == Some(ErrorSubject::Blocked) {
        return true;
    }
    outcome.reported_error().is_some_and(|(status, _)| {
        matches!(
            status,
            StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY
        )
    })
}

impl MediaStream {
    async fn next(&mut self) -> Option<Result<Frame<Bytes>, BoxError>> {
        let mut frame = self.body.frame().await;
        if self.of_server.outcome().is_failure()
            && let Some(call) = self.call.take()
            && !is_refusal(&self.of_server.outcome())
            && !is_timeout(frame.as_ref(), self.start.elapsed(), &call.models)
            && Box::pin(self.restart(&call)).await
        {
            frame = self.body.frame().await;
        }
        if self.of_server.has_output() {
            self.call = None;
        }
        self.of_client
            .set(self.of_server.has_output(), &self.of_server.outcome());
        frame
    }

    /// Returns whether a server has taken over.
    async fn restart(&mut self, call: &ModelCall) -> bool {
        let mut request = call.request.clone();
        request.is_restart = true;
        let outcome = self.of_server.outcome();
        call.count_break(0, &outcome, &self.watch);
        let lost = call.record_break(&self.source, 0, &outcome, &self.watch);
        let mut exemption = BudgetExemption::default();
        match call
            .replace(
                &mut self.body,
                &request,
                call.search_timeout(&request),
                lost,
                &mut exemption,
            )
            .await
        {
            Ok(Routed { mut response, .. }) => {
                call.models
                    .continued
                    .add(&self.source, &source(response.headers()));
                self.of_server = AnswerStatus::follow(&mut response, None);
                self.body = response.into_body();
                true
            }
            Err(reason) => {
                log::warn!("an answer of {} is lost: {reason}", self.source);
                false
            }
        }
    }
}
