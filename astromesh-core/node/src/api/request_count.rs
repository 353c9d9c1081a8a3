//! Counts each request once, from its arrival to its end. It counts with 499 if its client has left before the response, as in nginx, and
//! with 502 if its answer has failed after the status 200.

use crate::api::recorded_request::{NotCounted, RecordedRequest};
use crate::api::routes::Route;
use crate::app::App;
use astromesh_core::api::{ROUTED_TO_HEADER, RequestOutcome};
use astromesh_core::http::Body;
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_router::is_declined;
use astromesh_telemetry::client_log::ClientEnding;
use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame};
use hyper::header::HeaderValue;
use hyper::{StatusCode, Uri};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How much of the body of an error is kept for its message.
const MAX_ERROR_BYTES: usize = 4_096;

/// A request that is counted when this is dropped.
pub(crate) struct RequestCount {
    app: Arc<App>,
    route: Option<&'static Route>,
    /// What a client has asked of an agent or a model. `None` if another node forwards the request, which counts it there.
    client_uri: Option<Uri>,
    arrival: Instant,
    /// The time until the response began.
    latency: Option<Duration>,
    ran_by: Option<HeaderValue>,
    stage: Stage,
    recorded: Option<RecordedRequest>,
    /// Whether it has a record, and is a stream without output so far.
    awaits_first_token: bool,
}

enum Stage {
    Waiting,
    /// The request goes on at its gateway, or its client asks another route.
    Declined,
    /// The status says all.
    Responded(StatusCode),
    /// The beginning of this body has the message.
    Error(StatusCode, Vec<u8>),
    Answering(StatusCode, AnswerStatus),
    /// The node has closed the connection, because the token is no longer valid.
    AccessEnded,
}

impl RequestCount {
    /// `client_uri` is set if a client calls an agent or a model.
    pub(crate) fn begin(
        app: &Arc<App>,
        route: Option<&'static Route>,
        client_uri: Option<Uri>,
        recorded: Option<RecordedRequest>,
        arrival: Instant,
    ) -> Self {
        Self {
            app: Arc::clone(app),
            route,
            client_uri,
            arrival,
            latency: None,
            ran_by: None,
            stage: Stage::Waiting,
            recorded,
            awaits_first_token: false,
        }
    }

    /// Counts the request at once, or when the body of `response` ends.
    pub(crate) fn end_with(mut self, mut response: Response) -> Response {
        let status = response.status();
        self.latency = Some(self.arrival.elapsed());
        self.ran_by = response.headers().get(ROUTED_TO_HEADER).cloned();
        if let Some(recorded) = &self.recorded {
            recorded.recorder.set_status(status);
            self.awaits_first_token = is_stream(response.headers());
        }
        self.stage =
            if is_declined(&response) || response.extensions().get::<NotCounted>().is_some() {
                Stage::Declined
            } else if self.client_uri.is_some() && matches!(status.as_u16(), 404 | 429 | 500..) {
                Stage::Error(status, Vec::new())
            } else if status.is_success() && self.route.is_some_and(Route::is_agent_run) {
                Stage::Answering(status, AnswerStatus::follow_run(&mut response))
            } else if status.is_success() && self.route.is_some_and(Route::is_traced) {
                Stage::Answering(status, AnswerStatus::follow(&mut response, None))
            } else {
                Stage::Responded(status)
            };
        if matches!(self.stage, Stage::Declined | Stage::Responded(_)) {
            return response;
        }
        response.map(|body| Body::new(body.inspect_frame(move |frame| self.read(frame))))
    }

    fn read(&mut self, frame: &Frame<Bytes>) {
        if self.awaits_first_token
            && let (Stage::Answering(_, answer), Some(recorded)) = (&self.stage, &self.recorded)
            && answer.has_output()
        {
            self.awaits_first_token = false;
            recorded.recorder.set_first_token();
        }
        if let Stage::Error(_, body) = &mut self.stage
            && let Some(data) = frame.data_ref()
        {
            body.extend(data.iter().take(MAX_ERROR_BYTES - body.len()));
        }
    }

    /// The outcome in its record.
    fn outcome(&self) -> Option<RequestOutcome> {
        Some(match &self.stage {
            Stage::Declined => return None,
            Stage::Waiting => RequestOutcome::Abandoned,
            Stage::AccessEnded => RequestOutcome::Refused,
            Stage::Responded(status) | Stage::Error(status, _) => match status.as_u16() {
                ..400 => RequestOutcome::Success,
                429 | 500.. => RequestOutcome::Failed,
                _ => RequestOutcome::Refused,
            },
            Stage::Answering(_, answer) => match answer.outcome() {
                AnswerOutcome::Complete => RequestOutcome::Success,
                AnswerOutcome::Abandoned => RequestOutcome::Abandoned,
                AnswerOutcome::Refused(_) => RequestOutcome::Refused,
                AnswerOutcome::Failed(_) | AnswerOutcome::Aborted(_) | AnswerOutcome::CutOff(_) => {
                    RequestOutcome::Failed
                }
            },
        })
    }

    /// The status for the metrics, and what the client has got.
    fn ending(&self) -> Option<(StatusCode, ClientEnding)> {
        let left = || ClientEnding::Left(self.arrival.elapsed());
        Some(match &self.stage {
            Stage::Declined => return None,
            Stage::Waiting => (
                StatusCode::from_u16(499).expect("a status has three digits"),
                left(),
            ),
            Stage::AccessEnded => (StatusCode::UNAUTHORIZED, ClientEnding::Served),
            Stage::Responded(status) => (*status, ClientEnding::Served),
            Stage::Error(status, body) => {
                let error = format!("HTTP {}: {}", status.as_u16(), error_reason(body));
                if *status == StatusCode::NOT_FOUND {
                    (*status, ClientEnding::NotFound(error))
                } else {
                    (*status, ClientEnding::Failed(error))
                }
            }
            Stage::Answering(status, answer) => match answer.outcome() {
                AnswerOutcome::Abandoned if !answer.has_output() => (*status, left()),
                AnswerOutcome::Abandoned | AnswerOutcome::Complete => {
                    (*status, ClientEnding::Served)
                }
                AnswerOutcome::Refused(_) => (StatusCode::BAD_REQUEST, ClientEnding::Served),
                AnswerOutcome::Failed(_) | AnswerOutcome::Aborted(_) | AnswerOutcome::CutOff(_) => {
                    let error = "the response broke off, or ended with an error";
                    (
                        StatusCode::BAD_GATEWAY,
                        ClientEnding::Failed(error.to_owned()),
                    )
                }
            },
        })
    }
}

impl Drop for RequestCount {
    fn drop(&mut self) {
        if let Some(recorded) = self.recorded.take() {
            if recorded.recorder.is_refused()
                && matches!(self.stage, Stage::Waiting | Stage::Answering(..))
            {
                self.stage = Stage::AccessEnded;
            }
            recorded.end(&self.app, self.outcome());
        }
        let Some((status, ending)) = self.ending() else {
            return;
        };
        let app = &self.app;
        if self.route.is_some_and(Route::is_traced) {
            app.recent_load.count_request();
        } else if matches!(self.stage, Stage::Waiting) {
            // Gateways cancel reservations and quotes all the time.
            return;
        }
        if let Some(uri) = &self.client_uri {
            app.client_log.add(uri.path(), ending);
        }
        app.context.metrics.count_response(
            |name| app.knows_node(name),
            Route::label(self.route),
            self.ran_by.as_ref(),
            status,
            self.latency.unwrap_or_else(|| self.arrival.elapsed()),
        );
    }
}
