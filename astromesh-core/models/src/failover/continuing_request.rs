//! The request by which another server continues an answer: the same one, with the text so far as the last message of the model.
//! While there is nothing to continue, it is the request as the client wrote it, which each server can take.

use super::sent_answer::{SentAnswer, has_value};
use crate::ModelRequest;
use crate::formats::request::token_limits::{lower_limits, lowest_limit, num_predict};
use astromesh_core::json_object::JsonObject;
use astromesh_core::json_tree::replace_lone_surrogates;
use astromesh_core::model_api::ModelApi;
use serde_json::{Value, json};
use uuid::Uuid;

/// Adds the text so far as the last message of the model. If the client has begun the answer itself, it is the end of the client's last
/// message: llama.cpp rejects two messages of the model at the end, and Ollama puts an empty line between them.
fn add_answer(fields: &mut JsonObject<'_>, messages: &str, mut answer: Value, text: &str) {
    let last = fields.pop(messages);
    if last["role"] != "assistant" || has_value(&last["tool_calls"]) {
        if !last.is_null() {
            fields.push(messages, &last);
        }
        fields.push(messages, &answer);
        return;
    }
    answer["content"] = match &last["content"] {
        Value::String(begun) => format!("{begun}{text}").into(),
        Value::Array(parts) => {
            let own = answer["content"].as_array().cloned();
            let own = own.unwrap_or_else(|| vec![json!({"type": "text", "text": text})]);
            parts.iter().cloned().chain(own).collect()
        }
        _ => answer["content"].take(),
    };
    fields.push(messages, &answer);
}

