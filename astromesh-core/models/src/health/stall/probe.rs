//! The short request that finds out whether the engine of a server works.

use crate::formats::request::Wanted;
use crate::health::stall::evidence::DOUBTFUL_TIMEOUT;
use crate::health::stall::runner_expiry::RunnerExpiry;
use crate::server::endpoint::Endpoint;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::no_answer::NoAnswerKind;
use astromesh_core::http::read_bounded;
use astromesh_core::model_api::row::Probe;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// An engine that recovers may have lost its requests, so a probe without an answer is sent again: first after this time, and then after
/// as long as it has waited in all. The answer may need a model to be loaded.
const FIRST_RENEWAL: Duration = Duration::from_secs(30);
const LAST_RENEWAL: Duration = Duration::from_secs(240);

const MAX_ANSWER_BYTES: usize = 64 * 1_024;

/// The fields that limit the tokens of a probe to one. Responses allows no lower limit than 16.
const TOKEN_LIMITS: [&str; 3] = ["/max_tokens", "/n_predict", "/options/num_predict"];

/// A request for so many `tokens` with the API, the model and the `runner_fields` of a client's request. Ollama would load the model anew
/// for other options. Without `keep_alive`, it keeps the time that a client has set.
pub(crate) fn probe_request(
    endpoint: &Endpoint,
    wanted: &Wanted,
    runner_fields: Option<&Value>,
    tokens: u32,
) -> Request<Bytes> {
    let mut body = body(wanted, runner_fields);
    for field in TOKEN_LIMITS {
        if let Some(limit) = body.pointer_mut(field) {
            *limit = tokens.into();
        }
    }
    let mut request = Request::new(Bytes::from(body.to_string()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = endpoint.uri(probe_of(wanted).path, None);
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(CONTENT_TYPE, json);
    endpoint.authorize(Some(wanted.api), request.headers_mut());
    request
}

fn probe_of(wanted: &Wanted) -> &'static Probe {
    let text = wanted.api.text();
    &text.expect("only requests for text are probed").stall_probe
}

fn body(wanted: &Wanted, runner_fields: Option<&Value>) -> Value {
    let mut body: Value = serde_json::from_str(probe_of(wanted).body).expect("the table has JSON");
    let runner_fields = runner_fields.unwrap_or(&Value::Null);
    for (name, value) in runner_fields["options"].as_object().into_iter().flatten() {
        if body["options"][name].is_null() {
            body["options"][name] = value.clone();
        }
    }
    if !runner_fields["shift"].is_null() {
        body["shift"] = runner_fields["shift"].clone();
    }
    body["model"] = wanted.model.as_str().into();
    body["stream"] = false.into();
    body
}

/// Returns when the server reacts to the probe. An error or a closed connection is a reaction, too: a server that fails does not hang, and
/// other rules deal with it. Only an Ollama server has an `expiry`.
pub(super) async fn wait_for_reaction(
    client: ProviderClient,
    probe: Request<Bytes>,
    expiry: Option<RunnerExpiry>,
) {
    let start = Instant::now();
    loop {
        let reacts = async {
            match client.send(probe.clone(), true).await {
                Err(error) => !matches!(error.kind, NoAnswerKind::Late),
                // A proxy in front of the server has given up.
                Ok(response) if response.status() == StatusCode::GATEWAY_TIMEOUT => false,
                Ok(response) => {
                    drop(read_bounded(response.into_body(), MAX_ANSWER_BYTES).await);
                    true
                }
            }
        };
        let limit = start.elapsed().clamp(FIRST_RENEWAL, LAST_RENEWAL);
        match timeout(limit, reacts).await {
            Ok(true) => return,
            Ok(false) => sleep(Duration::from_secs(1)).await,
            Err(_) => {}
        }
        if let Some(expiry) = &expiry
            && start.elapsed() >= DOUBTFUL_TIMEOUT
        {
            expiry.wait(&client).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ModelRequest;
    use astromesh_core::model_api::ModelApi;
    use hyper::HeaderMap;
    use serde_json::json;

    #[test]
    fn a_probe_makes_ollama_load_nothing() {
        let chat = r#"{"model":"m","options":{"num_ctx":8192,"use_mmap":false,"num_predict":9},"shift":true,"keep_alive":0}"#;
        let chat = ModelRequest::read(ModelApi::OllamaChat, None, &HeaderMap::new(), chat.into());
        let chat = chat.expect("it names a model");
        let probe = body(&chat.wanted(), chat.runner_fields.as_deref());
        assert_eq!(
            probe["options"],
            json!({"num_ctx": 8192, "use_mmap": false, "num_predict": 1})
        );
        assert_eq!(
            (&probe["shift"], &probe["keep_alive"]),
            (&json!(true), &Value::Null)
        );
        assert_eq!(
            (&probe["model"], &probe["stream"]),
            (&json!("m"), &json!(false))
        );
    }
}
