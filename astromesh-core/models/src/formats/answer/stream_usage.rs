//! The tokens of streams. OpenAI's API reports them only if the request has `stream_options.include_usage`, which most chat programs do
//! not set. So the node sets it, and removes the event that the client did not ask for.

use crate::formats::answer::events::with_changed_events;
use crate::formats::request::ModelRequest;
use crate::formats::request::json_reader::place_of_field;
use astromesh_core::http::SplicedBytes;
use astromesh_core::http::response::Response;
use astromesh_core::json_tree;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::chat_completions::usage_event::without_usage;
use astromesh_core::model_api::row::Tokens;
use hyper::body::Bytes;
use hyper::header::CONTENT_LENGTH;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// Marks a response whose last event the client did not ask for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnwantedUsage;

const FIELD: &str = "stream_options";
const OPTION: &str = "include_usage";

/// A server may answer for any name that clients invent.
const MAX_MODELS: usize = 4_096;

/// Which models of a provider accept the option, by hashes of their names. Behind a gateway, each model may have another server.
#[derive(Debug, Default)]
pub(crate) struct OptionSupport(Mutex<BTreeMap<u64, bool>>);

impl OptionSupport {
    /// Whether `model` accepts the option. `None` until an answer says it.
    pub(crate) fn of(&self, model: &str) -> Option<bool> {
        self.0.lock().get(&xxh3_64(model.as_bytes())).copied()
    }

    /// Records whether `model` accepts the option, unless that is known.
    pub(crate) fn record(&self, model: &str, is_accepted: bool) {
        let mut models = self.0.lock();
        if models.len() >= MAX_MODELS {
            // To learn it again costs a model one rejected request at most.
            models.clear();
        }
        models
            .entry(xxh3_64(model.as_bytes()))
            .or_insert(is_accepted);
    }
}

/// A request with the option.
pub(crate) struct AskingForUsage {
    pub(crate) body: SplicedBytes,
    /// Whether the client did not ask for it.
    pub(crate) is_unwanted: bool,
}

/// The same request with the option. `None` if the answer reports its tokens anyway.
pub(crate) fn asking_for_usage(request: &ModelRequest) -> Option<AskingForUsage> {
    let has_option = request.api.row().tokens == Tokens::UsageOnRequest;
    if !request.is_stream || !has_option || request.form.is_some() {
        return None;
    }
    let (place, text) = match request.includes_usage {
        Some(true) => {
            return Some(AskingForUsage {
                body: request.body.clone().into(),
                is_unwanted: false,
            });
        }
        Some(false) => {
            let place = place_of_field(&request.body, FIELD)?;
            let fields = json_tree::parse::<Option<Map<_, _>>>(&request.body[place.clone()]);
            let mut fields = fields.ok()?.unwrap_or_default();
            fields.insert(OPTION.to_owned(), true.into());
            (place, Value::from(fields).to_string())
        }
        None => {
            let start = request.body.iter().position(|byte| *byte == b'{')? + 1;
            let text = format!(r#""{FIELD}":{{"{OPTION}":true}},"#);
            (start..start, text)
        }
    };
    Some(AskingForUsage {
        body: SplicedBytes::new(&request.body, place, text.into()),
        is_unwanted: true,
    })
}

/// The body of the request for a server that does not know the option.
pub(crate) fn without_option(request: &ModelRequest) -> Bytes {
    let fields = json_tree::parse_shallow::<BTreeMap<String, Box<RawValue>>>(&request.body);
    if let Ok(mut fields) = fields
        && fields.remove(FIELD).is_some()
    {
        let body = serde_json::to_vec(&fields).expect("text keys always make JSON");
        return body.into();
    }
    request.body.clone()
}

/// The response without the event, if it is marked.
pub(crate) fn without_unwanted_usage(mut response: Response) -> Response {
    if response
        .extensions_mut()
        .remove::<UnwantedUsage>()
        .is_none()
    {
        return response;
    }
    response.headers_mut().remove(CONTENT_LENGTH);
    response.map(|body| with_changed_events(body, ModelApi::ChatCompletions, without_usage))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::HeaderMap;
    use memchr::memmem;

    #[test]
    fn invented_names_take_no_more_than_a_bounded_memory() {
        let support = OptionSupport::default();
        for number in 0..2 * MAX_MODELS {
            support.record(&number.to_string(), false);
            assert_eq!(support.of(&number.to_string()), Some(false));
            assert!(support.0.lock().len() <= MAX_MODELS);
        }
    }

    #[test]
    fn only_the_option_changes_in_a_request() {
        for (before, after) in [
            (
                r#" { "model":"m", "stream":true,"a":[1.50]}"#,
                Some(
                    r#" {"stream_options":{"include_usage":true}, "model":"m", "stream":true,"a":[1.50]}"#,
                ),
            ),
            (
                r#"{"stream_options": {"include_obfuscation":false} ,"model":"m","stream":true}"#,
                Some(
                    r#"{"stream_options": {"include_obfuscation":false,"include_usage":true} ,"model":"m","stream":true}"#,
                ),
            ),
            (
                r#"{"model":"m","stream":true,"stream_options":{"include_usage":true}}"#,
                Some(r#"{"model":"m","stream":true,"stream_options":{"include_usage":true}}"#),
            ),
            (
                r#"{"model":"m","stream":true,"stream_options":null}"#,
                Some(r#"{"model":"m","stream":true,"stream_options":{"include_usage":true}}"#),
            ),
            (r#"{"model":"m","stream":true,"stream_options":7}"#, None),
            (r#"{"model":"m"}"#, None),
        ] {
            let (api, headers) = (ModelApi::ChatCompletions, HeaderMap::new());
            let request = ModelRequest::read(api, None, &headers, before.into());
            let request = request.expect("it names a model");
            let asking = asking_for_usage(&request);
            let body = asking.map(|asking| asking.body.to_bytes());
            assert_eq!(body.as_deref(), after.map(str::as_bytes), "{before}");
            let plain = without_option(&request);
            assert!(memmem::find(&plain, FIELD.as_bytes()).is_none());
        }
    }
}
