//! A node knows its servers as their makers describe them, and hides nothing that a direct client gets.

use crate::support::{CHAT, Reports, STEADY, TestNode, post, run, say_hello, settle};
use astromesh_core::api::RunAnswer;
use astromeshd::Daemon;
use futures_util::future::join_all;
use hyper::Method;
use lab::servers::scripted::{MockServer, call_response, reply, reply_json, text_response};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than a node keeps what an idle server has said of its models.
const REFRESH: Duration = Duration::from_secs(30);

/// A server with this list. It answers with its `name`.
async fn listing(name: &'static str, list: Value) -> (MockServer, String) {
    let server = MockServer::with_list(move |request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({ "data": list })),
        CHAT => text_response(name),
        _ => reply(404, "text/plain", ""),
    });
    let server = server.await;
    let provider = format!("{{name: {name}, base_url: '{}'}}", server.url("/v1"));
    (server, provider)
}

/// An Ollama with the model `m` in memory, of which it says `facts`. It answers with its `name`, and never to `hang`. It calls the tool
/// `page` once if it gets that.
async fn ollama(name: &'static str, mut facts: Value) -> (MockServer, String) {
    facts["name"] = "m:latest".into();
    let server = MockServer::with_list(move |request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "m:latest"}]})),
        "/api/tags" | "/api/ps" => reply_json(200, &json!({"models": [facts]})),
        _ if request.method == Method::GET => reply(404, "text/plain", ""),
        _ if request.body.contains("\"hang") => None,
        _ if request.body.contains("\"tools\"") && !request.body.contains("tool_call_id") => {
            call_response(&[("page", json!({}))])
        }
        _ => text_response(name),
    });
    let server = server.await;
    let url = server.url("");
    (
        server,
        format!("{{name: {name}, type: ollama, base_url: '{url}'}}"),
    )
}

async fn ready(node: TestNode) -> Daemon {
    let node = node.start().await;
    node.get_json("/v1/models").await;
    sleep(REFRESH).await;
    node
}

/// Who answers each of eight different chats for `m` with so many tokens.
async fn writers(node: &Daemon, tokens: usize) -> Vec<String> {
    let mut writers = Vec::new();
    for number in 0..8 {
        let message =
            json!({"role": "user", "content": format!("{number}. {}", "the ".repeat(tokens))});
        let chat = json!({"model": "m", "messages": [message]}).to_string();
        let answer: Value = post(node, CHAT, &chat).await.json().unwrap();
        let text = answer["choices"][0]["message"]["content"].as_str();
        writers.push(text.unwrap_or_else(|| panic!("{answer}")).to_owned());
    }
    writers
}

#[tokio::test(start_paused = true)]
async fn a_model_in_the_cloud_of_ollama_is_marked_and_takes_no_slot() {
    let facts = json!({"remote_host": "https://cloud.example:443", "remote_model": "big"});
    let (server, provider) = ollama("desk", facts.clone()).await;
    let node = ready(TestNode::new("desk").provider(&provider)).await;
    let tags = node.get_json("/api/tags").await;
    for field in ["remote_host", "remote_model"] {
        assert_eq!(tags["models"][0][field], facts[field]);
    }
    let chat = r#"{"model": "m", "messages": [{"role": "user", "content": "hang"}]}"#;
    let chats = join_all((0..10).map(|_| post(&node, CHAT, chat)));
    assert!(timeout(Duration::from_secs(1), chats).await.is_err());
    assert_eq!(
        server
            .requests()
            .iter()
            .filter(|it| it.path == CHAT)
            .count(),
        10
    );
}

