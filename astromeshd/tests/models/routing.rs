//! Tests that model requests reach a node that serves the model, also after failures and changes.

use crate::support;
use crate::support::provider_node::{KEY, openai};
use crate::support::{
    CHAT, QUICK, Reports, STEADY, TestNode, eventually, kill_and_wait, post, post_with, say_hello,
    settle, wait_for_members,
};
use astromesh_core::api;
use astromesh_core::identity::session_owner::hmac_digits;
use astromeshd::Daemon;
use hyper::HeaderMap;
use lab::ok_if;
use lab::servers::raw::{Mock, Step, answer, answer_with};
use lab::servers::vendors::ModelServer;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

/// Starts a node with these providers, in a mesh that suspects no member.
async fn member(name: &str, seeds: &[&Daemon], providers: &[String]) -> Daemon {
    member_with(STEADY, name, seeds, providers).await
}

/// Like `member`, with these `times` for the mesh.
async fn member_with(times: &str, name: &str, seeds: &[&Daemon], providers: &[String]) -> Daemon {
    TestNode::new(name)
        .mesh(times)
        .seeds(seeds)
        .services(&format!("inference: {}", !providers.is_empty()))
        .without_echo()
        .providers(providers)
        .variables(&[KEY])
        .default_stop_delay()
        .start()
        .await
}

