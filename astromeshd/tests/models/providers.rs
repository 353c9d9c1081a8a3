//! Tests how requests are forwarded to model providers and how their responses are returned. The providers are mocks.

use crate::program;
use crate::support::provider_node::{KEY, anthropic, node, node_with, openai};
use crate::support::{
    CHAT, Reports, TestNode, eventually, get, header_map, open, post, post_with, send_request,
    start_node,
};
use astromesh_core::http::{Answer, Body, full};
use astromesh_core::model_api::ModelApi;
use astromeshd::Daemon;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, Response};
use lab::servers::raw::{Mock, Step, answer, answer_with, end, part, stream};
use lab::servers::vendors::{ModelServer, model_requests};
use lab::{DaemonProcess, free_port};
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;
use tokio::time::timeout;

const MESSAGES: &str = "/v1/messages";

const COMPLETION: &str = r#"{"id":"c-1","object":"chat.completion","created":1,"model":"m","choices":[{"index":0,"message":{"role":"assistant","content":"hi"},"finish_reason":"stop"}],"usage":{"prompt_tokens":3,"completion_tokens":1,"total_tokens":4}}"#;

/// A request body that is valid for each of the model APIs.
fn hello(model: &str) -> String {
    json!({"model": model, "max_tokens": 9, "messages": [{"role": "user", "content": "hello"}]})
        .to_string()
}

/// The first message of a conversation, which idle providers share by this text.
fn question(number: usize) -> String {
    hello("m").replace("hello", &format!("question {number}"))
}

