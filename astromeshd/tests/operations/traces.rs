//! Tests traces: one request is one trace on all nodes, and no request fails because of the collector.

use crate::support::child_process::ChildProcess;
use crate::support::collector::{Span, collector, spans};
use crate::support::{Reports, STEADY, TestNode, eventually, get, post_with, wait_for_members};
use astromesh_core::api::RunAnswer;
use astromesh_core::http::{Answer, Body};
use astromeshd::Daemon;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Response};
use lab::servers::scripted::{MockServer, call_response, reply_json, text_response};
use maia::Url;
use serde_json::json;
use std::net::TcpStream;
use std::process::Command;
use tempfile::TempDir;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CLIENT: &str = "b7ad6b7169203331";
const RUN: &str = "POST /v1/agents/{name}/run";
const CHAT: &str = "POST /v1/chat/completions";
/// An attempt at another node.
const ATTEMPT: &str = "POST";

/// Waits until the collector has `count` spans.
async fn wait_for_spans(collector: &MockServer, count: usize) -> Vec<Span> {
    let is_complete = || spans(collector).len() >= count;
    eventually("the collector has all spans", is_complete).await;
    let spans = spans(collector);
    assert_eq!(spans.len(), count, "{spans:#?}");
    spans
}

fn only<'a>(spans: &'a [Span], node: &str, name: &str) -> &'a Span {
    let mut found = spans
        .iter()
        .filter(|span| span.node == node && span.name == name);
    let span = found.next().unwrap_or_else(|| panic!("{spans:#?}"));
    assert!(found.next().is_none(), "{spans:#?}");
    span
}

/// A node that sends traces to `collector`, if there is one.
fn traced(name: &str, collector: Option<&str>) -> TestNode {
    let node = TestNode::new(name).variable("OPENAI_API_KEY", "key");
    match collector {
        Some(url) => node.variable("OTEL_EXPORTER_OTLP_ENDPOINT", url),
        None => node,
    }
}

/// A gateway, a worker that hosts the agent `coder`, and an inference node that serves its model.
struct TestMesh {
    gateway: Daemon,
    worker: Daemon,
    inference: Daemon,
}

impl TestMesh {
    async fn new(model: &MockServer, collector: Option<&str>) -> Self {
        let member = |name| traced(name, collector).mesh(STEADY);
        let gateway = member("gateway")
            .services("agents: false, inference: false")
            .start()
            .await;
        let worker = member("worker")
            .seed(&gateway)
            .services("inference: false")
            .agent(
                "coder",
                "model: {primary: {provider: openai, model: mock-1}}",
            )
            .start()
            .await;
        let provider = format!("{{name: openai, base_url: '{}'}}", model.url("/v1"));
        let inference = member("inference")
            .seed(&gateway)
            .services("agents: false")
            .provider(&provider)
            .start()
            .await;
        wait_for_members(&[&gateway, &worker, &inference]).await;
        Self {
            gateway,
            worker,
            inference,
        }
    }

    async fn kill(self) {
        for node in [self.worker, self.inference, self.gateway] {
            node.kill().await;
        }
    }
}

/// A provider with the model `mock-1`.
async fn model() -> MockServer {
    MockServer::with_list(|request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "mock-1"}]})),
        _ => text_response("hello there"),
    })
    .await
}

/// The headers of the completion requests that `model` received.
fn completion_headers(model: &MockServer) -> Vec<HeaderMap> {
    let requests = model.requests().into_iter();
    let completions = requests.filter(|request| request.path.ends_with("/chat/completions"));
    completions.map(|request| request.headers).collect()
}

