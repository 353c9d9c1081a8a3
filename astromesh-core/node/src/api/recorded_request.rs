//! The record of a request for an agent or a model, from its arrival to its last byte, and its line in the log.

use crate::app::App;
use astromesh_core::api::{REQUEST_ID_HEADER, RequestOutcome};
use astromesh_router::assign_request_id;
use astromesh_telemetry::logging::REQUESTS;
use astromesh_telemetry::requests::Recorder;
use astromesh_telemetry::traces::Span;
use hyper::Request;
use log::Level;
use std::net::IpAddr;
use tokio::time::Instant;

/// Marks a response that only tells its client where to ask next. It is neither counted nor recorded.
#[derive(Clone, Copy)]
pub(crate) struct NotCounted;

/// Writes the line of a request into the log, within its span.
type LogLine = Box<dyn FnOnce(&Recorder) + Send + Sync>;

/// A request that has a record.
pub(crate) struct RecordedRequest {
    pub(crate) recorder: Recorder,
    /// Its number in the records of this node. `None` if another node has forwarded it, and lists it.
    number: Option<u64>,
    /// `None` if requests are not logged.
    log: Option<LogLine>,
}

impl RecordedRequest {
    /// Gives a request from `address` its id and its record. `None` if it is neither listed nor logged.
    pub(crate) fn begin<B>(
        app: &App,
        address: IpAddr,
        request: &mut Request<B>,
        span: &Span,
        is_of_client: bool,
        arrival: Instant,
    ) -> Option<Self> {
        let is_logged = log::log_enabled!(target: REQUESTS, Level::Debug);
        if !is_of_client && !is_logged {
            return None;
        }
        assign_request_id(request.headers_mut());
        let id = request
            .headers()
            .get(REQUEST_ID_HEADER)
            .and_then(|id| id.to_str().ok());
        let recorder = Recorder::new(id.unwrap_or_default(), request.uri().path(), arrival);
        request.extensions_mut().insert(recorder.clone());
        let log = is_logged.then(|| -> LogLine {
            let (in_span, method) = (span.scope(), request.method().clone());
            Box::new(move |recorder| in_span(&|| recorder.log(address, &method)))
        });
        Some(Self {
            number: is_of_client.then(|| app.requests.open(&recorder)),
            recorder,
            log,
        })
    }

    /// Ends the record. Without an outcome, the request goes on elsewhere, and is neither listed nor logged here.
    pub(crate) fn end(self, app: &App, outcome: Option<RequestOutcome>) {
        let Some(outcome) = outcome else {
            if let Some(number) = self.number {
                app.requests.discard(number);
            }
            return;
        };
        self.recorder.end(outcome);
        if let Some(number) = self.number {
            app.requests.close(number);
        }
        if let Some(log) = self.log {
            log(&self.recorder);
        }
    }
}
