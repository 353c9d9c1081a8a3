//! Runs of agents with a model: what the model gets, and what the client gets of its answers.

use crate::support::{CHAT, TestNode, post};
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use astromeshd::Daemon;
use lab::servers::scripted::MockServer;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A node with the agent `ana`.
struct Node {
    daemon: Daemon,
    model: MockServer,
}

impl Node {
    async fn new(spec: &str, model: impl Fn(&Value) -> Response + Send + Sync + 'static) -> Self {
        let model = MockServer::new(move |request, _| Some(model(&request.json()))).await;
        let provider = format!("{{name: p, base_url: '{}'}}", model.url("/v1"));
        let node = TestNode::new("node").agent("ana", spec).provider(&provider);
        Self {
            daemon: node.start().await,
            model,
        }
    }

    /// The status and the body of a run's response.
    async fn run(&self, body: Value) -> (u16, String) {
        let answer = post(&self.daemon, "/v1/agents/ana/run", &body.to_string()).await;
        (
            answer.status.as_u16(),
            String::from_utf8(answer.body).unwrap(),
        )
    }

    /// The requests to the model.
    fn requests(&self) -> Vec<Value> {
        let requests = self.model.requests();
        requests.iter().map(|request| request.json()).collect()
    }
}

const MODEL: &str = "model: {primary: {provider: p, model: m}}";
const TOOL: &str = "model: {primary: {provider: p, model: m}}\n  tools: [{name: datetime_now}]";

fn respond(status: u16, content_type: &str, body: String) -> Response {
    let response = Response::builder().status(status);
    let response = response.header("content-type", content_type);
    response.body(full(body)).unwrap()
}

fn error(status: u16, message: &str) -> Response {
    let body = json!({"error": {"message": message}});
    respond(status, "application/json", body.to_string())
}

fn message(message: &Value) -> Response {
    let body = json!({"choices": [{"message": message, "finish_reason": "stop"}]});
    respond(200, "application/json", body.to_string())
}

fn stream(deltas: &[Value], end: &str) -> Response {
    let events = deltas.iter().map(|delta| {
        let chunk = json!({"choices": [{"index": 0, "delta": delta, "finish_reason": null}]});
        format!("data: {chunk}\n\n")
    });
    respond(200, "text/event-stream", events.collect::<String>() + end)
}