async fn run(node: &Daemon, agent: &str, traceparent: Option<&str>) -> Answer {
    let mut headers = HeaderMap::new();
    if let Some(text) = traceparent {
        headers.insert("traceparent", HeaderValue::from_str(text).unwrap());
        headers.insert("tracestate", HeaderValue::from_static("vendor=1"));
        headers.append("tracestate", HeaderValue::from_static("other=2"));
    }
    let path = format!("/v1/agents/{agent}/run");
    post_with(&node.url(), &path, r#"{"query":"hi"}"#, headers).await
}

fn sampled() -> String {
    format!("00-{TRACE}-{CLIENT}-01")
}

#[tokio::test]
async fn a_request_is_one_trace_from_gateway_to_model() {
    let (model, collector) = (model().await, collector().await);
    let mesh = TestMesh::new(&model, Some(&collector.url(""))).await;
    let answer = run(&mesh.gateway, "coder", Some(&sampled())).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());

    let spans = wait_for_spans(&collector, 7).await;
    assert!(spans.iter().all(|span| span.trace == TRACE), "{spans:#?}");
    assert_eq!(spans[0].resource("service.name"), Some(&json!("astromesh")));
    assert!(spans.iter().all(|span| !span.is_error), "{spans:#?}");
    let chain = [
        only(&spans, "gateway", RUN),
        only(&spans, "gateway", ATTEMPT),
        only(&spans, "worker", RUN),
        only(&spans, "worker", "invoke_agent coder"),
        only(&spans, "worker", ATTEMPT),
        only(&spans, "inference", CHAT),
        only(&spans, "inference", "chat mock-1"),
    ];
    let mut parent = CLIENT;
    for span in chain {
        assert_eq!(span.parent.as_deref(), Some(parent), "{span:#?}");
        assert!(span.start < span.end, "{span:#?}");
        parent = &span.id;
    }
    assert_eq!(chain.map(|span| span.kind), [2, 3, 2, 1, 3, 2, 3]);
    // A child starts after its parent: all nodes share one clock.
    for pair in chain.windows(2) {
        assert!(pair[0].start <= pair[1].start, "{pair:#?}");
    }
    let [gateway, _, _, agent, _, _, chat] = chain;
    for (span, name, value) in [
        (gateway, "http.route", json!("/v1/agents/{name}/run")),
        (gateway, "http.request.method", json!("POST")),
        (gateway, "http.response.status_code", json!(200)),
        (gateway, "astromesh.routed_to", json!("worker")),
        (gateway, "astromesh.attempts", json!(1)),
        (agent, "gen_ai.operation.name", json!("invoke_agent")),
        (agent, "gen_ai.agent.name", json!("coder")),
        (chat, "gen_ai.operation.name", json!("chat")),
        (chat, "gen_ai.request.model", json!("mock-1")),
        (chat, "gen_ai.provider.name", json!("openai")),
        (chat, "gen_ai.response.model", json!("mock-1")),
        (chat, "gen_ai.response.finish_reasons", json!(["stop"])),
        (chat, "gen_ai.usage.input_tokens", json!(10)),
        (chat, "gen_ai.usage.output_tokens", json!(2)),
    ] {
        assert_eq!(span.attribute(name), Some(&value), "{span:#?}");
    }

    let headers = &completion_headers(&model)[0];
    let last = format!("00-{TRACE}-{}-01", chat.id);
    assert_eq!(headers["traceparent"], last.as_str());
    assert_eq!(headers["tracestate"], "vendor=1,other=2");
    mesh.kill().await;
}

#[tokio::test]
async fn a_request_without_a_valid_trace_starts_one() {
    let collector = collector().await;
    let node = traced("solo", Some(&collector.url("/"))).start().await;
    for traceparent in [None, Some("00-1-2-01")] {
        assert_eq!(run(&node, "echo", traceparent).await.status, 200);
    }
    assert_eq!(run(&node, "nobody", None).await.status, 404);
    // Requests that run no agent or model have no span.
    get(&node, "/v1/agents").await;
    let spans = wait_for_spans(&collector, 5).await;
    let roots: Vec<_> = spans.iter().filter(|span| span.parent.is_none()).collect();
    assert_eq!(roots.len(), 3, "{spans:#?}");
    let rejected = [json!(404)];
    let rejected = spans
        .iter()
        .find(|span| span.attribute("http.response.status_code") == Some(&rejected[0]));
    assert!(
        !rejected.unwrap().is_error,
        "a rejected request is not a server error"
    );
    node.kill().await;
}

#[tokio::test]
async fn an_unsampled_trace_is_forwarded_but_not_exported() {
    let (model, collector) = (model().await, collector().await);
    let mesh = TestMesh::new(&model, Some(&collector.url(""))).await;
    let unsampled = format!("00-{TRACE}-{CLIENT}-00");
    assert_eq!(
        run(&mesh.gateway, "coder", Some(&unsampled)).await.status,
        200
    );
    let forwarded = completion_headers(&model)[0]["traceparent"].clone();
    let forwarded = forwarded.to_str().unwrap();
    assert!(
        forwarded.starts_with(&unsampled[..36]) && forwarded.ends_with("-00"),
        "{forwarded}"
    );
    // Spans arrive in order. If the first trace were exported, it would arrive before this one.
    assert_eq!(run(&mesh.gateway, "coder", None).await.status, 200);
    let spans = wait_for_spans(&collector, 7).await;
    assert!(spans.iter().all(|span| span.trace != TRACE));
    mesh.kill().await;
}

