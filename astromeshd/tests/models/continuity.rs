//! Tests what a client gets if the server of a streamed answer breaks off. The model servers are mocks; `tests/real_model/run` has real
//! ones.

mod bursts;
mod complete_answers;
mod faulty_mesh;
mod refusals;
mod restarts;
mod run_limits;
mod silent_nodes;

use crate::support::provider_node::{node, node_with};
use crate::support::{
    CHAT, PATIENCE, QUICK, Reports, TestNode, eventually, get, member, open, settle,
    wait_for_members,
};
use astromesh_core::http::Body;
use astromesh_core::report::mesh_summary;
use astromesh_models::Providers;
use astromesh_router::SERVERS_PATH;
use astromeshd::Daemon;
use http_body_util::BodyExt;
use hyper::Response;
use lab::servers::raw::{Mock, ReceivedRequest, Step, answer, end, part, stream};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

/// An event of Chat Completions of the answer `id`.
fn event(id: &str, delta: &Value) -> Step {
    let choice = json!({"index": 0, "delta": delta, "finish_reason": null});
    let event = json!({"id": id, "object": "chat.completion.chunk", "created": 1, "model": "m", "choices": [choice]});
    part(&format!("data: {event}\n\n"))
}

fn text(id: &str, text: &str) -> Step {
    event(id, &json!({ "content": text }))
}

