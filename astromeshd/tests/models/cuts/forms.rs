//! The requests of the sweep, and what `docs/concepts/mid-stream-failover.md` promises for each.

use astromesh_core::model_api::ModelApi::{
    self, ChatCompletions, Completions, Infill, LlamaCompletion, LlamaCompletions, Messages,
    OllamaChat, OllamaGenerate, Responses,
};
use astromesh_core::model_api::row::Stream;
use lab::servers::known_text::{Kind, QUESTION, TEXT, THOUGHTS};
use serde_json::{Value, json};

pub(super) const ACTING_TOOLS: &str = "tools may have acted";
pub(super) const SIGNED: &str = "signed thoughts";
const STRUCTURED: Option<&str> = Some("structured output");
const SEVERAL: Option<&str> = Some("several choices");
const PROMPT: Option<&str> = Some("the form of the prompt");
const NO_SERVER: Option<&str> = Some("no server can continue");

pub(super) struct Form {
    pub(super) api: ModelApi,
    pub(super) name: &'static str,
    pub(super) body: Value,
    /// Why the answer cannot go on after its text has begun.
    pub(super) obstacle: Option<&'static str>,
}

/// All forms in the APIs that this kind of server continues, and a few in the APIs that it only serves.
pub(super) fn of_server(kind: Kind) -> Vec<Form> {
    let (continued, served): (&[_], &[_]) = match kind {
        Kind::LlamaCpp => (
            &[
                ChatCompletions,
                Completions,
                Messages,
                Responses,
                LlamaCompletion,
                LlamaCompletions,
                Infill,
            ],
            &[],
        ),
        Kind::Ollama | Kind::OllamaImported => (
            &[
                ChatCompletions,
                Messages,
                Responses,
                OllamaChat,
                OllamaGenerate,
            ],
            &[Completions],
        ),
        Kind::Vllm => (&[ChatCompletions, Completions, Responses], &[Messages]),
        Kind::Sglang => (&[ChatCompletions, Completions], &[]),
        Kind::Other => (&[Completions], &[ChatCompletions, Responses]),
    };
    let mut forms = Vec::new();
    for api in ModelApi::ALL {
        let is_media = api.text().is_none() && api.row().stream != Stream::None;
        for mut form in of_api(api) {
            if is_media && kind == Kind::Other {
                form.obstacle = Some("audio, transcripts and images");
            } else if served.contains(&api) && matches!(form.name, "plain" | "thoughts" | SIGNED) {
                form.obstacle = NO_SERVER;
            } else if !continued.contains(&api) {
                continue;
            }
            match (kind, form.name) {
                (Kind::OllamaImported, "text and tool call" | "limit before tool call") => {
                    form.obstacle = NO_SERVER;
                }
                // Its template lets no client begin an answer. It matters only to answers that go on.
                (Kind::OllamaImported, name) if name == "prefill" || form.obstacle.is_some() => {
                    continue;
                }
                _ => {}
            }
            forms.push(form);
        }
    }
    forms
}

fn merged(mut body: Value, more: Value) -> Value {
    if let Value::Object(more) = more {
        body.as_object_mut().unwrap().extend(more);
    }
    body
}