/// The request for the rest of an answer to `request`, or why there can be none.
pub(super) fn request(
    request: &ModelRequest,
    sent: &SentAnswer,
) -> Result<ModelRequest, &'static str> {
    let mut rest = request.clone();
    if sent.can_restart() && !request.has_acting_tools {
        rest.is_restart = true;
        return Ok(rest);
    }
    if let Some(obstacle) = request.continuation_obstacle {
        return Err(obstacle);
    }
    if sent.has_call {
        return Err("a call of a tool was half sent");
    }
    if sent.has_media {
        return Err("it is more than text");
    }
    if sent.is_too_long() {
        return Err("it is too long");
    }
    // A text with half of a surrogate pair would be read as null, and be lost.
    let body = replace_lone_surrogates(&request.body);
    let mut fields = JsonObject::parse_deep(&body)
        .map_err(|_| "the request is no JSON, or has too many values")?;
    let text = sent.text.as_str();
    // A server that counts the text corrects the limit by this number. No limit is lowered below 1.
    let most = lowest_limit(&fields)
        .unwrap_or(usize::MAX)
        .saturating_sub(1);
    rest.continues = Some(sent.tokens.min(most).saturating_sub(sent.thought_tokens));
    rest.appended_bytes = Some(text.len());
    if text.is_empty() {
        return Ok(rest);
    }
    let mut answer = json!({"role": "assistant", "content": text});
    match request.api {
        ModelApi::ChatCompletions => {
            if !sent.thoughts.is_empty() {
                answer["reasoning_content"] = sent.thoughts.as_str().into();
            }
            add_answer(&mut fields, "messages", answer, text);
            fields.set("continue_final_message", &true);
            fields.set("add_generation_prompt", &false);
        }
        ModelApi::Messages | ModelApi::OllamaChat => {
            add_answer(&mut fields, "messages", answer, text);
        }
        ModelApi::Completions
        | ModelApi::LlamaCompletion
        | ModelApi::LlamaCompletions
        | ModelApi::Infill => {
            let mut prompt = fields.value("prompt");
            if let Some([only]) = prompt.as_array_mut().map(Vec::as_mut_slice) {
                prompt = only.take();
            }
            let prompt = match prompt {
                Value::String(prompt) => prompt,
                // There the prompt is the beginning of the text between the prefix and the suffix.
                Value::Null if request.api == ModelApi::Infill => String::new(),
                _ => return Err("its prompt is no plain text"),
            };
            fields.set("prompt", &format!("{prompt}{text}"));
        }
        ModelApi::OllamaGenerate if fields.value("raw") == true => {
            let prompt = fields.value("prompt");
            let prompt = format!("{}{text}", prompt.as_str().unwrap_or_default());
            fields.set("prompt", &prompt);
        }
        ModelApi::OllamaGenerate => {
            let [system, prompt, images] =
                ["system", "prompt", "images"].map(|name| fields.take(name));
            let system = (!system.is_null()).then(|| json!({"role": "system", "content": system}));
            let mut question = json!({"role": "user", "content": prompt});
            if !images.is_null() {
                question["images"] = images;
            }
            let messages = system.into_iter().chain([question, answer]);
            fields.set("messages", &messages.collect::<Vec<_>>());
            rest.api = ModelApi::OllamaChat;
        }
        ModelApi::Responses => {
            if let Value::String(question) = fields.value("input") {
                fields.set("input", &[json!({"role": "user", "content": question})]);
            }
            let part = json!({"type": "output_text", "text": text, "annotations": []});
            // OpenAI's type requires an id, and older releases of vLLM check that.
            let id = format!("msg_{}", Uuid::new_v4().simple());
            let answer = json!({
                "type": "message", "id": id, "role": "assistant", "status": "incomplete",
                "content": [part],
            });
            add_answer(&mut fields, "input", answer, text);
        }
        _ => return Err("its API has no way to continue a text"),
    }
    lower_limits(&mut fields, 0, sent.tokens);
    let mut options = fields.value("options");
    if let Some(most) = num_predict(&options) {
        options["num_predict"] = most.saturating_sub(sent.tokens as u64).max(1).into();
        fields.set("options", &options);
    }
    rest.body = fields.to_vec().into();
    Ok(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::model_api::answer_reader::TextAnswer;
    use hyper::HeaderMap;
    use hyper::body::Bytes;

    /// The request for the rest, if the client has got `events`.
    fn rest(api: ModelApi, body: &str, events: &str) -> Result<Value, &'static str> {
        let read = ModelRequest::read(api, None, &HeaderMap::new(), body.to_owned().into());
        let mut sent = SentAnswer::new(TextAnswer::of(api));
        sent.take(
            Bytes::copy_from_slice(events.as_bytes()),
            &Default::default(),
        );
        sent.read();
        let rest = request(&read.expect("it names a model"), &sent)?;
        Ok(serde_json::from_slice(&rest.body).expect("JSON"))
    }

    const CHUNK: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"One, \"}}]}\n\n";

    #[test]
    fn the_text_so_far_is_the_last_message() {
        let body = r#"{"model":"m","max_tokens":9,"tools":[{"b":1,"a":2}],"messages":[{"role":"user","content":"Count"}]}"#;
        let found = rest(ModelApi::ChatCompletions, body, CHUNK).expect("it can go on");
        let answer = json!({"role": "assistant", "content": "One, "});
        assert_eq!(found["messages"][1], answer);
        assert_eq!(
            (&found["max_tokens"], &found["continue_final_message"]),
            (&json!(8), &json!(true))
        );
        let found = rest(
            ModelApi::Responses,
            r#"{"model":"m","input":"Count"}"#,
            "event: response.output_text.delta\ndata: {\"type\":\"response.output_text.delta\",\"delta\":\"One\"}\n\n",
        );
        let found = found.expect("it can go on");
        assert_eq!(found["input"][0]["content"], "Count");
        assert_eq!(found["input"][1]["content"][0]["text"], "One");
        let id = found["input"][1]["id"].as_str().expect("it has an id");
        assert!(id.starts_with("msg_"), "{id}");
        let found = rest(
            ModelApi::Completions,
            r#"{"model":"m","prompt":"Count: "}"#,
            "data: {\"choices\":[{\"text\":\"One\"}]}\n\n",
        );
        assert_eq!(found.expect("it can go on")["prompt"], "Count: One");
        let found = rest(
            ModelApi::OllamaGenerate,
            r#"{"model":"m","prompt":"Count","system":"Be short."}"#,
            "{\"response\":\"One\",\"done\":false}\n",
        );
        let found = found.expect("it can go on");
        let expected = json!([
            {"role": "system", "content": "Be short."},
            {"role": "user", "content": "Count"},
            {"role": "assistant", "content": "One"},
        ]);
        assert_eq!(found["messages"], expected);
    }

    #[test]
    fn a_text_that_was_cut_inside_an_emoji_stays_in_the_request() {
        let completion = "data: {\"choices\":[{\"text\":\"One\"}]}\n\n";
        let line = "{\"response\":\"One\",\"done\":false}\n";
        let question = r#""messages":[{"role":"user","content":"Count \ud83d"}]"#;
        let beginning = r#""messages":[{"role":"assistant","content":"Count \ud83d"}]"#;
        for (api, field, events) in [
            (ModelApi::ChatCompletions, question, CHUNK),
            (ModelApi::ChatCompletions, beginning, CHUNK),
            (
                ModelApi::Completions,
                r#""prompt":"Count \ud83d""#,
                completion,
            ),
            (ModelApi::OllamaGenerate, r#""prompt":"Count \ud83d""#, line),
        ] {
            let found = rest(api, &format!(r#"{{"model":"m",{field}}}"#), events);
            let found = found.expect("it can go on").to_string();
            assert!(found.contains("Count \u{fffd}"), "{found}");
        }
    }

    #[test]
    fn a_beginning_of_the_client_and_the_text_are_one_message() {
        let body = r#"{"model":"m","options":{"num_predict":9},"messages":[{"role":"user","content":"Count"},{"role":"assistant","content":BEGUN}]}"#;
        for (begun, expected) in [
            (r#""Dear ""#, json!("Dear One, ")),
            (
                r#"[{"type":"text","text":"Dear "}]"#,
                json!([{"type": "text", "text": "Dear "}, {"type": "text", "text": "One, "}]),
            ),
        ] {
            let body = body.replace("BEGUN", begun);
            let found = rest(ModelApi::ChatCompletions, &body, CHUNK).expect("it can go on");
            assert_eq!(found["messages"][1]["content"], expected);
            assert!(found["messages"][2].is_null());
            assert_eq!(found["options"]["num_predict"], 8);
        }
    }

    #[test]
    fn a_limit_of_ollama_is_lowered_however_it_is_written() {
        for (limit, expected) in [("9", 8), ("9.0", 8), ("-1", -1)] {
            let body = r#"{"model":"m","options":{"num_predict":LIMIT},"messages":[{"role":"user","content":"Count"}]}"#;
            let body = body.replace("LIMIT", limit);
            let found = rest(ModelApi::ChatCompletions, &body, CHUNK).expect("it can go on");
            assert_eq!(found["options"]["num_predict"], expected, "{limit}");
        }
    }

    #[test]
    fn some_answers_cannot_go_on() {
        let call = r#"data: {"choices":[{"delta":{"tool_calls":[{"index":0}]}}]}"#;
        for (more, events, expected) in [
            (
                r#","tools":[{"type":"mcp"}]"#,
                String::new(),
                "tools at the provider may have acted",
            ),
            ("", format!("{call}\n\n"), "a call of a tool was half sent"),
            (r#","n":2"#, CHUNK.to_owned(), "it has several answers"),
        ] {
            let body = format!(r#"{{"model":"m","messages":[]{more}}}"#);
            assert_eq!(
                rest(ModelApi::ChatCompletions, &body, &events),
                Err(expected)
            );
        }
    }

    #[test]
    fn llama_cpp_continues_its_prompt() {
        let event = "data: {\"content\":\" a\",\"stop\":false}\n\n";
        for (api, fields, expected) in [
            (
                ModelApi::LlamaCompletion,
                r#""prompt":"Once""#,
                Ok("Once a"),
            ),
            (ModelApi::Infill, r#""input_prefix":"return""#, Ok(" a")),
            (
                ModelApi::LlamaCompletion,
                r#""prompt":[1,2]"#,
                Err("its prompt is no plain text"),
            ),
            (
                ModelApi::LlamaCompletion,
                r#""prompt":"Once","n_cmpl":2"#,
                Err("it has several answers"),
            ),
        ] {
            let found = rest(
                api,
                &format!(r#"{{"model":"m","n_predict":8,{fields}}}"#),
                event,
            );
            let found = found.map(|body| json!([body["prompt"], body["n_predict"]]));
            assert_eq!(found, expected.map(|prompt| json!([prompt, 7])), "{fields}");
        }
    }

    #[test]
    fn a_prescribed_form_is_not_begun_anew() {
        for (field, is_form) in [
            (r#""response_format":{"type":"json_schema"}"#, true),
            (r#""response_format":{"type":"text"}"#, false),
            (r#""text":{"format":{"type":"json_schema"}}"#, true),
            (
                r#""text":{"format":{"type":"text"},"verbosity":"low"}"#,
                false,
            ),
            (r#""output_config":{"format":{"type":"json_schema"}}"#, true),
            (r#""output_config":{"effort":"low"}"#, false),
            (r#""structured_outputs":{"choice":["a","b"]}"#, true),
            (r#""guided_regex":"[0-9]+""#, true),
            (r#""ebnf":"root ::= \"a\"""#, true),
            (r#""json_schema":{}"#, true),
            (r#""format":"json""#, true),
            (
                r#""format":"","suffix":"","template":"","context":[]"#,
                false,
            ),
        ] {
            let body = format!(r#"{{"model":"m","messages":[],{field}}}"#);
            let found = rest(ModelApi::ChatCompletions, &body, CHUNK);
            let expected = is_form.then_some("its form is prescribed");
            assert_eq!(found.err(), expected, "{field}");
        }
    }

    #[test]
    fn only_text_goes_on() {
        let chat = |delta: Value| json!({"choices": [{"index": 0, "delta": delta}]});
        let block = |kind| json!({"type": "content_block_start", "index": 0, "content_block": {"type": kind}});
        for (api, event, is_text) in [
            (
                ModelApi::ChatCompletions,
                chat(json!({"role": "assistant", "content": "One", "refusal": null, "audio": {}})),
                true,
            ),
            (
                ModelApi::ChatCompletions,
                chat(json!({"reasoning_content": "Hm", "reasoning_details": [{"text": "Hm"}]})),
                true,
            ),
            (
                ModelApi::ChatCompletions,
                chat(json!({"audio": {"id": "a", "data": "UklGR"}})),
                false,
            ),
            (
                ModelApi::ChatCompletions,
                chat(json!({"content": "Here", "images": [{"type": "image_url"}]})),
                false,
            ),
            (
                ModelApi::ChatCompletions,
                chat(json!({"content": [{"type": "text", "text": "One"}]})),
                false,
            ),
            (ModelApi::Messages, block("thinking"), true),
            (ModelApi::Messages, block("web_search_tool_result"), false),
            (
                ModelApi::Responses,
                json!({"type": "response.output_text.delta", "delta": "One"}),
                true,
            ),
            (
                ModelApi::Responses,
                json!({"type": "response.output_audio.delta", "delta": "UklGR"}),
                false,
            ),
            (
                ModelApi::OllamaChat,
                json!({"message": {"role": "assistant", "content": "One", "thinking": "Hm"}}),
                true,
            ),
            (
                ModelApi::OllamaChat,
                json!({"message": {"role": "assistant", "content": "", "images": ["iVBOR"]}}),
                false,
            ),
            (ModelApi::OllamaGenerate, json!({"image": "iVBOR"}), false),
        ] {
            let body = r#"{"model":"m","messages":[],"input":"Speak","prompt":"Speak"}"#;
            let end = if api.is_ollama() { "\n" } else { "\n\n" };
            let start = if api.is_ollama() { "" } else { "data: " };
            let found = rest(api, body, &format!("{start}{event}{end}"));
            let expected = (!is_text).then_some("it is more than text");
            assert_eq!(found.err(), expected, "{event}");
        }
    }
}
