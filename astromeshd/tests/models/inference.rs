//! Model requests to any node, answered by the built-in model `echo`.

use crate::support::{
    CHAT, Reports, TestNode, bearer, get, get_with, member, post, post_with, start_node,
    wait_for_members,
};
use astromesh_core::http::Answer;
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};

const MESSAGES: &str = "/v1/messages";

fn hello(model: &str) -> String {
    let messages =
        json!([{"role": "system", "content": "be brief"}, {"role": "user", "content": "one two"}]);
    json!({"model": model, "messages": messages}).to_string()
}

fn body_json(answer: &Answer) -> Value {
    answer.json().unwrap()
}

/// The data of each event, without the final `[DONE]`.
fn events(answer: &Answer) -> Vec<Value> {
    assert_eq!(answer.headers["content-type"], "text/event-stream");
    assert_eq!(answer.headers["x-accel-buffering"], "no");
    let text = std::str::from_utf8(&answer.body).unwrap();
    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
    let data = data.filter(|data| *data != "[DONE]");
    data.map(|data| serde_json::from_str(data).unwrap())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn echo_supports_chat_completions() {
    let node = start_node("solo", "").await;
    let answer = post(&node, CHAT, &hello("echo")).await;
    assert_eq!(answer.status, 200);
    for name in [
        "x-astromesh-node",
        "x-astromesh-routed-to",
        "x-astromesh-inference-node",
    ] {
        assert_eq!(answer.headers[name], "solo", "{name}");
    }
    assert_eq!(answer.headers["x-astromesh-provider"], "echo");
    let completion = body_json(&answer);
    assert_eq!(completion["object"], "chat.completion");
    assert_eq!(completion["choices"][0]["message"]["content"], "one two");
    assert_eq!(completion["choices"][0]["finish_reason"], "stop");
    assert_eq!(
        completion["usage"],
        json!({"prompt_tokens": 4, "completion_tokens": 2, "total_tokens": 6})
    );

    let streamed = hello("echo").replacen(
        '{',
        r#"{"stream":true,"stream_options":{"include_usage":true},"#,
        1,
    );
    let answer = post(&node, CHAT, &streamed).await;
    assert!(answer.body.ends_with(b"data: [DONE]\n\n"));
    let chunks = events(&answer);
    let text: String = chunks
        .iter()
        .filter_map(|chunk| chunk["choices"][0]["delta"]["content"].as_str())
        .collect();
    assert_eq!(text, "one two");
    let last = chunks.last().unwrap();
    assert_eq!(
        (&last["choices"], &last["usage"]["total_tokens"]),
        (&json!([]), &json!(6))
    );
}

#[tokio::test(start_paused = true)]
async fn echo_supports_the_messages_api() {
    let node = start_node("solo", "").await;
    let request = json!({
        "model": "echo", "max_tokens": 9, "system": "be brief",
        "messages": [{"role": "user", "content": [{"type": "text", "text": "one two"}]}],
    });
    let message = body_json(&post(&node, MESSAGES, &request.to_string()).await);
    assert_eq!(message["type"], "message");
    assert_eq!(
        message["content"],
        json!([{"type": "text", "text": "one two"}])
    );
    assert_eq!(message["stop_reason"], "end_turn");
    assert_eq!(message["usage"]["output_tokens"], 2);

    let mut streamed = request;
    streamed["stream"] = true.into();
    let events = events(&post(&node, MESSAGES, &streamed.to_string()).await);
    let kinds: Vec<_> = events
        .iter()
        .map(|event| event["type"].as_str().unwrap())
        .collect();
    assert_eq!(
        kinds,
        [
            "message_start",
            "content_block_start",
            "content_block_delta",
            "content_block_delta",
            "content_block_stop",
            "message_delta",
            "message_stop"
        ]
    );
    assert_eq!(events[5]["usage"]["output_tokens"], 2);
}

#[tokio::test(start_paused = true)]
async fn errors_have_the_format_of_the_api() {
    let node = start_node("solo", "").await;
    for (path, body, status, named) in [
        (CHAT, "", 400, "expected a JSON object"),
        (CHAT, "[1]", 400, "expected a JSON object"),
        (CHAT, "{}", 400, "model: expected"),
        (CHAT, r#"{"model":7}"#, 400, "model: "),
        (CHAT, r#"{"model":"echo"}"#, 400, "messages: "),
        (CHAT, r#"{"model":"echo","messages":[]}"#, 400, "messages: "),
        (
            CHAT,
            r#"{"model":"echo","messages":[7]}"#,
            400,
            "messages: ",
        ),
        (
            CHAT,
            r#"{"model":"gpt-99","messages":[]}"#,
            404,
            r#"no provider has a model "gpt-99""#,
        ),
        (MESSAGES, "{", 400, "expected a JSON object"),
        (
            MESSAGES,
            r#"{"model":"echo","messages":[{"content":"hi"}]}"#,
            400,
            "messages: ",
        ),
        (
            "/v1/embeddings",
            r#"{"model":"echo","input":"hi"}"#,
            400,
            r#"model "echo" is not available by /v1/embeddings"#,
        ),
        (
            MESSAGES,
            r#"{"model":"gpt-99","messages":[]}"#,
            404,
            r#"no provider has a model "gpt-99""#,
        ),
    ] {
        let answer = post(&node, path, body).await;
        let response = body_json(&answer);
        assert_eq!(answer.headers["x-astromesh-node"], "solo", "{body}");
        let message = response["error"]["message"].as_str().unwrap();
        assert_eq!(
            (answer.status.as_u16(), message.starts_with(named)),
            (status, true),
            "{body}: {response}"
        );
        let kind = match (path, status) {
            (MESSAGES, 404) => "not_found_error",
            _ => "invalid_request_error",
        };
        assert_eq!(response["error"]["type"], kind, "{body}");
        assert_eq!(response["type"] == "error", path == MESSAGES, "{response}");
    }
    let response = body_json(&post(&node, CHAT, r#"{"model":"gpt-99","messages":[]}"#).await);
    assert_eq!(response["error"]["code"], "model_not_found");
    let wrong_method = get(&node, MESSAGES).await;
    assert_eq!(wrong_method.status, 405);
    assert_eq!(wrong_method.headers["allow"], "POST");
    assert_eq!(body_json(&wrong_method)["type"], "error");
    let unknown = post(&node, "/v1/chat", "{}").await;
    assert_eq!(unknown.status, 404);
    let message = &body_json(&unknown)["error"]["message"];
    assert_eq!(message, "there is nothing at /v1/chat");
    assert_eq!(post(&node, "/v1/modelsx", "{}").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn the_model_list_has_the_fields_of_openai_and_anthropic() {
    let node = start_node("solo", "").await;
    let list = body_json(&get(&node, "/v1/models").await);
    assert_eq!(
        (&list["object"], &list["has_more"]),
        (&json!("list"), &json!(false))
    );
    let echo = body_json(&get(&node, "/v1/models/echo").await);
    let agent = body_json(&get(&node, "/v1/models/agent/echo").await);
    assert_eq!(list["data"], json!([agent, echo]));
    assert_eq!(
        (&echo["object"], &echo["type"]),
        (&json!("model"), &json!("model"))
    );
    let missing = get(&node, "/v1/models/a/b").await;
    assert_eq!(
        (
            missing.status.as_u16(),
            &body_json(&missing)["error"]["code"]
        ),
        (404, &json!("model_not_found"))
    );
    let without = start_node("bare", "defaults: {echo: false}").await;
    assert_eq!(
        body_json(&get(&without, "/v1/models").await)["data"],
        json!([])
    );
    assert_eq!(post(&without, CHAT, &hello("echo")).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_inference_forwards_model_requests() {
    let gateway = member("gateway", &[], "inference: false").await;
    let none = post(&gateway, CHAT, &hello("echo")).await;
    assert_eq!(
        (none.status.as_u16(), &body_json(&none)["error"]["type"]),
        (404, &json!("invalid_request_error"))
    );
    let inference = member("inference", &[&gateway], "").await;
    wait_for_members(&[&gateway, &inference]).await;
    let answer = post(&gateway, CHAT, &hello("echo")).await;
    assert_eq!(answer.status, 200, "{}", body_json(&answer));
    assert_eq!(answer.headers["x-astromesh-node"], "gateway");
    for name in ["x-astromesh-routed-to", "x-astromesh-inference-node"] {
        assert_eq!(answer.headers[name], "inference", "{name}");
    }
    inference.kill().await;
    let answer = post(&gateway, CHAT, &hello("echo")).await;
    assert_eq!(answer.status, 503);
    assert!(answer.headers.contains_key("retry-after"));
    assert_eq!(body_json(&answer)["error"]["type"], "server_error");
    assert_eq!(gateway.in_flight(), 0);
}

/// Chat programs know only models.
#[tokio::test(start_paused = true)]
async fn agents_are_models_for_chat_programs() {
    let gateway = member("gateway", &[], "agents: false").await;
    let worker = member("worker", &[&gateway], "api: false").await;
    wait_for_members(&[&gateway, &worker]).await;
    let list = gateway.get_json("/v1/models").await;
    assert_eq!(list["first_id"], "agent/echo");
    let chat = |stream: bool| {
        let messages = json!([{"role": "user", "content": "one two three four five"}]);
        json!({"model": "agent/echo", "stream": stream, "messages": messages}).to_string()
    };
    let whole = post(&gateway, CHAT, &chat(false)).await;
    assert_eq!(whole.status, 200);
    assert_eq!(whole.headers["x-astromesh-routed-to"], "worker");
    let whole: Value = whole.json().unwrap();
    let choice = &whole["choices"][0];
    assert_eq!(choice["message"]["content"], "one two three four five");
    assert_eq!(
        (&choice["finish_reason"], &whole["usage"]["total_tokens"]),
        (&json!("stop"), &json!(10))
    );

    let stream = post(&gateway, CHAT, &chat(true)).await;
    let stream = String::from_utf8(stream.body).unwrap();
    let events = stream
        .lines()
        .filter_map(|line| line.strip_prefix("data: {"));
    let text = events.filter_map(|event| {
        let event: Value = serde_json::from_str(&format!("{{{event}")).unwrap();
        event["choices"][0]["delta"]["content"]
            .as_str()
            .map(str::to_owned)
    });
    assert_eq!(text.collect::<String>(), "one two three four five");
    assert!(stream.ends_with("data: [DONE]\n\n"), "{stream}");

    let unknown = chat(false).replace("agent/echo", "agent/nobody");
    let answer = post(&gateway, CHAT, &unknown).await;
    let error: Value = answer.json().unwrap();
    assert_eq!(answer.status, 404);
    assert!(
        error["error"]["message"]
            .as_str()
            .unwrap()
            .contains("nobody")
    );
}

/// Open WebUI asks the model of a chat for its title, its tags and more.
#[tokio::test(start_paused = true)]
async fn background_tasks_of_a_chat_program_run_no_agent() {
    let node = start_node("solo", "").await;
    let chat = async |text: &str, stream: bool| {
        let messages = json!([{"role": "user", "content": text}]);
        let body = json!({"model": "agent/echo", "stream": stream, "messages": messages});
        post(&node, CHAT, &body.to_string()).await
    };
    let history = "<chat_history>\nUSER: Book it.\n</chat_history>";
    let title = format!("### Task:\nGenerate a title.\n### Chat History:\n{history}");
    let whole = chat(&title, false).await;
    assert_eq!(
        (whole.status.as_u16(), &body_json(&whole)["choices"]),
        (200, &json!([]))
    );
    let stream = events(&chat(&title, true).await);
    let choices: Vec<_> = stream.iter().map(|event| &event["choices"][0]).collect();
    assert_eq!(
        choices,
        [&json!({"index": 0, "delta": {"role": "assistant"}, "finish_reason": "stop"})]
    );

    let about_documents = format!("### Task:\nAnswer.\n<context>{history}</context>\nWhy?");
    for question in [&about_documents, history, "### Task:\nBook it."] {
        let answer = body_json(&chat(question, false).await);
        let text = answer["choices"][0]["message"]["content"].as_str();
        assert!(
            text.is_some_and(|text| !text.is_empty()),
            "{question}: {answer}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_for_models_neither_lists_nor_runs_agents() {
    let key = Key::generate();
    let exposed = key.expose().to_string();
    let node = TestNode::new("node").key(&exposed).start().await;
    let body = hello("agent/echo");
    for (scopes, status, is_listed) in [
        (vec![Scope::Models], 403, false),
        (vec![Scope::Models, Scope::Run], 200, true),
    ] {
        let token = Keys::from(key.clone()).sign_token("ui", scopes).unwrap();
        let answer = post_with(&node.url(), CHAT, &body, bearer(&token)).await;
        assert_eq!(answer.status, status);
        let list = get_with(&node, "/v1/models", bearer(&token)).await;
        let list = String::from_utf8(list.body).unwrap();
        assert_eq!(list.contains("agent/echo"), is_listed, "{list}");
    }
}
