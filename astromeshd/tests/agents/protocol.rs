//! What an agent sends to its model, and what chat programs get from it, is what the other side has sent.

use crate::support::agent_nodes::{agent_worker, http_agent};
use crate::support::collector::{collector, spans};
use crate::support::{CHAT, TestNode, get, post, post_with, run};
use astromesh_core::api::{SystemStatus, UsageList};
use astromesh_core::http::{Answer, Body, BoxError};
use astromeshd::Daemon;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use hyper::{HeaderMap, Method, Response};
use lab::servers::scripted::{
    MockServer, ReceivedRequest, call_response, reply, reply_json, stream_response, text_response,
};
use serde_json::{Value, json};

/// The `spec` of an agent that the model `m` runs.
pub(crate) const WITH_MODEL: &str = "model: {primary: {provider: p, model: m}}";

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

pub(crate) type Reply = Option<Response<Body>>;

/// A node with these agents, whose provider `p` is `model`.
pub(crate) async fn node(
    model: &MockServer,
    agents: &[(&str, &str)],
    variables: &[(&str, &str)],
) -> Daemon {
    let mut node = TestNode::new("solo").model_server(model);
    for (name, spec) in agents {
        node = node.agent(name, spec);
    }
    node.variables(variables).start().await
}

/// A server that answers its health checks, and each `POST` by `script`.
pub(crate) async fn server(
    script: impl Fn(&ReceivedRequest) -> Reply + Send + Sync + 'static,
) -> MockServer {
    MockServer::new(move |request, _| match request.method {
        Method::POST => script(request),
        _ => reply(404, "text/plain", ""),
    })
    .await
}

/// A node whose agent `own` has a server that sends `response`.
async fn own_server(
    more: &str,
    response: impl Fn() -> Reply + Send + Sync + 'static,
) -> (Daemon, MockServer) {
    let server = server(move |_| response()).await;
    let spec = format!("{}\n  {more}", http_agent(&server, "/run", ""));
    (agent_worker("worker", None, &[("own", spec)]).await, server)
}

pub(crate) fn last_post(server: &MockServer) -> ReceivedRequest {
    let mut requests = server.requests().into_iter();
    requests
        .rfind(|request| request.method == Method::POST)
        .unwrap()
}

fn events(events: &[Value]) -> Reply {
    let events: String = events
        .iter()
        .map(|event| format!("data: {event}\n\n"))
        .collect();
    reply(200, "text/event-stream", events)
}

async fn chat(node: &Daemon, agent: &str, stream: bool) -> Answer {
    let mut body =
        json!({"model": format!("agent/{agent}"), "messages": [{"role": "user", "content": "hi"}]});
    (body["stream"], body["stream_options"]) = (json!(stream), json!({"include_usage": true}));
    post(node, CHAT, &body.to_string()).await
}

/// The role, the text and the finish reason of a chat, and its number of tokens. As in OpenAI's SDK, all texts of a stream are joined.
async fn joined(node: &Daemon, agent: &str, stream: bool) -> ([String; 3], Value) {
    let answer = chat(node, agent, stream).await;
    let text = String::from_utf8(answer.body).unwrap();
    assert_eq!(answer.status, 200, "{text}");
    let (parts, message): (Vec<&str>, _) = match stream {
        true => {
            let events = text.strip_suffix("data: [DONE]\n\n").expect(&text);
            (
                events
                    .lines()
                    .filter_map(|line| line.strip_prefix("data: "))
                    .collect(),
                "delta",
            )
        }
        false => (vec![&text], "message"),
    };
    let parts: Vec<Value> = parts
        .iter()
        .map(|part| serde_json::from_str(part).unwrap())
        .collect();
    let fields = [
        format!("{message}/role"),
        format!("{message}/content"),
        "finish_reason".to_owned(),
    ];
    let texts = fields.map(|field| {
        let path = format!("/choices/0/{field}");
        parts
            .iter()
            .filter_map(|part| part.pointer(&path)?.as_str())
            .collect()
    });
    (
        texts,
        parts.last().unwrap()["usage"]["total_tokens"].clone(),
    )
}