fn has_tool_results(request: &Value) -> bool {
    let messages = request["messages"].as_array().unwrap();
    messages.iter().any(|message| message["role"] == "tool")
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_too_long_for_the_model_can_continue() {
    let node = Node::new(MODEL, |request| match request.to_string().len() {
        ..2_000 => message(&json!({"role": "assistant", "content": "Noted."})),
        _ => error(400, "too long"),
    })
    .await;
    let mut removals = 0;
    for turn in 0..20 {
        let query = format!("Question {turn}: {}", "word ".repeat(50));
        let (status, body) = node.run(json!({"query": query, "session_id": "s"})).await;
        assert_eq!(status, 200, "turn {turn}: {body}");
        removals += usize::from(body.contains(r#""reason":"the model request failed"#));
    }
    assert!(removals > 0, "the steps say that turns were removed");
    let requests = node.requests();
    assert!(
        requests.len() <= 30,
        "removed turns must not be sent again: {} requests",
        requests.len()
    );
    let last = requests.last().unwrap();
    assert!(
        last["messages"].as_array().unwrap().len() > 1,
        "the request must contain recent turns"
    );
    let (status, body) = node.run(json!({"query": "word ".repeat(500)})).await;
    assert_eq!(status, 400, "{body}");
}

#[tokio::test(start_paused = true)]
async fn a_session_forgets_nothing_if_a_request_is_rejected_for_another_reason() {
    let node = Node::new(MODEL, |request| match &request["messages"] {
        messages if messages[2].is_null() => {
            message(&json!({"role": "assistant", "content": "Noted."}))
        }
        _ => error(400, "unknown field"),
    })
    .await;
    let run = || node.run(json!({"query": "hi", "session_id": "s"}));
    assert_eq!(run().await.0, 200);
    for _ in 0..2 {
        let (status, body) = run().await;
        assert!(status == 502 && body.contains("unknown field"), "{body}");
        assert!(body.contains("begin a new session"), "{body}");
    }
    let requests = node.requests();
    let lengths = requests
        .iter()
        .map(|request| request["messages"].as_array().map(Vec::len));
    assert_eq!(
        lengths.collect::<Vec<_>>(),
        [Some(1), Some(3), Some(3)],
        "each request has the whole history"
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_goes_on_without_a_tool_that_the_model_server_rejects() {
    let tools = (0..20).map(|number| format!("{{name: t{number}, url: 'http://127.0.0.1:1/'}}"));
    let tools = tools.collect::<Vec<_>>().join(", ");
    let spec = format!("{MODEL}\n  tools: [{{name: datetime_now}}, {tools}]");
    for (bad, status, requests) in [(3, 200, 4), (20, 502, 17)] {
        let node = Node::new(&spec, move |request| {
            let tools = request["tools"].as_array().unwrap().iter();
            let names = tools.filter_map(|tool| tool["function"]["name"].as_str());
            let is_bad = |name: &&str| {
                let number = name
                    .strip_prefix('t')
                    .and_then(|number| number.parse::<u32>().ok());
                number.is_some_and(|number| number < bad)
            };
            match names.into_iter().find(is_bad) {
                Some(name) => error(400, &format!("Invalid schema for function '{name}': x")),
                None => message(&json!({"role": "assistant", "content": "Noon."})),
            }
        })
        .await;
        let (found, body) = node.run(json!({"query": "hi"})).await;
        assert_eq!((found, node.requests().len()), (status, requests), "{body}");
        for number in 0..bad.min(3) {
            let expected =
                format!("t{number} is left out, because the model's server rejects it: Invalid");
            assert_eq!(body.contains(&expected), status == 200, "{body}");
        }
    }
}

/// An agent whose model calls a tool with a result of 60,000 bytes, and then another one.
async fn node_with_long_results(max_bytes: usize, rejection: &'static str) -> Node {
    let server = lab::listen();
    let url = format!("http://{}/", server.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = server.accept().await {
            let mut request = vec![0; 64 * 1_024];
            // A health check is only a connection.
            if !stream
                .read(&mut request)
                .await
                .is_ok_and(|length| length > 0)
            {
                continue;
            }
            let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 60000\r\n\r\n";
            let response = head.to_owned() + &"line 000001 ".repeat(5_000);
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let spec = format!("{MODEL}\n  tools: [{{name: log, url: '{url}'}}]");
    Node::new(&spec, move |request| {
        let messages = request["messages"].as_array().unwrap();
        let results = messages.iter().filter(|message| message["role"] == "tool");
        match results.count() {
            _ if request.to_string().len() > max_bytes => error(400, rejection),
            2.. => message(&json!({"role": "assistant", "content": "It has lines."})),
            _ => message(
                &json!({"role": "assistant", "content": null, "tool_calls": [
                    {"id": "c", "type": "function", "function": {"name": "log", "arguments": "{}"}},
                ]}),
            ),
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_tool_result_that_is_too_long_for_the_model_is_shortened() {
    let node = node_with_long_results(20_000, "exceeds the available context size").await;
    let (status, body) = node.run(json!({"query": "hi"})).await;
    assert_eq!(status, 200, "{body}");
    let steps: Value = serde_json::from_str(&body).unwrap();
    let steps = steps["steps"].as_array().unwrap().iter();
    let steps = steps.filter(|step| step["type"] == "history");
    let reasons: Vec<_> = steps.map(|step| step["reason"].as_str().unwrap()).collect();
    assert!(
        reasons.len() == 2 && reasons[0].starts_with("results of tools are cut after 15"),
        "{reasons:?}"
    );
    let requests = node.requests();
    assert_eq!(
        requests.len(),
        3 + 3,
        "the second result is cut before it is sent"
    );
    let result = requests.last().unwrap()["messages"][2]["content"]
        .as_str()
        .unwrap();
    assert!(
        result.starts_with("line 000001 line") && result.ends_with(" bytes]"),
        "{result}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_tool_result_is_not_shortened_without_end_or_cause() {
    for (rejection, requests) in [("too long", 8), ("", 4), ("no such model", 2)] {
        let node = node_with_long_results(600, rejection).await;
        let (status, body) = node.run(json!({"query": "hi"})).await;
        assert_eq!(
            (status, node.requests().len()),
            (502, requests),
            "{rejection}: {body}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn parameters_for_tools_are_sent_only_with_tools() {
    let parameters = "parameters: {parallel_tool_calls: false, seed: 7}";
    let spec = TOOL.replace("model: m", &format!("model: m, {parameters}"));
    let node = Node::new(&spec, |request| match request["tools"] {
        Value::Null => message(&json!({"role": "assistant", "content": "Noon."})),
        _ => error(
            400,
            "Invalid 'tools[0].function.description': string too long.",
        ),
    })
    .await;
    let (status, body) = node.run(json!({"query": "hi"})).await;
    assert_eq!(status, 200, "{body}");
    let requests = node.requests();
    assert_eq!(requests[0]["parallel_tool_calls"], false);
    assert_eq!(requests[1].get("parallel_tool_calls"), None);
    assert_eq!(requests[1]["seed"], 7);
}

#[tokio::test(start_paused = true)]
async fn empty_fields_of_a_message_are_not_sent_back() {
    let node = Node::new(MODEL, |_| {
        message(
            &json!({"role": "assistant", "content": "Noted.", "tool_calls": [], "refusal": null}),
        )
    })
    .await;
    for _ in 0..2 {
        node.run(json!({"query": "hi", "session_id": "s"})).await;
    }
    assert_eq!(
        node.requests()[1]["messages"][1],
        json!({"role": "assistant", "content": "Noted."})
    );
}

#[tokio::test(start_paused = true)]
async fn a_model_that_ignores_tool_choice_answers_without_tools() {
    let spec = format!("{TOOL}\n  orchestration: {{pattern: plan_and_execute, max_iterations: 2}}");
    let node = Node::new(&spec, |request| match request["tools"] {
        Value::Null => message(&json!({"role": "assistant", "content": "Noon."})),
        _ => message(
            &json!({"role": "assistant", "content": null, "tool_calls": [
                {"id": "c", "type": "function", "function": {"name": "datetime_now", "arguments": "{}"}},
            ]}),
        ),
    }).await;
    let (status, body) = node.run(json!({"query": "What time is it?"})).await;
    assert!(status == 200 && body.contains("Noon."), "{status} {body}");
    for request in node.requests() {
        let messages = request["messages"].as_array().unwrap();
        let roles: Vec<_> = messages.iter().map(|message| &message["role"]).collect();
        assert!(
            roles.windows(2).all(|pair| pair != ["user", "user"]),
            "some models reject two messages of the user in a row: {roles:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_without_text_says_why() {
    let refusal = json!({"role": "assistant", "content": null, "refusal": "I will not."});
    let thoughts = json!({"role": "assistant", "content": null, "reasoning_content": "Hm"});
    for (answer, finish_reason, status, expected) in [
        (&refusal, "stop", 200, r#""answer":"I will not.""#),
        (&thoughts, "content_filter", 502, "content filter"),
        (&thoughts, "length", 502, "max_tokens"),
        (&thoughts, "MALFORMED", 502, "MALFORMED"),
        (&thoughts, "stop", 200, r#""finish_reason":"stop""#),
    ] {
        for is_streamed in [false, true] {
            let answer = answer.clone();
            let node = Node::new(MODEL, move |_| {
                if is_streamed {
                    let end = json!({"choices": [{"delta": {}, "finish_reason": finish_reason}]});
                    return stream(std::slice::from_ref(&answer), &format!("data: {end}\n\n"));
                }
                let choice = json!({"message": answer, "finish_reason": finish_reason});
                let body = json!({"choices": [choice]});
                respond(200, "application/json", body.to_string())
            })
            .await;
            let request = json!({"query": "hi", "stream": is_streamed, "session_id": "s"});
            let (found, body) = node.run(request.clone()).await;
            assert!(
                found == status && body.contains(expected),
                "{finish_reason} {is_streamed}: {found} {body}"
            );
            node.run(request).await;
            let repeated = &node.requests()[1]["messages"][1];
            assert!(
                repeated.is_null() || repeated["content"].is_string(),
                "{repeated}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_can_limit_the_history_that_its_model_gets() {
    let spec = format!("{MODEL}\n  orchestration: {{history_bytes: 1000}}");
    let node = Node::new(&spec, |_| {
        message(&json!({"role": "assistant", "content": "Noted."}))
    })
    .await;
    for _ in 0..9 {
        let query = "word ".repeat(50);
        node.run(json!({"query": query, "session_id": "s"})).await;
    }
    let lengths = node
        .requests()
        .into_iter()
        .map(|request| request.to_string().len());
    let longest = lengths.max().unwrap();
    assert!((1_000..1_500).contains(&longest), "{longest}");
}

#[tokio::test(start_paused = true)]
async fn invalid_tool_arguments_are_sent_back_as_an_empty_object() {
    let node = Node::new(TOOL, |request| match has_tool_results(request) {
        true => message(&json!({"role": "assistant", "content": "Noon."})),
        false => message(
            &json!({"role": "assistant", "content": null, "tool_calls": [
                {"id": "c", "type": "function", "function": {"name": "datetime_now", "arguments": "{\"zone\": \"Eur"}},
            ]}),
        ),
    }).await;
    let (status, body) = node.run(json!({"query": "What time is it?"})).await;
    assert_eq!(status, 200, "{body}");
    let second = &node.requests()[1]["messages"];
    assert_eq!(second[1]["tool_calls"][0]["function"]["arguments"], "{}");
    let result = second[2]["content"].as_str().unwrap();
    assert!(result.ends_with("{\"zone\": \"Eur"), "{result}");
}

#[tokio::test(start_paused = true)]
async fn streamed_tool_calls_with_the_same_index_are_separated_by_id() {
    let part = |id: Option<&str>, arguments: &str| {
        let name = id.map(|_| "datetime_now");
        let function = json!({"name": name, "arguments": arguments});
        json!({"tool_calls": [{"index": 0, "id": id, "function": function}]})
    };
    let deltas = [
        part(Some("a"), "{\"timezone\":"),
        part(None, "\"+01:00\"}"),
        part(Some("b"), "{\"timezone\":\"+02:00\"}"),
    ];
    let node = Node::new(TOOL, move |request| match has_tool_results(request) {
        true => stream(&[json!({"content": "done"})], "data: [DONE]\n\n"),
        false => stream(&deltas, "data: [DONE]\n\n"),
    })
    .await;
    let (_, events) = node.run(json!({"query": "hi", "stream": true})).await;
    assert!(events.contains("\"answer\":\"done\""), "{events}");
    let second = &node.requests()[1]["messages"];
    for (place, id, zone) in [(2, "a", "+01:00"), (3, "b", "+02:00")] {
        assert_eq!(second[place]["tool_call_id"], id);
        assert!(
            second[place]["content"].as_str().unwrap().contains(zone),
            "{second}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_fields_of_a_streamed_message_are_sent_back() {
    let signature = json!({"google": {"thought_signature": "abc"}});
    let deltas = [
        json!({"role": "assistant", "reasoning_content": "Let me "}),
        json!({"role": "assistant", "reasoning_content": "see."}),
        json!({"tool_calls": [{"index": 0, "id": "a", "type": "function", "extra_content": signature,
                               "function": {"name": "datetime_now", "arguments": "{}"}}]}),
    ];
    let node = Node::new(TOOL, move |request| match has_tool_results(request) {
        true => stream(&[json!({"content": "done"})], "data: [DONE]\n\n"),
        false => stream(&deltas, "data: [DONE]\n\n"),
    })
    .await;
    node.run(json!({"query": "hi", "stream": true})).await;
    let repeated = &node.requests()[1]["messages"][1];
    assert_eq!(repeated["role"], "assistant");
    assert_eq!(repeated["reasoning_content"], "Let me see.");
    let call = &repeated["tool_calls"][0];
    assert_eq!(
        (&call["extra_content"], &call["index"]),
        (&signature, &Value::Null)
    );
}

#[tokio::test(start_paused = true)]
async fn an_answer_has_the_form_that_the_client_prescribes() {
    let form = json!({"type": "json_schema", "json_schema": {"name": "time", "schema": {"type": "object"}}});
    for (spec, accepts_tools, requests) in [(MODEL, true, 1), (TOOL, true, 3), (TOOL, false, 4)] {
        let expected = form.clone();
        let node = Node::new(spec, move |request| {
            let has_form = request["response_format"] == expected;
            let has_tools = request["tools"].is_array();
            let text = match (has_form, has_tools) {
                (true, true) if !accepts_tools => return error(400, "no tools with a schema"),
                (true, _) => "{\"hour\": 12}",
                (false, _) if has_tool_results(request) => "Sure! It is noon.",
                (false, _) => {
                    let call = json!({"index": 0, "id": "c", "type": "function", "function": {"name": "datetime_now", "arguments": "{}"}});
                    return stream(&[json!({"content": "I look.", "tool_calls": [call]})], "data: [DONE]\n\n");
                }
            };
            stream(&[json!({"content": text})], "data: [DONE]\n\n")
        })
        .await;
        let messages = json!([{"role": "user", "content": "What time is it?"}]);
        let body = json!({"model": "agent/ana", "stream": true, "messages": messages, "response_format": form});
        let answer = post(&node.daemon, CHAT, &body.to_string()).await;
        let events = String::from_utf8(answer.body).unwrap();
        let events = events
            .lines()
            .filter_map(|line| line.strip_prefix("data: {"));
        let events = events.map(|event| serde_json::from_str(&format!("{{{event}")).unwrap());
        let texts = events.filter_map(|event: Value| {
            let text = &event["choices"][0]["delta"]["content"];
            text.as_str().map(str::to_owned)
        });
        assert_eq!(texts.collect::<String>(), "{\"hour\": 12}");
        assert_eq!(node.requests().len(), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn a_form_that_the_model_does_not_support_is_a_bad_request() {
    let node = Node::new(MODEL, |_| error(400, "this type is unavailable now")).await;
    let form = json!({"type": "json_object"});
    let (status, body) = node
        .run(json!({"query": "hi", "response_format": form}))
        .await;
    assert!(
        status == 400 && body.contains("response_format"),
        "{status} {body}"
    );
}

/// The thoughts in each earlier answer of the model.
fn thoughts(request: &Value) -> Vec<&str> {
    let messages = request["messages"].as_array().unwrap().iter();
    let answers = messages.filter(|message| message["role"] == "assistant");
    answers
        .map(|answer| answer["reasoning_content"].as_str().unwrap_or_default())
        .collect()
}

/// A model of DeepSeek or Kimi, which demands its thoughts back.
fn demanding(request: &Value) -> Response {
    match thoughts(request).contains(&"") {
        true => error(
            400,
            "The `reasoning_content` in the thinking mode must be passed back to the API.",
        ),
        false => {
            message(&json!({"role": "assistant", "content": "Yes.", "reasoning_content": "Hm"}))
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_continues_with_a_server_that_demands_or_rejects_thoughts() {
    let turn = Arc::new(AtomicUsize::new(0));
    let present = Arc::clone(&turn);
    let node = Node::new(MODEL, move |request| {
        let has_thoughts = thoughts(request).iter().any(|text| !text.is_empty());
        match present.load(Ordering::SeqCst) {
            1 => demanding(request),
            2 if has_thoughts => error(400, "property 'reasoning_content' is unsupported"),
            _ => message(&json!({"role": "assistant", "content": "Yes."})),
        }
    })
    .await;
    for expected in [1, 1 + 2, 1 + 2 + 3] {
        let (status, body) = node.run(json!({"query": "hi", "session_id": "s"})).await;
        assert_eq!((status, node.requests().len()), (200, expected), "{body}");
        turn.fetch_add(1, Ordering::SeqCst);
    }
}

#[tokio::test(start_paused = true)]
async fn a_plan_comes_back_with_its_thoughts() {
    let spec = format!("{MODEL}\n  orchestration: {{pattern: plan_and_execute}}");
    let node = Node::new(&spec, demanding).await;
    for _ in 0..2 {
        let (status, body) = node.run(json!({"query": "hi", "session_id": "s"})).await;
        assert_eq!(status, 200, "{body}");
    }
    let requests = node.requests();
    let thoughts: Vec<_> = requests.iter().map(thoughts).collect();
    assert_eq!(thoughts, [vec![], vec!["Hm"], vec!["Hm"], vec!["Hm", "Hm"]]);
}

#[tokio::test(start_paused = true)]
async fn long_thoughts_do_not_push_out_the_conversation() {
    let node = Node::new(MODEL, |request| {
        let signed =
            json!([{"type": "reasoning.text", "text": "x".repeat(9_000), "signature": "s"}]);
        match thoughts(request).contains(&"") {
            true => error(400, "each answer needs its reasoning_content"),
            false => message(&json!({
                "role": "assistant", "content": "Yes.",
                "reasoning_content": "hm ".repeat(100_000), "reasoning_details": signed,
            })),
        }
    })
    .await;
    for turn in 0..6 {
        let query = format!("question {turn}");
        let (status, body) = node.run(json!({"query": query, "session_id": "s"})).await;
        assert!(status == 200 && !body.contains("removed_turns"), "{body}");
    }
    let requests = node.requests();
    assert_eq!(requests.len(), 6, "no request is rejected");
    let last = requests.last().unwrap();
    assert_eq!(last["messages"][0]["content"], "question 0");
    assert!(thoughts(last)[0].starts_with("hm hm"));
    assert!(last.to_string().len() < 10_000, "{last}");
}

#[tokio::test(start_paused = true)]
async fn a_stream_without_an_end_is_a_failure() {
    let deltas = [json!({"content": "half an ans"})];
    for (end, is_complete) in [
        ("", false),
        ("data: [DONE]\n\n", true),
        (
            "data: {\"choices\":[{\"delta\":{},\"finish_reason\":\"stop\"}]}\n\n",
            true,
        ),
    ] {
        let deltas = deltas.clone();
        let node = Node::new(MODEL, move |_| stream(&deltas, end)).await;
        let (_, events) = node.run(json!({"query": "hi", "stream": true})).await;
        assert_eq!(
            events.contains("\"answer\""),
            is_complete,
            "{end}: {events}"
        );
        assert_eq!(
            events.contains("broke off"),
            !is_complete,
            "{end}: {events}"
        );
    }
}

/// An agent server that compresses its responses: always, or unless the request accepts only `identity`.
async fn compressing_server(always: bool) -> String {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; 64 * 1_024];
            let length = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..length]).to_lowercase();
            let (encoding, body) = match !always && request.contains("accept-encoding: identity") {
                true => ("", "{\"answer\":\"yes\"}"),
                false => ("content-encoding: gzip\r\n", "\u{1f}\u{8}compressed"),
            };
            let length = body.len();
            let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: application/json\r\n";
            let response = format!("{head}{encoding}content-length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    format!("http: {{url: \"http://{address}/run\"}}")
}

#[tokio::test(start_paused = true)]
async fn an_agent_server_must_not_compress_its_responses() {
    let no_model = |_: &Value| unreachable!("the agent has no model");
    let node = Node::new(&compressing_server(false).await, no_model).await;
    let (status, body) = node.run(json!({"query": "hi"})).await;
    assert!(status == 200 && body.contains("yes"), "{status} {body}");
    let node = Node::new(&compressing_server(true).await, no_model).await;
    let (status, body) = node.run(json!({"query": "hi"})).await;
    assert!(status == 502 && body.contains("gzip"), "{status} {body}");
}
