//! A request to a model: the client's bytes, and the few fields that decide where it goes.

pub(crate) mod continuation;
pub(crate) mod conversation;
pub(crate) mod json_reader;
mod messages;
pub(crate) mod model_field;
pub(crate) mod multipart_form;
mod plain_string;
pub(crate) mod prescribed_form;
mod prompt_text;
mod routing_fields;
pub(crate) mod token_limits;

use crate::formats::request::conversation::ConversationKeys;
use crate::formats::request::model_field::with_model;
use crate::formats::request::multipart_form::Form;
use crate::formats::request::prompt_text::PromptText;
use crate::formats::request::routing_fields::{PICTURES, RoutingFields, SOUND, TEXT_IN, TOOLS};
use astromesh_core::api::{CONTINUES_HEADER, DIGEST_HEADER, PROVIDER_HEADER, check_name_length};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_id;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::model_servers::Product;
use astromesh_core::model_api::row::{Stream, Work};
use astromesh_core::text::excerpt;
use astromesh_router::{Reason, RecentSessions, RunLedger};
use astromesh_telemetry::requests::Recorder;
use hyper::body::Bytes;
use hyper::header::{HeaderMap, HeaderName};
use maia::NodeId;
use maia::selector::{LowestCost, Prompt, RequestInfo, Selector};
use serde_json::Value;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// Request header between nodes: [`ModelRequest::appended_bytes`].
pub(crate) const APPENDED_BYTES_HEADER: HeaderName =
    HeaderName::from_static("x-astromesh-appended-bytes");

/// How much of a body without messages is compared with the next try.
const HASHED_BYTES: usize = 64 * 1_024;

/// A prompt is long if its body is longer. That is about Ollama's smallest window, so only some machines may get such prompts.
const LONG_PROMPT_BYTES: usize = 16 * 1_024;

/// The same for a recording or another upload. A spoken command is shorter, also without compression.
const LONG_FORM_BYTES: usize = 256 * 1_024;

/// One request to a model. The body is forwarded as the client sent it.
#[derive(Clone, Debug)]
pub struct ModelRequest {
    /// The API that the client speaks.
    pub api: ModelApi,
    /// The name of the model.
    pub model: String,
    /// The only provider that may be asked, if the client names one in `X-Astromesh-Provider`.
    pub provider: Option<String>,
    /// Where the conversation was last.
    pub(crate) conversation: ConversationKeys,
    /// What the model reads, if that may be long enough for a hash.
    text: Option<Arc<PromptText>>,
    /// Whether the provider itself runs tools that may act, so that the request must not be sent twice.
    pub(crate) has_acting_tools: bool,
    /// If only the rest of the answer is wanted: about how many tokens of text the client has. The limits are lower by that many.
    pub(crate) continues: Option<usize>,
    /// The length of that text, which ends the prompt.
    pub(crate) appended_bytes: Option<usize>,
    /// Whether it is sent again unchanged, because its stream has failed before the client had any text.
    pub(crate) is_restart: bool,
    /// Whether it is sent again because an event has refused it. That server is still ready, and must not come before a fallback.
    pub(crate) was_refused: bool,
    /// Whether only a fallback may get it. The provider's name is not enough: another node may use that name for an own server.
    pub(crate) needs_fallback: bool,
    /// Why no server could continue its answer, whatever that has said so far.
    pub(crate) continuation_obstacle: Option<&'static str>,
    /// The digest of the model that is to answer, if servers have several under its name.
    pub(crate) digest: Option<String>,
    /// What the model must be able to do beside text. Of two servers with one name for their models, one may not see, or have other voices.
    pub(crate) needs: Vec<String>,
    /// The voice that is to speak.
    pub(crate) voice: Option<String>,
    /// Whether Ollama runs it with its own context window instead of the default one.
    pub(crate) has_num_ctx: bool,
    /// `num_ctx` in the options of Ollama, if it is written as an integer.
    window: Option<u64>,
    /// The fields of Ollama's own API that decide how it loads the model. `None` if the request has none.
    pub(crate) runner_fields: Option<Arc<Value>>,
    /// Whether the client wants the answer as a stream.
    pub is_stream: bool,
    /// Whether the client comes back for the answer.
    pub is_background: bool,
    /// Whether `stream_options` asks for the number of tokens. `None` if the body has no such field.
    pub(crate) includes_usage: Option<bool>,
    /// How many answers it asks for: `n` for each of its prompts.
    pub(crate) choices: u64,
    /// Whether it asks for the vectors of many texts.
    pub(crate) is_batch: bool,
    /// The query of the client's URL, without the question mark.
    pub query: Option<String>,
    /// The body.
    pub body: Bytes,
    /// What the body is, if it is no JSON.
    pub(crate) form: Option<Form>,
}

