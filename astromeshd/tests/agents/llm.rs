//! Agents that use a model: prompts, tool calls, sessions and streams.

use crate::support;
use crate::support::{
    PATIENCE, QUICK, Reports, TestNode, eventually, member, node_that_ran, post, post_json,
    post_with,
};
use astromesh_core::api::RunAnswer;
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use hyper::HeaderMap;
use lab::ok_if;
use lab::servers::scripted::{
    MockServer, ReceivedRequest, call_response, reply, reply_json, stream_response, text_response,
};
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

const MODEL: &str =
    "model: {primary: {provider: openai, model: mock-1, parameters: {temperature: 0.5, model: x}}}";

/// The configuration of the model provider at `address`.
fn provider(address: SocketAddr) -> String {
    format!("{{name: openai, base_url: \"http://{address}/v1\", models: ['*']}}")
}

const RUN: &str = "/v1/agents/ana/run";

const KEY: &[(&str, &str)] = &[("OPENAI_API_KEY", "key")];

/// Starts a node with one agent, `ana`, which uses `model`.
async fn node(model: &MockServer, agent: &str, spec: &str) -> Daemon {
    TestNode::new("solo")
        .agent("ana", &format!("{MODEL}\n  {agent}"))
        .provider(&provider(model.address))
        .spec(spec)
        .variables(KEY)
        .start()
        .await
}

fn answered(answer: &Answer) -> RunAnswer {
    assert_eq!(answer.status, 200, "{}", answer.detail());
    answer.json().unwrap()
}

