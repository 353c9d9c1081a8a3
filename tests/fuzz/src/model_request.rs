//! Reads requests to models. No body may cause a panic, and a node must read a JSON object as serde_json does.

use astromesh_core::model_api::ModelApi;
use astromesh_models::ModelRequest;
use hyper::HeaderMap;
use hyper::body::Bytes;
use serde_json::Value;
use serde_json::value::RawValue;

/// The first byte of an input chooses one.
const APIS: [ModelApi; 4] = [
    ModelApi::ChatCompletions,
    ModelApi::Responses,
    ModelApi::Completions,
    ModelApi::Embeddings,
];

/// Checks one input.
pub fn run(input: &[u8]) {
    let [choice, body @ ..] = input else {
        return;
    };
    let api = APIS[usize::from(*choice) % APIS.len()];
    let read = ModelRequest::read(api, None, &HeaderMap::new(), Bytes::copy_from_slice(body));
    let text = String::from_utf8_lossy(body);
    if read.is_ok() {
        let is_json = serde_json::from_str::<&RawValue>(&text).is_ok();
        assert!(is_json, "invalid JSON is accepted: {text}");
    }
    let Ok(fields) = serde_json::from_slice::<Value>(body) else {
        return;
    };
    let Some(model) = fields["model"].as_str().filter(|model| !model.is_empty()) else {
        return;
    };
    match read {
        Ok(request) => {
            assert_eq!(request.model, model, "{text}");
            assert_eq!(request.is_stream, fields["stream"] == true, "{text}");
            assert_eq!(
                request.is_background,
                fields["background"] == true,
                "{text}"
            );
        }
        Err(error) => assert!(
            error.to_string().contains("duplicate field"),
            "{error}: {text}"
        ),
    }
}
