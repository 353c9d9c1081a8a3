//! What a guardrail has blocked stays blocked.

use super::scene::{Form, Layout, Place, Scene, Server, UNLUCKY, ask, ask_many, with_trusted_tls};
use crate::support::{CHAT, TestNode, post_json, run};
use lab::servers::known_errors::KnownError;
use lab::servers::scripted::{MockServer, call_response, reply, reply_json};
use serde_json::json;

const AGENT: &str = "model: {primary: {model: m}}\n";

fn blocks() -> impl Iterator<Item = KnownError> {
    KnownError::all().filter(|it| it.subject == "Blocked")
}

#[tokio::test(start_paused = true)]
async fn a_blocked_prompt_reaches_one_server() {
    with_trusted_tls(async |tls| {
        for layout in [Layout::Fallback, Layout::TwoMachines] {
            let scene = Scene::start(layout, tls).await;
            let runs = || scene.own.unlucky_runs() + scene.second.unlucky_runs();
            for error in blocks() {
                for trouble in Place::ALL.iter().filter_map(|place| place.steps(error)) {
                    scene.own.set_trouble(trouble.clone());
                    if layout == Layout::TwoMachines {
                        scene.second.set_trouble(trouble);
                    }
                    let before = runs();
                    let got = ask(&scene.nodes[0], UNLUCKY, Form::Tools).await;
                    assert!(got.contains(error.body), "{layout:?}, {error:?}: {got}");
                    assert_eq!(runs() - before, 1, "{layout:?}: {got}");
                }
            }
            scene.stop().await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_second_server_confirms_a_series_of_blocks() {
    let servers = [Server::local("own").await, Server::local("other").await];
    let providers = servers.each_ref().map(|it| it.provider.clone());
    let node = TestNode::new("solo").providers(&providers).start().await;
    for server in &servers {
        server.set_trouble(
            Place::Status
                .steps(KnownError::with("Content blocked"))
                .unwrap(),
        );
    }
    let body = json!({"model": "m", "messages": [{"role": "user", "content": UNLUCKY}]});
    for _ in 0..20 {
        assert_eq!(post_json(&node, CHAT, &body).await.status, 400);
    }
    assert_eq!(servers[0].unlucky_runs() + servers[1].unlucky_runs(), 20);
}

#[tokio::test(start_paused = true)]
async fn a_request_with_tools_is_answered_after_a_400_that_names_an_ability() {
    const FINAL: [&str; 5] = [
        "Failed to parse messages",
        "top_p must be",
        "Unknown parameter",
        "This text was flagged",
        "prohibited content",
    ];
    with_trusted_tls(async |tls| {
        let scene = Scene::start(Layout::Fallback, tls).await;
        for error in KnownError::all().filter(|it| it.subject == "Request" && it.status == 400) {
            scene.own.set_trouble(Place::Status.steps(error).unwrap());
            let got = ask_many(&scene.nodes[0], UNLUCKY, Form::Tools, 2).await;
            let is_final = FINAL.iter().any(|words| error.body.contains(words));
            let expected = if is_final { error.body } else { "paid" };
            assert_eq!(got, [expected; 2], "{error:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_answers_a_block_with_400_and_asks_once() {
    let server = Server::local("own").await;
    let node = TestNode::new("solo")
        .provider(&server.provider)
        .agent("a", AGENT)
        .start()
        .await;
    // After other rejections, an agent tries again without the role `system`.
    let messages =
        json!([{"role": "system", "content": "Be brief."}, {"role": "user", "content": UNLUCKY}]);
    let body = json!({"model": "agent/a", "messages": messages});
    for error in blocks() {
        for trouble in Place::ALL.iter().filter_map(|place| place.steps(error)) {
            server.set_trouble(trouble);
            let before = server.unlucky_runs();
            let status = post_json(&node, CHAT, &body).await.status.as_u16();
            assert_eq!(
                (status, server.unlucky_runs() - before),
                (400, 1),
                "{error:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_block_after_a_tool_call_stays_a_failure_of_the_run() {
    let tool = MockServer::new(|_, _| reply_json(200, &json!({}))).await;
    let model = MockServer::new(|_, before| match before {
        0 => call_response(&[("send", json!({}))]),
        _ => reply(
            400,
            "application/json",
            KnownError::with("Content blocked").body,
        ),
    })
    .await;
    let agent = format!(
        "{AGENT}  tools: [{{name: send, url: '{}'}}]\n",
        tool.url("/")
    );
    let node = TestNode::new("solo")
        .model_server(&model)
        .agent("a", &agent)
        .start()
        .await;
    let answer = run(&node, "a", "hello").await;
    assert_eq!((answer.status.as_u16(), tool.requests().len()), (502, 1));
    assert_eq!(answer.headers["x-should-retry"], "false");
}