#[tokio::test]
async fn only_the_first_chunk_has_the_role() {
    let model = server(|_| stream_response("It is Paris.", &[])).await;
    let node = node(&model, &[("helper", WITH_MODEL)], &[]).await;
    let (texts, tokens) = joined(&node, "helper", true).await;
    assert_eq!(texts, ["assistant", "It is Paris.", "stop"]);
    assert_eq!(tokens, 12);
}

#[tokio::test]
async fn a_cut_answer_says_so_in_each_api() {
    for reason in ["length", "content_filter"] {
        let model = server(move |request| {
            let is_stream = request.json()["stream"] == true;
            let field = if is_stream { "delta" } else { "message" };
            let body =
                json!({"choices": [{field: {"content": "Once upon"}, "finish_reason": reason}]});
            if is_stream {
                events(&[body])
            } else {
                reply_json(200, &body)
            }
        })
        .await;
        let node = node(&model, &[("helper", WITH_MODEL)], &[]).await;
        for stream in [false, true] {
            assert_eq!(
                joined(&node, "helper", stream).await.0,
                ["assistant", "Once upon", reason]
            );
        }
        let answer: Value = run(&node, "helper", "hi").await.json().unwrap();
        assert_eq!(answer["finish_reason"], reason);
        let call = json!({"id": 1, "method": "tools/call", "params": {"name": "helper", "arguments": {"query": "hi"}}});
        let result: Value = post(&node, "/mcp", &call.to_string()).await.json().unwrap();
        let note = result["result"]["content"][1]["text"].as_str().unwrap();
        assert!(note.contains(reason), "{result}");
    }
}

