//! Messages to channels: signatures, sessions, agents on other nodes, and callbacks.

use crate::support::{
    QUICK, Reports, TestNode, client, eventually, get, header_map, member, node_that_ran, post,
    post_with, wait_for_members,
};
use astromesh_core::api::{ChannelAnswer, RunAnswer};
use astromesh_core::clock;
use astromesh_core::http::{Answer, Body, full};
use astromeshd::Daemon;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::{Method, Response};
use lab::ok_if;
use lab::servers::scripted::{MockServer, reply, reply_json, text_response};
use ring::hmac;
use serde_json::{Value, json};
use std::sync::Mutex;
use tokio::sync::oneshot;

pub(crate) const SECRET: &str = "a-secret-of-forty-two-characters,-or-so-it-is";

async fn node(channels: &str, spec: &str) -> Daemon {
    TestNode::new("solo")
        .channels(channels)
        .spec(spec)
        .variable("CHAT_SECRET", SECRET)
        .start()
        .await
}

fn now() -> u64 {
    clock::unix_time().as_secs()
}

fn signature(secret: &str, message: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, message.as_bytes());
    let digits: String = tag
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("sha256={digits}")
}

/// Sends a message with a valid signature.
pub(crate) async fn send(node: &Daemon, channel: &str, body: &str) -> Answer {
    send_to(&node.url(), channel, body).await
}

/// The same for the node at `url`.
pub(crate) async fn send_to(url: &maia::Url, channel: &str, body: &str) -> Answer {
    let at = now();
    let headers = header_map(&[
        ("x-astromesh-timestamp", at.to_string()),
        (
            "x-astromesh-signature",
            signature(SECRET, &format!("{at}.{body}")),
        ),
        // Nodes forward the owner of a session in this header. A client must not be able to remove it with `Connection`.
        ("connection", "x-astromesh-session-owner".to_owned()),
    ]);
    post_with(url, &format!("/v1/channels/{channel}"), body, headers).await
}

