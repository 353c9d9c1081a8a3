//! Reads a streamed answer of a model, and assembles the answer that the server would have sent whole. Agents and batches read their
//! answers here.

use astromesh_core::http::response::Response;
use astromesh_core::json_tree;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_core::model_api::chat_completions::deltas::{add_indexed, message_of};
use astromesh_core::model_api::chat_completions::has_finish_reason;
use astromesh_core::streams::event_splitter::Delimiter;
use astromesh_core::streams::sse::Parser;
use http_body_util::BodyExt;
use serde_json::{Map, Value};
use std::fmt::Display;

/// An answer whose stream has reached its end.
#[derive(Debug)]
pub struct WholeAnswer {
    /// The body that the server would have sent without a stream.
    pub body: Value,
    /// Whether it has the finish reasons or the usage of a whole answer. Some servers only end the stream with `[DONE]`.
    pub has_all_fields: bool,
}

/// Why a stream has no answer.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The stream ended before its first event.
    #[error("{0}")]
    Silent(String),
    /// The answer has ended in this way.
    #[error("{0}")]
    Incomplete(AnswerOutcome),
    /// The answer has more than so many bytes.
    #[error("the answer is longer than {0} bytes")]
    TooLong(usize),
    /// The stream has a form that cannot be assembled. The server may still send a whole answer.
    #[error("the answer is not valid: {0}")]
    Unreadable(String),
}

impl WholeAnswer {
    /// Reads a stream of Chat Completions, Completions or Responses. `on_event` sees each event as it arrives.
    ///
    /// # Errors
    /// If the answer is not complete, or has more than `max_bytes`.
    pub async fn read(
        api: ModelApi,
        mut response: Response,
        max_bytes: usize,
        mut on_event: impl FnMut(&Value),
    ) -> Result<Self, StreamError> {
        let status = AnswerStatus::follow(&mut response, Some(TextAnswer::of(api)));
        let mut parser = Parser::up_to(max_bytes);
        let mut answer = Answer::default();
        let mut has_events = false;
        let mut is_over = false;
        while !is_over {
            let data = match response.frame().await {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                // The last event may lack its line break.
                _ => {
                    is_over = true;
                    "\n\n".into()
                }
            };
            // A complete answer is read on, because its usage or a refusal may follow.
            is_over |= status.outcome().is_failure();
            // One at a time, so that an event with invalid UTF-8 does not hide those before it.
            for part in Delimiter::EmptyLine.split(&data) {
                for event in parser.take(part).map_err(invalid)? {
                    has_events = true;
                    let data = event.data.trim();
                    is_over |= data == "[DONE]";
                    let event = match json_tree::parse(data.as_bytes()) {
                        Ok(event) => event,
                        Err(error) if !error.is_data() && (is_over || data.is_empty()) => continue,
                        Err(error) => return Err(invalid(error)),
                    };
                    on_event(&event);
                    answer.add(api, event)?;
                    if answer.bytes > max_bytes {
                        return Err(StreamError::TooLong(max_bytes));
                    }
                    answer.check_overhead()?;
                }
            }
        }
        match status.outcome() {
            AnswerOutcome::Complete => Ok(answer.finish(api)),
            outcome if has_events => Err(StreamError::Incomplete(outcome)),
            outcome => Err(StreamError::Silent(outcome.to_string())),
        }
    }
}

fn invalid(error: impl Display) -> StreamError {
    StreamError::Unreadable(error.to_string())
}

/// An answer, as far as its chunks have come.
#[derive(Default)]
struct Answer {
    /// The latest value of each field beside the choices.
    fields: Map<String, Value>,
    choices: Vec<Value>,
    /// In the Responses API, the last event repeats all.
    response: Value,
    /// Whether the last chunk has only the numbers of tokens, which servers send at the end.
    ends_with_usage: bool,
    /// About how long it is. The stream is some fifty times as long, because each event repeats the id and the model.
    bytes: usize,
    /// The value of `bytes` at the last look at its structure.
    checked_bytes: usize,
}