fn streamed(model: &str) -> String {
    hello(model).replacen('{', r#"{"stream":true,"#, 1)
}

async fn frame(response: &mut Response<Body>) -> String {
    let frame = response.body_mut().frame().await.unwrap().unwrap();
    String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_model_server_answers_by_the_names_that_it_takes() {
    for (kind, listed, path, requested) in [
        (ModelServer::Ollama, "llama3.2:latest", CHAT, "llama3.2"),
        (
            ModelServer::Ollama,
            "llama3.2:latest",
            CHAT,
            "Llama3.2:latest",
        ),
        (ModelServer::LlamaCpp, "qwen.gguf", CHAT, "any-name"),
        (ModelServer::Vllm, "Qwen/Qwen3-8B", CHAT, "Qwen/Qwen3-8B"),
        (ModelServer::OpenAi, "gpt-5", CHAT, "gpt-5"),
        (ModelServer::Anthropic, "claude-x", MESSAGES, "claude-x"),
        (ModelServer::Mistral, "mistral-large", CHAT, "mistral-large"),
        (ModelServer::OpenRouter, "z-ai/glm", CHAT, "z-ai/glm:nitro"),
    ] {
        let server = kind.start(&[listed]).await;
        let node = node(&[kind.provider("p", &server)], &[KEY]).await;
        let answer = post(&node, path, &hello(requested)).await;
        let text = String::from_utf8_lossy(&answer.body);
        assert!(text.contains("hello"), "{kind:?} {requested}: {text}");
        assert_eq!(model_requests(&server)[0].json()["model"], requested);
    }
}

#[tokio::test(start_paused = true)]
async fn a_404_about_one_request_changes_nothing_for_others() {
    let with_tools = json!({"model": "deepseek/deepseek-r1", "messages": [], "tools": [{}]});
    let follow_up =
        json!({"model": "Qwen/Qwen3-8B", "input": "hi", "previous_response_id": "resp_0"});
    for (kind, path, first, named) in [
        (ModelServer::OpenRouter, CHAT, with_tools, "No endpoints"),
        (ModelServer::Vllm, "/v1/responses", follow_up, "resp_0"),
    ] {
        let model = first["model"].as_str().unwrap();
        let server = kind.start(&[model]).await;
        let node = node(&[kind.provider("p", &server)], &[KEY]).await;
        let refused = post(&node, path, &first.to_string()).await;
        let text = String::from_utf8_lossy(&refused.body);
        assert_eq!(refused.status, 404, "{text}");
        assert!(text.contains(named), "{text}");
        let other = post(&node, path, &hello(model)).await;
        assert_eq!(other.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_goes_to_the_server_that_stores_the_conversation() {
    let without = ModelServer::Vllm.start(&["m"]).await;
    let with = Mock::with(&["m"]).await;
    with.respond_with(vec![answer(200, "{}")]);
    let providers = [
        ModelServer::Vllm.provider("without", &without),
        openai("with", &with),
    ];
    let node = node(&providers, &[KEY]).await;
    let follow_up = json!({"model": "m", "input": "hi", "previous_response_id": "resp_0"});
    let answer = post(&node, "/v1/responses", &follow_up.to_string()).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.headers["x-astromesh-provider"], "with");
}

#[tokio::test(start_paused = true)]
async fn a_model_can_have_the_same_name_at_all_providers() {
    let ollama = ModelServer::Ollama.start(&["gpt-oss:120b"]).await;
    let vllm = ModelServer::Vllm.start(&["openai/gpt-oss-120b"]).await;
    let alias = |kind: ModelServer, name, server, own_name| {
        let models = format!(", models: [gpt-oss: '{own_name}']}}");
        kind.provider(name, server).replace('}', &models)
    };
    let providers = [
        alias(ModelServer::Ollama, "a", &ollama, "gpt-oss:120b"),
        alias(ModelServer::Vllm, "b", &vllm, "openai/gpt-oss-120b"),
    ];
    let node = node(&providers, &[]).await;
    for (server, provider, own_name) in [
        (&ollama, "a", "gpt-oss:120b"),
        (&vllm, "b", "openai/gpt-oss-120b"),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert("x-astromesh-provider", provider.parse().unwrap());
        let answer = post_with(&node.url(), CHAT, &hello("gpt-oss"), headers).await;
        assert_eq!(answer.status, 200, "{provider}");
        assert_eq!(model_requests(server)[0].body, hello(own_name));
        assert_eq!(post(&node, CHAT, &hello(own_name)).await.status, 200);
    }
    let alias = get(&node, "/v1/models/gpt-oss").await;
    assert_eq!(alias.status, 200);
}

#[tokio::test(start_paused = true)]
async fn requests_and_responses_pass_byte_for_byte() {
    let mock = Mock::with(&["m"]).await;
    let response_body = COMPLETION.replacen('{', "{ \"new\": [1.50, {\"z\":1,\"a\":2}],\n", 1);
    mock.respond_with(vec![answer_with(
        200,
        "x-ratelimit-limit-requests: 9\r\nset-cookie: a=b\r\n",
        &response_body,
    )]);
    let node = node(&[openai("near", &mock)], &[KEY]).await;
    let request_body = "{\"unknown\": {\"z\" :1e2, \"a\":[ ]},\n \"messages\":[{\"role\":\"user\",\"content\":\"ä\"}],\"model\":\"m\" }";
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("authorization", "Bearer theirs"),
        ("cookie", "c=d"),
        ("traceparent", "00-a-b-01"),
    ] {
        headers.insert(name, value.parse().unwrap());
    }
    let answer = post_with(&node.url(), CHAT, request_body, headers).await;
    assert_eq!(
        (answer.status.as_u16(), answer.body),
        (200, response_body.into_bytes())
    );
    assert_eq!(answer.headers["x-ratelimit-limit-requests"], "9");
    assert_eq!(answer.headers["x-astromesh-provider"], "near");
    assert!(!answer.headers.contains_key("set-cookie"));
    let received = mock.only();
    assert_eq!(
        (received.path.as_str(), received.body.as_slice()),
        ("/v1/chat/completions", request_body.as_bytes())
    );
    assert_eq!(received.headers["authorization"], "Bearer sk-canary-7f3a");
    assert_eq!(received.headers["traceparent"], "00-a-b-01");
    assert_eq!(received.headers["content-type"], "application/json");
    assert_eq!(received.headers["accept-encoding"], "identity");
    assert!(
        !received.headers.contains_key("cookie")
            && !received.headers.contains_key("x-astromesh-hops")
    );
}

#[tokio::test(start_paused = true)]
async fn each_stream_event_is_forwarded_immediately_and_unchanged() {
    for (path, model) in [(CHAT, "m"), (MESSAGES, "claude-x")] {
        let mock = Mock::with(&[model]).await;
        let events = [
            "data: {\"a\": 1}\n\n",
            ": ping\n\n",
            "event: odd\ndata: {\"b\":2.50}\n\n",
            "data: [DONE]\n\n",
        ];
        let mut steps = vec![stream()];
        for event in events {
            steps.extend([part(event), Step::Await]);
        }
        steps.push(end());
        mock.respond_with(steps);
        let provider = if path == CHAT {
            openai("near", &mock)
        } else {
            anthropic("near", &mock)
        };
        let node = node(&[provider], &[KEY]).await;
        let mut response = open(&node, path, &streamed(model)).await;
        let content_type = &response.headers()["content-type"];
        assert_eq!(content_type, "text/event-stream; charset=utf-8");
        assert_eq!(response.headers()["x-accel-buffering"], "no");
        for event in events {
            assert_eq!(frame(&mut response).await, event);
            mock.go_on();
        }
        assert!(response.body_mut().frame().await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn path_and_query_string_are_forwarded_for_each_api() {
    let mock = Mock::with(&["m"]).await;
    mock.respond_with(vec![answer(200, "{}")]);
    let node = node(&[openai("near", &mock)], &[KEY]).await;
    for api in ModelApi::ALL
        .into_iter()
        .filter(|api| !api.is_ollama() && !api.only_reads() && api.for_other_servers().is_none())
    {
        let path = format!("{}?beta=true", api.path());
        assert_eq!(post(&node, &path, &hello("m")).await.status, 200, "{path}");
        let received = mock.requests().pop().unwrap();
        assert_eq!(
            (received.path, received.body),
            (path, hello("m").into_bytes())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn anthropic_gets_x_api_key_for_messages_and_a_bearer_token_for_chat() {
    let mock = Mock::with(&["claude-x"]).await;
    mock.respond_with(vec![answer(200, COMPLETION)]);
    let node = node(&[anthropic("claude", &mock)], &[KEY]).await;
    // Anthropic accepts aliases such as the second name, which its model list does not contain.
    for model in ["claude-x", "claude-latest"] {
        assert_eq!(post(&node, MESSAGES, &hello(model)).await.status, 200);
        let received = mock.requests().pop().unwrap();
        assert_eq!(received.path, MESSAGES);
        assert_eq!(received.headers["x-api-key"], KEY.1);
        assert_eq!(received.headers["anthropic-version"], "2023-06-01");
    }
    assert_eq!(post(&node, CHAT, &hello("claude-x")).await.status, 200);
    let received = mock.requests().pop().unwrap();
    assert_eq!(received.path, CHAT);
    assert_eq!(
        received.headers["authorization"],
        format!("Bearer {}", KEY.1)
    );
}

/// As OpenAI's own clients send them, with the recording before the name of the model.
#[tokio::test(start_paused = true)]
async fn recordings_pass_unread_to_a_server_that_has_the_model() {
    let mock = Mock::with(&["whisper-1"]).await;
    mock.respond_with(vec![answer(200, r#"{"text":"hello"}"#)]);
    let names = ", models: [{speech-to-text: whisper-1}]}";
    let node = node(&[openai("near", &mock).replace('}', names)], &[KEY]).await;
    let form = |model: &str| {
        let part = "--x1\r\nContent-Disposition: form-data; name=";
        let recording = "RIFF\r\n--x\r\n".repeat(20_000);
        format!(
            "{part}\"file\"; filename=\"a.wav\"\r\nContent-Type: audio/wav\r\n\r\n{recording}\r\n\
             {part}\"model\"\r\n\r\n{model}\r\n--x1--\r\n"
        )
    };
    let content_type = "multipart/form-data; boundary=x1";
    let headers = [(CONTENT_TYPE, HeaderValue::from_static(content_type))];
    let send = async |model: &str| {
        let path = "/v1/audio/transcriptions";
        post_with(
            &node.url(),
            path,
            &form(model),
            headers.clone().into_iter().collect(),
        )
        .await
    };
    let response = send("speech-to-text").await;
    assert_eq!(response.status, 200, "{}", response.detail());
    let received = mock.only();
    assert_eq!(received.headers["content-type"], content_type);
    assert_eq!(received.body, form("whisper-1").into_bytes());
    let error: Value = send("").await.json().unwrap();
    assert_eq!(error["error"]["param"], "model", "{error}");
}

/// Some programs know only Ollama's own API.
#[tokio::test(start_paused = true)]
async fn requests_of_ollama_clients_pass_to_an_ollama_server() {
    let (ollama, other) = (
        Mock::with(&["m:latest"]).await,
        Mock::with(&["m:latest", "x"]).await,
    );
    ollama.has_loaded(vec![answer(200, r#"{"models":[{"name":"m:latest"}]}"#)]);
    for mock in [&ollama, &other] {
        mock.respond_with(vec![answer(200, r#"{"done":true}"#)]);
    }
    let address = ollama.address;
    let llama_cpp = ModelServer::LlamaCpp.start(&["q.gguf"]).await;
    let providers = [
        openai("other", &other),
        ModelServer::LlamaCpp.provider("cpp", &llama_cpp),
        format!("{{name: home, type: ollama, base_url: 'http://{address}'}}"),
    ];
    let node = node(&providers, &[KEY]).await;
    for api in ModelApi::ALL.into_iter().filter(|api| api.is_ollama()) {
        let answer = post(&node, api.path(), &hello("m")).await;
        assert_eq!(answer.status, 200, "{}", api.path());
        assert_eq!(ollama.requests().pop().unwrap().path, api.path());
    }
    assert_eq!(other.requests().len(), 0);
    for path in ["/api/tags", "/api/ps"] {
        let list = node.get_json(path).await;
        assert_eq!(list["models"][0]["name"], "m:latest", "{path}");
        assert_eq!(list["models"].as_array().unwrap().len(), 1, "{path}");
    }
    let version = node.get_json("/api/version").await;
    assert_eq!(version["version"], "0.13.0");
    let unknown = post(&node, "/api/chat", &hello("n")).await;
    let error: Value = unknown.json().unwrap();
    assert_eq!(unknown.status, 404, "{error}");
    assert!(error["error"].as_str().unwrap().contains("'n'"));
    assert_eq!(post(&node, "/api/pull", &hello("m")).await.status, 404);

    let ollama = ModelServer::Ollama.start(&["m"]).await;
    let address = ollama.address;
    for (settings, is_unnamed) in [
        (format!("base_url: 'http://{address}/v1'"), true),
        (
            format!("type: ollama, base_url: 'http://{address}', apis: [chat/completions]"),
            false,
        ),
    ] {
        let node = self::node(&[format!("{{name: home, {settings}}}")], &[KEY]).await;
        let refused = post(&node, "/api/chat", &hello("m")).await.detail();
        assert!(refused.contains("do not offer that API"), "{refused}");
        assert_eq!(refused.contains("type: ollama"), is_unnamed, "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_provider_gets_the_headers_that_its_proxy_wants() {
    let mock = Mock::with(&["m"]).await;
    mock.respond_with(vec![answer(200, COMPLETION)]);
    let headers = "headers_env: {CF-Access-Client-Id: CLIENT_ID}}";
    let provider = openai("p", &mock).replace('}', &format!(", {headers}"));
    let node = node(&[provider], &[KEY, ("CLIENT_ID", "me")]).await;
    assert_eq!(post(&node, CHAT, &hello("m")).await.status, 200);
    assert_eq!(mock.only().headers["cf-access-client-id"], "me");
}

/// Sends a request that offers to continue with these protocols. Its body is valid for models and agents.
async fn offer(node: &Daemon, method: Method, path: &str, protocols: &str) -> Answer {
    let body = full(hello("echo").replacen('{', r#"{"query":"hello","#, 1));
    let headers = header_map(&[("connection", "Upgrade"), ("upgrade", protocols)]);
    send_request(&node.url(), method, path, body, headers).await
}

#[tokio::test(start_paused = true)]
async fn a_websocket_is_refused_with_the_status_that_clients_know() {
    let node = start_node("solo", "").await;
    for protocols in ["websocket", "h2c, WebSocket"] {
        let answer = offer(&node, Method::GET, "/v1/responses", protocols).await;
        assert_eq!(answer.status, 426, "{protocols}");
        assert_eq!(answer.headers["upgrade"], "HTTP/1.1");
        assert_eq!(answer.headers["connection"], "upgrade");
    }
}

/// Java's client offers HTTP/2 with each first request.
#[tokio::test(start_paused = true)]
async fn offers_of_other_protocols_are_ignored() {
    let node = start_node("solo", "").await;
    for path in [CHAT, MESSAGES, "/v1/agents/echo/run"] {
        let answer = offer(&node, Method::POST, path, "h2c").await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.detail());
    }
}

/// Official clients repeat a request only if that can help, and Claude Code says at once that its token is wrong.
#[tokio::test(start_paused = true)]
async fn only_requests_that_can_never_succeed_are_not_to_be_repeated() {
    let mock = Mock::with(&["m"]).await;
    mock.respond_with(vec![answer(403, r#"{"error":{"message":"flagged"}}"#)]);
    let key = Key::generate();
    let variables = [KEY, ("ASTROMESH_KEY", &*key.expose())];
    let node = node(&[openai("p", &mock)], &variables).await;
    let token = |scope| Keys::from(key.clone()).sign_token("ci", [scope]).unwrap();
    let (models, run) = (token(Scope::Models), token(Scope::Run));
    for (token, path, model, status, is_final) in [
        ("wrong", MESSAGES, "m", 401, true),
        ("wrong", CHAT, "m", 401, true),
        ("wrong", "/v1/agents/echo/run", "m", 401, true),
        (&run, CHAT, "m", 403, true),
        (&models, CHAT, "agent/echo", 403, true),
        (&models, "/v1/models", "m", 405, true),
        (&models, CHAT, "m", 403, false),
        (&models, CHAT, "n", 404, false),
        (&models, "/api/chat", "m", 400, false),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert("x-api-key", token.parse().unwrap());
        let answer = post_with(&node.url(), path, &hello(model), headers).await;
        assert_eq!(answer.status, status, "{path} {model}");
        let forbidden = answer
            .headers
            .get("x-should-retry")
            .map(|value| value == "false");
        assert_eq!(forbidden, is_final.then_some(true), "{path} {model}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_api_that_no_provider_of_the_model_supports_returns_400() {
    let (claude, local) = (Mock::with(&["claude-x"]).await, Mock::with(&["m"]).await);
    let local_only_chat = openai("local", &local).replace('}', ", apis: [chat/completions]}");
    let node = node(&[anthropic("claude", &claude), local_only_chat], &[KEY]).await;
    for (path, model) in [("/v1/embeddings", "claude-x"), (MESSAGES, "m")] {
        let answer = post(&node, path, &hello(model)).await;
        let error: Value = answer.json().unwrap();
        let message = error["error"]["message"].as_str().unwrap();
        assert_eq!(answer.status, 400, "{message}");
        assert!(
            message.contains(path) && message.contains(model),
            "{message}"
        );
        assert_eq!(error["type"] == "error", path == MESSAGES);
    }
    assert_eq!((claude.requests().len(), local.requests().len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_provider_is_tried_last_for_an_api_that_it_does_not_support() {
    for (status, body) in [
        (404, r#"{"detail":"Not Found"}"#),
        (405, ""),
        (501, r#"{"error":{"message":"no embeddings"}}"#),
    ] {
        let (chats, embeds) = (Mock::with(&["qwen3"]).await, Mock::with(&["qwen3"]).await);
        chats.respond_with(vec![answer(status, body)]);
        embeds.respond_with(vec![answer(200, "{}")]);
        let node = node(&[openai("a", &chats), openai("b", &embeds)], &[KEY]).await;
        for _ in 0..30 {
            let answer = post(&node, "/v1/embeddings", &hello("qwen3")).await;
            assert_eq!(answer.status, 200);
        }
        assert_eq!((chats.requests().len(), embeds.requests().len()), (1, 30));
        chats.respond_with(vec![answer(200, COMPLETION)]);
        embeds.respond_with(vec![answer(status, body)]);
        let chat = post(&node, CHAT, &hello("qwen3")).await;
        assert_eq!(chat.headers["x-astromesh-provider"], "a");

        // An error that says something else is about the request.
        let error = r#"{"error":{"message":"no file f-1"}}"#;
        chats.respond_with(vec![answer(404, error)]);
        let chat = post(&node, CHAT, &hello("qwen3")).await;
        assert_eq!((chat.status.as_u16(), chat.body), (404, error.into()));
    }
}

#[tokio::test(start_paused = true)]
async fn client_errors_of_a_provider_are_returned_unchanged() {
    let both = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
    let node = node(&[openai("a", &both[0]), openai("b", &both[1])], &[KEY]).await;
    for status in [400, 409, 415, 422] {
        let body = format!("{{\"error\": {{\"message\":\"no: {status}\", \"odd\" :1}}}}");
        for mock in &both {
            let head = "x-should-retry: false\r\n";
            mock.respond_with(vec![answer_with(status, head, &body)]);
        }
        for path in [CHAT, MESSAGES] {
            let answer = post(&node, path, &hello("m")).await;
            assert_eq!(
                (answer.status.as_u16(), answer.body),
                (status, body.clone().into_bytes())
            );
            assert_eq!(answer.headers["x-should-retry"], "false");
        }
    }
    let asked = both.iter().map(|mock| mock.requests().len()).sum::<usize>();
    assert_eq!(asked, 8, "the other provider is not asked");
    let status = node.get_json("/v1/system/status").await;
    let providers = status["providers"].as_array().unwrap().iter();
    let refused = providers.filter_map(|provider| provider["requests"]["refused"].as_u64());
    assert_eq!(refused.sum::<u64>(), 8);
}

#[tokio::test(start_paused = true)]
async fn a_rate_limited_provider_is_skipped_during_its_retry_after_time() {
    let (limited, free) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    let quota = r#"{"error":{"message":"no quota left"}}"#;
    limited.respond_with(vec![answer_with(429, "retry-after: 30\r\n", quota)]);
    free.respond_with(vec![answer(200, COMPLETION)]);
    let both = node(
        &[openai("limited", &limited), openai("free", &free)],
        &[KEY],
    )
    .await;
    for number in 0..20 {
        assert_eq!(post(&both, CHAT, &question(number)).await.status, 200);
    }
    assert_eq!((limited.requests().len(), free.requests().len()), (1, 20));

    let alone = node(&[openai("limited", &limited)], &[KEY]).await;
    let first = post(&alone, CHAT, &hello("m")).await;
    assert_eq!((first.status.as_u16(), first.body), (429, quota.into()));
    assert_eq!(first.headers["retry-after"], "30");
}

#[tokio::test(start_paused = true)]
async fn a_rate_limited_provider_without_retry_after_is_tried_last() {
    let (limited, free) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    limited.respond_with(vec![answer(429, r#"{"error":{"message":"slow down"}}"#)]);
    free.respond_with(vec![answer(200, COMPLETION)]);
    let providers = [openai("limited", &limited), openai("free", &free)];
    let node = node(&providers, &[KEY]).await;
    for number in 0..20 {
        assert_eq!(post(&node, CHAT, &question(number)).await.status, 200);
    }
    assert_eq!((limited.requests().len(), free.requests().len()), (1, 20));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_times_out_is_not_retried_at_another_provider() {
    let (slow, other) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    slow.respond_with(vec![Step::Hang]);
    let quick = "defaults: {echo: false}\nlimits: {inference_first_byte_timeout: 300ms}";
    let providers = [openai("slow", &slow), openai("other", &other)];
    let node = node_with(quick, &providers, &[KEY]).await;
    other.respond_with(vec![Step::Hang]);
    let answer = post(&node, CHAT, &hello("m")).await;
    let error: Value = answer.json().unwrap();
    let message = error["error"]["message"].as_str().unwrap();
    assert_eq!(answer.status, 504);
    assert!(
        message.contains("inference_first_byte_timeout"),
        "{message}"
    );
    assert_eq!(slow.requests().len() + other.requests().len(), 1);
}

#[tokio::test]
async fn the_log_names_the_setting_that_cut_off_a_stream() {
    let mock = Mock::with(&["m"]).await;
    mock.respond_with(vec![stream(), part("data: {}\n\n"), Step::Hang]);
    let port = free_port(&["127.0.0.1"]);
    let spec = format!(
        "  api: {{host: 127.0.0.1, port: {port}}}\n  limits: {{inference_idle_timeout: 200ms}}\n  providers: [{{name: p, base_url: 'http://{}/v1'}}]\n",
        mock.address
    );
    let url = format!("http://127.0.0.1:{port}");
    let node = DaemonProcess::start(program(), "solo", &url, &spec).await;
    let body = Some(streamed("m").into_bytes());
    let answer = node.client.send(&node.url, Method::POST, CHAT, body).await;
    let answer = String::from_utf8(answer.unwrap().body).unwrap();
    assert!(answer.contains("limits.inference_idle_timeout"), "{answer}");
    eventually("the log names the setting", async || {
        node.logged("inference_idle_timeout").len() == 1
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_closed_by_the_provider_loses_no_request() {
    let mock = Mock::with(&["m"]).await;
    // The provider closes the connection right after the end of the stream.
    let last = part("data: [DONE]\n\n");
    mock.respond_with(vec![stream(), last, end(), Step::Cut]);
    let node = node(&[openai("near", &mock)], &[KEY]).await;
    for _ in 0..200 {
        assert_eq!(post(&node, CHAT, &streamed("m")).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_compressed_response_keeps_its_content_encoding_header() {
    let mock = Mock::with(&["m"]).await;
    mock.respond_with(vec![answer_with(
        200,
        "content-encoding: gzip\r\n",
        "zipped",
    )]);
    let node = node(&[openai("near", &mock)], &[KEY]).await;
    let answer = post(&node, CHAT, &hello("m")).await;
    assert_eq!(answer.headers["content-encoding"], "gzip");
    assert_eq!(answer.body, b"zipped");
}

#[tokio::test(start_paused = true)]
async fn a_provider_that_hangs_does_not_delay_the_model_list() {
    let (near, hung) = (Mock::with(&["m"]).await, Mock::with(&[]).await);
    hung.respond_to_list_with(vec![Step::Hang]);
    let both = [openai("near", &near), openai("hung", &hung)];
    let node = node(&both, &[KEY]).await;
    // The first list waits a second for the first answer of each provider.
    let listed = async |limit: Duration| {
        let list = timeout(limit, get(&node, "/v1/models")).await;
        let list: Value = list.expect("the list does not wait").json().unwrap();
        assert_eq!(list["incomplete"], true);
        list["data"].as_array().unwrap().len()
    };
    assert_eq!(listed(Duration::from_millis(1_100)).await, 1);
    eventually("the request to the provider is cancelled", || {
        hung.closed() > 0
    })
    .await;
    near.lists(&["m", "n"]);
    eventually("the new model is listed", async || {
        listed(Duration::from_millis(100)).await == 2
    })
    .await;

    // A list waits only for the first answer of each provider, or its timeout.
    let providers = astromesh_models::Providers::new(
        &TestNode::new("solo")
            .providers(&both)
            .variables(&[KEY])
            .default_stop_delay()
            .settings(),
    );
    providers.refresh().await;
    eventually("both first requests have ended", || {
        let mut status = providers.status().into_iter();
        status.all(|provider| provider.models > 0 || provider.trouble.is_some())
    })
    .await;
    assert!(providers.refresh().now_or_never().is_some(), "it waits");
}

#[tokio::test(start_paused = true)]
async fn a_placeholder_api_key_is_not_redacted_in_responses() {
    let mock = Mock::with(&["m"]).await;
    let body = r#"{"error":{"message":"exceeds the context"}}"#;
    mock.respond_with(vec![answer(400, body)]);
    let node = node(&[openai("near", &mock)], &[("KEY", "x")]).await;
    let answer = post(&node, CHAT, &hello("m")).await;
    assert_eq!((answer.status.as_u16(), answer.body), (400, body.into()));
    assert_eq!(answer.headers["content-type"], "application/json");
}

#[tokio::test(start_paused = true)]
async fn ollama_requests_use_the_v1_path_and_no_api_key() {
    let mock = Mock::with(&["qwen3:8b"]).await;
    mock.respond_with(vec![answer(200, COMPLETION)]);
    let host = mock.address.to_string();
    let node = node(&[], &[("OLLAMA_HOST", &host)]).await;
    assert_eq!(post(&node, CHAT, &hello("qwen3:8b")).await.status, 200);
    let received = mock.only();
    assert_eq!(received.path, "/v1/chat/completions");
    assert!(!received.headers.contains_key("authorization"));
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_is_retried_at_the_next_provider() {
    for steps in [
        vec![answer(500, "")],
        vec![answer(503, "")],
        vec![answer(529, "busy")],
        vec![answer(
            401,
            r#"{"error":{"message":"bad key sk-canary-7f3a"}}"#,
        )],
        vec![answer(403, "")],
        vec![answer(
            402,
            r#"{"error":{"message":"no credit for \"m\" with sk-canary-7f3a"}}"#,
        )],
        vec![answer(404, r#"{"error":{"message":"no model \"m\""}}"#)],
        vec![answer_with(302, "location: http://127.0.0.1:1/\r\n", "")],
        vec![Step::Cut],
        vec![Step::Say(b"nonsense\r\n\r\n".to_vec()), Step::Cut],
    ] {
        let (bad, good) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
        bad.respond_with(steps.clone());
        good.respond_with(vec![answer(200, COMPLETION)]);
        let both = node(&[openai("bad", &bad), openai("good", &good)], &[KEY]).await;
        ask_until_visited(&both, &bad).await;
        // If the connection closes, the request is retried once: it may never have reached the provider.
        let is_cut = matches!(steps[0], Step::Cut);
        let times = if is_cut { 2 } else { 1 };
        assert_eq!(bad.requests().len(), times, "{steps:?}");

        let has_status = |status: &u16| {
            let line = format!("HTTP/1.1 {status}");
            matches!(&steps[0], Step::Say(bytes) if bytes.starts_with(line.as_bytes()))
        };
        let expected = [402, 404].into_iter().find(has_status).unwrap_or(503);
        let alone = node(&[openai("bad", &bad)], &[KEY]).await;
        let answer = post(&alone, CHAT, &hello("m")).await;
        let error: Value = answer.json().unwrap();
        let message = error["error"]["message"].as_str().unwrap();
        assert_eq!(answer.status, expected, "{steps:?}");
        assert_eq!(answer.headers.contains_key("retry-after"), expected == 503);
        assert!(
            message.contains("\"m\"") && !message.contains("canary"),
            "{message}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_waits_for_the_first_list_of_another_provider() {
    let (bad, late) = (Mock::with(&["m"]).await, Mock::with(&[]).await);
    bad.respond_with(vec![answer(402, r#"{"error":{"message":"no credit"}}"#)]);
    late.respond_to_list_with(vec![
        Step::Wait(Duration::from_millis(900)),
        answer(200, r#"{"data":[{"id":"m"}]}"#),
    ]);
    late.respond_with(vec![answer(200, COMPLETION)]);
    let node = node(&[openai("bad", &bad), openai("late", &late)], &[KEY]).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(post(&node, CHAT, &hello("m")).await.status, 200);
    assert_eq!(bad.requests().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_provider_that_failed_is_tried_last() {
    let (bad, good) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    bad.respond_with(vec![answer(500, "")]);
    good.respond_with(vec![answer(200, COMPLETION)]);
    let node = node(&[openai("bad", &bad), openai("good", &good)], &[KEY]).await;
    let start = Instant::now();
    ask_until_visited(&node, &bad).await;
    for number in 0..20 {
        let answer = post(&node, CHAT, &question(number)).await;
        assert_eq!(answer.headers["x-astromesh-provider"], "good");
    }
    // It is tested once a second.
    let tests = start.elapsed().as_secs() as usize;
    assert!(bad.requests().len() <= 1 + tests, "{tests} tests");
}

/// Asks different questions, which are spread over the providers, until one has come to `visited`. All must be answered.
async fn ask_until_visited(node: &Daemon, visited: &Mock) {
    for number in 0.. {
        let answer = post(node, CHAT, &question(number)).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        assert_eq!(answer.headers["x-astromesh-provider"], "good");
        if !visited.requests().is_empty() {
            return;
        }
        assert!(number < 50, "no question comes to the provider");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_go_only_to_providers_that_list_the_model() {
    let (near, far) = (Mock::with(&["m"]).await, Mock::with(&["n"]).await);
    near.respond_with(vec![answer(200, COMPLETION)]);
    far.respond_with(vec![answer(200, COMPLETION)]);
    let node = node(&[openai("near", &near), openai("far", &far)], &[KEY]).await;
    assert_eq!(
        post(&node, CHAT, &hello("n")).await.headers["x-astromesh-provider"],
        "far"
    );
    let answer = post(&node, CHAT, &hello("nobodys")).await;
    assert_eq!(answer.status, 404);
    assert_eq!((near.requests().len(), far.requests().len()), (0, 1));
    let list = node.get_json("/v1/models").await;
    let ids: Vec<_> = list["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|model| &model["id"])
        .collect();
    assert_eq!(ids, ["m", "n"]);

    // A model that was added to the provider is found when the list is loaded again.
    near.lists(&["m", "new"]);
    eventually("the new model is found", async || {
        post(&node, CHAT, &hello("new")).await.status == 200
    })
    .await;
    let mut headers = HeaderMap::new();
    headers.insert("x-astromesh-provider", "far".parse().unwrap());
    let answer = post_with(&node.url(), CHAT, &hello("m"), headers).await;
    assert_eq!(
        answer.status, 404,
        "only the provider in the header gets the request"
    );
}

#[tokio::test(start_paused = true)]
async fn concurrent_first_requests_load_the_model_list_once() {
    let mock = Mock::with(&["m"]).await;
    let list = answer(200, r#"{"data":[{"id":"m"}]}"#);
    mock.respond_to_list_with(vec![Step::Wait(Duration::from_millis(300)), list]);
    mock.respond_with(vec![answer(200, COMPLETION)]);
    let node = std::sync::Arc::new(node(&[openai("near", &mock)], &[KEY]).await);
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let node = std::sync::Arc::clone(&node);
        requests.spawn(async move { post(&node, CHAT, &hello("m")).await.status.as_u16() });
    }
    assert_eq!(requests.join_all().await, [200; 20]);
    // Health checks ask for it, too.
    assert!(mock.listed() < 5, "{}", mock.listed());
}

#[tokio::test(start_paused = true)]
async fn a_provider_gets_requests_although_its_model_list_is_unavailable() {
    let provider = Mock::with(&[]).await;
    provider.respond_with(vec![answer(200, COMPLETION)]);
    for list in [
        vec![answer(404, "")],
        vec![Step::Cut],
        vec![answer(500, "")],
        vec![answer(200, "{}")],
        vec![answer(403, "")],
    ] {
        provider.respond_to_list_with(list);
        let node = node(&[openai("without", &provider)], &[KEY]).await;
        assert_eq!(post(&node, CHAT, &hello("m")).await.status, 200);
        let list = node.get_json("/v1/models").await;
        assert_eq!(
            (&list["data"], &list["incomplete"]),
            (&json!([]), &json!(true))
        );
    }

    // If the configuration lists the models, the provider is not asked for its list.
    let listed = format!(
        "{{name: a, base_url: 'http://{}/v1', models: [m, 'x-*']}}",
        provider.address
    );
    let three = node(&[listed], &[]).await;
    for (model, status) in [("m", 200), ("x-1", 200), ("y", 404)] {
        assert_eq!(
            post(&three, CHAT, &hello(model)).await.status,
            status,
            "{model}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_disconnect_cancels_the_provider_request() {
    for (path, steps) in [
        (CHAT, vec![Step::Hang]),
        (CHAT, vec![stream(), part("data: {}\n\n"), Step::Hang]),
        (MESSAGES, vec![Step::Hang]),
        (
            MESSAGES,
            vec![stream(), part("data: {\"choices\":[]}\n\n"), Step::Hang],
        ),
    ] {
        let mock = Mock::with(&["m"]).await;
        let is_streaming = steps.len() > 1;
        mock.respond_with(steps);
        let node = node(&[openai("near", &mock)], &[KEY]).await;
        let body = streamed("m");
        let mut request = Box::pin(open(&node, path, &body));
        if is_streaming {
            let mut response = request.await;
            frame(&mut response).await;
            drop(response);
        } else {
            tokio::select! {
                _ = &mut request => panic!("the provider sends no response"),
                () = eventually("the request arrives", || mock.requests().len() == 1) => drop(request),
            }
        }
        eventually("the connection to the provider is closed", || {
            mock.closed() == 1
        })
        .await;
        eventually("no request is in flight", || node.in_flight() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_body_over_the_limit_is_rejected_and_counted() {
    let mock = Mock::with(&["m"]).await;
    let node = node_with(
        "limits: {inference_body_bytes: 1000}",
        &[openai("near", &mock)],
        &[KEY],
    )
    .await;
    let answer = post(&node, CHAT, &"x".repeat(1_001)).await;
    let error: Value = answer.json().unwrap();
    assert_eq!(
        (answer.status.as_u16(), &error["error"]["type"]),
        (413, &json!("invalid_request_error"))
    );
    let answer = post(&node, MESSAGES, &"x".repeat(1_001)).await;
    let error: Value = answer.json().unwrap();
    assert_eq!(error["error"]["type"], "request_too_large");
    let status = node.get_json("/v1/system/status").await;
    assert_eq!(status["requests"]["turned_away"]["inference_body_bytes"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_has_the_model_in_memory_is_preferred() {
    let (cold, warm) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    cold.has_loaded(vec![answer(200, r#"{"models":[{"name":"other:latest"}]}"#)]);
    warm.has_loaded(vec![answer(200, r#"{"models":[{"name":"m:latest"}]}"#)]);
    let ollama = |name: &str, mock: &Mock| {
        format!(
            "{{name: {name}, type: ollama, base_url: 'http://{}'}}",
            mock.address
        )
    };
    for mock in [&cold, &warm] {
        mock.respond_with(vec![answer(200, COMPLETION)]);
    }
    let node = node(&[ollama("cold", &cold), ollama("warm", &warm)], &[]).await;
    eventually(
        "the provider with the loaded model gets a request",
        async || {
            assert_eq!(post(&node, CHAT, &hello("m")).await.status, 200);
            !warm.requests().is_empty()
        },
    )
    .await;
    let before = cold.requests().len();
    post(&node, CHAT, &hello("m")).await;
    assert_eq!(cold.requests().len(), before);
    node.kill().await;
}