/// What decides which servers fit a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Wanted {
    pub(crate) api: ModelApi,
    pub(crate) model: String,
    pub(crate) provider: Option<String>,
    /// The length of the body, rounded down to a power of two.
    pub(crate) bytes: usize,
    /// Whether only the rest of an answer is wanted.
    pub(crate) continues: bool,
    /// The only model with this name that is wanted, by its digest.
    pub(crate) digest: Option<String>,
    /// The abilities that are needed.
    pub(crate) needs: Vec<String>,
    /// The window with which the model must be loaded, if the request names one. Ollama loads the model anew for another one.
    pub(crate) window: Option<u64>,
}

impl Wanted {
    /// A short chat with this model.
    pub(crate) fn chat(model: &str) -> Self {
        Self {
            api: ModelApi::ChatCompletions,
            model: model.to_owned(),
            provider: None,
            bytes: 0,
            continues: false,
            digest: None,
            needs: Vec::new(),
            window: None,
        }
    }

    /// Whether the request offers tools to the model.
    pub(crate) fn has_tools(&self) -> bool {
        self.needs.iter().any(|need| need == TOOLS)
    }

    /// Whether this product would overlook the text of a request to `/tokenize`. llama.cpp then answers with no tokens.
    pub(crate) fn is_unreadable_for(&self, product: &Product) -> bool {
        let fields = self.needs.iter();
        let mut fields = fields.filter_map(|need| need.strip_prefix(TEXT_IN));
        fields.any(|field| product.tokenize_field.is_some_and(|own| own != field))
    }

    /// Whether its prompt has pictures or sound.
    pub(crate) fn has_media(&self) -> bool {
        self.needs
            .iter()
            .any(|need| need == PICTURES || need == SOUND)
    }
}

/// A request that names no model, or an invalid provider.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct InvalidRequest {
    /// The field or header at fault; empty if the body is no JSON object.
    pub field: &'static str,
    pub(crate) reason: String,
    /// Whether all that it lacks is the name of a model.
    pub(crate) is_model_missing: bool,
}