#[tokio::test]
async fn other_apis_name_the_one_that_agents_offer() {
    let worker = agent_worker("worker", None, &[]).await;
    for path in [
        "/v1/responses",
        "/v1/messages",
        "/v1/completions",
        "/v1/embeddings",
        "/api/chat",
    ] {
        let answer = post(&worker, path, r#"{"model":"agent/echo"}"#).await;
        let text = String::from_utf8(answer.body).unwrap();
        assert!(
            answer.status == 400 && text.contains("POST /v1/chat/completions"),
            "{path}: {text}"
        );
        let unknown = post(&worker, path, r#"{"model":"agent/nobody"}"#).await;
        assert_eq!(unknown.status, 404, "{path}");
    }
}

#[tokio::test]
async fn each_answer_of_an_agents_server_reaches_chat_programs() {
    const JSON: &str = "application/json";
    const USAGE: &str = r#"{"answer":"hello","usage":{"input_tokens":3,"output_tokens":2}}"#;
    let with_events = format!("data: {{\"delta\":\"hello\"}}\n\ndata: {USAGE}\n\n");
    for (status, kind, body, tokens) in [
        (
            200,
            JSON,
            r#"{"answer":"hello","session_id":null,"model":null,"usage":null,"steps":null}"#,
            0,
        ),
        (
            200,
            JSON,
            r#"{"answer":"hello","session_id":7,"model":{},"usage":[],"steps":2}"#,
            0,
        ),
        (202, JSON, USAGE, 5),
        (200, "text/plain; charset=utf-8", "hello", 0),
        (
            200,
            "application/jsonl",
            "{\"delta\":\"hello\"}\n{\"answer\":\"hello\"}\n",
            0,
        ),
        (200, "text/event-stream", &with_events, 5),
        (
            200,
            "text/event-stream",
            "data: {\"delta\":\"hel\"}\n\ndata: {\"delta\":\"lo\"}\n\ndata: [DONE]\n\n",
            0,
        ),
    ] {
        let sent = body.to_owned();
        let (worker, _server) = own_server("", move || reply(status, kind, &sent)).await;
        for stream in [false, true] {
            let (texts, found) = joined(&worker, "own", stream).await;
            assert_eq!(texts, ["assistant", "hello", "stop"], "{body}");
            assert_eq!(found, tokens, "{body}");
        }
    }
}

#[tokio::test]
async fn errors_of_an_agents_server_keep_their_reason() {
    const INVALID: &str = r#"{"detail":[{"loc":["body","user"],"msg":"Field required"}]}"#;
    for (status, kind, body, expected, reason) in [
        (
            422,
            "application/json",
            INVALID,
            422,
            "body.user: Field required",
        ),
        (
            500,
            "text/plain",
            "the disk is full",
            500,
            "the disk is full",
        ),
        (
            200,
            "application/json",
            r#"{"error":"no credit"}"#,
            502,
            "no credit",
        ),
        (
            200,
            "text/event-stream",
            "data: {\"error\":{\"message\":\"no credit\"}}\n\n",
            502,
            "no credit",
        ),
    ] {
        let (worker, _server) = own_server("", move || reply(status, kind, body)).await;
        let answer = chat(&worker, "own", false).await;
        let error: Value = answer.json().unwrap();
        assert_eq!(answer.status, expected, "{error}");
        assert!(
            error["error"]["message"].as_str().unwrap().contains(reason),
            "{error}"
        );
    }
}

#[tokio::test]
async fn an_answer_without_a_type_gets_the_fields_of_the_node() {
    let untyped = || {
        Some(Response::new(lab::untidy::body(
            "{\n \"answer\": \"hello\"\n}\n",
        )))
    };
    let (worker, _server) = own_server("", untyped).await;
    let answer = run(&worker, "own", "hi").await;
    assert_eq!(answer.headers["content-type"], "application/json");
    let answer: Value = answer.json().unwrap();
    assert!(
        answer["node"] == "worker" && answer["session_id"].is_string(),
        "{answer}"
    );
}

#[tokio::test]
async fn the_timeout_of_an_agent_applies_to_its_server() {
    let endless = || {
        let frames = stream::pending::<Result<Frame<Bytes>, BoxError>>();
        let response = Response::builder().header("content-type", "application/json");
        response.body(Body::new(StreamBody::new(frames))).ok()
    };
    for response in [|| None, endless] as [fn() -> Reply; 2] {
        let (worker, _server) = own_server("orchestration: {timeout_seconds: 0.2}", response).await;
        let answer = run(&worker, "own", "hi").await;
        assert_eq!(answer.status, 504);
        assert!(
            answer.detail().contains("within 200ms"),
            "{}",
            answer.detail()
        );
    }
}

#[tokio::test]
async fn a_short_stream_of_messages_counts_its_prompt() {
    let model = server(|_| {
        let usage = json!({"input_tokens": 9_000, "output_tokens": 0});
        events(&[
            json!({"type": "message_start", "message": {"usage": usage}}),
            json!({"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 5}}),
            json!({"type": "message_stop"}),
        ])
    })
    .await;
    let node = node(&model, &[], &[]).await;
    let body =
        json!({"model": "m", "stream": true, "messages": [{"role": "user", "content": "hi"}]});
    assert_eq!(
        post(&node, "/v1/messages", &body.to_string()).await.status,
        200
    );
    let is_counted = async || {
        let usage: UsageList = get(&node, "/v1/mesh/usage").await.json().unwrap();
        let totals = usage.totals();
        totals
            .iter()
            .any(|row| (row.prompt_tokens, row.completion_tokens) == (9_000, 5))
    };
    lab::eventually("the tokens are counted", is_counted).await;
}

#[tokio::test]
async fn tools_get_the_span_of_their_call() {
    let collector = collector().await;
    let tools = server(|request| {
        let result = json!({"tools": [{"name": "add"}], "content": []});
        reply_json(200, &json!({"id": request.json()["id"], "result": result}))
    })
    .await;
    let model = server(|request| match request.body.contains("tool_call_id") {
        true => text_response("done"),
        false => call_response(&[("note", json!({})), ("other_add", json!({}))]),
    })
    .await;
    let (note, mcp) = (tools.url("/note"), tools.url("/mcp"));
    let spec = format!(
        "{WITH_MODEL}\n  tools: [{{name: note, url: '{note}'}}, {{name: other, type: mcp, url: '{mcp}'}}]"
    );
    let url = collector.url("");
    let node = node(
        &model,
        &[("boss", &spec)],
        &[("OTEL_EXPORTER_OTLP_ENDPOINT", &url)],
    )
    .await;
    let headers = HeaderMap::from_iter([("traceparent".parse().unwrap(), PARENT.parse().unwrap())]);
    let answer = post_with(
        &node.url(),
        "/v1/agents/boss/run",
        r#"{"query":"hi"}"#,
        headers,
    )
    .await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    // This sends the spans.
    node.stop().await;
    let (spans, requests) = (spans(&collector), tools.requests());
    for (tool, path) in [("note", "/note"), ("other_add", "/mcp")] {
        let span = spans
            .iter()
            .find(|span| span.name == format!("execute_tool {tool}"));
        let expected = format!("00-{TRACE}-{}-01", span.unwrap().id);
        let call = requests
            .iter()
            .rfind(|request| request.path == path)
            .unwrap();
        assert_eq!(call.headers["traceparent"], expected);
        if path == "/mcp" {
            assert_eq!(call.json()["params"]["_meta"]["traceparent"], expected);
        }
    }
    let request = spans
        .iter()
        .find(|span| span.name == "POST /v1/agents/{name}/run")
        .unwrap();
    assert_eq!(
        request.attribute("url.path"),
        Some(&json!("/v1/agents/boss/run"))
    );
    assert_eq!(request.attribute("url.scheme"), Some(&json!("http")));
}

#[tokio::test]
async fn an_mcp_call_without_the_header_continues_the_trace_in_its_body() {
    const OTHER: &str = "00-11111111111111111111111111111111-2222222222222222-01";
    let collector = collector().await;
    let own = server(|_| reply_json(200, &json!({"answer": "fine"}))).await;
    let (spec, url) = (http_agent(&own, "/run", ""), collector.url(""));
    for variables in [&[("OTEL_EXPORTER_OTLP_ENDPOINT", url.as_str())][..], &[]] {
        let node = node(&own, &[("own", &spec)], variables).await;
        for (header, in_body) in [
            (None, json!(PARENT)),
            (Some(PARENT), json!(OTHER)),
            (Some(PARENT), json!(7)),
        ] {
            let params = json!({"name": "own", "arguments": {"query": "hi"}, "_meta": {"traceparent": in_body}});
            let call = json!({"id": 1, "method": "tools/call", "params": params}).to_string();
            let header =
                header.map(|value| ("traceparent".parse().unwrap(), value.parse().unwrap()));
            let answer = post_with(&node.url(), "/mcp", &call, HeaderMap::from_iter(header)).await;
            assert_eq!(answer.status, 200);
            let sent = last_post(&own).headers;
            assert!(
                sent["traceparent"].to_str().unwrap().contains(TRACE),
                "{call}"
            );
        }
    }
}

#[tokio::test]
async fn each_argument_of_an_agent_as_a_tool_has_a_type() {
    let worker = agent_worker("worker", None, &[]).await;
    let list = post(&worker, "/mcp", r#"{"id":1,"method":"tools/list"}"#).await;
    let list: Value = list.json().unwrap();
    let arguments = list["result"]["tools"][0]["inputSchema"]["properties"]
        .as_object()
        .unwrap();
    assert!(
        arguments.len() == 3 && arguments.values().all(|it| it["type"].is_string()),
        "{list}"
    );
}

#[tokio::test]
async fn the_status_names_the_keys_of_agent_files_that_have_no_effect() {
    let (worker, _server) = own_server("prompts: {system: Be brief.}", || None).await;
    let status = get(&worker, "/v1/system/status").await;
    let warnings = status.json::<SystemStatus>().unwrap().node.warnings;
    let expected = "agent own: spec.prompts.system is ignored";
    assert!(
        warnings.iter().any(|it| it.starts_with(expected)),
        "{warnings:?}"
    );
}