impl Answer {
    /// Many small events can add up to a structure that no single text may have.
    fn check_overhead(&mut self) -> Result<(), StreamError> {
        const STEP_BYTES: usize = 128 * 1_024;
        if self.bytes < self.checked_bytes + STEP_BYTES {
            return Ok(());
        }
        self.checked_bytes = self.bytes;
        let text = serde_json::to_vec(&(&self.fields, &self.choices)).map_err(invalid)?;
        if json_tree::overhead(&text) > json_tree::MAX_OVERHEAD_BYTES {
            return Err(invalid("it has too many values"));
        }
        Ok(())
    }

    fn add(&mut self, api: ModelApi, chunk: Value) -> Result<(), StreamError> {
        let Value::Object(mut chunk) = chunk else {
            return Err(invalid("expected an object in each event"));
        };
        if api == ModelApi::Responses {
            self.response = chunk.remove("response").unwrap_or_default();
            return Ok(());
        }
        self.ends_with_usage = chunk.get("usage").is_some_and(Value::is_object);
        if let Some(Value::Array(choices)) = chunk.remove("choices") {
            self.ends_with_usage &= choices.is_empty();
            for mut choice in choices.into_iter().filter(Value::is_object) {
                if choice["index"].is_null() {
                    choice["index"] = 0.into();
                }
                self.bytes += add_indexed(&mut self.choices, choice);
            }
        }
        // OpenAI pads each chunk with this field.
        chunk.remove("obfuscation");
        for (name, value) in chunk {
            let is_new = !self.fields.contains_key(&name);
            if is_new {
                self.bytes += name.len() + value.to_string().len();
            }
            if is_new || !value.is_null() {
                self.fields.insert(name, value);
            }
        }
        Ok(())
    }

