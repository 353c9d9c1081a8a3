//! Each run of a session sees the runs before it.

use super::channels::{SECRET, send, service_event};
use super::protocol::{WITH_MODEL, server};
use crate::support::agent_nodes::{http_agent, wait_for_replicas};
use crate::support::{
    STEADY, TestNode, eventually, header_map, post, post_with, run_in_session, run_with_headers,
    settle,
};
use astromesh_agents::SESSION_PATH;
use astromesh_core::api::{HOPS_HEADER, RunAnswer};
use astromesh_core::http::{Answer, Body};
use astromeshd::Daemon;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::HeaderMap;
use lab::Link;
use lab::servers::scripted::{MockServer, call_response, reply_json, text_response};
use maia::wire::NODE_ID_HEADER;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

const STEP: Duration = Duration::from_secs(2);

/// A tool, a callback, and a model that orders unless its prompt shows an order. It answers with all questions. Each response takes
/// a [`STEP`].
async fn shop() -> MockServer {
    server(|request| {
        let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let response = match body["messages"].as_array() {
            None => reply_json(200, &json!({"answer": "ordered"})),
            Some(all) if !all.iter().any(|it| it["role"] == "tool") => {
                call_response(&[("order", json!({}))])
            }
            Some(all) => {
                let questions = all.iter().filter(|it| it["role"] == "user");
                let lines = questions.filter_map(|it| it["content"].as_str()?.lines().next());
                text_response(&Vec::from_iter(lines).join(" "))
            }
        };
        Some(response?.map(|body| {
            let later = stream::once(async {
                sleep(STEP).await;
                BodyStream::new(body)
            });
            Body::new(StreamBody::new(later.flatten()))
        }))
    })
    .await
}

fn received(shop: &MockServer, path: &str) -> Vec<Value> {
    let requests = shop.requests().into_iter();
    Vec::from_iter(
        requests
            .filter(|it| it.path == path && it.method == "POST")
            .map(|it| it.json()),
    )
}

fn worker(name: &str, shop: &MockServer, more: &str) -> TestNode {
    let tool = format!(
        "{{name: order, description: orders, url: '{}'}}",
        shop.url("/order")
    );
    let provider = format!(
        "{{name: p, base_url: '{}', models: [m], parallel: 16}}",
        shop.url("/v1")
    );
    let node = TestNode::new(name).provider(&provider);
    node.agent("ana", &format!("{WITH_MODEL}\n  tools: [{tool}]\n  {more}"))
}

fn answer_of(answer: &Answer) -> RunAnswer {
    assert_eq!(answer.status, 200, "{}", answer.detail());
    answer.json().unwrap()
}

/// Has `worker` run the request, as if `gateway` had chosen it.
async fn run_at(worker: &Daemon, gateway: &Daemon, query: &str) -> RunAnswer {
    answer_of(&run_with_headers(worker, "ana", "s", query, from(gateway)).await)
}

fn from(member: &Daemon) -> HeaderMap {
    header_map(&[
        (HOPS_HEADER.as_str(), "1"),
        (NODE_ID_HEADER, member.id().as_str()),
    ])
}