#[tokio::test]
async fn without_a_collector_the_trace_of_the_client_is_forwarded() {
    let model = model().await;
    let mesh = TestMesh::new(&model, None).await;
    let answer = run(&mesh.gateway, "coder", Some(&sampled())).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let headers = &completion_headers(&model)[0];
    assert_eq!(headers["traceparent"], sampled().as_str());
    assert_eq!(headers["tracestate"], "vendor=1,other=2");
    mesh.kill().await;
}

#[tokio::test]
async fn each_attempt_is_a_span_and_the_parent_of_the_span_it_causes() {
    let collector = collector().await;
    let url = collector.url("");
    let worker = traced("worker", Some(&url)).start().await;
    let dead = lab::free_address();
    let gateway = traced("gateway", Some(&url))
        .services("agents: false")
        .peer("a", format!("http://{dead}"))
        .peer("b", worker.url())
        .start()
        .await;
    let answer = run(&gateway, "echo", None).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());

    let spans = wait_for_spans(&collector, 5).await;
    let server = only(&spans, "gateway", RUN);
    let attempt = |number: u64| {
        let mut attempts = spans.iter().filter(|span| span.name == ATTEMPT);
        attempts.find(|span| span.attribute("astromesh.attempt") == Some(&json!(number)))
    };
    let (first, second) = (attempt(1).unwrap(), attempt(2).unwrap());
    for (span, port) in [(first, dead.port()), (second, worker.url().port())] {
        assert_eq!((span.node.as_str(), span.kind), ("gateway", 3));
        assert_eq!(span.parent.as_ref(), Some(&server.id));
        assert_eq!(span.attribute("server.address"), Some(&json!("127.0.0.1")));
        assert_eq!(span.attribute("server.port"), Some(&json!(port)));
    }
    assert!(first.is_error && !second.is_error, "{spans:#?}");
    assert_eq!(first.attribute("error.type"), Some(&json!("not_sent")));
    assert_eq!(first.attribute("http.response.status_code"), None);
    assert_eq!(second.attribute("error.type"), None);
    let status = second.attribute("http.response.status_code");
    assert_eq!(status, Some(&json!(200)));
    let worker_span = only(&spans, "worker", RUN);
    assert_eq!(worker_span.parent.as_ref(), Some(&second.id));
    gateway.kill().await;
    worker.kill().await;
}

#[tokio::test]
async fn a_declined_request_is_no_call_of_a_model() {
    let collector = collector().await;
    let silent = MockServer::with_list(|request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "mock-1"}]})),
        _ => Some(Response::new(Body::new(StreamBody::new(stream::pending())))),
    })
    .await;
    let url = silent.url("/v1");
    let node = traced("solo", Some(&collector.url("")))
        .mesh(STEADY)
        .provider(&format!("{{name: p, base_url: '{url}', parallel: 1}}"))
        .start()
        .await;
    let ask = || {
        let body = json!({"model": "mock-1", "messages": [{"role": "user", "content": "hi"}]});
        let (url, body) = (node.url(), body.to_string());
        tokio::spawn(async move {
            post_with(&url, "/v1/chat/completions", &body, HeaderMap::new()).await
        })
    };
    let running = ask();
    eventually("one request runs", || {
        completion_headers(&silent).len() == 1
    })
    .await;
    let declined = ask();
    eventually("the other one waits", async || {
        let metrics = node.metrics().await;
        metrics.contains("astromesh_requests_queued{for=\"models\"} 1")
    })
    .await;
    declined.abort();
    // The span of a request ends after those below it.
    let has_ended = || spans(&collector).iter().any(|span| span.name == CHAT);
    eventually("the collector has the request", has_ended).await;
    let names: Vec<_> = spans(&collector)
        .into_iter()
        .map(|span| span.name)
        .collect();
    assert_eq!(names, [CHAT]);
    running.abort();
    node.kill().await;
}