impl ModelRequest {
    /// Reads what routing needs from the body and the headers.
    ///
    /// # Errors
    /// If the body is neither a form nor a JSON object, or has no name of a model, or the provider's name is not text,
    /// or one of these names is too long.
    pub fn read(
        api: ModelApi,
        query: Option<&str>,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Self, InvalidRequest> {
        let invalid = |field, reason: String| InvalidRequest {
            field,
            reason,
            is_model_missing: false,
        };
        let form = Form::of(headers);
        let fields = match &form {
            Some(form) => RoutingFields {
                model: form.value(&body, "model"),
                // As a text, like all fields of a form.
                stream: (form.value(&body, "stream") == "true").into(),
                response_format: form.value(&body, "response_format"),
                ..RoutingFields::default()
            },
            None if api.only_reads() => RoutingFields {
                model: model_field::in_query(query.unwrap_or_default()).into(),
                ..RoutingFields::default()
            },
            None if body.trim_ascii_start().first() != Some(&b'{') => {
                let reason = if Form::is_announced(headers) {
                    "the header Content-Type has no boundary for the form: leave that header to your HTTP client"
                } else {
                    "expected a JSON object"
                };
                return Err(invalid("", reason.to_owned()));
            }
            None => RoutingFields::read(api, &body).map_err(|error| {
                let reason = error.describe(&body);
                invalid("", format!("expected a JSON object: {reason}"))
            })?,
        };
        let name = match api {
            // Ollama's own program sends both, and the first one is empty.
            ModelApi::OllamaShow if fields.model.is_null() || fields.model == "" => &fields.name,
            _ => &fields.model,
        };
        let model = name.as_str().filter(|model| !model.is_empty());
        let model = model.or(fields.may_lack_model(api).then_some(""));
        let provider = headers.get(PROVIDER_HEADER).map(|name| name.to_str());
        check_name_length("model", model.unwrap_or_default())
            .map_err(|reason| invalid("model", reason))?;
        if let Some(Ok(name)) = provider {
            let field = "x-astromesh-provider";
            check_name_length(field, name).map_err(|reason| invalid(field, reason))?;
        }
        let is_batch = fields.is_batch(api);
        let text = fields.prompt_text(api, model.unwrap_or_default(), &body);
        let num_ctx = &fields.options["num_ctx"];
        let has_num_ctx = api.is_ollama() && num_ctx.is_number();
        // Home Assistant writes `8192.0`, and keeps its model loaded for ever. With that as a `window`, one command would keep
        // other chats from its server for as long.
        let window = num_ctx.as_u64().filter(|_| has_num_ctx);
        Ok(Self {
            api,
            conversation: fields.conversation(api, model.unwrap_or_default(), headers),
            has_num_ctx,
            text: text.map(Arc::new),
            has_acting_tools: fields.has_acting_tools(),
            choices: fields.choices(api),
            is_batch,
            is_background: fields.is_background,
            includes_usage: fields.includes_usage,
            continues: None,
            appended_bytes: None,
            is_restart: false,
            was_refused: false,
            needs_fallback: false,
            continuation_obstacle: fields.continuation_obstacle(api),
            runner_fields: fields.runner_fields(api).map(Arc::new),
            digest: None,
            needs: fields.needs(api, is_batch),
            voice: fields.voice().filter(|_| api == ModelApi::Speech),
            window,
            // Ollama streams unless it is asked not to.
            is_stream: match api.row().stream {
                Stream::Lines => fields.stream != false,
                _ => fields.stream == true,
            },
            model: model.map(str::to_owned).ok_or_else(|| {
                let reason = "model: expected the name of a model".to_owned();
                InvalidRequest {
                    is_model_missing: name.is_null() || name == "",
                    ..invalid("model", reason)
                }
            })?,
            provider: provider.transpose().map_or_else(
                |_| {
                    let reason = format!("{PROVIDER_HEADER}: expected the name of a provider");
                    Err(invalid("x-astromesh-provider", reason))
                },
                |name| Ok(name.map(str::to_owned)),
            )?,
            query: query.map(str::to_owned),
            body,
            form,
        })
    }

    /// Reads what another node wants beside the request.
    pub(crate) fn read_node_headers(&mut self, headers: &HeaderMap) {
        let text = |name| headers.get(name).map(|value| value.to_str());
        let tokens = |text: Result<&str, _>| text.ok()?.parse().ok();
        self.continues = text(CONTINUES_HEADER).and_then(tokens);
        self.appended_bytes = text(APPENDED_BYTES_HEADER).and_then(tokens);
        // A gateway reports each broken stream as a crash.
        self.is_restart = self.continues.is_none() && RunLedger::read(headers).crashes() > 0;
        let digest = text(DIGEST_HEADER).and_then(Result::ok);
        self.digest = digest.map(str::to_owned);
    }

    /// Whether it takes the place of a stream that has failed.
    pub(crate) fn is_failover(&self) -> bool {
        self.continues.is_some() || self.is_restart
    }

    /// The hashes of the prompt, if it is long enough for cache-aware routing.
    pub(crate) fn prompt(&self) -> Option<&Prompt> {
        let prompt = self.any_prompt()?;
        (prompt.bytes() >= Prompt::MIN_BYTES).then_some(prompt)
    }

    /// The same also for a shorter prompt, which the next turn may make a long one.
    pub(crate) fn any_prompt(&self) -> Option<&Prompt> {
        self.text.as_deref().map(PromptText::prompt)
    }

    /// The hashes of the prefixes of the prompt, however short it is.
    pub(crate) fn prefixes(&self) -> &[u64] {
        self.any_prompt().map_or(&[], Prompt::prefixes)
    }

    /// The length of the text that the model reads, or else of the body.
    pub(crate) fn prompt_bytes(&self) -> usize {
        self.any_prompt().map_or(self.body.len(), Prompt::bytes)
    }

    /// The length of that text without pictures, sound and files. 0 if the body is too short for a hash.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text.as_deref().map_or(0, PromptText::text_bytes)
    }

