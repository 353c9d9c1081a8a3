//! An answer is complete or ends with an error, and the metrics say which. A request that one server refuses goes to the next server.

use super::{ask, beginning, hear_two, in_order, provider, read, rest};
use crate::support::provider_node::{node, node_with};
use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, member, open, post, wait_for_members,
};
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::raw::{Mock, Step, answer, end, part, stream};
use serde_json::{Value, json};

const HELLO: &str = r#"{"model":"m","messages":[]}"#;

pub(super) fn event(event: &Value) -> Step {
    part(&format!("data: {event}\n\n"))
}

/// A server that cannot continue answers.
pub(super) fn plain_provider(name: &str, server: &Mock) -> String {
    provider(name, server).replace("continues: true", "continues: false")
}

/// Waits until so many chats are counted, and returns those with 200 and those with 502.
async fn counted_chats(node: &Daemon, all: u64) -> (u64, u64) {
    let count = async |code| {
        node.metric_sum(&["astromesh_requests_total{", CHAT, code])
            .await
    };
    eventually("the chats are counted", async || count("").await == all).await;
    (count("code=\"200\"").await, count("code=\"502\"").await)
}

/// A gateway, and a node for each server.
pub(super) async fn mesh_of(servers: &[&Mock]) -> Vec<Daemon> {
    let mut nodes = vec![member("gateway", &[], "inference: false").await];
    for (number, server) in servers.iter().enumerate() {
        let worker = TestNode::new(&format!("worker-{number}"))
            .mesh(QUICK)
            .seed(&nodes[0])
            .services("inference: true")
            .provider(&plain_provider("p", server))
            .without_echo();
        nodes.push(worker.start().await);
    }
    wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
    eventually("the gateway knows all models", async || {
        let list = nodes[0].get_json("/v1/mesh/servers").await;
        let has_model = |node: &&Value| node["models"][0]["models"][0]["id"] == "m";
        list["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .filter(has_model)
            .count()
            == servers.len()
    })
    .await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn an_answer_with_an_unfinished_choice_ends_with_an_error() {
    let server = Mock::with(&["m"]).await;
    let node = node(&[provider("a", &server)], &[]).await;
    let first = event(&json!({"choices": [{"index": 0, "finish_reason": "stop"}]}));
    for (path, more) in [
        (CHAT, r#""n":2"#),
        ("/v1/completions", r#""prompt":["a","b"]"#),
    ] {
        for then in [Step::Cut, end()] {
            server.respond_with(vec![stream(), first.clone(), then]);
            let body = format!(r#"{{"model":"m","stream":true,{more}}}"#);
            let got = read(open(&node, path, &body).await).await;
            assert!(got.error.contains("it has several answers"), "{got:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_event_without_its_line_break_is_no_error() {
    let server = Mock::with(&["m"]).await;
    let node = node(&[provider("a", &server)], &[]).await;
    for last in ["data: [DONE]", "data: [DONE]\n", "data:[DONE]\n\n"] {
        let text = event(&json!({"choices": [{"delta": {"content": "One"}}]}));
        server.respond_with(vec![stream(), text, part(last), end()]);
        let got = read(ask(&node, &json!({})).await).await;
        assert!(got.all.ends_with("[DONE]\n\n"), "{got:?}");
    }
    assert_eq!(counted_chats(&node, 3).await, (3, 0));
}

#[tokio::test(start_paused = true)]
async fn an_answer_ends_with_an_error_if_its_request_could_not_be_kept() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(beginning(end()));
    server.go_on();
    let limits = "limits: {all_bodies_bytes: 100000}";
    let node = node_with(limits, &[provider("a", &server)], &[]).await;
    let got = read(ask(&node, &json!({"user": "a".repeat(60_000)})).await).await;
    assert_eq!(got.text, "One two ");
    assert!(got.error.contains("limits.all_bodies_bytes"), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_counts_as_failed_on_each_node() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(beginning(Step::Cut));
    let nodes = mesh_of(&[&server]).await;
    let mut stream = ask(&nodes[0], &json!({})).await;
    hear_two(&mut stream).await;
    server.go_on();
    read(stream).await;
    for node in &nodes {
        assert_eq!(counted_chats(node, 1).await, (0, 1), "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn the_tokens_of_a_client_that_hangs_up_count() {
    let server = Mock::with(&["m"]).await;
    let word = |word: &str| event(&json!({"choices": [{"delta": {"content": word}}]}));
    let mut steps = vec![stream()];
    steps.extend(vec![word("one"); 249]);
    steps.extend([word("two"), Step::Hang]);
    server.respond_with(steps);
    let node = node(&[provider("a", &server)], &[]).await;
    hear_two(&mut ask(&node, &json!({})).await).await;
    assert_eq!(counted_chats(&node, 1).await, (1, 0));
    let tokens = ["astromesh_model_tokens_total{", "completion"];
    assert_eq!(node.metric_sum(&tokens).await, 250);
}

#[tokio::test(start_paused = true)]
async fn another_node_gets_a_request_that_is_too_large_for_a_server_or_whose_model_it_lacks() {
    let (refusing, other) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    let nodes = mesh_of(&[&refusing, &other]).await;
    other.respond_with(vec![answer(200, "{}")]);
    for (status, message) in [
        (
            400,
            "max_tokens=4000 cannot be greater than max_model_len=2048",
        ),
        (413, "no"),
        (500, "input (600 tokens) is too large to process"),
        (400, "model name=m is not running"),
    ] {
        let error = json!({"error": {"message": message}}).to_string();
        refusing.respond_with(vec![answer(status, &error)]);
        let before = refusing.requests().len();
        eventually("the first server is asked", async || {
            let answer = post(&nodes[0], CHAT, HELLO).await;
            assert_eq!(answer.status, 200, "{status} {message}");
            refusing.requests().len() > before
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn another_server_gets_a_request_whose_size_is_refused_in_a_stream() {
    let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
    let refusal = event(&json!({"error": {"message": "the context length is too small"}}));
    for server in &servers {
        server.respond_with(vec![stream(), Step::Await, refusal.clone(), end()]);
    }
    let providers = [
        plain_provider("a", &servers[0]),
        plain_provider("b", &servers[1]),
    ];
    let node = node(&providers, &[]).await;
    let stream = ask(&node, &json!({})).await;
    let [first, second] = in_order(servers).await;
    second.respond_with(rest());
    first.go_on();
    let got = read(stream).await;
    assert!(got.is_complete && got.text == "three", "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_too_large_for_all_servers_gets_their_refusal() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(vec![answer(413, r#"{"error":"too large"}"#)]);
    let nodes = mesh_of(&[&server]).await;
    let refused = post(&nodes[0], CHAT, HELLO).await;
    assert_eq!(refused.status, 413);
    assert_eq!(refused.body, br#"{"error":"too large"}"#);
}

#[tokio::test(start_paused = true)]
async fn photos_wait_for_the_memory_of_earlier_ones() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(vec![Step::Await, answer(200, "{}")]);
    let limits = "limits: {all_bodies_bytes: 500000}";
    let node = node_with(limits, &[provider("a", &server)], &[]).await;
    let body = json!({"model": "m", "photo": "a".repeat(200_000)}).to_string();
    let clients = join_all((0..6).map(|_| post(&node, CHAT, &body)));
    let model = async {
        for answered in [0, 2, 4] {
            let has_two = || server.requests().len() == answered + 2;
            eventually("two more photos have room", has_two).await;
            server.go_on();
            server.go_on();
        }
    };
    let (answers, ()) = tokio::join!(clients, model);
    let statuses: Vec<_> = answers.iter().map(|it| it.status.as_u16()).collect();
    assert_eq!(statuses, [200; 6]);
}

#[tokio::test(start_paused = true)]
async fn a_reranker_answers_at_the_paths_of_all_its_clients() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(vec![answer(200, "{}")]);
    let nodes = mesh_of(&[&server]).await;
    for (path, body) in [
        ("/v1/rerank", r#"{"model":"m","documents":[]}"#),
        ("/v2/rerank", r#"{"model":"m","documents":[]}"#),
        ("/rerank", r#"{"texts":[]}"#),
    ] {
        let answer = post(&nodes[0], &format!("{path}?a=1"), body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.detail());
        assert_eq!(server.requests().pop().unwrap().path, "/v1/rerank?a=1");
    }
}

#[tokio::test(start_paused = true)]
async fn llama_cpp_offers_only_the_models_that_it_has_downloaded() {
    let server = Mock::with(&[]).await;
    let states = [
        "downloading",
        "incomplete",
        "loaded",
        "sleeping",
        "unloaded",
    ];
    let models = states
        .map(|state| json!({"id": state, "owned_by": "llamacpp", "status": {"value": state}}));
    server.respond_to_list_with(vec![answer(200, &json!({ "data": models }).to_string())]);
    server.respond_with(vec![answer(404, "{}")]);
    let node = node(&[provider("a", &server)], &[]).await;
    let mut described = Value::Null;
    eventually("the node knows what is in memory", async || {
        let mut list = node.get_json("/v1/mesh/servers").await;
        described = list["nodes"][0]["models"][0].take();
        !described["unloaded"][0].is_null()
    })
    .await;
    let offered = described["models"].as_array().unwrap().iter();
    let offered: Vec<_> = offered.map(|model| &model["id"]).collect();
    assert_eq!(offered, ["loaded", "sleeping", "unloaded"]);
    assert_eq!(described["unloaded"], json!(["sleeping", "unloaded"]));
}

#[tokio::test(start_paused = true)]
async fn usage_that_the_client_has_not_asked_for_is_removed_after_any_field() {
    let server = Mock::with(&["m"]).await;
    let node = node(&[provider("a", &server)], &[]).await;
    let word = json!({"choices": [{"delta": {"content": "One"}, "finish_reason": "stop"}]});
    let usage = json!({"choices": [], "usage": {"total_tokens": 2}});
    for field in ["", "id: 1\n", "event: message\n", ": alive\n"] {
        for last in ["\n\ndata: [DONE]\n\n", ""] {
            let events = format!("{field}data: {word}\n\n{field}data: {usage}{last}");
            server.respond_with(vec![stream(), part(&events), end()]);
            let got = read(ask(&node, &json!({})).await).await;
            assert!(
                got.all.contains("One") && !got.all.contains("usage"),
                "{got:?}"
            );
        }
    }
}
