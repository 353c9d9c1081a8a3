//! One call of a model, in the format of Chat Completions.

use crate::json_request;
use crate::model_agent::model_answer::{self, Completion};
use crate::run::Run;
use crate::run::error::{ModelRejection, RunError};
use crate::run::event_stream::EventSender;
use crate::run::nesting::number;
use astromesh_core::api::{HOPS_HEADER, PROVIDER_HEADER};
use astromesh_core::http::read_bounded;
use astromesh_core::http::response::{Response, is_retry_forbidden};
use astromesh_core::model_api::SentText;
use astromesh_core::model_api::error_reason::error_reason;
use astromesh_core::model_api::server_error::{ErrorSubject, Excess, ServerError};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{HeaderValue, RETRY_AFTER};
use std::sync::Arc;

const MAX_ERROR_BYTES: usize = 64 * 1_024;

impl Run {
    /// Calls a model. `events` get its text as it arrives. `sent` is the beginning of an answer that the client has from a node that is gone.
    pub(crate) async fn call_model(
        &self,
        provider: Option<&str>,
        body: Bytes,
        sent: Option<String>,
        events: &EventSender,
    ) -> Result<Completion, RunError> {
        let mut request = json_request(body);
        if let Some(provider) = provider {
            let provider = HeaderValue::from_str(provider).map_err(|_| {
                RunError::bad_gateway(format!("{provider:?} is not a valid provider name"))
            })?;
            request.headers_mut().insert(PROVIDER_HEADER, provider);
        }
        self.trace_headers.write(request.headers_mut());
        self.client.write(request.headers_mut());
        // The header is for the next node, which is one hop further.
        let hops = number(&self.headers, &HOPS_HEADER).saturating_sub(1);
        let models = Arc::clone(&self.models);
        let response = models.chat(hops, sent.map(SentText), request).await;
        if !response.status().is_success() {
            return Err(read_error(response).await);
        }
        model_answer::read(response, events).await
    }
}

/// Reads an error in any of the usual formats.
async fn read_error(response: Response) -> RunError {
    let (head, body) = response.into_parts();
    let body = read_bounded(body, MAX_ERROR_BYTES)
        .await
        .unwrap_or_default();
    let message = error_reason(&body);
    let status = match head.status {
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => head.status,
        // A missing model is a 404 of the model, not of the agent.
        _ => StatusCode::BAD_GATEWAY,
    };
    let detail = format!(
        "the model request failed with status {}: {message}",
        head.status.as_u16()
    );
    RunError {
        retry_after: head.headers.get(RETRY_AFTER).cloned(),
        is_final: is_retry_forbidden(&head.headers),
        rejection: rejection(&ServerError::of_response(head.status, &body), message),
        ..RunError::new(status, detail)
    }
}

fn rejection(error: &ServerError, message: String) -> Option<ModelRejection> {
    match (error.status.as_u16(), error.subject()) {
        (_, ErrorSubject::Blocked) => Some(ModelRejection::Blocked),
        // No other request would help.
        (_, ErrorSubject::Account) => None,
        (413, _) | (_, ErrorSubject::Size(Excess::Prompt)) => Some(ModelRejection::TooLong),
        (429, _) => None,
        _ if error.mentions_length() => Some(ModelRejection::PerhapsTooLong),
        (400 | 422, _) if message.is_empty() => Some(ModelRejection::Unexplained),
        (400 | 422, _) => Some(ModelRejection::Other(message)),
        // llama.cpp reports pictures that its model cannot see as its own failure.
        _ if error.mentions_attachment() => Some(ModelRejection::Other(message)),
        _ => None,
    }
}
