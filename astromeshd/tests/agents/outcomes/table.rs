//! Each entry point, for each kind of agent, with each end. The runs pass a gateway.

use super::{count_posts, has_tool_result, rate_limit};
use crate::agents::channels::{SECRET, send};
use crate::agents::protocol::{Reply, WITH_MODEL, last_post, server};
use crate::support::agent_nodes::http_agent;
use crate::support::{
    CHAT, Reports, STEADY, TestNode, eventually, get, open, post, post_with, settle,
};
use astromesh_core::http::{Body, BoxError};
use astromeshd::Daemon;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::header::ACCEPT;
use hyper::{HeaderMap, Response};
use lab::servers::scripted::{
    MockServer, ReceivedRequest, call_response, reply, reply_json, stream_response, text_response,
};
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const EVENTS: &str = "text/event-stream";
const BEGINNING: &str = "data: {\"step\": {\"tool\": \"order\"}}\n\ndata: {\"delta\": \"Lis\"}\n\n";
const REST: &str =
    "data: {\"delta\": \"bon\"}\n\ndata: {\"answer\": \"Lisbon\", \"cost\": 7}\n\ndata: [DONE]\n\n";
const FAILURE: &str = "data: {\"detail\": \"no credit\", \"cost\": 7}\n\n";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Entry {
    Run,
    StreamedRun,
    Chat,
    StreamedChat,
    Mcp,
    Channel,
    Callback,
    Background,
}

pub(super) const ENTRIES: [Entry; 8] = [
    Entry::Run,
    Entry::StreamedRun,
    Entry::Chat,
    Entry::StreamedChat,
    Entry::Mcp,
    Entry::Channel,
    Entry::Callback,
    Entry::Background,
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Echo,
    Server,
    IdempotentServer,
    Model,
}

/// How a run ends, with its status at the entry points that have one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Answer,
    Failed(u16),
    MayHaveActed(u16),
}

/// What a client has got.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) answer: Option<String>,
    /// The object with the answer or the error.
    fields: Value,
    status: Option<u16>,
    /// The headers of a response whose status is an error.
    error_headers: Option<HeaderMap>,
    is_cut: bool,
}

pub(super) struct Mesh {
    agent: &'static str,
    pub(super) gateway: Daemon,
    pub(super) worker: Daemon,
    /// The server of the agent, or its model.
    server: MockServer,
    shop: MockServer,
    callback: MockServer,
    _home: TempDir,
}