fn of_api(api: ModelApi) -> Vec<Form> {
    let question = json!({"role": "user", "content": QUESTION});
    let mut plain = match api {
        ChatCompletions | Messages | OllamaChat => json!({ "messages": [question] }),
        Responses => json!({ "input": QUESTION }),
        Infill => json!({ "input_prefix": QUESTION }),
        _ => json!({ "prompt": QUESTION }),
    };
    plain = merged(plain, json!({"model": "m", "stream": true}));
    if matches!(api, ChatCompletions | Completions) {
        plain["stream_options"] = json!({"include_usage": true});
    }
    let mut forms = Vec::new();
    let mut add = |name, more, obstacle| {
        forms.push(Form {
            api,
            name,
            body: merged(plain.clone(), more),
            obstacle,
        });
    };
    add("plain", json!({}), None);
    if api.text().is_none() {
        return forms;
    }

    let limit = |tokens: usize| match api {
        ChatCompletions | Completions | Messages => json!({ "max_tokens": tokens }),
        Responses => json!({ "max_output_tokens": tokens }),
        OllamaChat | OllamaGenerate => json!({"options": {"num_predict": tokens}}),
        _ => json!({ "n_predict": tokens }),
    };
    add("limit not reached", limit(TEXT.len() + 1), None);
    add("limit reached", limit(TEXT.len() - 1), None);
    add("limit at the last token", limit(TEXT.len()), None);
    let json_mode = match api {
        ChatCompletions | Completions => json!({"response_format": {"type": "json_object"}}),
        Responses => json!({"text": {"format": {"type": "json_object"}}}),
        Messages => json!({"output_config": {"format": {"type": "json_schema"}}}),
        OllamaChat | OllamaGenerate => json!({"format": "json"}),
        _ => json!({"json_schema": {}}),
    };
    add("JSON mode", json_mode, STRUCTURED);

    let is_chat = matches!(api, ChatCompletions | Messages | Responses | OllamaChat);
    if is_chat || api == OllamaGenerate {
        add("thoughts", json!({"think": true}), None);
        add(
            "thoughts and limit",
            merged(limit(THOUGHTS.len() + 2), json!({"think": true})),
            None,
        );
    }
    if is_chat {
        let tools = json!([{"type": "function", "name": "clock", "input_schema": {}, "function": {"name": "clock"}}]);
        add("text and tool call", json!({ "tools": tools }), None);
        add(
            "tool call",
            json!({"tools": tools, "tool_choice": "required"}),
            None,
        );
        add(
            "limit before tool call",
            merged(limit(TEXT.len()), json!({ "tools": tools })),
            None,
        );
        let (list, part) = if api == Responses {
            ("input", "input_text")
        } else {
            ("messages", "text")
        };
        let begun = json!({"role": "assistant", "content": TEXT[0], "status": "incomplete"});
        add(
            "prefill",
            merged(
                limit(TEXT.len()),
                json!({list: [question, begun], "continue_final_message": true}),
            ),
            None,
        );
        if api != OllamaChat {
            add(
                "parts",
                json!({list: [{"role": "user", "content": [{"type": part, "text": QUESTION}]}]}),
                None,
            );
        }
    }
    if matches!(api, Completions | LlamaCompletion | LlamaCompletions) {
        add("list of one text", json!({ "prompt": [QUESTION] }), None);
        add(
            "list of texts",
            json!({"prompt": [QUESTION, QUESTION]}),
            SEVERAL,
        );
        add("choices", json!({"n": 2}), SEVERAL);
        add("tokens", json!({"prompt": [1, 2]}), PROMPT);
        add("lists of tokens", json!({"prompt": [[1, 2], [3]]}), SEVERAL);
    }
    match api {
        ChatCompletions => {
            add(SIGNED, json!({"think": true, "sign": true}), None);
            add("choices", json!({"n": 2}), SEVERAL);
            add(
                "choices that only think",
                json!({"n": 2, "think": true, "max_tokens": 1}),
                SEVERAL,
            );
            add(
                "no usage",
                json!({"stream_options": {"include_usage": false}, "max_completion_tokens": 2}),
                None,
            );
        }
        Completions => add("suffix", json!({"suffix": "."}), PROMPT),
        Responses => add(
            "acting tools",
            json!({"tools": [{"type": "mcp"}]}),
            Some(ACTING_TOOLS),
        ),
        LlamaCompletion => add(
            "object",
            json!({"prompt": {"prompt_string": QUESTION}}),
            PROMPT,
        ),
        OllamaGenerate => add("raw", json!({"raw": true}), None),
        _ => {}
    }
    forms
}

#[test]
fn each_streamed_api_has_forms() {
    let forms = [Kind::LlamaCpp, Kind::Ollama, Kind::Other].map(of_server);
    for api in ModelApi::ALL {
        let has_form = forms.iter().flatten().any(|form| form.api == api);
        assert_eq!(has_form, api.row().stream != Stream::None, "{api:?}");
    }
}
