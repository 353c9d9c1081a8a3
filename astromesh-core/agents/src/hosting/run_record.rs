//! Counts a run for the health of its agent.

use astromesh_core::http::response::Response;
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_telemetry::replica_log::{ReplicaRun, RunEnding};
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};

/// How much of the body of an error is read for its message.
const MAX_ERROR_BYTES: usize = 4 * 1_024;

/// An error response, which is counted when its body has been forwarded.
struct ErrorResponse {
    run: Option<ReplicaRun>,
    /// Makes the ending from the text of the error.
    ending: fn(String) -> RunEnding,
    status: StatusCode,
    body: Vec<u8>,
}

/// Has `run` end with this result. An error says that the server of the agent did not get the request.
pub(crate) fn record(
    run: ReplicaRun,
    result: Result<Response, Response>,
) -> Result<Response, Response> {
    let response = match result {
        Ok(response) => response,
        Err(response) => return Err(read_error(run, RunEnding::NotSent, response)),
    };
    Ok(match response.status().as_u16() {
        ..=399 => run.attach(response),
        // The node chooses the credentials, the path and the method, so these are no mistakes of the client.
        401 | 404 | 405 | 500.. => read_error(run, RunEnding::Failed, response),
        _ => {
            run.end(RunEnding::Refused);
            response
        }
    })
}

fn read_error(run: ReplicaRun, ending: fn(String) -> RunEnding, response: Response) -> Response {
    let mut error = ErrorResponse {
        run: Some(run),
        ending,
        status: response.status(),
        body: Vec::new(),
    };
    let read = move |frame: &Frame<Bytes>| error.read(frame);
    response.map(|body| body.inspect_frame(read).boxed_unsync())
}

impl ErrorResponse {
    fn read(&mut self, frame: &Frame<Bytes>) {
        let data = frame.data_ref().map_or(&[][..], |data| data);
        let room = MAX_ERROR_BYTES - self.body.len();
        self.body.extend_from_slice(&data[..data.len().min(room)]);
    }
}

impl Drop for ErrorResponse {
    fn drop(&mut self) {
        let (status, reason) = (self.status.as_u16(), error_reason(&self.body));
        let words: Vec<&str> = reason.split_whitespace().collect();
        let text = match words.is_empty() {
            true => format!("HTTP {status}"),
            false => format!("HTTP {status}: {}", words.join(" ")),
        };
        if let Some(run) = self.run.take() {
            run.end((self.ending)(text));
        }
    }
}