#[tokio::test]
async fn each_tool_call_is_a_span_below_its_agent() {
    let long = "n".repeat(1_000);
    let unknown = long.clone();
    let model = MockServer::with_list(move |request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "mock-1"}]})),
        _ if request.body.contains(r#""role":"tool""#) => text_response("it is late"),
        _ => call_response(&[("datetime_now", json!({})), (&unknown, json!({}))]),
    })
    .await;
    let collector = collector().await;
    let node = traced("solo", Some(&collector.url("")))
        .provider(&format!(
            "{{name: openai, base_url: \"{}\"}}",
            model.url("/v1")
        ))
        .agent(
            "coder",
            "model: {primary: {provider: openai, model: mock-1}}\n  tools: [{name: datetime_now}]",
        )
        .start()
        .await;
    let answer = run(&node, "coder", None).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());

    let spans = wait_for_spans(&collector, 6).await;
    let agent = only(&spans, "solo", "invoke_agent coder");
    let known = only(&spans, "solo", "execute_tool datetime_now");
    // The model chooses the name, so long names are cut.
    let unknown = only(&spans, "solo", &format!("execute_tool {long}")[..256]);
    let run: RunAnswer = answer.json().unwrap();
    let conversation = agent.attribute("gen_ai.conversation.id");
    assert_eq!(conversation, Some(&json!(run.session_id)));
    for (tool, name, id, error) in [
        (known, "datetime_now", "call-0", None),
        (unknown, &long[..256], "call-1", Some(json!("unknown_tool"))),
    ] {
        assert_eq!(tool.attribute("gen_ai.tool.call.id"), Some(&json!(id)));
        assert_eq!(tool.parent.as_ref(), Some(&agent.id));
        assert_eq!(tool.kind, 1);
        let operation = tool.attribute("gen_ai.operation.name");
        assert_eq!(operation, Some(&json!("execute_tool")));
        assert_eq!(tool.attribute("gen_ai.tool.name"), Some(&json!(name)));
        assert_eq!(tool.attribute("error.type"), error.as_ref());
        assert_eq!(tool.is_error, error.is_some());
        assert!(agent.start <= tool.start && tool.end <= agent.end);
    }
    node.kill().await;
}

#[tokio::test]
async fn an_http_agent_receives_the_trace() {
    let server = MockServer::with_list(|_, _| reply_json(200, &json!({"answer": "hi"}))).await;
    let collector = collector().await;
    let node = traced("solo", Some(&collector.url("")))
        .agent("own", &format!("http: {{url: \"{}\"}}", server.url("/run")))
        .start()
        .await;
    assert_eq!(run(&node, "own", Some(&sampled())).await.status, 200);
    let spans = wait_for_spans(&collector, 2).await;
    let agent = only(&spans, "solo", "invoke_agent own");
    let requests = server.requests();
    let headers = requests
        .iter()
        .find(|request| !request.body.is_empty())
        .map(|request| &request.headers);
    let traceparent = format!("00-{TRACE}-{}-01", agent.id);
    assert_eq!(headers.unwrap()["traceparent"], traceparent.as_str());
    assert_eq!(headers.unwrap()["tracestate"], "vendor=1,other=2");
    node.kill().await;
}

#[tokio::test]
async fn a_stream_ends_its_span_and_a_failed_run_is_an_error() {
    let collector = collector().await;
    let node = traced("solo", Some(&collector.url("")))
        .agent(
            "coder",
            "model: {primary: {provider: nobody, model: mock-1}}",
        )
        .start()
        .await;
    let body = r#"{"model":"echo","stream":true,"stream_options":{"include_usage":true},
        "messages":[{"role":"user","content":"one two three"}]}"#;
    let headers = HeaderMap::new;
    let answer = post_with(&node.url(), "/v1/chat/completions", body, headers()).await;
    assert_eq!(answer.status, 200);
    let spans = wait_for_spans(&collector, 2).await;
    let chat = only(&spans, "solo", "chat echo");
    assert_eq!(chat.attribute("gen_ai.provider.name"), Some(&json!("echo")));
    assert!(
        chat.attribute("gen_ai.usage.output_tokens").is_some(),
        "{chat:?}"
    );
    let server = only(&spans, "solo", CHAT);
    assert!(server.end >= chat.end, "{spans:#?}");

    assert_eq!(run(&node, "coder", None).await.status, 502);
    let spans = wait_for_spans(&collector, 5).await;
    let server = only(&spans, "solo", RUN);
    assert!(server.is_error, "{server:#?}");
    assert_eq!(server.attribute("error.type"), Some(&json!("502")));
    assert!(only(&spans, "solo", "invoke_agent coder").is_error);
    node.kill().await;
}