/// The role and the text of each message in a request to the model.
fn messages_of(request: &ReceivedRequest) -> Vec<(String, String)> {
    let body = request.json();
    let messages = body["messages"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    messages
        .map(|message| (text(&message["role"]), text(&message["content"])))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn an_agent_sends_prompt_and_query_to_the_model_and_returns_its_answer() {
    let model = MockServer::new(|_, _| text_response("hello there")).await;
    let node = node(&model, "prompts: {system: Be kind.}", "").await;
    let answer = post_json(
        &node,
        RUN,
        &json!({"query": "hi", "context": {"name": "Eve"}}),
    )
    .await;
    assert_eq!(node_that_ran(&answer), "solo");
    let run = answered(&answer);
    assert_eq!(
        (run.answer.as_str(), run.model.as_str()),
        ("hello there", "mock-1")
    );
    assert_eq!(run.usage.total_tokens, 12);
    assert_eq!(run.steps.len(), 1);
    assert_eq!(run.steps[0]["type"], "model");
    let received = &model.requests()[0];
    assert_eq!(received.path, "/v1/chat/completions");
    assert_eq!(received.headers["authorization"], "Bearer key");
    let request = received.json();
    assert_eq!(
        (&request["model"], &request["temperature"]),
        (&json!("mock-1"), &json!(0.5))
    );
    assert!(request.get("tools").is_none());
    let messages = messages_of(received);
    assert_eq!(messages[0], ("system".into(), "Be kind.".into()));
    assert_eq!(messages[1].0, "user");
    assert!(
        messages[1].1.starts_with("hi\n") && messages[1].1.ends_with(r#"{"name":"Eve"}"#),
        "{messages:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn tools_are_called_until_the_model_answers() {
    let weather = MockServer::new(|_, _| reply_json(200, &json!({"sky": "blue"}))).await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[
            ("datetime_now", json!({})),
            ("weather", json!({"city": "Rome"})),
        ]),
        1 => call_response(&[("nonsense", json!({})), ("weather", json!("Rome"))]),
        _ => text_response("blue"),
    })
    .await;
    let tools = format!(
        "tools: [{{name: datetime_now}}, {{name: weather, description: tells, url: \"{}\"}}]",
        weather.url("/weather")
    );
    let node = node(&model, &tools, "").await;
    let run = answered(&post_json(&node, RUN, &json!({"query": "the sky in Rome?"})).await);
    assert_eq!((run.answer.as_str(), run.usage.total_tokens), ("blue", 36));
    let kinds: Vec<_> = run
        .steps
        .iter()
        .map(|step| step["type"].as_str().unwrap())
        .collect();
    assert_eq!(
        kinds,
        ["model", "tool", "tool", "model", "tool", "tool", "model"]
    );
    let request = &weather.requests()[0];
    assert_eq!(
        (request.method.as_str(), request.json()),
        ("POST", json!({"city": "Rome"}))
    );
    assert_eq!(
        weather.requests().len(),
        1,
        "invalid arguments are not sent to the tool"
    );

    let requests = model.requests();
    let names: Vec<_> = requests[0].json()["tools"]
        .as_array()
        .unwrap()
        .iter()
        .map(|tool| tool["function"]["name"].clone())
        .collect();
    assert_eq!(names, ["datetime_now", "weather"]);
    let second = messages_of(&requests[1]);
    assert_eq!(second[2].0, "tool");
    assert!(second[2].1.contains("\"timezone\":\"UTC\""), "{second:?}");
    let sky = lab::untidy::json(&json!({"sky": "blue"}));
    assert_eq!(second[3], ("tool".into(), sky));
    let third = messages_of(&requests[2]);
    assert!(
        third[5]
            .1
            .starts_with("error: there is no tool \"nonsense\""),
        "{third:?}"
    );
    assert!(
        third[6]
            .1
            .starts_with("error: the arguments are not a JSON object"),
        "{third:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_tool_loop_stops_at_max_iterations() {
    let model = MockServer::new(|_, _| call_response(&[("datetime_now", json!({}))])).await;
    let agent = "orchestration: {max_iterations: 3}\n  tools: [{name: datetime_now}]";
    let node = node(&model, agent, "").await;
    let answer = post_json(&node, RUN, &json!({"query": "hi", "session_id": "s"})).await;
    assert_eq!(answer.status, 502);
    assert!(
        answer.detail().contains("max_iterations"),
        "{}",
        answer.detail()
    );
    let requests = model.requests();
    let requests = requests.iter().map(ReceivedRequest::json);
    let offers: Vec<_> = requests
        .map(|request| (request["tools"].is_array(), request["tool_choice"].clone()))
        .collect();
    assert_eq!(
        offers,
        [
            (true, Value::Null),
            (true, Value::Null),
            (true, json!("none")),
            (false, Value::Null)
        ],
        "the last request does not allow tool calls, and this model only accepts that without tools"
    );
    let status = node.status().await;
    assert_eq!(
        status.node.sessions.kept, 0,
        "a failed run is not stored in the session"
    );
    assert_eq!(node.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_tool_that_does_not_answer_times_out() {
    let silent = MockServer::new(|_, _| None).await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("slow", json!({}))]),
        _ => text_response("never mind"),
    })
    .await;
    let agent = format!(
        "tools: [{{name: slow, url: \"{}\", timeout_seconds: 0.2}}]",
        silent.url("/")
    );
    let node = node(&model, &agent, "").await;
    let run = answered(&post_json(&node, RUN, &json!({"query": "hi"})).await);
    assert_eq!(run.answer, "never mind");
    let tool = &run.steps[1];
    assert_eq!(
        (&tool["ok"], &tool["result"]),
        (&json!(false), &json!("error: no answer within 200ms"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_that_takes_too_long_returns_504() {
    let model = MockServer::new(|_, _| None).await;
    let node = node(&model, "orchestration: {timeout_seconds: 0.3}", "").await;
    let began = Instant::now();
    let answer = post_json(&node, RUN, &json!({"query": "hi"})).await;
    assert_eq!(answer.status, 504);
    assert!(
        answer.detail().contains("timeout_seconds"),
        "{}",
        answer.detail()
    );
    assert!(began.elapsed() >= Duration::from_millis(300));
    eventually("no request is in flight", || node.in_flight() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_run_returns_the_error_of_the_model_provider() {
    for (provider_status, status, named) in [
        (404, 502, "no such model"),
        (400, 502, "no such model"),
        (429, 429, "no such model"),
        (500, 502, "no such model"),
    ] {
        let body = json!({"error": {"message": "no such model", "type": "x"}});
        let model = MockServer::new(move |_, _| reply_json(provider_status, &body)).await;
        let node = node(&model, "", "").await;
        let answer = post_json(&node, RUN, &json!({"query": "hi"})).await;
        assert!(
            answer.detail().contains("agent \"ana\""),
            "{}",
            answer.detail()
        );
        if provider_status != 500 {
            assert!(answer.detail().contains(named), "{}", answer.detail());
            assert_eq!(
                answer.status,
                status,
                "{provider_status}: {}",
                answer.detail()
            );
        } else {
            assert!(answer.status.is_server_error());
        }
    }
    for nonsense in [
        "",
        "{}",
        "[]",
        r#"{"choices":[]}"#,
        r#"{"choices":[{"message":7}]}"#,
    ] {
        let model = MockServer::new(move |_, _| reply(200, "application/json", nonsense)).await;
        let node = node(&model, "", "").await;
        let answer = post_json(&node, RUN, &json!({"query": "hi"})).await;
        assert!(
            answer.status.is_server_error(),
            "{nonsense}: {}",
            answer.status
        );
        assert!(
            answer.detail().contains("ana"),
            "{nonsense}: {}",
            answer.detail()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_keeps_its_messages_separate_from_other_sessions() {
    let model = MockServer::new(|_, before| text_response(&format!("answer {before}"))).await;
    let node = node(&model, "prompts: {system: Be kind.}", "").await;
    let first = answered(&post_json(&node, RUN, &json!({"query": "one"})).await);
    let session = first.session_id.as_str();
    let second =
        answered(&post_json(&node, RUN, &json!({"query": "two", "session_id": session})).await);
    assert_eq!(second.session_id, session);
    post_json(
        &node,
        RUN,
        &json!({"query": "three", "session_id": "another"}),
    )
    .await;
    let requests = model.requests();
    let texts = |request: &ReceivedRequest| {
        messages_of(request)
            .into_iter()
            .map(|(_, text)| text)
            .collect::<Vec<_>>()
    };
    assert_eq!(texts(&requests[1]), ["Be kind.", "one", "answer 0", "two"]);
    assert_eq!(texts(&requests[2]), ["Be kind.", "three"]);
    let long = "x".repeat(300);
    let rejected = post_json(&node, RUN, &json!({"query": "four", "session_id": long})).await;
    assert_eq!(
        (
            rejected.status.as_u16(),
            rejected.detail().contains("session_id")
        ),
        (400, true)
    );
}

#[tokio::test(start_paused = true)]
async fn each_client_with_a_token_has_its_own_sessions() {
    let model = MockServer::new(|_, _| text_response("noted")).await;
    let key = Key::generate();
    let node = TestNode::new("solo")
        .agent("ana", MODEL)
        .provider(&provider(model.address))
        .variables(KEY)
        .key(&key.expose())
        .start()
        .await;
    let keys = Keys::from(key);
    for (client, owner, expected) in [
        ("ann", "", 1),
        ("bob", "", 1),
        // A client cannot set another client as the owner.
        ("bob", "client ann", 3),
        ("ann", "", 3),
    ] {
        let token = keys.sign_token(client, [Scope::Run]).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("x-api-key", token.parse().unwrap());
        headers.insert("x-astromesh-session-owner", owner.parse().unwrap());
        let body = json!({"query": "hi", "session_id": "7"}).to_string();
        let answer = post_with(&node.url(), "/v1/agents/ana/run", &body, headers).await;
        answered(&answer);
        let messages = messages_of(model.requests().last().unwrap());
        assert_eq!(messages.len(), expected, "{client} {owner}: {messages:?}");
    }
}

/// The cache of sessions has a clock of its own, which cannot be paused.
#[tokio::test]
async fn a_session_has_a_message_limit_and_expires() {
    let model = MockServer::new(|_, before| text_response(&format!("answer {before}"))).await;
    let limits = "limits: {session_messages: 4, session_timeout: 5}";
    let node = node(&model, "", limits).await;
    for query in ["one", "two", "three", "four"] {
        post_json(&node, RUN, &json!({"query": query, "session_id": "s"})).await;
    }
    let texts: Vec<_> = messages_of(&model.requests()[3])
        .into_iter()
        .map(|(_, text)| text)
        .collect();
    assert_eq!(texts, ["two", "answer 1", "three", "answer 2", "four"]);
    let status = eventually("the session expires", async || {
        let status = node.status().await;
        ok_if(status.node.sessions.kept == 0, status)
    })
    .await;
    assert_eq!(status.node.sessions.bytes, 0);
    post_json(&node, RUN, &json!({"query": "five", "session_id": "s"})).await;
    assert_eq!(messages_of(&model.requests()[4]).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn plan_and_execute_makes_a_plan_first() {
    let model = MockServer::new(|_, before| match before {
        0 => text_response("1. look"),
        1 => call_response(&[("datetime_now", json!({}))]),
        _ => text_response("done"),
    })
    .await;
    let agent = "orchestration: {pattern: plan_and_execute}\n  tools: [{name: datetime_now}]";
    let node = node(&model, agent, "").await;
    let run = answered(&post_json(&node, RUN, &json!({"query": "go", "session_id": "s"})).await);
    assert_eq!(run.answer, "done");
    assert_eq!(
        (&run.steps[1]["type"], &run.steps[1]["plan"]),
        (&json!("plan"), &json!("1. look"))
    );
    let requests = model.requests();
    assert_eq!(requests[0].json()["tool_choice"], "none");
    assert!(
        messages_of(&requests[1])
            .iter()
            .any(|(role, text)| role == "assistant" && text == "1. look")
    );
    post_json(&node, RUN, &json!({"query": "again", "session_id": "s"})).await;
    let later = messages_of(&model.requests()[3]);
    assert!(
        !later.iter().any(|(_, text)| text.contains("1. look")),
        "the next run does not get the plan: {later:?}"
    );
}

/// The data of each event.
fn events(text: &str) -> Vec<Value> {
    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
    data.filter(|data| *data != "[DONE]")
        .map(|data| serde_json::from_str(data).unwrap())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_stream_contains_text_and_steps() {
    let model = MockServer::new(|request, before| {
        assert_eq!(request.json()["stream"], true);
        match before {
            0 => stream_response(
                "let me see ",
                &[("datetime_now", json!({"timezone": "UTC"}))],
            ),
            _ => stream_response("it is late", &[]),
        }
    })
    .await;
    let node = node(&model, "tools: [{name: datetime_now}]", "").await;
    let answer = post_json(
        &node,
        RUN,
        &json!({"query": "how late?", "stream": true, "session_id": "s"}),
    )
    .await;
    assert_eq!(answer.headers["content-type"], "text/event-stream");
    let text = String::from_utf8(answer.body).unwrap();
    assert!(text.ends_with("data: [DONE]\n\n"), "{text}");
    let events = events(&text);
    let deltas: String = events
        .iter()
        .filter_map(|event| event["delta"].as_str())
        .collect();
    assert_eq!(deltas, "let me see it is late");
    let steps: Vec<_> = events
        .iter()
        .filter_map(|event| event["step"]["type"].as_str())
        .collect();
    assert_eq!(steps, ["model", "tool", "model"]);
    let whole: RunAnswer = serde_json::from_value(events.last().unwrap().clone()).unwrap();
    assert_eq!(
        (whole.answer.as_str(), whole.usage.total_tokens),
        ("it is late", 24)
    );
    assert_eq!(whole.steps[1]["arguments"], json!({"timezone": "UTC"}));
    // The session stores a streamed answer as one message.
    post_json(
        &node,
        RUN,
        &json!({"query": "and now?", "stream": true, "session_id": "s"}),
    )
    .await;
    let later = model.requests()[2].json();
    assert_eq!(
        later["messages"][1]["tool_calls"][0]["function"]["name"],
        "datetime_now"
    );
    assert_eq!(later["messages"][3]["content"], "it is late");
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_fails_ends_with_the_error() {
    let error = json!({"error": {"message": "no such model"}});
    let model = MockServer::new(move |_, before| match before {
        // The request is sent again without `stream_options`.
        0 | 1 => reply_json(400, &error),
        2 => stream_response("let me see ", &[("datetime_now", json!({}))]),
        _ => reply_json(400, &error),
    })
    .await;
    let node = node(&model, "tools: [{name: datetime_now}]", "").await;
    let body = json!({"query": "how late?", "stream": true});
    let answer = post_json(&node, RUN, &body).await;
    assert_eq!(
        answer.status,
        502,
        "the error came before the first event: {}",
        answer.detail()
    );
    let answer = post_json(&node, RUN, &body).await;
    assert_eq!(answer.status, 200);
    let text = String::from_utf8(answer.body).unwrap();
    let events = events(&text);
    assert!(
        events.last().unwrap()["detail"]
            .as_str()
            .unwrap()
            .contains("no such model"),
        "{text}"
    );
    assert!(!text.contains("[DONE]"));
}

#[tokio::test(start_paused = true)]
async fn a_run_is_cancelled_when_the_client_disconnects() {
    for stream in [false, true] {
        let model = MockServer::new(|_, _| None).await;
        let node = node(&model, "", "").await;
        let body = json!({"query": "hi", "stream": stream}).to_string();
        let mut client = lab::connect(node.address()).await;
        let head = format!(
            "POST /v1/agents/ana/run HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        client.write_all(head.as_bytes()).await.unwrap();
        eventually("the model receives the request", || {
            !model.requests().is_empty()
        })
        .await;
        assert!(node.in_flight() > 0);
        drop(client);
        eventually("no request is in flight", || node.in_flight() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_can_use_a_model_on_another_node() {
    let model = MockServer::new(|_, _| text_response("from afar")).await;
    let inference = TestNode::new("inference")
        .mesh(QUICK)
        .services("agents: false")
        .provider(&provider(model.address))
        .variables(KEY)
        .start()
        .await;
    let worker = TestNode::new("worker")
        .mesh(QUICK)
        .seed(&inference)
        .services("inference: false")
        .agent("ana", MODEL)
        .start()
        .await;
    let gateway = member("gateway", &[&inference], "inference: false, agents: false").await;
    support::wait_for_members(&[&inference, &worker, &gateway]).await;
    let answer = post_json(&gateway, RUN, &json!({"query": "hi"})).await;
    assert_eq!(node_that_ran(&answer), "worker");
    assert_eq!(answered(&answer).answer, "from afar");
    inference.kill().await;
    let answer = post_json(&gateway, RUN, &json!({"query": "hi"})).await;
    assert_eq!(answer.status, 503, "{}", answer.detail());
    assert!(answer.headers.contains_key("retry-after"));
    for daemon in [worker, gateway] {
        daemon.kill().await;
    }
}

/// Runs the tool `http_request` with these arguments. Returns the step with its result.
async fn run_http_request(allow: &str, arguments: Value) -> Value {
    let model = MockServer::new(move |_, before| match before {
        0 => call_response(&[("http_request", arguments.clone())]),
        _ => text_response("done"),
    })
    .await;
    let agent = format!("tools: [{{name: http_request, allow: [{allow}]}}]");
    let node = node(&model, &agent, "").await;
    answered(&post_json(&node, RUN, &json!({"query": "go"})).await).steps[1].clone()
}

#[tokio::test(start_paused = true)]
async fn http_request_reaches_only_allowed_addresses() {
    let internal = MockServer::new(|request, _| match request.path.as_str() {
        "/moved" => {
            let mut answer = reply(302, "text/plain", "").unwrap();
            answer
                .headers_mut()
                .insert("location", "http://127.0.0.1:1/secret".parse().unwrap());
            Some(answer)
        }
        _ => reply(
            200,
            "text/plain",
            format!("{} {}", request.method, request.body),
        ),
    })
    .await;
    let port = internal.address.port();
    let named = format!("\"127.0.0.1:{port}\"");
    let step = run_http_request(
        &named,
        json!({"url": internal.url("/x"), "method": "POST", "body": "hi"}),
    )
    .await;
    assert_eq!(step["ok"], true, "{step}");
    let result: Value = serde_json::from_str(step["result"].as_str().unwrap()).unwrap();
    assert_eq!(
        (&result["status"], &result["body"]),
        (&json!(200), &json!("POST hi"))
    );

    let step = run_http_request(&named, json!({"url": internal.url("/moved")})).await;
    let result: Value = serde_json::from_str(step["result"].as_str().unwrap()).unwrap();
    assert_eq!(
        result["status"], 302,
        "redirects are returned, not followed"
    );

    let count = internal.requests().len();
    let to_name = format!("http://localhost:{port}/x");
    for (allow, url) in [
        ("'*'".to_owned(), internal.url("/x")),
        (format!("'*:{port}'"), internal.url("/x")),
        (format!("'*:{port}'"), to_name.clone()),
        (format!("'localhost:{port}'"), to_name.clone()),
        (
            format!("'*:{port}'"),
            format!("http://[::ffff:127.0.0.1]:{port}/x"),
        ),
        (format!("'*:{port}'"), format!("http://127.1:{port}/x")),
        (format!("'*:{port}'"), format!("http://2130706433:{port}/x")),
        (
            "'*'".to_owned(),
            "http://169.254.169.254/latest/meta-data/".to_owned(),
        ),
        ("'*'".to_owned(), "http://[fd00:ec2::254]/".to_owned()),
        (
            "api.example.com".to_owned(),
            "https://example.com/".to_owned(),
        ),
        ("'*'".to_owned(), "file:///etc/passwd".to_owned()),
        ("'*'".to_owned(), "http://user:pass@example.com/".to_owned()),
    ] {
        let step = run_http_request(&allow, json!({ "url": url })).await;
        assert_eq!(step["ok"], false, "{allow} {url}: {step}");
    }
    assert_eq!(internal.requests().len(), count, "no request was sent");
    let step = run_http_request(
        &format!("'localhost:{port}', 127.0.0.0/8"),
        json!({ "url": to_name }),
    )
    .await;
    assert_eq!(
        step["ok"], true,
        "the address is allowed explicitly: {step}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_long_tool_result_is_truncated() {
    let long = MockServer::new(|_, _| reply(200, "text/plain", "x".repeat(1_000_000))).await;
    let allow = format!("\"127.0.0.1:{}\"", long.address.port());
    let step = run_http_request(&allow, json!({"url": long.url("/")})).await;
    assert!(
        step["result"].as_str().unwrap().len() < 10_000,
        "the step has an excerpt of the result"
    );
}

#[tokio::test(start_paused = true)]
async fn an_agent_with_tools_is_withheld_without_the_tools_service() {
    let node = TestNode::new("solo")
        .services("tools: false")
        .agent(
            "ana",
            "model: {primary: {provider: echo}}\n  tools: [{name: datetime_now}]",
        )
        .agent("parrot", "model: {primary: {provider: echo}}")
        .start()
        .await;
    let status = node.status().await;
    assert_eq!(status.node.agents, ["echo", "parrot"]);
    assert_eq!(status.node.withheld[0].name, "ana");
    assert!(status.node.withheld[0].reason.contains("tools"));
    let answer = post(&node, "/v1/agents/parrot/run", r#"{"query":"one two"}"#).await;
    assert_eq!(answered(&answer).answer, "one two");
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_forwarded_before_it_is_complete() {
    // This model sends one word and keeps the connection open.
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 4_096];
            // A health check is only a connection.
            if !stream.read(&mut head).await.is_ok_and(|length| length > 0) {
                continue;
            }
            let chunk = r#"data: {"choices":[{"index":0,"delta":{"content":"word"}}]}"#;
            let answer = format!(
                "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n{:x}\r\n{chunk}\n\n\r\n",
                chunk.len() + 2
            );
            stream.write_all(answer.as_bytes()).await.unwrap();
            connections.push(stream);
        }
    });
    let node = TestNode::new("solo")
        .agent("ana", MODEL)
        .provider(&provider(address))
        .variables(KEY)
        .start()
        .await;
    let body = r#"{"query":"hi","stream":true}"#;
    let mut client = lab::connect(node.address()).await;
    let head = format!(
        "POST /v1/agents/ana/run HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    client.write_all(head.as_bytes()).await.unwrap();
    let mut read = Vec::new();
    while !String::from_utf8_lossy(&read).contains(r#"{"delta":"word"}"#) {
        let mut bytes = [0; 1_024];
        let count = tokio::time::timeout(PATIENCE, client.read(&mut bytes))
            .await
            .unwrap()
            .unwrap();
        assert!(count > 0, "{}", String::from_utf8_lossy(&read));
        read.extend_from_slice(&bytes[..count]);
    }
    drop(client);
    eventually("no request is in flight", || node.in_flight() == 0).await;
    task.abort();
}