impl Mesh {
    pub(super) async fn start(
        kind: Kind,
        script: impl Fn(&ReceivedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let shop = server(|_| reply(200, "text/plain", "placed")).await;
        let callback = server(|_| reply(200, "text/plain", "")).await;
        let server = server(script).await;
        let agent = if kind == Kind::Echo { "echo" } else { "ana" };
        let spec = match kind {
            Kind::Echo | Kind::Server => http_agent(&server, "/run", ""),
            Kind::IdempotentServer => http_agent(&server, "/run", "") + "\n  idempotent: true",
            Kind::Model => format!(
                "{WITH_MODEL}\n  orchestration: {{timeout_seconds: 2.5}}\n  tools: [{{name: order, url: '{}'}}]",
                shop.url("/")
            ),
        };
        let channel = format!("agent: {agent}, secret_env: SECRET");
        let (home, url) = (TempDir::new().unwrap(), callback.url("/"));
        let gateway = TestNode::new("gateway")
            .mesh(STEADY)
            .services("agents: false, inference: false")
            .channels(&format!("now: {{{channel}}}"))
            .channels(&format!("later: {{{channel}, callback: {{url: '{url}'}}}}"))
            .variable("SECRET", SECRET)
            .home(&home)
            .start()
            .await;
        let worker = TestNode::new("worker")
            .mesh(STEADY)
            .seed(&gateway)
            .model_server(&server)
            .agent("ana", &spec)
            .start()
            .await;
        settle(&[&gateway, &worker]).await;
        Self {
            agent,
            gateway,
            worker,
            server,
            shop,
            callback,
            _home: home,
        }
    }

    pub(super) async fn ask(&self, entry: Entry) -> Seen {
        let gateway = &self.gateway;
        let path = format!("/v1/agents/{}/run", self.agent);
        let is_stream = matches!(entry, Entry::StreamedRun | Entry::StreamedChat);
        let run = json!({"query": "Lisbon", "stream": is_stream, "background": entry == Entry::Background}).to_string();
        match entry {
            Entry::Run | Entry::StreamedRun => read(open(gateway, &path, &run).await).await,
            Entry::Chat | Entry::StreamedChat => {
                let messages = json!([{"role": "user", "content": "Lisbon"}]);
                let chat = json!({"model": format!("agent/{}", self.agent), "messages": messages, "stream": is_stream});
                read(open(gateway, CHAT, &chat.to_string()).await).await
            }
            Entry::Mcp => {
                let reply: Value = post(gateway, "/mcp", &self.call().to_string())
                    .await
                    .json()
                    .unwrap();
                let result = &reply["result"];
                let seen = Seen::new(result["structuredContent"].clone(), None);
                assert_eq!(result["isError"], seen.answer.is_none(), "{reply}");
                seen
            }
            Entry::Channel => {
                let answer = send(gateway, "now", &run).await;
                let mut seen = Seen::new(answer.json().unwrap(), Some(answer.status.as_u16()));
                if answer.status != 200 {
                    seen.error_headers = Some(answer.headers);
                }
                seen
            }
            Entry::Callback => {
                let calls = count_posts(&self.callback);
                assert_eq!(send(gateway, "later", &run).await.status, 202);
                eventually("the callback is called", || {
                    count_posts(&self.callback) == calls + 1
                })
                .await;
                let sent = last_post(&self.callback).json();
                Seen::new(
                    sent["body"].clone(),
                    Some(sent["status"].as_u64().unwrap() as u16),
                )
            }
            Entry::Background => {
                let mut state: Value = post(gateway, &path, &run).await.json().unwrap();
                let path = format!("/v1/runs/{}", state["id"].as_str().unwrap());
                eventually("the run has ended", async || {
                    sleep(Duration::from_millis(500)).await;
                    state = get(gateway, &path).await.json().unwrap();
                    state["status"] != "in_progress"
                })
                .await;
                assert_eq!(
                    state["status"] == "failed",
                    state["answer"].is_null(),
                    "{state}"
                );
                Seen::new(state, None)
            }
        }
    }

    fn call(&self) -> Value {
        let params = json!({"name": self.agent, "arguments": {"query": "Lisbon"}, "_meta": {"progressToken": 1}});
        json!({"id": 1, "method": "tools/call", "params": params})
    }

    pub(super) async fn last_record(&self) -> Value {
        // Records are sorted by their time, so the next request must begin later.
        sleep(Duration::from_millis(10)).await;
        let list = self.gateway.get_json("/v1/mesh/requests").await;
        list["requests"][0].clone()
    }
}

impl Seen {
    fn new(fields: Value, status: Option<u16>) -> Self {
        let answer = fields["answer"].as_str().map(str::to_owned);
        Self {
            answer,
            fields,
            status,
            ..Self::default()
        }
    }
}

/// Reads the response to a run or a chat, whole or streamed.
async fn read(response: Response<Body>) -> Seen {
    let (head, body) = response.into_parts();
    let Ok(body) = body.collect().await else {
        return Seen {
            is_cut: true,
            ..Seen::default()
        };
    };
    let text = String::from_utf8(body.to_bytes().into()).unwrap();
    let parts = text
        .split("data: ")
        .filter_map(|part| serde_json::from_str(part).ok());
    let parts: Vec<Value> = parts.collect();
    let last = parts.last().expect(&text);
    let mut seen = Seen::new(last.get("error").unwrap_or(last).clone(), None);
    if last["choices"].is_array() {
        let choices = parts.iter().map(|part| &part["choices"][0]);
        let texts = choices.filter_map(|choice| {
            choice.get("delta").or(choice.get("message"))?["content"].as_str()
        });
        seen.answer = Some(texts.collect());
    }
    if head.headers["content-type"] != EVENTS {
        seen.status = Some(head.status.as_u16());
    }
    if head.status != 200 {
        seen.error_headers = Some(head.headers);
    }
    seen
}

/// A response with a pause after its `first` part. Without a `rest`, it then breaks off.
fn in_parts(
    kind: &str,
    first: &'static str,
    pause_millis: u64,
    rest: Option<&'static str>,
) -> Reply {
    let frame = |text: &'static str| Frame::data(Bytes::from(text));
    let rest = stream::once(async move {
        sleep(Duration::from_millis(pause_millis)).await;
        rest.map(frame).ok_or_else(|| BoxError::from("it crashes"))
    });
    let body = StreamBody::new(stream::iter([Ok(frame(first))]).chain(rest));
    Response::builder()
        .header("content-type", kind)
        .body(Body::new(body))
        .ok()
}

/// A model that places an order, and then sends `reply`.
fn after_order(request: &ReceivedRequest, reply: Reply) -> Reply {
    if has_tool_result(request) {
        reply
    } else {
        call_response(&[("order", json!({}))])
    }
}

/// Checks one row of the table. Each run places this number of `orders` with a tool.
async fn check(kind: Kind, end: End, orders: usize, script: fn(&ReceivedRequest) -> Reply) {
    let mesh = Mesh::start(kind, script).await;
    let (status, answer, recorded) = match end {
        End::Answer => (200, Some("Lisbon"), "success"),
        End::Failed(status) | End::MayHaveActed(status) => (status, None, "failed"),
    };
    let may_have_acted = matches!(end, End::MayHaveActed(_));
    let has_server = matches!(kind, Kind::Server | Kind::IdempotentServer);
    for (entry, runs) in ENTRIES.into_iter().zip(1..) {
        let seen = mesh.ask(entry).await;
        let cell = format!("{entry:?}: {seen:?}");
        assert_eq!(seen.answer.as_deref(), answer, "{cell}");
        assert_eq!(seen.status.unwrap_or(status), status, "{cell}");
        if seen.is_cut {
            // Only these forward the bytes of a server.
            assert!(
                has_server && matches!(entry, Entry::Run | Entry::StreamedRun),
                "{cell}"
            );
        } else {
            assert_eq!(
                seen.fields["may_have_acted"] == true,
                may_have_acted,
                "{cell}"
            );
        }
        if let Some(headers) = &seen.error_headers {
            assert_eq!(
                headers.contains_key("x-should-retry"),
                may_have_acted,
                "{cell}"
            );
        }
        if may_have_acted && kind == Kind::Model {
            assert_eq!(seen.fields["steps"][1]["result"], "placed", "{cell}");
        }
        assert_eq!(count_posts(&mesh.shop), orders * runs, "{cell}");
        if has_server {
            assert_eq!(count_posts(&mesh.server), runs, "{cell}");
        }
        if !matches!(entry, Entry::Callback | Entry::Background) {
            assert_eq!(mesh.last_record().await["outcome"], recorded, "{cell}");
        } else if kind == Kind::Server && !may_have_acted {
            assert_eq!(seen.fields["cost"], 7, "{cell}");
        }
    }
}

macro_rules! table {
    ($($name:ident: $kind:ident, $end:expr, $orders:literal, $script:expr;)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $name() {
            check(Kind::$kind, $end, $orders, $script).await;
        }
    )*};
}