#[tokio::test]
async fn an_abandoned_request_is_an_error() {
    // It answers health checks, and no run.
    let silent = MockServer::new(|request, _| {
        let is_check = request.body.is_empty();
        is_check.then(Response::<Body>::default)
    })
    .await;
    let collector = collector().await;
    let node = traced("solo", Some(&collector.url("")))
        .agent("own", &format!("http: {{url: \"{}\"}}", silent.url("/run")))
        .start()
        .await;
    let is_running = || {
        silent
            .requests()
            .iter()
            .any(|request| !request.body.is_empty())
    };
    tokio::select! {
        answer = run(&node, "own", None) => panic!("{answer:?}"),
        () = eventually("the agent has the request", is_running) => {}
    }
    // The connection of the client is closed now.
    for span in wait_for_spans(&collector, 2).await {
        assert!(span.is_error, "{span:#?}");
        assert_eq!(span.attribute("error.type"), Some(&json!("abandoned")));
    }
    node.kill().await;
}

/// The SDK reads its settings from the environment, so this test starts the node as a separate process.
#[tokio::test]
async fn standard_variables_set_headers_service_and_sampling() {
    let collector = collector().await;
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("runtime.yaml");
    let config = "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {name: test}\nspec: {api: {host: 127.0.0.1}}\n";
    std::fs::write(&path, config).unwrap();
    for sampler in ["always_off", "always_on"] {
        let address = lab::free_address();
        let mut process = ChildProcess::spawn(
            crate::program()
                .args(["--port", &address.port().to_string(), "--config"])
                .arg(&path)
                .env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url(""))
                .env("OTEL_EXPORTER_OTLP_HEADERS", "x-api-key=secret")
                .env("OTEL_SERVICE_NAME", "shop")
                .env("OTEL_TRACES_SAMPLER", sampler),
        );
        let is_listening = || TcpStream::connect(address).is_ok();
        eventually("the node listens", is_listening).await;
        let url = Url::new(&format!("http://{address}")).unwrap();
        let path = "/v1/agents/echo/run";
        let answer = post_with(&url, path, r#"{"query":"hi"}"#, HeaderMap::new()).await;
        let id = process.id().to_string();
        Command::new("kill").arg(id).status().unwrap();
        let ended = || process.try_wait().unwrap().is_some();
        eventually("the node has shut down", ended).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }
    let spans = spans(&collector);
    assert_eq!(spans.len(), 2, "{spans:#?}");
    assert_eq!(spans[0].resource("service.name"), Some(&json!("shop")));
    assert_eq!(collector.requests()[0].headers["x-api-key"], "secret");
}

#[tokio::test]
async fn queued_spans_are_exported_at_shutdown() {
    let collector = collector().await;
    let node = traced("solo", Some(&collector.url(""))).start().await;
    assert_eq!(run(&node, "echo", None).await.status, 200);
    node.stop().await;
    assert_eq!(spans(&collector).len(), 2);
}

/// The number of spans with that result in the metrics of the node.
async fn span_count(node: &Daemon, result: &str) -> u64 {
    let series = format!("astromesh_trace_spans_total{{result=\"{result}\"}}");
    node.metric(&series).await.unwrap() as u64
}

async fn wait_for_lost_spans(node: &Daemon, count: u64) {
    eventually(&format!("{count} spans are lost"), async || {
        span_count(node, "lost").await >= count
    })
    .await;
    assert_eq!(span_count(node, "sent").await, 0);
}

/// The number of spans that fit into the queue and one export.
const KEPT: u64 = 2_048 + 512;

#[tokio::test]
#[ignore = "slow"]
async fn a_full_span_queue_drops_spans_and_loses_no_request() {
    let silent = MockServer::with_list(|_, _| None::<Response<Body>>).await;
    let node = traced("solo", Some(&silent.url(""))).start().await;
    let requests = KEPT / 2 + 500;
    for _ in 0..requests {
        assert_eq!(run(&node, "echo", None).await.status, 200);
    }
    wait_for_lost_spans(&node, 2 * requests - KEPT - 512).await;
    node.kill().await;
}

#[tokio::test]
async fn an_unreachable_or_failing_collector_loses_no_request() {
    let unreachable = format!("http://{}", lab::free_address());
    let failing = MockServer::with_list(|_, _| reply_json(503, &json!({}))).await;
    for url in [unreachable, failing.url("")] {
        let node = traced("solo", Some(&url)).start().await;
        assert_eq!(run(&node, "echo", None).await.status, 200);
        wait_for_lost_spans(&node, 2).await;
        node.kill().await;
    }
}