    /// Whether Ollama runs it with the window that its owner has set.
    pub(crate) fn uses_default_window(&self) -> bool {
        self.api.row().work == Work::Generation && !self.has_num_ctx
    }

    fn may_be_long(&self) -> bool {
        self.text.is_some() && self.body.len() >= Prompt::MIN_BYTES
    }

    /// The rule that chooses a node or a server: `cost` if there is one. Otherwise `last` says which one gave each answer.
    pub(crate) fn selector(
        &self,
        cost: Option<LowestCost>,
        last: &RecentSessions,
    ) -> Arc<dyn Selector> {
        let conversation = || self.conversation.selector(last);
        match cost {
            Some(cost) => Arc::new(cost),
            // A short prompt is read again sooner than a request ends.
            None if !self.may_be_long() && self.conversation.stored.is_none() => {
                Arc::new(conversation().or_any_slot())
            }
            None => Arc::new(conversation()),
        }
    }

    /// Why that rule has `chosen` a node or a server. `None` if the request has no conversation, so that the load decides.
    pub(crate) fn reason(
        &self,
        chosen: &NodeId,
        has_cost: bool,
        last: &RecentSessions,
    ) -> Option<Reason> {
        if has_cost {
            return Some(Reason::public(
                "it has the lowest cost, by its load, its speed and the prompts in its cache",
            ));
        }
        self.conversation.affinity_key.as_ref()?;
        if !self.conversation.has_answer() {
            return Some(Reason::public(
                "it has the fewest requests in flight per slot, and the conversation is new",
            ));
        }
        Some(Reason {
            for_operators: match self.conversation.last_server(last) {
                Some(server) if server == *chosen => {
                    "it has answered the last turn of the conversation"
                }
                Some(_) => {
                    "the last turn was answered elsewhere, where it is much busier or not available"
                }
                None => {
                    "it comes first by its load and the hash of the conversation, whose last turn is not known here"
                }
            },
            for_clients: "it comes first by the conversation and by the requests in flight",
        })
    }

    /// Adds the length of its prompt to its record.
    pub(crate) fn record_prompt(&self, recorder: Option<&Recorder>) {
        if let (Some(recorder), Some(prompt)) = (recorder, self.any_prompt()) {
            recorder.set_prompt_bytes(prompt.bytes());
        }
    }

    /// What completes its answer, if it asks for text.
    pub(crate) fn text_answer(&self) -> Option<TextAnswer> {
        self.api.text().map(|_| TextAnswer {
            api: self.api,
            choices: self.choices,
        })
    }

    /// Where another node gets the request.
    pub(crate) fn path_and_query(&self) -> String {
        match &self.query {
            Some(query) => format!("{}?{query}", self.api.path()),
            None => self.api.path().to_owned(),
        }
    }