table! {
    echo_answers: Echo, End::Answer, 0, |_| None;
    a_server_answers: Server, End::Answer, 0,
        |_| reply_json(200, &json!({"answer": "Lisbon", "cost": 7}));
    a_server_streams: Server, End::Answer, 0,
        |_| in_parts(EVENTS, BEGINNING, 100, Some(REST));
    a_server_sends_an_error: Server, End::Failed(429), 0,
        |_| reply_json(429, &json!({"detail": "later", "cost": 7}));
    a_server_sends_an_error_after_a_tool: Server, End::Failed(502), 0,
        |_| in_parts(EVENTS, BEGINNING, 100, Some(FAILURE));
    a_server_crashes: Server, End::MayHaveActed(502), 0,
        |_| in_parts("application/json", "{", 100, None);
    a_server_breaks_off: Server, End::MayHaveActed(502), 0,
        |_| in_parts(EVENTS, BEGINNING, 100, None);
    an_idempotent_server_breaks_off: IdempotentServer, End::Failed(502), 0,
        |_| in_parts(EVENTS, BEGINNING, 100, None);
    a_model_answers: Model, End::Answer, 1,
        |request| after_order(request, text_response("Lisbon"));
    a_model_streams: Model, End::Answer, 1,
        |request| after_order(request, stream_response("Lisbon", &[]));
    a_model_fails_before_a_tool: Model, End::Failed(429), 0,
        |_| rate_limit();
    a_model_fails_after_a_tool: Model, End::MayHaveActed(502), 1,
        |request| after_order(request, rate_limit());
    a_model_hangs_after_a_tool: Model, End::MayHaveActed(504), 1,
        |request| after_order(request, None);
    a_model_breaks_off_after_a_tool: Model, End::MayHaveActed(502), 1,
        |request| after_order(request, in_parts(EVENTS, "data: {\"choices\": []}\n\n", 100, None));
}