#[tokio::test(start_paused = true)]
async fn a_run_waits_for_the_running_one_of_its_session_on_any_worker() {
    for (other, delay) in [(0, 0), (0, 3), (1, 0), (1, 3)] {
        let shop = shop().await;
        let first = worker("first", &shop, "").mesh(STEADY).start().await;
        let second = worker("second", &shop, "").mesh(STEADY).seed(&first);
        let nodes = [&first, &second.start().await];
        settle(&nodes).await;
        let later = async {
            sleep(Duration::from_secs(delay)).await;
            run_at(nodes[other], nodes[1 - other], "b").await
        };
        let (one, two) = tokio::join!(run_at(nodes[0], nodes[1], "a"), later);
        let lengths = one.answer.len() + two.answer.len();
        assert_eq!(
            lengths,
            "a".len() + "a b".len(),
            "{other} {delay}: {one:?} {two:?}"
        );
        assert_eq!(received(&shop, "/order").len(), 1, "{other} {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_sessions_run_at_once_and_a_wait_ends_with_the_timeout() {
    let shop = shop().await;
    let node = worker("desk", &shop, "orchestration: {timeout_seconds: 7}");
    let (node, began) = (node.start().await, Instant::now());
    let runs = ["a", "b", "s", "s", "s"].map(|session| run_in_session(&node, "ana", session, "1"));
    let mut statuses = Vec::from_iter(join_all(runs).await.iter().map(|it| it.status.as_u16()));
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 200, 200, 409]);
    assert!(began.elapsed() < 5 * STEP, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn runs_that_wait_for_their_session_hold_no_slot() {
    for has_gateway in [false, true] {
        let shop = shop().await;
        let desk = worker("desk", &shop, "parallel: 2");
        let mut nodes = vec![
            if has_gateway { desk.mesh(STEADY) } else { desk }
                .start()
                .await,
        ];
        if has_gateway {
            let gateway = TestNode::new("gateway").mesh(STEADY).seed(&nodes[0]);
            nodes.insert(0, gateway.services("agents: false").start().await);
            settle(&[&nodes[0], &nodes[1]]).await;
        }
        let other = async {
            sleep(STEP / 2).await;
            timeout(4 * STEP, run_in_session(&nodes[0], "ana", "bob", "1")).await
        };
        let many = join_all((0..6).map(|_| run_in_session(&nodes[0], "ana", "ann", "1")));
        answer_of(&tokio::join!(other, many).0.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_keeps_the_order_of_messages_and_leaves_the_rest_to_the_next_process() {
    let (shop, home) = (shop().await, TempDir::new().unwrap());
    let callback = format!("callback: {{url: '{}'}}", shop.url("/answer"));
    let node = worker("desk", &shop, "")
        .limits("stop_timeout: 11")
        .home(&home);
    let node = node.channels(&format!(
        "chat: {{agent: ana, secret_env: SECRET, {callback}}}"
    ));
    let node = node.variable("SECRET", SECRET);
    let first = node.clone().start().await;
    for query in 1..=8 {
        let body = json!({"query": query.to_string(), "session_id": "s"});
        assert_eq!(send(&first, "chat", &body.to_string()).await.status, 202);
    }
    first.stop().await;
    let _next = node.start().await;
    let last = || received(&shop, "/answer").pop().unwrap_or_default();
    eventually("the last one is answered", || {
        last()["body"]["answer"]
            .as_str()
            .is_some_and(|it| it.starts_with("1 2 ") && it.ends_with(" 5 6 7 8"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_message_for_an_own_server_waits_two_minutes_at_most() {
    let shop = shop().await;
    let callback = format!("callback: {{url: '{}'}}", shop.url("/answer"));
    let node = TestNode::new("desk").agent("ana", &http_agent(&shop, "/run", ""));
    let node = node.channels(&format!(
        "chat: {{agent: ana, secret_env: SECRET, {callback}}}"
    ));
    let node = node.variable("SECRET", SECRET).start().await;
    let body = json!({"query": "an alert", "session_id": "s"}).to_string();
    for _ in 0..80 {
        assert_eq!(send(&node, "chat", &body).await.status, 202);
    }
    sleep(10 * STEP).await;
    assert!(received(&shop, "/run").len() < 20);
    sleep(55 * STEP).await;
    assert_eq!(received(&shop, "/run").len(), 80);
}

#[tokio::test(start_paused = true)]
async fn a_postponed_message_that_finds_no_worker_has_not_acted() {
    let (shop, home) = (shop().await, TempDir::new().unwrap());
    let callback = format!("callback: {{url: '{}'}}", shop.url("/answer"));
    let channel = format!("chat: {{agent: ana, secret_env: SECRET, {callback}}}");
    let with_channel = |node: TestNode| {
        let node = node.channels(&channel).variable("SECRET", SECRET);
        node.limits("stop_timeout: 11").home(&home)
    };
    let first = with_channel(worker("desk", &shop, "")).start().await;
    let body = json!({"query": "order", "session_id": "s"}).to_string();
    for _ in 0..2 {
        assert_eq!(send(&first, "chat", &body).await.status, 202);
    }
    first.stop().await;
    let _next = with_channel(TestNode::new("desk").mesh(STEADY))
        .start()
        .await;
    sleep(Duration::from_secs(70)).await;
    let last = received(&shop, "/answer").pop().unwrap();
    assert_eq!(last["status"], 502, "{last}");
    assert_ne!(last["body"]["may_have_acted"], true, "{last}");
}

#[derive(Clone, Copy, Debug)]
enum GatewayEnd {
    /// The second message would be cut off.
    ShortStop,
    KilledInStop,
    StopWithWorker,
    Leave,
}

#[tokio::test(start_paused = true)]
async fn each_waiting_message_is_answered_however_its_gateway_ends() {
    use GatewayEnd::{KilledInStop, Leave, ShortStop, StopWithWorker};
    const MESSAGES: usize = 15;
    let mut wrong = Vec::new();
    for end in [ShortStop, KilledInStop, StopWithWorker, Leave] {
        let (shop, homes) = (shop().await, [(); 2].map(|()| TempDir::new().unwrap()));
        let desk = worker("desk", &shop, "").mesh(STEADY).home(&homes[0]);
        let desk = desk.port(lab::free_address().port());
        let mut running = desk.clone().start().await;
        let callback = format!("callback: {{url: '{}'}}", shop.url("/answer"));
        let gateway = TestNode::new("gateway").mesh(STEADY).seed(&running);
        let gateway = (gateway.services("agents: false, inference: false"))
            .channels(&format!(
                "chat: {{agent: ana, secret_env: SECRET, {callback}}}"
            ))
            .limits(&format!(
                "stop_timeout: {}",
                if matches!(end, ShortStop) { 14 } else { 60 }
            ))
            .variable("SECRET", SECRET)
            .home(&homes[1]);
        let first = gateway.clone().start().await;
        wait_for_replicas(&first, "ana", 1).await;
        for query in 0..MESSAGES {
            let body = json!({"query": query.to_string(), "session_id": "s"});
            assert_eq!(send(&first, "chat", &body.to_string()).await.status, 202);
        }
        let _gateway = match end {
            Leave => {
                let left = post(&first, "/v1/mesh/leave", r#"{"node_id": "self"}"#).await;
                assert_eq!(left.status, 200, "{}", left.detail());
                first
            }
            ShortStop => {
                first.stop().await;
                gateway.start().await
            }
            StopWithWorker => {
                tokio::join!(first.stop(), running.stop());
                running = desk.start().await;
                gateway.start().await
            }
            KilledInStop => {
                // A kill would leave the folder as it is then.
                let early = async {
                    sleep(STEP / 2).await;
                    message_files(&homes[1])
                };
                let (_, files) = tokio::join!(first.stop(), early);
                let postponed = files.iter().filter(|it| it.contains(".postponed."));
                wrong.extend(
                    (postponed.count() != MESSAGES - 1).then(|| format!("{end:?}: {files:?}")),
                );
                gateway.start().await
            }
        };
        sleep(60 * STEP).await;
        let answers = received(&shop, "/answer");
        let statuses = Vec::from_iter(answers.iter().map(|it| it["status"].as_u64().unwrap()));
        if statuses != [200; MESSAGES] || received(&shop, "/order").len() != 1 {
            wrong.push(format!("{end:?}: {statuses:?}"));
        }
        drop(running);
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The names of the files of messages in the `home` of the gateway.
fn message_files(home: &TempDir) -> Vec<String> {
    let files = std::fs::read_dir(home.path().join("node-gateway")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("message-")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_run_is_in_the_history_if_its_tool_may_have_acted() {
    for (steps, expected) in [(0, "again"), (1, "buy again"), (2, "buy again")] {
        let shop = shop().await;
        let node = worker("desk", &shop, "").start().await;
        let run = run_in_session(&node, "ana", "s", "buy");
        timeout(STEP * steps + STEP / 2, run).await.unwrap_err();
        let again = run_in_session(&node, "ana", "s", "again").await;
        assert_eq!(answer_of(&again).answer, expected);
        assert_eq!(received(&shop, "/order").len(), 1, "after {steps} steps");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_waits_for_a_slow_copy_or_says_that_it_may_lack_turns() {
    for (pause, expected, notes) in [(2, "1 2", 0), (8, "2", 1)] {
        let (shop, link) = (shop().await, Link::new(Duration::ZERO, 10_000));
        let address = lab::free_address();
        let desk = worker("desk", &shop, "").mesh(STEADY).port(address.port());
        let url = format!("http://{}", link.relay_to(address));
        let desk = desk.advertise(&url).start().await;
        let laptop = worker("laptop", &shop, "").mesh(STEADY).seed(&desk);
        let laptop = laptop.start().await;
        settle(&[&desk, &laptop]).await;
        // As in a gap of its copies, the laptop lacks the first turn.
        let turn = json!([[1, 1], [{"role": "user", "content": "1"}]]);
        let turns = json!({"removed": [0, 0], "turns": [turn]});
        let update = json!({"agent": "ana", "id": "s", "key": "s", "known": [], "turns": turns});
        post_with(
            &desk.url(),
            SESSION_PATH,
            &update.to_string(),
            from(&laptop),
        )
        .await;
        link.pause(Duration::from_secs(pause));
        let run = run_at(&laptop, &desk, "2").await;
        let steps = run.steps.iter().filter(|step| step["type"] == "history");
        assert_eq!(
            (&*run.answer, steps.count()),
            (expected, notes),
            "{pause} s"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_sent_again_acts_once_at_each_gateway() {
    for (agent, delay, answers) in [("ana", 1, 3), ("ana", 10, 3), ("own", 1, 2), ("own", 10, 2)] {
        let shop = shop().await;
        let worker = worker("worker", &shop, "").agent("own", &http_agent(&shop, "/order", ""));
        let worker = worker.mesh(STEADY).start().await;
        let callback = format!("callback: {{url: '{}'}}", shop.url("/answer"));
        let channel =
            format!("chat: {{type: slack, agent: {agent}, secret_env: SECRET, {callback}}}");
        let mut gateways = Vec::new();
        for name in ["one", "two"] {
            let node = TestNode::new(name)
                .mesh(STEADY)
                .seed(&worker)
                .channels(&channel);
            let node = node.services("agents: false").variable("SECRET", SECRET);
            gateways.push(node.start().await);
            wait_for_replicas(gateways.last().unwrap(), agent, 1).await;
        }
        let send = async |gateway: usize, channel: &str| {
            let message =
                json!({"type": "message", "channel": channel, "ts": "1.5", "text": "buy"});
            service_event(&gateways[gateway], &json!({ "event": message })).await;
        };
        send(0, "C1").await;
        sleep(Duration::from_secs(delay)).await;
        send(1, "C1").await;
        // Another message with the same text.
        send(1, "C2").await;
        eventually("the answers arrive", || {
            received(&shop, "/answer").len() >= answers
        })
        .await;
        sleep(5 * STEP).await;
        assert_eq!(received(&shop, "/order").len(), 2, "{agent} {delay}");
        let delivered = received(&shop, "/answer");
        let expected = if agent == "ana" { "buy" } else { "ordered" };
        assert_eq!(delivered.len(), answers, "{delivered:?}");
        assert!(
            delivered.iter().all(|it| it["body"]["answer"] == expected),
            "{delivered:?}"
        );
    }
}