#[tokio::test(start_paused = true)]
async fn a_long_chat_goes_to_each_kind_of_server_that_holds_it() {
    let (_pc, pc) = ollama("pc", json!({"context_length": 4_096, "runner": "llamacpp"})).await;
    let details = json!({"context_length": 131_072});
    let mlx = json!({"context_length": 4_096, "runner": "mlx", "details": details});
    let vllm = json!([{"id": "m", "owned_by": "vllm", "max_model_len": 32_768}]);
    for (_server, large) in [ollama("large", mlx).await, listing("large", vllm).await] {
        let node = ready(TestNode::new("desk").providers(&[pc.clone(), large.clone()])).await;
        assert_eq!(writers(&node, 8_000).await, ["large"; 8], "{large}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_shortens_a_result_that_would_push_its_question_out_of_the_window() {
    const WINDOW: usize = 4_096;
    for (bytes, is_on, is_cut) in [
        (8_000, true, false),
        (40_000, true, true),
        (40_000, false, false),
    ] {
        let (mut server, provider) = ollama("desk", json!({ "context_length": WINDOW })).await;
        let (other, other_provider) = ollama("without-window", json!({})).await;
        let page = MockServer::new(move |_, _| reply(200, "text/plain", "a".repeat(bytes))).await;
        let url = page.url("/");
        let agent =
            format!("model: {{primary: {{model: m}}}}\n  tools: [{{name: page, url: '{url}'}}]");
        let providers = &[provider, other_provider][..if is_on { 1 } else { 2 }];
        let node = ready(
            TestNode::new("desk")
                .providers(providers)
                .agent("ana", &agent),
        )
        .await;
        if !is_on {
            server = other;
            sleep(REFRESH).await;
        }
        let answer: RunAnswer = run(&node, "ana", "What does it cost?")
            .await
            .json()
            .unwrap();
        let steps = Value::from(answer.steps).to_string();
        assert_eq!(
            steps.contains("results of tools are cut"),
            is_cut,
            "{steps}"
        );
        let requests = server.requests();
        let last = requests.iter().rfind(|it| it.path == CHAT).unwrap();
        let expected = if is_cut {
            2 * WINDOW..3 * WINDOW + 200
        } else {
            bytes..2 * bytes
        };
        assert!(expected.contains(&last.body.len()), "{}", last.body.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_llama_swap_is_known_whatever_the_models_of_its_peers_name_as_their_owner() {
    for owner in ["vllm", "llamacpp", "library", "openai"] {
        let list = |state: &str| {
            let peer = json!({"id": "attic/gemma", "owned_by": owner, "meta": {"llamaswap": {"type": "peer"}}});
            json!([peer, {"id": "m", "owned_by": "llama-swap", "status": {"value": state}}])
        };
        let (_cold, cold) = listing("cold", list("unloaded")).await;
        let (_warm, warm) = listing("warm", list("loaded")).await;
        let node = ready(TestNode::new("desk").providers(&[cold, warm])).await;
        assert_eq!(writers(&node, 1).await, ["warm"; 8], "{owner}");
        assert_eq!(say_hello(&node, "typo").await.status, 404, "{owner}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_nodes_list_a_model_with_the_limits_of_its_largest_window() {
    let limits = json!({
        "context_window": 131_072, "max_completion_tokens": 32_768, "top_provider": {"max_completion_tokens": 64_000},
        "reasoning": {"mandatory": false, "supported_efforts": ["low", "high"]},
    });
    let (mut nodes, mut servers) = (Vec::<Daemon>::new(), Vec::new());
    for mut entry in [json!({"max_model_len": 8_192}), limits.clone(), json!({})] {
        entry["id"] = "m".into();
        let (server, provider) = listing("p", json!([entry])).await;
        let node = TestNode::new(&format!("node-{}", nodes.len())).mesh(STEADY);
        let node = node
            .seeds(&Vec::from_iter(nodes.first()))
            .provider(&provider);
        nodes.push(node.start().await);
        servers.push(server);
    }
    settle(&Vec::from_iter(&nodes)).await;
    for node in &nodes {
        node.get_json("/v1/models").await;
        sleep(REFRESH).await;
        let list = node.get_json("/v1/models").await;
        for (field, value) in limits.as_object().unwrap() {
            assert_eq!(list["data"][0][field], *value, "{field} at {}", node.name());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_for_an_unlisted_name_names_the_setting() {
    let (_server, provider) = listing("p", json!([{"id": "vendor/big"}])).await;
    let node = ready(TestNode::new("desk").provider(&provider)).await;
    let answer = say_hello(&node, "@preset/mail").await;
    assert_eq!(answer.status, 404);
    assert!(String::from_utf8_lossy(&answer.body).contains("`models`"));
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_past_for_the_provider_when_it_is_for_its_models() {
    let server =
        MockServer::new(|_, _| reply(503, "application/json", r#"{"error": "full"}"#)).await;
    let node = ready(TestNode::new("desk").model_server(&server)).await;
    say_hello(&node, "m").await;
    for (pause, is_past) in [(0, false), (600, true)] {
        sleep(Duration::from_secs(pause)).await;
        let servers = node.get_json("/v1/mesh/servers").await;
        assert_eq!(
            servers["nodes"][0]["models"][0]["trouble"].is_null(),
            is_past
        );
        let status = node.get_json("/v1/system/status").await;
        assert_eq!(status["providers"][0]["trouble_is_past"] == true, is_past);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_conversation_stays_at_its_silent_server() {
    const RESPONSES: &str = "/v1/responses";
    let (mut servers, mut providers) = (Vec::new(), Vec::new());
    for name in ["desk", "mini"] {
        let is_silent = AtomicBool::new(false);
        let server = MockServer::with_list(move |request, _| {
            let continues = request.body.contains("previous_response_id");
            match request.path.as_str() {
                _ if is_silent.fetch_or(continues, Ordering::Relaxed) || continues => None,
                RESPONSES => reply_json(
                    200,
                    &json!({"id": "resp_1", "object": "response", "status": "completed", "output": []}),
                ),
                _ => reply_json(200, &json!({"data": [{"id": "m", "owned_by": "vllm"}]})),
            }
        });
        let server = server.await;
        providers.push(format!(
            "{{name: {name}, base_url: '{}'}}",
            server.url("/v1")
        ));
        servers.push(server);
    }
    let node = ready(TestNode::new("desk").providers(&providers)).await;
    let first = post(&node, RESPONSES, r#"{"model": "m", "input": "hello"}"#).await;
    assert_eq!(first.status, 200);
    let next = r#"{"model": "m", "input": "go on", "previous_response_id": "resp_1"}"#;
    assert!(
        timeout(REFRESH, post(&node, RESPONSES, next))
            .await
            .is_err()
    );
    let runs = |server: &MockServer| {
        server
            .requests()
            .iter()
            .filter(|it| it.path == RESPONSES)
            .count()
    };
    let mut runs: Vec<_> = servers.iter().map(runs).collect();
    runs.sort_unstable();
    assert_eq!(runs, [0, 2]);
}