async fn provider_of(models: &[&str]) -> Mock {
    let mock = Mock::with(models).await;
    mock.respond_with(vec![answer(200, r#"{"id":"c","choices":[]}"#)]);
    mock
}

async fn model_ids(node: &Daemon) -> Vec<String> {
    let list = node.get_json("/v1/models").await;
    let models = list["data"].as_array().unwrap().iter();
    let ids = models.map(|model| model["id"].as_str().unwrap().to_owned());
    ids.filter(|id| !id.starts_with("agent/")).collect()
}

/// Waits until `node` knows `count` healthy model servers for which `holds` is true. A member is known before its servers are, and on a
/// busy machine its first list may lack their models.
async fn wait_for_servers(node: &Daemon, count: usize, holds: impl Fn(&api::ModelServer) -> bool) {
    eventually("the node knows the servers", async || {
        let list = node.servers().await;
        let servers = list.nodes.iter().flat_map(|node| &node.models);
        let servers = servers.filter(|server| server.trouble.is_none() && holds(server));
        ok_if(servers.count() == count, list)
    })
    .await;
}

fn has_model(id: &str) -> impl Fn(&api::ModelServer) -> bool {
    move |server| server.models.iter().any(|model| model.id == id)
}

/// Waits until no node counts a request as in flight. A client has its response before the nodes do that, and gossip reports it later still.
async fn wait_until_idle(nodes: &[&Daemon]) {
    let is_idle = |node: &&Daemon| {
        let view = node.view().unwrap();
        let mut loads = view.members.iter().map(|member| member.load);
        node.in_flight() == 0 && loads.all(|load| load.active_requests() == 0)
    };
    eventually("all nodes are idle", || nodes.iter().all(is_idle)).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_goes_straight_to_a_node_that_has_the_model() {
    let (red, blue) = (
        provider_of(&["red", "both"]).await,
        provider_of(&["blue", "both"]).await,
    );
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[openai("p", &red)]).await;
    let two = member("two", &[&gateway], &[openai("p", &blue)]).await;
    wait_for_members(&[&gateway, &one, &two]).await;
    for node in [&gateway, &one, &two] {
        assert_eq!(model_ids(node).await, ["blue", "both", "red"], "{node:?}");
    }
    for _ in 0..5 {
        for (model, name) in [("red", "one"), ("blue", "two")] {
            for node in [&gateway, &one, &two] {
                let answer = say_hello(node, model).await;
                assert_eq!(answer.status, 200);
                assert_eq!(answer.headers["x-astromesh-inference-node"], name);
            }
            let answer = say_hello(&gateway, model).await;
            assert_eq!(answer.headers["x-astromesh-attempts"], "1");
        }
        assert_eq!(say_hello(&gateway, "both").await.status, 200);
    }
    let answer = say_hello(&gateway, "green").await;
    assert_eq!(
        (
            answer.status.as_u16(),
            &answer.headers["x-astromesh-attempts"]
        ),
        (404, &"0".parse().unwrap())
    );
    assert_eq!(
        answer.json::<Value>().unwrap()["error"]["code"],
        "model_not_found"
    );
}

#[tokio::test(start_paused = true)]
async fn a_model_of_another_node_is_found_without_its_tag() {
    let server = ModelServer::Ollama.start(&["llama3.2:latest"]).await;
    let gateway = member("gateway", &[], &[]).await;
    let ollama = ModelServer::Ollama.provider("ollama", &server);
    let inference = member("inference", &[&gateway], &[ollama]).await;
    let model = "model: {primary: {provider: ollama, model: llama3.2}}";
    let worker = TestNode::new("worker")
        .mesh(STEADY)
        .seed(&gateway)
        .services("inference: false")
        .agent("helper", model)
        .start()
        .await;
    wait_for_members(&[&gateway, &inference, &worker]).await;
    assert_eq!(model_ids(&gateway).await, ["llama3.2:latest"]);
    for node in [&gateway, &inference] {
        assert_eq!(say_hello(node, "llama3.2").await.status, 200);
        let model = node.get_json("/v1/models/llama3.2").await;
        assert_eq!(model["id"], "llama3.2");
    }
    let answer = support::run(&gateway, "helper", "hi").await;
    assert_eq!(support::node_that_ran(&answer), "worker");
}

/// Programs tell models apart by their digests, and `ollama list` and `ollama ps` print the beginning.
#[tokio::test(start_paused = true)]
async fn ollama_lists_have_the_digests_of_their_servers() {
    let server = ModelServer::Ollama.start(&["a:latest", "b:8b"]).await;
    let without_digests = provider_of(&["c"]).await;
    without_digests.has_loaded(vec![answer(200, r#"{"models":[{"name":"c"}]}"#)]);
    let aliases = ModelServer::Ollama.provider("aliases", &server);
    let address = without_digests.address;
    let providers = [
        ModelServer::Ollama.provider("all", &server),
        aliases.replace('}', ", models: [fast: 'b:8b', a]}"),
        format!("{{name: other, type: ollama, base_url: 'http://{address}'}}"),
    ];
    let gateway = member("gateway", &[], &[]).await;
    let inference = member("inference", &[&gateway], &providers).await;
    wait_for_members(&[&gateway, &inference]).await;
    let of_c = hmac_digits(b"", b"c");
    let [of_a, of_b] = [1, 2].map(|number| format!("{number:064x}"));
    let expected = [
        json!(["a", of_a, 1]),
        json!(["a:latest", of_a, 1]),
        json!(["b:8b", of_b, 2]),
        json!(["c", of_c, 0]),
        json!(["fast", of_b, 2]),
    ];
    for path in ["/api/tags", "/api/ps"] {
        let list = eventually(path, async || {
            let list = gateway.get_json(path).await;
            let models = list["models"].as_array().unwrap();
            let fields = |model: &Value| json!([model["name"], model["digest"], model["size"]]);
            ok_if(models.iter().map(fields).eq(expected.clone()), list)
        })
        .await;
        let models = &list["models"];
        let until = (path == "/api/ps").then_some("2318-10-02T00:00:00-07:00");
        assert_eq!(models[0]["expires_at"].as_str(), until);
    }
}

#[tokio::test(start_paused = true)]
async fn a_model_request_is_retried_on_another_node_if_a_provider_fails() {
    let (first, second) = (provider_of(&["m"]).await, provider_of(&["m"]).await);
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[openai("p", &first)]).await;
    let two = member("two", &[&gateway], &[openai("p", &second)]).await;
    settle(&[&gateway, &one, &two]).await;
    assert_eq!(model_ids(&gateway).await, ["m"]);
    first.respond_with(vec![answer(
        404,
        r#"{"error":{"message":"model 'm' not found"}}"#,
    )]);
    for _ in 0..10 {
        let answer = say_hello(&gateway, "m").await;
        assert_eq!(answer.status, 200);
        assert_eq!(answer.headers["x-astromesh-inference-node"], "two");
    }

    // A provider that closes the connection causes a retry too.
    first.respond_with(vec![answer(200, r#"{"id":"c","choices":[]}"#)]);
    second.respond_with(vec![Step::Cut]);
    let before = second.requests().len();
    for _ in 0..10 {
        let answer = say_hello(&gateway, "m").await;
        assert_eq!(
            (
                answer.status.as_u16(),
                &answer.headers["x-astromesh-inference-node"]
            ),
            (200, &"one".parse().unwrap())
        );
    }
    first.respond_with(vec![Step::Cut]);
    // Two servers that break off for the first time suggest that the request is the reason.
    let has_failed = second.requests().len() > before;
    let answer = say_hello(&gateway, "m").await;
    let expected = if has_failed { 503 } else { 502 };
    assert_eq!(answer.status, expected, "{}", answer.detail());
    assert_eq!(answer.headers.contains_key("retry-after"), has_failed);
    assert_eq!(gateway.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_breaks_its_servers_breaks_at_most_two() {
    let gateway = member("gateway", &[], &[]).await;
    let (mut nodes, mut servers) = (Vec::new(), Vec::new());
    for name in ["one", "two", "three", "four"] {
        let server = provider_of(&["m"]).await;
        server.respond_with(vec![Step::Cut]);
        nodes.push(member(name, &[&gateway], &[openai("p", &server)]).await);
        servers.push(server);
    }
    let all: Vec<&Daemon> = nodes.iter().chain([&gateway]).collect();
    settle(&all).await;
    assert_eq!(model_ids(&gateway).await, ["m"]);
    let answer = say_hello(&gateway, "m").await;
    assert_eq!(answer.status, 502, "{}", answer.detail());
    assert_eq!(answer.headers["x-should-retry"], "false");
    let broken = servers
        .iter()
        .filter(|server| !server.requests().is_empty());
    assert_eq!(broken.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_model_added_later_is_found() {
    let mock = provider_of(&["old"]).await;
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[openai("p", &mock)]).await;
    wait_for_members(&[&gateway, &one]).await;
    assert_eq!(say_hello(&gateway, "old").await.status, 200);
    assert_eq!(say_hello(&gateway, "new").await.status, 404);
    mock.lists(&["old", "new"]);
    eventually("the new model is found", async || {
        say_hello(&gateway, "new").await.status == 200
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_model_whose_only_node_was_killed_returns_503_instead_of_404() {
    let (red, blue) = (provider_of(&["red"]).await, provider_of(&["blue"]).await);
    let gateway = member_with(QUICK, "gateway", &[], &[]).await;
    let one = member_with(QUICK, "one", &[&gateway], &[openai("p", &red)]).await;
    let two = member_with(QUICK, "two", &[&gateway], &[openai("p", &blue)]).await;
    settle(&[&gateway, &one, &two]).await;
    assert_eq!(model_ids(&gateway).await, ["blue", "red"]);
    kill_and_wait(one).await;
    assert_eq!(say_hello(&gateway, "red").await.status, 503);
    assert_eq!(say_hello(&gateway, "blue").await.status, 200);
    eventually("the killed node is dead", || support::alive(&gateway) == 2).await;
}

#[tokio::test(start_paused = true)]
async fn model_requests_reach_static_peers_at_most_two_hops_away() {
    let mock = provider_of(&["m"]).await;
    let node = |name| TestNode::new(name).default_stop_delay();
    let forwarder = |name, peer: &Daemon| {
        node(name)
            .services("inference: false")
            .peer(peer.name(), peer.url())
    };
    let inference = node("inference")
        .without_echo()
        .provider(&openai("p", &mock))
        .variables(&[KEY])
        .start()
        .await;
    let bare = node("bare").without_echo().start().await;
    let worker = forwarder("worker", &bare)
        .peer(inference.name(), inference.url())
        .start()
        .await;
    let gateway = forwarder("gateway", &worker).start().await;
    let front = forwarder("front", &gateway).start().await;
    for node in [&worker, &gateway] {
        assert_eq!(model_ids(node).await, ["m"]);
        for _ in 0..4 {
            let answer = say_hello(node, "m").await;
            assert_eq!(answer.status, 200);
            assert_eq!(answer.headers["x-astromesh-inference-node"], "inference");
        }
        assert_eq!(say_hello(node, "n").await.status, 404);
    }
    // The model is three hops away, which is one too many.
    assert_eq!(say_hello(&front, "m").await.status, 404);
    assert_eq!(model_ids(&front).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_provider_is_rate_limited_is_tried_last() {
    let (limited, free) = (provider_of(&["m"]).await, provider_of(&["m"]).await);
    let quota = r#"{"error":{"message":"no quota left"}}"#;
    limited.respond_with(vec![answer_with(429, "retry-after: 30\r\n", quota)]);
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[openai("p", &limited)]).await;
    let two = member("two", &[&gateway], &[openai("p", &free)]).await;
    settle(&[&gateway, &one, &two]).await;
    let mut retries = 0;
    for _ in 0..20 {
        let answer = say_hello(&gateway, "m").await;
        assert_eq!(answer.status, 200);
        assert_eq!(answer.headers["x-astromesh-inference-node"], "two");
        retries += u32::from(answer.headers["x-astromesh-attempts"] != "1");
    }
    assert!(
        retries <= 1,
        "{retries} of 20 requests went to the rate-limited node first"
    );
    free.respond_with(vec![answer_with(429, "retry-after: 30\r\n", quota)]);
    let answer = say_hello(&gateway, "m").await;
    assert_eq!(answer.status, 429);
    assert!(answer.headers.contains_key("retry-after"));
}

#[tokio::test(start_paused = true)]
async fn a_request_goes_to_a_node_that_supports_its_api() {
    let (chats, embeds) = (provider_of(&["m"]).await, provider_of(&["m"]).await);
    let only = |api: &str, mock| openai("p", mock).replace('}', &format!(", apis: [{api}]}}"));
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[only("chat/completions", &chats)]).await;
    let two = member("two", &[&gateway], &[only("embeddings", &embeds)]).await;
    settle(&[&gateway, &one, &two]).await;
    let body = r#"{"model":"m","input":"hello"}"#;
    for _ in 0..5 {
        let answer = post(&gateway, "/v1/embeddings", body).await;
        assert_eq!(answer.headers["x-astromesh-inference-node"], "two");
        let answer = say_hello(&gateway, "m").await;
        assert_eq!(answer.headers["x-astromesh-inference-node"], "one");
    }
    let answer = post(&gateway, "/v1/responses", body).await;
    let error: Value = answer.json().unwrap();
    let message = error["error"]["message"].as_str().unwrap();
    assert_eq!(answer.status, 400, "{message}");
    assert!(message.contains("/v1/responses") && message.contains("\"m\""));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_conversation_stays_at_its_node_at_any_gateway() {
    let mocks = [provider_of(&["m"]).await, provider_of(&["m"]).await];
    let gateway = member("gateway", &[], &[]).await;
    let other = member("other", &[&gateway], &[]).await;
    let one = member("one", &[&gateway], &[openai("p", &mocks[0])]).await;
    let two = member("two", &[&gateway], &[openai("p", &mocks[1])]).await;
    wait_for_members(&[&gateway, &other, &one, &two]).await;
    for node in [&gateway, &other] {
        wait_for_servers(node, 2, has_model("m")).await;
        assert_eq!(model_ids(node).await, ["m"]);
    }
    let mut moved = 0;
    for conversation in 0..80 {
        let first = json!({"role": "user", "content": format!("conversation {conversation}")});
        let mut messages = vec![first];
        let mut nodes = Vec::new();
        for node in [&gateway, &gateway, &other] {
            let body = json!({"model": "m", "messages": messages}).to_string();
            let answer = post(node, CHAT, &body).await;
            let node = &answer.headers["x-astromesh-inference-node"];
            nodes.push(node.to_str().unwrap().to_owned());
            messages.push(json!({"role": "assistant", "content": "hi"}));
            messages.push(json!({"role": "user", "content": "go on"}));
        }
        assert_eq!(nodes[0], nodes[1]);
        moved += usize::from(nodes[0] != nodes[2]);
    }
    // The other gateway does not know the load with which the first one decided.
    assert!(moved < 28, "{moved} of 80 conversations moved");
    assert!(mocks.iter().all(|mock| !mock.requests().is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_request_is_retried_if_its_node_dies_before_the_model_answers() {
    let mocks = [provider_of(&["m"]).await, provider_of(&["m"]).await];
    let gateway = member("gateway", &[], &[]).await;
    let mut nodes = Vec::new();
    for (name, mock) in ["one", "two"].into_iter().zip(&mocks) {
        nodes.push(member(name, &[&gateway], &[openai("p", mock)]).await);
        mock.respond_with(vec![Step::Hang]);
    }
    settle(&[&gateway, &nodes[0], &nodes[1]]).await;
    assert_eq!(model_ids(&gateway).await, ["m"]);
    let kill = async {
        eventually("a provider has the request", || {
            mocks.iter().any(|mock| !mock.requests().is_empty())
        })
        .await;
        let chosen = usize::from(mocks[0].requests().is_empty());
        mocks[1 - chosen].respond_with(vec![answer(200, "{}")]);
        kill_and_wait(nodes.swap_remove(chosen)).await;
    };
    let (answer, ()) = tokio::join!(say_hello(&gateway, "m"), kill);
    assert_eq!(answer.status, 200);
    assert_eq!(answer.headers["x-astromesh-attempts"], "2");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_the_model_in_memory_is_preferred_until_it_is_busy() {
    let (cold, warm) = (provider_of(&["m"]).await, provider_of(&["m"]).await);
    cold.has_loaded(vec![answer(200, r#"{"models":[]}"#)]);
    warm.has_loaded(vec![answer(200, r#"{"models":[{"name":"m:latest"}]}"#)]);
    let ollama = |mock: &Mock| {
        let address = mock.address;
        format!("{{name: p, type: ollama, base_url: 'http://{address}', parallel: 8}}")
    };
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[ollama(&cold)]).await;
    let two = member("two", &[&gateway], &[ollama(&warm)]).await;
    wait_for_members(&[&gateway, &one, &two]).await;
    let unloaded = async |node: &Daemon| node.get_json("/v1/models").await["unloaded"].clone();
    for node in [&gateway, &one] {
        wait_for_servers(node, 1, |server| server.unloaded.contains("m")).await;
        wait_for_servers(node, 1, |server| server.loaded.contains_key("m")).await;
    }
    assert_eq!(unloaded(&one).await, Value::Null);
    for conversation in 0..8 {
        let text = format!("conversation {conversation}");
        let body = json!({"model": "m", "messages": [{"role": "user", "content": text}]});
        for node in [&gateway, &one] {
            // One request in flight weighs as much as loading the model.
            wait_until_idle(&[&gateway, &one, &two]).await;
            let answer = post(node, CHAT, &body.to_string()).await;
            assert_eq!(answer.headers["x-astromesh-inference-node"], "two");
        }
    }
    assert_eq!(cold.requests().len(), 0);
    for mock in [&cold, &warm] {
        mock.respond_with(vec![Step::Await, answer(200, "{}")]);
    }
    let busy = async {
        let came = || cold.requests().len() + warm.requests().len();
        eventually("the providers have all requests", || came() == 16 + 8).await;
        assert!(!cold.requests().is_empty());
        (0..8).for_each(|_| [&cold, &warm].into_iter().for_each(Mock::go_on));
    };
    let ask = || say_hello(&gateway, "m");
    tokio::join!(ask(), ask(), ask(), ask(), ask(), ask(), ask(), ask(), busy);
}

/// Model servers store conversations: only the one that answered last can go on.
#[tokio::test(start_paused = true)]
async fn a_stored_conversation_goes_on_where_it_is() {
    let mocks = [provider_of(&["m"]).await, provider_of(&["m"]).await];
    for (number, mock) in mocks.iter().enumerate() {
        mock.respond_with(vec![answer(200, &format!(r#"{{"id":"resp_{number}"}}"#))]);
    }
    let gateway = member("gateway", &[], &[]).await;
    let both = [openai("p0", &mocks[0]), openai("p1", &mocks[1])];
    let one = member("one", &[&gateway], &both).await;
    let two = member("two", &[&gateway], &[]).await;
    settle(&[&gateway, &one, &two]).await;
    let ask = async |input: &str, previous: Option<&str>| {
        let body = json!({"model": "m", "input": input, "previous_response_id": previous});
        let answer = post(&gateway, "/v1/responses", &body.to_string()).await;
        answer.json::<Value>().unwrap()["id"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    for number in 0..20 {
        ask(&format!("question {number}"), None).await;
    }
    assert!(mocks.iter().all(|mock| !mock.requests().is_empty()));
    for previous in ["resp_0", "resp_1", "resp_0", "resp_1", "resp_1", "resp_1"] {
        assert_eq!(ask("go on", Some(previous)).await, previous);
    }
}

/// A provider of the model `lost` whose server is off, at the address that is returned.
async fn server_that_is_off() -> (String, SocketAddr) {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    let provider = format!("{{name: off, base_url: 'http://{address}/v1', models: [lost]}}");
    (provider, address)
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_server_for_one_model_still_gets_requests_for_others() {
    let (off, _) = server_that_is_off().await;
    let mocks = [provider_of(&["m"]).await, provider_of(&["m"]).await];
    let gateway = member("gateway", &[], &[]).await;
    let one = member("one", &[&gateway], &[off, openai("p", &mocks[0])]).await;
    let two = member("two", &[&gateway], &[openai("p", &mocks[1])]).await;
    settle(&[&gateway, &one, &two]).await;
    assert_eq!(model_ids(&gateway).await, ["lost", "m"]);
    // More failures in a row than a healthy node may have.
    for _ in 0..8 {
        assert_eq!(say_hello(&gateway, "lost").await.status, 503);
    }
    for number in 0..40 {
        let message = json!({"role": "user", "content": format!("question {number}")});
        let body = json!({"model": "m", "messages": [message]}).to_string();
        assert_eq!(post(&gateway, CHAT, &body).await.status, 200);
    }
    assert!(!mocks[0].requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_back_gets_requests_again() {
    let (off, address) = server_that_is_off().await;
    let other = provider_of(&["lost"]).await;
    let node = member("node", &[], &[off, openai("other", &other)]).await;
    assert_eq!(model_ids(&node).await, ["lost"]);
    let provider = async |number: usize| {
        let message = json!({"role": "user", "content": format!("question {number}")});
        let body = json!({"model": "lost", "messages": [message]}).to_string();
        let answer = post(&node, CHAT, &body).await;
        assert_eq!(answer.status, 200);
        answer.headers["x-astromesh-provider"].clone()
    };
    for number in 0..10 {
        assert_eq!(provider(number).await, "other");
    }
    let _back = Mock::at(address).await;
    let mut number = 9;
    eventually("it gets requests", async || {
        number += 1;
        provider(number).await == "off"
    })
    .await;
}

/// Four servers behind one node, or spread over two: each gets its share.
#[tokio::test(start_paused = true)]
async fn each_server_of_a_model_gets_its_share() {
    let mut mocks = Vec::new();
    for _ in 0..4 {
        let mock = Mock::with(&["m"]).await;
        mock.respond_with(vec![Step::Await, answer(200, "{}")]);
        mocks.push(mock);
    }
    let providers: Vec<String> = (0..3)
        .map(|number| openai(&format!("p{number}"), &mocks[number]))
        .collect();
    let gateway = member("gateway", &[], &[]).await;
    let three = member("three", &[&gateway], &providers).await;
    let one = member("one", &[&gateway], &[openai("p", &mocks[3])]).await;
    settle(&[&gateway, &three, &one]).await;
    assert_eq!(model_ids(&gateway).await, ["m"]);
    let requests = || mocks.iter().map(|mock| mock.requests().len());
    let mut clients = tokio::task::JoinSet::new();
    for number in 1..=8 {
        let url = gateway.url();
        let message = json!({"role": "user", "content": format!("question {number}")});
        let body = json!({"model": "m", "messages": [message]}).to_string();
        clients.spawn(async move {
            let answer = post_with(&url, CHAT, &body, HeaderMap::new());
            answer.await.status
        });
        eventually("a server has the request", || {
            requests().sum::<usize>() == number
        })
        .await;
    }
    assert_eq!(requests().collect::<Vec<_>>(), [2; 4]);
    for mock in &mocks {
        mock.go_on();
        mock.go_on();
    }
    assert!(clients.join_all().await.iter().all(|status| *status == 200));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_slow_large_model_does_not_affect_routing_to_a_small_model() {
    let large = Mock::with(&["large"]).await;
    let wait = Step::Wait(Duration::from_millis(40));
    large.respond_with(vec![wait, answer(200, "{}")]);
    let small = [
        provider_of(&["small"]).await,
        provider_of(&["small"]).await,
        provider_of(&["small"]).await,
    ];
    let gateway = member("gateway", &[], &[]).await;
    let both = [openai("large", &large), openai("small", &small[0])];
    let one = member("one", &[&gateway], &both).await;
    let two = member("two", &[&gateway], &[openai("p", &small[1])]).await;
    let three = member("three", &[&gateway], &[openai("p", &small[2])]).await;
    settle(&[&gateway, &one, &two, &three]).await;
    assert_eq!(model_ids(&gateway).await, ["large", "small"]);
    let ask = async |model: &str, number: usize| {
        let text = format!("question {number}");
        let body = json!({"model": model, "messages": [{"role": "user", "content": text}]});
        let answer = post(&gateway, CHAT, &body.to_string()).await;
        assert_eq!(answer.status, 200);
    };
    // Most requests are fast, so the latency baseline is low.
    for number in 0..150 {
        ask("small", number).await;
        if number % 3 == 0 {
            ask("large", number).await;
        }
    }
    let (before, mut number) = (small[0].requests().len(), 149);
    eventually("the node gets requests", async || {
        number += 1;
        ask("small", number).await;
        small[0].requests().len() > before + 5
    })
    .await;
}