/// The events at the end of an answer.
fn last(id: &str, prompt: u64, answer: u64) -> Vec<Step> {
    let stop = json!({"id": id, "choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}]});
    let usage = json!({"prompt_tokens": prompt, "completion_tokens": answer, "total_tokens": prompt + answer});
    let usage = json!({"id": id, "choices": [], "usage": usage});
    let events = format!("data: {stop}\n\ndata: {usage}\n\ndata: [DONE]\n\n");
    vec![part(&events), end()]
}

/// The beginning of an answer; then the server does `then`.
pub(crate) fn beginning(then: Step) -> Vec<Step> {
    let role = event("first", &json!({"role": "assistant", "content": ""}));
    vec![
        stream(),
        role,
        text("first", "One "),
        text("first", "two "),
        Step::Await,
        then,
    ]
}

pub(crate) fn rest() -> Vec<Step> {
    let role = event("second", &json!({"role": "assistant", "content": ""}));
    let mut steps = vec![stream(), role, text("second", "three")];
    steps.extend(last("second", 12, 1));
    steps
}

pub(crate) fn provider(name: &str, mock: &Mock) -> String {
    let address = mock.address;
    format!("{{name: {name}, base_url: 'http://{address}/v1', continues: true}}")
}

pub(crate) async fn ask(node: &Daemon, more: &Value) -> Response<Body> {
    let mut body =
        json!({"model": "m", "stream": true, "messages": [{"role": "user", "content": "Count"}]});
    let more = more.as_object().unwrap().clone();
    body.as_object_mut().unwrap().extend(more);
    open(node, CHAT, &body.to_string()).await
}

/// What a client got.
#[derive(Debug, Default)]
pub(crate) struct Got {
    pub(crate) text: String,
    ids: Vec<String>,
    usage: Value,
    pub(crate) is_complete: bool,
    /// The server that continued the answer.
    continued_by: Option<String>,
    /// Why the answer ended early.
    error: String,
    all: String,
}

pub(crate) async fn read(stream: Response<Body>) -> Got {
    read_on(stream, String::new()).await
}

/// The next part of the stream; `None` at its end.
async fn next(stream: &mut Response<Body>) -> Option<String> {
    let frame = timeout(PATIENCE, stream.frame()).await;
    let frame = frame.expect("the answer goes on or ends")?.ok()?;
    Some(String::from_utf8(frame.into_data().unwrap().into()).unwrap())
}

/// Waits until the client has heard what the first server says, and returns it.
pub(crate) async fn hear_two(stream: &mut Response<Body>) -> String {
    let mut heard = String::new();
    while !heard.contains("two") {
        heard += &next(stream).await.expect("it goes on");
    }
    heard
}

/// Reads the rest of a stream of which the client has `heard` the beginning.
pub(crate) async fn read_on(mut stream: Response<Body>, heard: String) -> Got {
    let mut got = Got {
        all: heard,
        ..Got::default()
    };
    while let Some(part) = next(&mut stream).await {
        got.all += &part;
    }
    for data in got.all.split("data: ").skip(1) {
        let data = data.trim_end_matches("event: error\n");
        let Ok(event) = serde_json::from_str::<Value>(data.trim()) else {
            got.is_complete |= data.trim() == "[DONE]";
            continue;
        };
        if let Some(message) = event["error"]["message"].as_str() {
            got.error = message.to_owned();
            continue;
        }
        let id = event["id"].as_str().unwrap_or_default().to_owned();
        if !got.ids.contains(&id) {
            got.ids.push(id);
        }
        if !event["usage"].is_null() {
            got.usage = event["usage"].clone();
        }
        got.text += event["choices"][0]["delta"]["content"]
            .as_str()
            .unwrap_or_default();
        if let Some(server) = event["astromesh"]["continued_by"].as_str() {
            got.continued_by = Some(server.to_owned());
        }
    }
    got
}

/// The servers in the order in which they got the request: one of them has it already.
pub(crate) async fn in_order(servers: [Mock; 2]) -> [Mock; 2] {
    let has_it = |server: &Mock| !server.requests().is_empty();
    eventually("a server has the request", || servers.iter().any(has_it)).await;
    let [one, other] = servers;
    match has_it(&one) {
        true => [one, other],
        false => [other, one],
    }
}

fn json_of(request: &ReceivedRequest) -> Value {
    serde_json::from_slice(&request.body).unwrap()
}

async fn two_servers(then: &Step) -> [Mock; 2] {
    let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
    for server in &servers {
        server.respond_with(beginning(then.clone()));
    }
    servers
}

#[tokio::test(start_paused = true)]
async fn another_server_finishes_the_sentence() {
    let error = part("data: {\"error\":{\"code\":500,\"message\":\"out of memory\"}}\n\n");
    let aborted = |reason: &str| {
        let choice = json!({"index": 0, "delta": {}, "finish_reason": reason});
        part(&format!("data: {}\n\n", json!({ "choices": [choice] })))
    };
    let reasons = ["abort", "error", "insufficient_system_resource"].map(aborted);
    for then in [Step::Cut, end(), error].into_iter().chain(reasons) {
        let servers = two_servers(&then).await;
        let node = node(
            &[provider("a", &servers[0]), provider("b", &servers[1])],
            &[],
        )
        .await;
        let more = json!({"max_tokens": 9, "stream_options": {"include_usage": true}});
        let stream = ask(&node, &more).await;
        let [first, second] = in_order(servers).await;
        second.respond_with(rest());
        first.go_on();
        let got = read(stream).await;
        assert_eq!(got.text, "One two three", "{then:?}: {got:?}");
        assert!(got.is_complete && got.ids == ["first"], "{got:?}");
        let expected = json!({"prompt_tokens": 10, "completion_tokens": 3, "total_tokens": 13});
        assert_eq!(got.usage, expected);
        let by = got.continued_by.expect("the first event says so");
        assert!(["solo/a", "solo/b"].contains(&by.as_str()), "{by}");
        let asked = json_of(&second.only());
        assert_eq!(asked["messages"][1]["content"], "One two ");
        assert_eq!(asked["max_tokens"], 7);
        let metrics = node.metrics().await;
        let is_counted = |line: &str| line.contains("\"continued\"") && line.ends_with(" 1");
        assert!(metrics.lines().any(is_counted), "{metrics}");
        let usage = node.get_json("/v1/mesh/usage").await;
        let row = &usage["nodes"][0]["rows"][0];
        assert_eq!([&row["requests"], &row["prompt_tokens"]], [1, 12]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_server_continues_when_it_is_back() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(beginning(Step::Cut));
    let node = node(&[provider("a", &server)], &[]).await;
    let stream = ask(&node, &json!({})).await;
    eventually("it has the request", || server.requests().len() == 1).await;
    server.respond_with(vec![answer(
        503,
        r#"{"error":{"message":"Loading model"}}"#,
    )]);
    server.go_on();
    eventually("it is asked again", || server.requests().len() > 1).await;
    server.respond_with(rest());
    let got = read(stream).await;
    assert_eq!(got.text, "One two three");
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_an_answer_gets_the_slot_of_its_beginning() {
    let error = part("data: {\"error\":{\"code\":500,\"message\":\"out of memory\"}}\n\n");
    for (limits, slots) in [("", ", parallel: 1}"), ("concurrent_requests: 1", "}")] {
        for then in [Step::Cut, end(), error.clone()] {
            let server = Mock::with(&["m"]).await;
            server.respond_with(beginning(then.clone()));
            let provider = provider("a", &server).replace('}', slots);
            let node = node_with(&format!("limits: {{{limits}}}"), &[provider], &[]).await;
            let stream = ask(&node, &json!({"stream_options": {"include_usage": true}})).await;
            eventually("it has the request", || server.requests().len() == 1).await;
            server.respond_with(rest());
            server.go_on();
            let start = Instant::now();
            let got = read(stream).await;
            assert_eq!(got.text, "One two three", "{limits} {then:?}: {got:?}");
            assert!(start.elapsed().as_secs() < 3, "{limits} {then:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_cannot_go_on_ends_with_the_reason() {
    let call = json!({"tool_calls": [{"index": 0, "id": "c", "function": {"name": "pay", "arguments": "{\"am"}}]});
    let sound = json!({"audio": {"id": "a", "data": "UklGR"}});
    let schema = json!({"response_format": {"type": "json_object"}});
    for (then, more, reason) in [
        (event("first", &call), json!({}), "a call of a tool"),
        (event("first", &sound), json!({}), "it is more than text"),
        (Step::Cut, schema, "its form is prescribed"),
    ] {
        let servers = two_servers(&then).await;
        for server in &servers {
            let mut steps = beginning(then.clone());
            steps.push(Step::Cut);
            server.respond_with(steps);
        }
        let node = node(
            &[provider("a", &servers[0]), provider("b", &servers[1])],
            &[],
        )
        .await;
        let stream = ask(&node, &more).await;
        let [first, second] = in_order(servers).await;
        first.go_on();
        let got = read(stream).await;
        assert!(!got.is_complete && got.text == "One two ", "{got:?}");
        assert!(got.error.contains(reason), "{got:?}");
        assert!(second.requests().is_empty(), "{then:?}");
        let metrics = node.metrics().await;
        let is_counted = |line: &str| line.contains("\"lost\"") && line.ends_with(" 1");
        assert!(metrics.lines().any(is_counted), "{metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_picture_is_not_held() {
    let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
    let (start, half) = (
        "data: {\"choices\":[{\"delta\":{\"images\":[\"",
        "iVBORw0K".repeat(200_000),
    );
    for server in &servers {
        let steps = [stream(), text("first", "Here: "), part(start), part(&half)];
        let steps = steps.into_iter().chain([Step::Await, Step::Cut]);
        server.respond_with(steps.collect());
    }
    let node = node(
        &[provider("a", &servers[0]), provider("b", &servers[1])],
        &[],
    )
    .await;
    let mut stream = ask(&node, &json!({})).await;
    let [first, second] = in_order(servers).await;
    let mut heard = String::new();
    while heard.len() < half.len() {
        heard += &next(&mut stream).await.expect("it arrives before its end");
    }
    first.go_on();
    // The client cannot read half an event, but the next one.
    let got = read_on(stream, heard).await;
    assert!(got.error.contains("it is more than text"), "{}", got.error);
    assert!(second.requests().is_empty(), "it is not begun anew");
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_breaks_its_servers_breaks_at_most_two() {
    let mut servers = Vec::new();
    for _ in 0..4 {
        let server = Mock::with(&["m"]).await;
        server.respond_with(beginning(Step::Cut));
        servers.push(server);
    }
    let providers = (0..).zip(&servers);
    let providers = providers.map(|(place, server)| provider(&format!("p{place}"), server));
    let node = node(&providers.collect::<Vec<_>>(), &[]).await;
    let stream = ask(&node, &json!({})).await;
    let has_it = |server: &&Mock| !server.requests().is_empty();
    eventually("a server has the request", || {
        servers.iter().any(|server| has_it(&server))
    })
    .await;
    let first = servers.iter().position(|server| has_it(&server)).unwrap();
    for (place, server) in servers.iter().enumerate() {
        if place != first {
            server.respond_with(vec![Step::Cut]);
        }
    }
    servers[first].go_on();
    let got = read(stream).await;
    assert!(!got.is_complete && got.text == "One two ", "{got:?}");
    assert_eq!(servers.iter().filter(has_it).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn other_answers_pass_unread() {
    let server = Mock::with(&["m"]).await;
    let node = node(&[provider("a", &server)], &[]).await;
    let body = r#"{"model":"m","stream":true,"prompt":"a river","messages":[]}"#;
    let image = part("data: {\"type\":\"image_generation.completed\"}\n\n");
    for (path, steps, expected) in [
        (
            CHAT,
            vec![answer(200, "{\"choices\":[]}")],
            "{\"choices\":[]}",
        ),
        (
            "/v1/images/generations",
            vec![stream(), image, end()],
            "image_generation.completed",
        ),
    ] {
        server.respond_with(steps);
        let before = server.requests().len();
        let got = read(open(&node, path, body).await).await;
        assert!(got.all.contains(expected), "{got:?}");
        assert_eq!(server.requests().len(), before + 1, "nothing is repeated");
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_begins_anew_is_not_appended() {
    let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
    let sentence = "The first sentence of the answer is long enough. ";
    let steps = |then| vec![stream(), text("first", sentence), Step::Await, then];
    for server in &servers {
        server.respond_with(steps(Step::Cut));
    }
    let node = node(
        &[provider("a", &servers[0]), provider("b", &servers[1])],
        &[],
    )
    .await;
    let stream = ask(&node, &json!({})).await;
    let [first, second] = in_order(servers).await;
    second.respond_with(steps(end()));
    first.go_on();
    second.go_on();
    let got = read(stream).await;
    assert!(!got.is_complete, "{got:?}");
    assert!(got.text.matches("The first").count() <= 1, "{got:?}");
}

/// The template of an imported model closes the text so far. The server would begin a second answer.
#[tokio::test(start_paused = true)]
async fn an_ollama_server_does_not_begin_anew_with_tools() {
    let servers = two_servers(&Step::Cut).await;
    let ollama = |name, mock: &Mock| {
        let address = mock.address;
        format!("{{name: {name}, type: ollama, base_url: 'http://{address}'}}")
    };
    let node = node(&[ollama("a", &servers[0]), ollama("b", &servers[1])], &[]).await;
    let tools = json!({"tools": [{"type": "function", "function": {"name": "f"}}]});
    let stream = ask(&node, &tools).await;
    let [first, second] = in_order(servers).await;
    let prompt = "assistant\nOne two <|im_end|>\nassistant\n";
    let rendered = json!({"_debug_info": {"rendered_template": prompt}}).to_string();
    second.respond_with(vec![answer(200, &rendered)]);
    first.go_on();
    let got = read(stream).await;
    assert_eq!(got.text, "One two ");
    assert!(
        got.error.contains("an answer with tools cannot go on"),
        "{got:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_server_without_a_sign_of_life_is_replaced() {
    let servers = two_servers(&Step::Hang).await;
    let node = node(
        &[provider("a", &servers[0]), provider("b", &servers[1])],
        &[],
    )
    .await;
    let stream = ask(&node, &json!({})).await;
    let [first, second] = in_order(servers).await;
    second.respond_with(rest());
    // It answers health checks during the request, and then hangs.
    let listed = first.listed();
    eventually("it is checked", || first.listed() > listed + 2).await;
    first.respond_to_list_with(vec![Step::Hang]);
    let start = Instant::now();
    let got = read(stream).await;
    assert_eq!(got.text, "One two three", "after {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_sentence_outlives_its_node() {
    let servers = two_servers(&Step::Hang).await;
    let gateway = member("gateway", &[], "api: true").await;
    let mut nodes = Vec::new();
    for (name, server) in ["one", "other"].into_iter().zip(&servers) {
        let node = TestNode::new(name)
            .mesh(QUICK)
            .seed(&gateway)
            .services("inference: true")
            .provider(&provider("p", server))
            .without_echo();
        nodes.push(node.start().await);
    }
    wait_for_members(&[&gateway, &nodes[0], &nodes[1]]).await;
    let mut stream = ask(&gateway, &json!({})).await;
    let heard = hear_two(&mut stream).await;
    let has_first = |server: &Mock| !server.requests().is_empty();
    let place = servers.iter().position(has_first).unwrap();
    servers[1 - place].respond_with(rest());
    nodes.remove(place).kill().await;
    let got = read_on(stream, heard).await;
    assert_eq!(got.text, "One two three", "{got:?}");
    let mesh = gateway.mesh_status().await;
    let [from, to] = [place, 1 - place].map(|place| ["one/p", "other/p"][place]);
    let text = format!("{from} broke off 1 answer; {to} went on");
    let problems = mesh_summary::problems(&mesh);
    assert!(
        problems
            .iter()
            .any(|problem| problem.text.starts_with(&text)),
        "{problems:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_only_node_continues_when_it_is_back() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(beginning(Step::Hang));
    let gateway = member("gateway", &[], "api: true").await;
    let node = TestNode::new("worker")
        .mesh(QUICK)
        .seed(&gateway)
        .services("inference: true")
        .provider(&provider("p", &server))
        .without_echo();
    let worker = node.clone().start().await;
    wait_for_members(&[&gateway, &worker]).await;
    let mut stream = ask(&gateway, &json!({})).await;
    let heard = hear_two(&mut stream).await;
    server.respond_with(rest());
    worker.kill().await;
    let _again = node.start().await;
    let got = read_on(stream, heard).await;
    assert_eq!(got.text, "One two three", "{got:?}");
    assert!(got.is_complete, "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_is_a_problem_of_the_mesh() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(beginning(Step::Cut));
    let provider = format!(
        "{{name: p, base_url: 'http://{}/v1', continues: false}}",
        server.address
    );
    let node = TestNode::new("one")
        .mesh(QUICK)
        .services("inference: true")
        .provider(&provider)
        .without_echo()
        .start()
        .await;
    let stream = ask(&node, &json!({})).await;
    server.go_on();
    let got = read(stream).await;
    let reason = "none that has \"m\" can continue an answer";
    assert!(got.error.starts_with("one/p broke off"), "{got:?}");
    assert!(got.error.contains(reason), "{got:?}");
    let status = node.status().await;
    let problems = mesh_summary::problems(&status.mesh.unwrap());
    let is_named =
        |text: &str| text.starts_with("1 answer of one/p lost") && text.ends_with(reason);
    assert!(problems.iter().any(|it| is_named(&it.text)), "{problems:?}");
}

#[tokio::test(start_paused = true)]
async fn the_first_description_says_what_a_server_continues() {
    let server = Mock::with(&[]).await;
    let list = r#"{"data":[{"id":"m","owned_by":"llamacpp"}]}"#;
    server.respond_to_list_with(vec![answer(200, list)]);
    let provider = format!("{{name: p, base_url: 'http://{}/v1'}}", server.address);
    let settings = TestNode::new("solo")
        .without_echo()
        .provider(&provider)
        .default_stop_delay()
        .settings();
    let providers = Providers::new(&settings);
    providers.refresh().await;
    let [described] = &providers.servers()[..] else {
        panic!("{:?}", providers.servers());
    };
    assert_eq!(described.models.len(), 1);
    assert!(
        described.continues.contains(&"chat/completions".to_owned()),
        "{described:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_streamed_run_outlives_its_node() {
    let servers = two_servers(&Step::Hang).await;
    let gateway = member("gateway", &[], "agents: false, inference: false").await;
    let mut workers = Vec::new();
    for (name, server) in ["one", "other"].into_iter().zip(&servers) {
        let provider = provider("p", server);
        let worker = TestNode::new(name)
            .mesh(QUICK)
            .seed(&gateway)
            .provider(&provider)
            .agent("ana", "model: {primary: {provider: p, model: m}}");
        workers.push(worker.start().await);
    }
    wait_for_members(&[&gateway, &workers[0], &workers[1]]).await;
    // The gateway then knows which workers can go on with a run.
    get(&gateway, SERVERS_PATH).await;
    let body = json!({"query": "Count", "stream": true}).to_string();
    let mut stream = open(&gateway, "/v1/agents/ana/run", &body).await;
    let node = stream.headers()["x-astromesh-routed-to"].to_str().unwrap();
    let place = workers.iter().position(|worker| worker.name() == node);
    let mut text = String::new();
    while !text.contains("two ") {
        let frame = timeout(PATIENCE, stream.frame()).await.unwrap();
        let frame = frame.unwrap().unwrap();
        text += std::str::from_utf8(&frame.into_data().unwrap()).unwrap();
    }
    servers
        .iter()
        .for_each(|server| server.respond_with(rest()));
    workers.remove(place.unwrap()).kill().await;
    let rest = timeout(PATIENCE, stream.into_body().collect()).await;
    let rest = rest.unwrap().unwrap().to_bytes();
    text += std::str::from_utf8(&rest).unwrap();
    let events = text
        .split("data: ")
        .filter_map(|data| serde_json::from_str(data.trim()).ok());
    let events: Vec<Value> = events.collect();
    let said = events.iter().filter_map(|event| event["delta"].as_str());
    assert_eq!(said.collect::<String>(), "One two three", "{text}");
    assert_eq!(events.last().unwrap()["answer"], "One two three");
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_reaches_a_limit_ends_with_its_name() {
    for limit in ["node_answer_timeout", "node_idle_timeout"] {
        let server = Mock::with(&["m"]).await;
        server.respond_with(beginning(Step::Hang));
        let provider = format!(
            "{{name: p, base_url: 'http://{}/v1', continues: false}}",
            server.address
        );
        let worker = TestNode::new("one")
            .mesh(QUICK)
            .services("inference: true")
            .provider(&provider)
            .without_echo()
            .start()
            .await;
        let gateway = TestNode::new("gateway")
            .mesh(QUICK)
            .seed(&worker)
            .services("inference: false")
            .limits(&format!("{limit}: 6s"))
            .start()
            .await;
        settle(&[&gateway, &worker]).await;
        let error = read(ask(&gateway, &json!({})).await).await.error;
        assert!(error.contains(&format!("6s (limits.{limit})")), "{error}");
        assert!(
            error.starts_with("this answer of one/p has reached a limit"),
            "{error}"
        );
        assert!(!error.contains("try again"), "{error}");
    }
}