    /// What a selector knows of the request.
    pub(crate) fn info(&self) -> RequestInfo<'_> {
        RequestInfo {
            affinity_key: self.conversation.affinity_key.as_deref(),
        }
    }

    /// The same for each try of one request. Programs may change other fields than the messages when they try again.
    pub(crate) fn try_id(&self) -> u64 {
        self.conversation.said().unwrap_or_else(|| {
            let mut hasher = DefaultHasher::new();
            let beginning = self.body.len().min(HASHED_BYTES);
            (self.body.len(), &self.body[..beginning]).hash(&mut hasher);
            hasher.finish()
        })
    }

    /// The same for all requests that one voice speaks: those of a conversation, or else of the client. `None` for other requests.
    pub(crate) fn speaker(&self, client: &ClientName) -> Option<u64> {
        let voice = self.voice.as_ref()?;
        let name = self.conversation.name.as_deref();
        let name = name.unwrap_or(client.as_str());
        Some(session_id::hash(name, session_id::hash(voice, 0)))
    }

    /// Names the requests by which nodes and servers are compared. A large model is slower than a small one, a whole answer begins
    /// later than a stream, and a long prompt or recording takes longer than a short one.
    pub(crate) fn kind(&self) -> String {
        let stream = if self.is_stream { ", streamed" } else { "" };
        let is_long = match self.form {
            Some(_) => self.body.len() > LONG_FORM_BYTES,
            None => self.body.len() > LONG_PROMPT_BYTES,
        };
        let long = if is_long { ", long" } else { "" };
        let mut kind = format!(
            "model {:?} ({}{stream}{long})",
            excerpt(&self.model),
            self.api.name()
        );
        if let Some(provider) = &self.provider {
            kind += &format!(" of provider {:?}", excerpt(provider));
        }
        kind
    }

    /// What decides which servers fit.
    pub(crate) fn wanted(&self) -> Wanted {
        Wanted {
            api: self.api,
            model: self.model.clone(),
            provider: self.provider.clone(),
            bytes: self.body.len().checked_ilog2().map_or(0, |log| 1 << log),
            continues: self.continues.is_some(),
            digest: self.digest.clone(),
            needs: self.needs.clone(),
            window: self.window,
        }
    }

    /// The same request with another name of the model. The rest of the body stays as it is.
    pub(crate) fn renamed(&self, name: &str) -> Self {
        let (query, body) = with_model(
            self.api,
            self.form.as_ref(),
            self.query.as_deref(),
            &self.body,
            name,
        );
        Self {
            model: name.to_owned(),
            query,
            body,
            ..self.clone()
        }
    }

    /// The name of the operation in traces, as the GenAI conventions of OpenTelemetry have it.
    pub fn operation(&self) -> &'static str {
        self.api.row().operation
    }
}