#[tokio::test(start_paused = true)]
async fn a_signed_message_is_answered() {
    let node = node("chat: {agent: echo, secret_env: CHAT_SECRET}", "").await;
    let answer = send(&node, "chat", r#"{"query":"hi","session_id":"s"}"#).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let run: RunAnswer = answer.json().unwrap();
    assert_eq!((run.answer.as_str(), run.session_id.as_str()), ("hi", "s"));
    assert_eq!(answer.headers["x-astromesh-routed-to"], "solo");
    assert_eq!(node.rejections("signatures").await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_message_without_a_valid_signature_gets_401_and_is_counted() {
    let node = node(
        "chat: {agent: echo, secret_env: CHAT_SECRET, tolerance: 60}",
        "",
    )
    .await;
    let body = r#"{"query":"hi"}"#;
    let (at, old, early) = (
        now().to_string(),
        (now() - 90).to_string(),
        (now() + 90).to_string(),
    );
    let signed = |at: &str| signature(SECRET, &format!("{at}.{body}"));
    let attempts = [
        vec![],
        vec![("x-astromesh-timestamp", at.clone())],
        vec![("x-astromesh-signature", signed(&at))],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            (
                "x-astromesh-signature",
                signature("other", &format!("{at}.{body}")),
            ),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            ("x-astromesh-signature", signature(SECRET, body)),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            ("x-hub-signature-256", signed(&at)),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            ("x-astromesh-signature", signed(&old)),
        ],
        vec![
            ("x-astromesh-timestamp", old.clone()),
            ("x-astromesh-signature", signed(&old)),
        ],
        vec![
            ("x-astromesh-timestamp", early.clone()),
            ("x-astromesh-signature", signed(&early)),
        ],
        vec![
            ("x-astromesh-timestamp", "soon".to_owned()),
            ("x-astromesh-signature", signed("soon")),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            ("x-astromesh-signature", "sha256=".to_owned()),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            (
                "x-astromesh-signature",
                format!("sha256={}", "é".repeat(32)),
            ),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            (
                "x-astromesh-signature",
                signed(&at).replace("sha256=", "sha1="),
            ),
        ],
        vec![
            ("x-astromesh-timestamp", at.clone()),
            ("x-astromesh-signature", signed(&at)[..70].to_owned()),
        ],
    ];
    for (number, fields) in attempts.iter().enumerate() {
        let answer = post_with(&node.url(), "/v1/channels/chat", body, header_map(fields)).await;
        assert_eq!(answer.status, 401, "{fields:?}: {}", answer.detail());
        assert!(!answer.detail().contains(SECRET));
        assert_eq!(node.rejections("signatures").await, number as u64 + 1);
    }
    let valid = header_map(&[
        ("x-astromesh-timestamp", at.clone()),
        ("x-astromesh-signature", signed(&at)),
    ]);
    let other = post_with(
        &node.url(),
        "/v1/channels/chat",
        r#"{"query":"ho"}"#,
        valid.clone(),
    )
    .await;
    assert_eq!(other.status, 401, "the signature is for another body");
    let answer = post_with(&node.url(), "/v1/channels/chat", body, valid).await;
    assert_eq!(answer.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_channel_can_accept_signatures_of_the_body_alone() {
    let node = node("hub: {agent: echo, secret_env: CHAT_SECRET, signed: body, query: /comment/body, session: /issue, context: ''}", "").await;
    let body = r#"{"comment":{"body":"hi"},"issue":42}"#;
    for name in ["x-hub-signature-256", "x-astromesh-signature"] {
        let headers = header_map(&[(name, signature(SECRET, body))]);
        let answer = post_with(&node.url(), "/v1/channels/hub", body, headers).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let run: RunAnswer = answer.json().unwrap();
        assert_eq!((run.answer.as_str(), run.session_id.as_str()), ("hi", "42"));
    }
    let invalid = header_map(&[("x-hub-signature-256", signature("other", body))]);
    assert_eq!(
        post_with(&node.url(), "/v1/channels/hub", body, invalid)
            .await
            .status,
        401
    );
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_an_invalid_message_names_the_error() {
    let node = node(
        "chat: {agent: echo, secret_env: CHAT_SECRET}, lost: {agent: nobody, secret_env: CHAT_SECRET}",
        "limits: {channel_body_bytes: 100}",
    )
    .await;
    for (channel, body, status, named) in [
        ("chat", "", 400, "body: expected JSON"),
        ("chat", "[]", 400, "/query: expected a string"),
        ("chat", r#"{"query":7}"#, 400, "/query: expected a string"),
        (
            "chat",
            r#"{"query":"a","session_id":{}}"#,
            400,
            "/session_id",
        ),
        (
            "chat",
            &format!(r#"{{"query":"{}"}}"#, "x".repeat(100)),
            413,
            "100 bytes",
        ),
        ("nothing", r#"{"query":"a"}"#, 404, "/v1/channels/nothing"),
        ("", r#"{"query":"a"}"#, 404, "/v1/channels/"),
        ("%ff", r#"{"query":"a"}"#, 404, "/v1/channels/%ff"),
        ("lost", r#"{"query":"a"}"#, 404, "nobody"),
    ] {
        let answer = send(&node, channel, body).await;
        assert_eq!(
            answer.status,
            status,
            "{channel} {body}: {}",
            answer.detail()
        );
        assert!(
            answer.detail().contains(named),
            "{channel} {body}: {}",
            answer.detail()
        );
    }
    let answer = client()
        .send(&node.url(), Method::GET, "/v1/channels/chat", None)
        .await
        .unwrap();
    assert_eq!(answer.status, 405);
    for services in ["channels: false", "api: false"] {
        let node = self::node(
            "chat: {agent: echo, secret_env: CHAT_SECRET}",
            &format!("services: {{{services}}}"),
        )
        .await;
        let answer = send(&node, "chat", r#"{"query":"a"}"#).await;
        assert_eq!(answer.status, 404, "{services}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_on_another_node_answers_a_channel() {
    let gateway = TestNode::new("gateway")
        .mesh(QUICK)
        .services("agents: false")
        .channels("chat: {agent: echo, secret_env: CHAT_SECRET}")
        .variable("CHAT_SECRET", SECRET)
        .start()
        .await;
    let worker = member("worker", &[&gateway], "").await;
    wait_for_members(&[&gateway, &worker]).await;
    let answer = send(&gateway, "chat", r#"{"query":"hi"}"#).await;
    assert_eq!(node_that_ran(&answer), "worker");
    for daemon in [gateway, worker] {
        daemon.kill().await;
    }
}

/// Starts a gateway with two channels, and two workers with the agent `ana`, which uses `model`.
async fn mesh_with_ana(model: &MockServer) -> (Daemon, [Daemon; 2]) {
    let node = |name| {
        TestNode::new(name)
            .mesh(QUICK)
            .agent("ana", "model: {primary: {provider: p, model: mock-1}}")
            .variable("CHAT_SECRET", SECRET)
    };
    let channel = "{agent: ana, secret_env: CHAT_SECRET}";
    let gateway = node("gateway")
        .services("agents: false, inference: false")
        .channels(&format!("chat: {channel}, other: {channel}"))
        .start()
        .await;
    let url = model.url("/v1");
    let provider = format!("{{name: p, base_url: '{url}', models: ['*']}}");
    let worker = |name| node(name).seed(&gateway).provider(&provider).start();
    let workers = [worker("worker-1").await, worker("worker-2").await];
    wait_for_members(&[&gateway, &workers[0], &workers[1]]).await;
    (gateway, workers)
}

fn answer_and_session(answer: &Answer) -> (String, String) {
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let run: RunAnswer = answer.json().unwrap();
    (run.answer, run.session_id)
}

#[tokio::test(start_paused = true)]
async fn channels_and_other_clients_do_not_share_sessions() {
    let model = MockServer::new(|request, _| {
        let body = request.json();
        let messages = body["messages"].as_array().unwrap().iter();
        let questions = messages.filter(|message| message["role"] == "user");
        let texts: Vec<_> = questions
            .map(|message| message["content"].as_str().unwrap())
            .collect();
        text_response(&texts.join(" "))
    })
    .await;
    let (gateway, workers) = mesh_with_ana(&model).await;
    let in_session =
        |query: &str, session: &str| json!({"query": query, "session_id": session}).to_string();

    let first = send(&gateway, "chat", &in_session("a", "7")).await;
    assert_eq!(answer_and_session(&first), ("a".into(), "7".into()));
    let second = send(&gateway, "chat", &in_session("b", "7")).await;
    assert_eq!(answer_and_session(&second), ("a b".into(), "7".into()));
    assert_eq!(node_that_ran(&first), node_that_ran(&second));
    let other = send(&gateway, "other", &in_session("c", "7")).await;
    assert_eq!(
        answer_and_session(&other).0,
        "c",
        "each channel has its own sessions"
    );

    let gateway_id = gateway.view().unwrap().me().unwrap().id().to_string();
    let forged = [
        vec![],
        vec![("x-astromesh-session-owner", "chat".to_owned())],
        vec![
            ("x-astromesh-session", "7".to_owned()),
            ("x-astromesh-hops", "1".to_owned()),
            ("x-astromesh-node-id", gateway_id),
            ("x-astromesh-session-owner", "chat".to_owned()),
        ],
    ];
    for node in [&gateway, &workers[0], &workers[1]] {
        for fields in &forged {
            let body = in_session("d", "7");
            let answer =
                post_with(&node.url(), "/v1/agents/ana/run", &body, header_map(fields)).await;
            let text = answer_and_session(&answer).0;
            assert!(!text.contains(['a', 'b', 'c']), "{fields:?}: {text}");
        }
    }
    let third = send(&gateway, "chat", &in_session("e", "7")).await;
    assert_eq!(
        answer_and_session(&third).0,
        "a b e",
        "the session has no messages of other clients"
    );

    let (_, session) = answer_and_session(&send(&gateway, "chat", r#"{"query":"f"}"#).await);
    let again = send(&gateway, "chat", &in_session("g", &session)).await;
    assert_eq!(answer_and_session(&again), ("f g".into(), session.clone()));
    let client = post(&gateway, "/v1/agents/ana/run", &in_session("h", &session)).await;
    assert_eq!(answer_and_session(&client), ("h".into(), session));
    for daemon in workers.into_iter().chain([gateway]) {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_server_gets_different_session_ids_from_channels_and_clients() {
    let server = MockServer::new(|request, before| match request.method {
        // Some servers return the session id, others do not.
        Method::POST if before % 2 == 0 => reply_json(200, &json!({"answer": "hi"})),
        Method::POST => {
            let session = &request.json()["session_id"];
            reply_json(200, &json!({"answer": "hi", "session_id": session}))
        }
        _ => reply(200, "text/plain", ""),
    })
    .await;
    let node = TestNode::new("solo")
        .channels("chat: {agent: ana, secret_env: CHAT_SECRET}")
        .agent("ana", &format!("http: {{url: \"{}\"}}", server.url("/")))
        .variable("CHAT_SECRET", SECRET)
        .start()
        .await;
    let body = r#"{"query":"a","session_id":"7"}"#;
    for _ in 0..2 {
        for answer in [
            send(&node, "chat", body).await,
            post(&node, "/v1/agents/ana/run", body).await,
        ] {
            assert_eq!(answer_and_session(&answer), ("hi".into(), "7".into()));
        }
    }
    let requests = server.requests().into_iter();
    let runs = requests.filter(|request| request.method == Method::POST);
    let sessions: Vec<_> = runs.map(|run| run.json()["session_id"].clone()).collect();
    assert_eq!((&sessions[1], &sessions[3]), (&json!("7"), &json!("7")));
    assert_ne!(sessions[0], "7");
    assert_eq!(sessions[0], sessions[2]);
}

fn callback_to(place: &MockServer) -> String {
    format!(
        "chat: {{agent: echo, secret_env: CHAT_SECRET, callback: {{url: \"{}\"}}}}",
        place.url("/hook?a=1")
    )
}

#[tokio::test(start_paused = true)]
async fn a_signed_answer_is_sent_to_the_callback_until_it_is_accepted() {
    let place =
        MockServer::new(|_, before| reply(if before < 2 { 500 } else { 204 }, "text/plain", ""))
            .await;
    let node = node(&callback_to(&place), "").await;
    let answer = send(&node, "chat", r#"{"query":"hi"}"#).await;
    assert_eq!(answer.status, 202, "{}", answer.detail());
    let id = answer.json::<Value>().unwrap()["message_id"].clone();
    eventually("the answer is delivered", || place.requests().len() == 3).await;
    for request in place.requests() {
        assert_eq!(
            (request.method.as_str(), request.path.as_str()),
            ("POST", "/hook?a=1")
        );
        let at = request.headers["x-astromesh-timestamp"].to_str().unwrap();
        let signed = signature(SECRET, &format!("{at}.{}", request.body));
        assert_eq!(request.headers["x-astromesh-signature"], signed);
        let answer: ChannelAnswer = serde_json::from_str(&request.body).unwrap();
        assert_eq!((answer.channel.as_str(), answer.status), ("chat", 200));
        assert_eq!(json!(answer.message_id), id);
        assert_eq!(answer.body["answer"], "hi");
    }
    wait_until_counted(&node, "callback_delivered").await;
}

/// Waits until this counter is 1.
async fn wait_until_counted(node: &Daemon, name: &str) {
    eventually(name, async || {
        let status = node.status().await;
        ok_if(
            status.requests.total.get(name) == Some(&1),
            status.requests.total,
        )
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_callback_that_is_not_allowed_is_not_called() {
    let place = MockServer::new(|_, _| reply(200, "text/plain", "")).await;
    let by_name = format!(
        "chat: {{agent: echo, secret_env: CHAT_SECRET, callback: {{url: \"http://localhost:{}/\"}}}}",
        place.address.port()
    );
    let node = node(&by_name, "").await;
    send(&node, "chat", r#"{"query":"hi"}"#).await;
    wait_until_counted(&node, "callback_delayed").await;
    assert!(
        place.requests().is_empty(),
        "a host name with a private address is not called"
    );

    let by_name = by_name.replace("}}", ", allow: [127.0.0.0/8, '[::1]']}}");
    let node = self::node(&by_name, "").await;
    send(&node, "chat", r#"{"query":"hi"}"#).await;
    eventually("the answer is delivered", || place.requests().len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_callback_receives_the_error_of_a_failed_run() {
    let place = MockServer::new(|_, _| reply(200, "text/plain", "")).await;
    let channel = callback_to(&place).replace("agent: echo", "agent: nobody");
    let node = node(&channel, "").await;
    assert_eq!(send(&node, "chat", r#"{"query":"hi"}"#).await.status, 202);
    eventually("the answer is delivered", || place.requests().len() == 1).await;
    let answer: ChannelAnswer = serde_json::from_str(&place.requests()[0].body).unwrap();
    assert_eq!(answer.status, 404);
    assert!(answer.body["detail"].as_str().unwrap().contains("nobody"));
}

#[tokio::test(start_paused = true)]
async fn callbacks_are_limited_and_finish_before_shutdown() {
    let place = MockServer::new(|_, before| {
        if before == 0 {
            reply(503, "text/plain", "")
        } else {
            reply(200, "text/plain", "")
        }
    })
    .await;
    let node = node(&callback_to(&place), "limits: {callbacks: 1}").await;
    assert_eq!(send(&node, "chat", r#"{"query":"hi"}"#).await.status, 202);
    eventually("the first attempt is made", || place.requests().len() == 1).await;
    let rejected = send(&node, "chat", r#"{"query":"hi"}"#).await;
    assert_eq!(rejected.status, 503);
    assert!(rejected.headers.contains_key("retry-after"));
    node.stop().await;
    assert_eq!(
        place.requests().len(),
        2,
        "the answer is delivered before shutdown"
    );
}

/// A channel for a chat service, whose answers go to `place`.
fn service_node(kind: &str, agent: &str, place: &MockServer) -> TestNode {
    let secrets = "secret_env: CHAT_SECRET, verify_token_env: CHECK";
    let callback = format!("callback: {{url: \"{}\"}}", place.url("/hook"));
    let channel = format!("chat: {{type: {kind}, agent: {agent}, {secrets}, {callback}}}");
    TestNode::new("solo")
        .channels(&channel)
        .variable("CHAT_SECRET", SECRET)
        .variable("CHECK", "a+b-c")
}

async fn event(node: &Daemon, body: &Value, fields: &[(&'static str, String)]) -> Answer {
    let path = "/v1/channels/chat";
    post_with(&node.url(), path, &body.to_string(), header_map(fields)).await
}

/// Sends an event of Slack to the channel `chat`.
pub(super) async fn service_event(node: &Daemon, body: &Value) {
    let answer = event(node, body, &signed_by_slack(SECRET, body)).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
}

/// The signature as in <https://docs.slack.dev/authentication/verifying-requests-from-slack>.
fn signed_by_slack(secret: &str, body: &Value) -> [(&'static str, String); 2] {
    let at = now();
    let signature = signature(secret, &format!("v0:{at}:{body}"));
    let signature = signature.replace("sha256=", "v0=");
    [
        ("x-slack-request-timestamp", at.to_string()),
        ("x-slack-signature", signature),
    ]
}

#[tokio::test(start_paused = true)]
async fn slack_can_check_the_address_and_each_message_runs_once() {
    let place = MockServer::new(|_, _| reply(200, "text/plain", "")).await;
    let node = service_node("slack", "echo", &place).start().await;
    let check = json!({"type": "url_verification", "challenge": "3eZb"});
    let answer = event(&node, &check, &signed_by_slack(SECRET, &check)).await;
    assert_eq!((answer.status.as_u16(), &*answer.body), (200, &b"3eZb"[..]));
    let answer = event(&node, &check, &signed_by_slack("other", &check)).await;
    assert_eq!(answer.status, 401);

    // A message that mentions the program can come as two events.
    for (id, kind, time, text) in [
        ("E1", "app_mention", "1.5", "one"),
        ("E1", "app_mention", "1.5", "one"),
        ("E2", "message", "1.5", "one"),
        ("E3", "message", "1.6", "two"),
    ] {
        let message = json!({
            "type": kind, "channel": "C1", "ts": time, "thread_ts": "1.5", "text": text,
        });
        let body = json!({"type": "event_callback", "event_id": id, "event": message});
        let answer = event(&node, &body, &signed_by_slack(SECRET, &body)).await;
        assert_eq!((answer.status.as_u16(), &*answer.body), (200, &b""[..]));
    }
    eventually("both are answered", || place.requests().len() >= 2).await;
    node.stop().await;
    let requests = place.requests();
    let answers = requests.iter().map(|request| {
        let answer: ChannelAnswer = serde_json::from_str(&request.body).unwrap();
        let reply_to = answer.reply_to.unwrap();
        assert_eq!(reply_to, json!({"channel": "C1", "thread_ts": "1.5"}));
        (answer.message_id, answer.body["answer"].to_string())
    });
    let mut answers: Vec<_> = answers.collect();
    answers.sort();
    let expected = [("C1/1.5", "\"one\""), ("C1/1.6", "\"two\"")];
    assert_eq!(answers, expected.map(|(id, text)| (id.into(), text.into())));
}

/// GitHub sends an event again if a person asks for it.
#[tokio::test(start_paused = true)]
async fn an_event_without_an_answer_runs_an_idempotent_agent_again() {
    let (crash, crashed) = oneshot::channel::<()>();
    let crashed = Mutex::new(Some(crashed));
    let agent = MockServer::new(move |request, _| {
        let is_run = request.method == Method::POST;
        let Some(crashed) = is_run.then(|| crashed.lock().unwrap().take()).flatten() else {
            return reply_json(200, &json!({"answer": "hi"}));
        };
        let end = stream::once(async { Err(crashed.await.unwrap_err().into()) });
        let half = Body::new(StreamBody::new(BodyStream::new(full("h")).chain(end)));
        Some(
            Response::builder()
                .header("content-length", 2)
                .body(half)
                .unwrap(),
        )
    })
    .await;
    let statuses = [204, 400, 204, 204];
    let place = MockServer::new(move |_, before| reply(statuses[before], "text/plain", "")).await;
    let spec = format!("idempotent: true\n  http: {{url: '{}'}}", agent.url("/"));
    let node = service_node("github", "ana", &place)
        .agent("ana", &spec)
        .start()
        .await;

    let issue = json!({"html_url": "https://x/1", "title": "hi"});
    let body = json!({"action": "opened", "issue": issue});
    let send = async || {
        let signature = signature(SECRET, &body.to_string());
        let fields = [
            ("x-hub-signature-256", signature),
            ("x-github-delivery", "d1".to_owned()),
        ];
        assert_eq!(event(&node, &body, &fields).await.status, 200);
    };
    let runs = || {
        let requests = agent.requests().into_iter();
        requests.filter(|run| run.method == Method::POST).count()
    };
    send().await;
    eventually("the agent runs", || runs() == 1).await;
    // It is still running.
    send().await;
    drop(crash);
    let what = "it runs after a failed run";
    eventually(what, async || {
        send().await;
        runs() >= 2
    })
    .await;
    eventually("the answer is delivered", || place.requests().len() == 3).await;
    send().await;
    node.stop().await;
    let answers = place.requests().into_iter().map(|request| {
        let answer: ChannelAnswer = serde_json::from_str(&request.body).unwrap();
        answer.status
    });
    assert_eq!(answers.collect::<Vec<_>>(), [502, 200, 200]);
    assert_eq!(runs(), 2, "an event with an answer runs no agent");
}

#[tokio::test(start_paused = true)]
async fn whatsapp_can_check_the_address() {
    let place = MockServer::new(|_, _| reply(200, "text/plain", "")).await;
    let node = service_node("whatsapp", "echo", &place).start().await;
    let check = async |token: &str| {
        let query = format!("hub.mode=subscribe&hub.challenge=1158201444&hub.verify_token={token}");
        get(&node, &format!("/v1/channels/chat?{query}")).await
    };
    let answer = check("a%2Bb-c").await;
    assert_eq!(
        (answer.status.as_u16(), &*answer.body),
        (200, &b"1158201444"[..])
    );
    assert_eq!(check("a").await.status, 403);
    assert_eq!(get(&node, "/v1/channels/chat").await.status, 403);

    let message = json!({"from": "1", "id": "w1", "text": {"body": "hi"}});
    let value = json!({"metadata": {"phone_number_id": "7"}, "messages": [message]});
    let body = json!({"entry": [{"changes": [{"value": value}]}]});
    let signature = signature(SECRET, &body.to_string());
    let answer = event(&node, &body, &[("x-hub-signature-256", signature)]).await;
    assert_eq!(answer.status, 200);
    eventually("it is answered", || place.requests().len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn an_event_whose_run_may_have_acted_does_not_run_again() {
    let agent = MockServer::new(|_, _| reply(200, "application/json", "{\"ans")).await;
    let place = MockServer::new(|_, _| reply(200, "text/plain", "")).await;
    let node = service_node("slack", "ana", &place)
        .agent("ana", &format!("http: {{url: '{}'}}", agent.url("/")))
        .start()
        .await;
    let message = json!({"type": "message", "channel": "C1", "ts": "1.5", "text": "Order it."});
    let body = json!({"type": "event_callback", "event_id": "E1", "event": message});
    event(&node, &body, &signed_by_slack(SECRET, &body)).await;
    wait_until_counted(&node, "callback_delivered").await;
    event(&node, &body, &signed_by_slack(SECRET, &body)).await;
    node.stop().await;
    assert_eq!(place.requests().len(), 1);
}