    fn finish(mut self, api: ModelApi) -> WholeAnswer {
        if api == ModelApi::Responses {
            return WholeAnswer {
                has_all_fields: self.response.is_object(),
                body: self.response,
            };
        }
        let has_all_fields = !self.choices.is_empty()
            && (self.choices.iter().all(has_finish_reason) || self.ends_with_usage);
        self.choices.sort_by_key(|choice| choice["index"].as_u64());
        if api == ModelApi::ChatCompletions {
            let kind = "chat.completion".into();
            self.fields.insert("object".to_owned(), kind);
            for choice in self.choices.iter_mut().filter_map(Value::as_object_mut) {
                let message = message_of(choice.remove("delta"));
                choice.entry("message").or_insert(message);
            }
        }
        let choices = self.choices.into();
        self.fields.insert("choices".to_owned(), choices);
        let body = self.fields.into();
        WholeAnswer {
            body,
            has_all_fields,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::http::full;
    use serde_json::json;

    async fn read(api: ModelApi, events: &[Value], end: &str) -> Result<Value, StreamError> {
        let events = events.iter().map(|event| format!("data: {event}\n\n"));
        let body = full(events.collect::<String>() + end);
        let response = hyper::Response::builder()
            .header("content-type", "text/event-stream")
            .body(body);
        let answer = WholeAnswer::read(api, response.expect("it is valid"), 1_000, |_| ()).await?;
        Ok(if answer.has_all_fields {
            answer.body
        } else {
            "unfinished".into()
        })
    }

    fn chunk(index: u32, delta: Value, end: Option<&str>) -> Value {
        let mut choice = json!({"index": index, "finish_reason": end});
        choice["delta"] = delta;
        json!({"id": "c", "object": "chat.completion.chunk", "choices": [choice], "usage": null})
    }

    #[tokio::test]
    async fn chunks_become_the_whole_chat_completion() {
        let call = |id: &str, name: &str| json!({"index": 0, "id": id, "type": "function", "function": {"name": name, "arguments": "{"}});
        let rest = json!({"tool_calls": [{"index": 0, "function": {"arguments": "}"}}]});
        let events = [
            chunk(
                1,
                json!({"content": "", "tool_calls": [call("a", "f")]}),
                None,
            ),
            chunk(0, json!({"role": "assistant", "reasoning": "h"}), None),
            chunk(
                0,
                json!({"role": "assistant", "reasoning": "m", "content": "ha"}),
                None,
            ),
            chunk(1, rest.clone(), None),
            chunk(1, json!({"tool_calls": [call("b", "g")]}), None),
            chunk(1, rest, Some("tool_calls")),
            chunk(0, json!({"content": "ha"}), Some("stop")),
            json!({"choices": [], "usage": {"total_tokens": 3}}),
        ];
        let call = |id: &str, name: &str| json!({"id": id, "type": "function", "function": {"name": name, "arguments": "{}"}});
        let text = json!({"role": "assistant", "reasoning": "hm", "content": "haha"});
        let calls = json!({"role": "assistant", "content": null, "tool_calls": [call("a", "f"), call("b", "g")]});
        let expected = json!({
            "id": "c", "object": "chat.completion", "usage": {"total_tokens": 3},
            "choices": [
                {"index": 0, "message": text, "finish_reason": "stop"},
                {"index": 1, "message": calls, "finish_reason": "tool_calls"},
            ],
        });
        for end in ["data: [DONE]\n\n", ""] {
            let answer = read(ModelApi::ChatCompletions, &events, end).await;
            assert_eq!(answer.expect("it is complete"), expected);
        }
    }

    #[tokio::test]
    async fn text_and_parts_may_alternate_and_calls_may_lack_an_index() {
        let thought = json!({"type": "thinking", "thinking": "hm"});
        let call = |part: Value| json!({"tool_calls": [part]});
        let deltas = [
            json!({"content": "a"}),
            json!({"content": [thought]}),
            json!({"content": "b"}),
            call(json!({"id": "1", "function": {"name": "f", "arguments": "{"}})),
            call(json!({"function": {"arguments": "}"}})),
        ];
        let events = deltas.map(|delta| chunk(0, delta, Some("stop")));
        let answer = read(ModelApi::ChatCompletions, &events, "").await;
        let text = |text: &str| json!({"type": "text", "text": text});
        let expected = json!({
            "role": "assistant", "content": [text("a"), thought, text("b")],
            "tool_calls": [{"id": "1", "function": {"name": "f", "arguments": "{}"}}],
        });
        assert_eq!(
            answer.expect("it is complete")["choices"][0]["message"],
            expected
        );
    }

    #[tokio::test]
    async fn a_completion_keeps_the_probabilities_of_all_tokens() {
        let chunk =
            |text: &str| json!({"choices": [{"text": text, "logprobs": {"tokens": [text]}}]});
        let events = [chunk("a"), chunk("b"), json!({"choices": [], "usage": {}})];
        let answer = read(ModelApi::Completions, &events, "data: [DONE]\n\n").await;
        let choice = json!({"index": 0, "text": "ab", "logprobs": {"tokens": ["a", "b"]}});
        assert_eq!(answer.expect("it is complete")["choices"], json!([choice]));
    }

    #[tokio::test]
    async fn events_that_arrive_together_with_invalid_text_are_seen() {
        let event = chunk(0, json!({"content": "a"}), None);
        let body = [format!("data: {event}\n\n").as_bytes(), b"data: \xff\n\n"].concat();
        let response = hyper::Response::builder()
            .header("content-type", "text/event-stream")
            .body(full(body))
            .expect("it is valid");
        let mut seen = Vec::new();
        let on_event = |event: &Value| seen.push(event.clone());
        let answer = WholeAnswer::read(ModelApi::ChatCompletions, response, 1_000, on_event).await;
        assert!(matches!(answer, Err(StreamError::Unreadable(_))));
        assert_eq!(seen, [event]);
    }

    #[tokio::test]
    async fn an_answer_may_lack_its_finish_reason_or_be_too_long() {
        let (api, text) = (ModelApi::ChatCompletions, json!({"content": "0123456789"}));
        let begun = chunk(0, text, None);
        let found = read(api, std::slice::from_ref(&begun), "data: [DONE]\n\n").await;
        assert_eq!(found.expect("it has its end"), "unfinished");
        let found = read(api, &vec![begun; 101], "data: [DONE]\n\n").await;
        assert!(matches!(found, Err(StreamError::TooLong(_))), "{found:?}");
    }
}