#[cfg(test)]
impl ModelRequest {
    /// A request of Chat Completions with this body.
    pub(crate) fn chat(body: &str) -> Self {
        let body = Bytes::copy_from_slice(body.as_bytes());
        let request = Self::read(ModelApi::ChatCompletions, None, &HeaderMap::new(), body);
        request.expect("it names a model")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing_fields::BATCH;
    use serde_json::json;

    #[test]
    fn tools_that_act_at_the_provider_are_recognised() {
        for (fields, expected) in [
            (json!({}), false),
            (
                json!({"tools": [{"name": "look", "input_schema": {}}]}),
                false,
            ),
            (
                json!({"tools": [{"type": "function"}, {"type": "web_search_20250305"}]}),
                false,
            ),
            (
                json!({"tools": [{"type": "bash_20250124"}, {"type": "local_shell"}]}),
                false,
            ),
            (
                json!({"tools": [{"type": "function"}, {"type": "mcp"}]}),
                true,
            ),
            (
                json!({"tools": [{"type": "wait_20261101"}, {"type": "video_read"}]}),
                false,
            ),
            (
                json!({"tools": [{"type": "browser_toolset_20260801"}]}),
                false,
            ),
            (
                json!({"tools": [{"environment": {"type": "local"}, "type": "shell"}]}),
                false,
            ),
            (
                json!({"tools": [{"type": "shell", "environment": {"type": "container_auto"}}]}),
                true,
            ),
            (json!({"tools": [{"type": "shell"}]}), true),
            (
                json!({"tools": [{"type": "mcp", "environment": {"type": "local"}}]}),
                true,
            ),
            (json!({"mcp_servers": [{"type": "url"}]}), true),
            (json!({"mcp_servers": []}), false),
        ] {
            let mut body = fields.clone();
            body["model"] = json!("m");
            let body = body.to_string().into();
            let request = ModelRequest::read(ModelApi::Responses, None, &HeaderMap::new(), body);
            let request = request.expect("it names a model");
            assert_eq!(request.has_acting_tools, expected, "{fields}");
        }
    }

    #[test]
    fn an_error_says_what_is_wrong_with_the_json_and_where() {
        for (body, expected) in [
            (
                &b"{\"model\":\"m\"} x"[..],
                "trailing characters at line 1 column 15",
            ),
            (
                b"{\"model\":\"m\",\n\"model\":\"n\"}",
                "duplicate field `model` at line 2",
            ),
            (
                b"{\"messages\":[{\"content\":\"a\nb\"}]}",
                "control character",
            ),
            (
                b"{\"messages\":[{\"role\":\"model\",\"content\":\"\xff\"}]}",
                "invalid UTF-8 at line 1 column 41",
            ),
            (b"{\"model\":\"\\ud83d\"}", "model: "),
        ] {
            let (api, headers) = (ModelApi::ChatCompletions, HeaderMap::new());
            let error = ModelRequest::read(api, None, &headers, body.into());
            let error = error.expect_err("it is invalid").to_string();
            assert!(
                error.starts_with(&format!("expected a JSON object: {expected}")),
                "{error}"
            );
        }
    }

    #[test]
    fn pictures_and_sound_are_recognised_by_fields_and_not_by_words() {
        for (part, expected) in [
            (json!({"type": "image_url"}), &["pictures"][..]),
            (json!({"type": "input_image"}), &["pictures"]),
            (json!({"input_audio": {}}), &["sound"]),
            (
                json!({"text": "an image, \"audio\" and \"input_image\""}),
                &[],
            ),
        ] {
            let body = json!({"model": "m", "messages": [{"role": "user", "content": [part]}]});
            assert_eq!(
                ModelRequest::chat(&body.to_string()).needs,
                expected,
                "{body}"
            );
        }
    }

    #[test]
    fn long_voices_and_formats_make_short_needs_that_differ() {
        for (api, field) in [
            (ModelApi::Speech, "voice"),
            (ModelApi::Transcriptions, "response_format"),
        ] {
            let [one, other] = ["a", "b"].map(|end| {
                let body = json!({"model": "m", field: "x".repeat(9_000) + end}).to_string();
                let request = ModelRequest::read(api, None, &HeaderMap::new(), body.into());
                request.expect("it names a model").needs.concat()
            });
            assert!(one.len() < 30, "{one}");
            assert_ne!(one, other);
        }
    }

    #[test]
    fn many_texts_are_a_batch() {
        let texts = |count| vec!["a"; count];
        for (input, expected) in [
            (json!("a"), false),
            (json!(texts(1)), false),
            (json!(texts(BATCH)), true),
            (json!(vec![7; 2 * BATCH]), false),
            (json!(vec![[7]; BATCH]), true),
            (json!({}), false),
        ] {
            for (api, is_for_vectors) in
                [(ModelApi::Embeddings, true), (ModelApi::Responses, false)]
            {
                let body = json!({"model": "m", "input": input}).to_string().into();
                let request = ModelRequest::read(api, None, &HeaderMap::new(), body);
                let is_batch = request.expect("it names a model").is_batch;
                assert_eq!(is_batch, expected && is_for_vectors, "{input}");
            }
        }
    }

    #[test]
    fn another_name_of_the_model_changes_nothing_else() {
        let body = r#"{ "a": [1.50, "model"], "model" : "\u0066ast", "é": {"model": 7} }"#;
        let request = ModelRequest::chat(body);
        assert_eq!(request.model, "fast");
        let renamed = request.renamed("a\"b");
        assert_eq!(renamed.model, "a\"b");
        let expected = body.replace(r#""\u0066ast""#, r#""a\"b""#);
        assert_eq!(renamed.body, expected);
    }
}