#[tokio::test(start_paused = true)]
async fn a_slow_text_reaches_callbacks_and_background_runs() {
    let mesh = Mesh::start(Kind::Server, |_| {
        in_parts("text/plain", "Lis", 12_000, Some("bon"))
    })
    .await;
    let (callback, stored) = tokio::join!(mesh.ask(Entry::Callback), mesh.ask(Entry::Background));
    assert_eq!(callback.fields, "Lisbon");
    assert_eq!(stored.answer.unwrap(), "Lisbon");
}

#[tokio::test(start_paused = true)]
async fn a_failed_mcp_call_is_recorded_after_progress_and_in_a_batch() {
    let mesh = Mesh::start(Kind::Server, |_| {
        in_parts(EVENTS, BEGINNING, 11_000, Some(FAILURE))
    })
    .await;
    for (body, kind) in [
        (mesh.call(), EVENTS),
        (json!([mesh.call()]), EVENTS),
        (json!([mesh.call()]), "application/json"),
    ] {
        let mut headers = HeaderMap::from_iter([(ACCEPT, kind.parse().unwrap())]);
        headers.insert("mcp-protocol-version", "2025-03-26".parse().unwrap());
        let answer = post_with(&mesh.gateway.url(), "/mcp", &body.to_string(), headers).await;
        assert_eq!(answer.headers["content-type"], kind);
        assert_eq!(mesh.last_record().await["outcome"], "failed", "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn health_counts_the_rate_limit_and_not_the_502() {
    let mesh = Mesh::start(Kind::Model, |request| after_order(request, rate_limit())).await;
    let seen = mesh.ask(Entry::Run).await;
    assert_eq!(seen.status, Some(502));
    assert!(!seen.error_headers.unwrap().contains_key("retry-after"));
    assert_eq!(
        mesh.last_record().await["attempts"][0]["outcome"],
        "refused"
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_whose_node_dies_may_have_acted() {
    for kind in [Kind::Server, Kind::IdempotentServer] {
        let mesh = Mesh::start(kind, |_| None).await;
        let worker = mesh.worker;
        let kill = async {
            eventually("the run has begun", || count_posts(&mesh.server) == 1).await;
            worker.kill().await;
        };
        let run = post(&mesh.gateway, "/v1/agents/ana/run", r#"{"query":"hi"}"#);
        let (answer, ()) = tokio::join!(run, kill);
        assert!(answer.status.is_server_error(), "{kind:?}");
        assert_eq!(
            answer.headers.contains_key("x-should-retry"),
            kind == Kind::Server
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_channel_without_a_callback_forwards_a_text_while_it_arrives() {
    let mesh = Mesh::start(Kind::Server, |_| {
        in_parts("text/plain", "Lis", 100, Some("bon"))
    })
    .await;
    let answer = send(&mesh.gateway, "now", r#"{"query":"hi"}"#).await;
    // The length is unknown when the response begins.
    assert!(!answer.headers.contains_key("content-length"));
    assert_eq!(answer.body, b"Lisbon");
}
