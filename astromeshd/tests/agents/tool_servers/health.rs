//! An agent keeps its tools, and is not healthy without them.

use super::{agent, ask, model, result};
use crate::agents::protocol::{last_post, node};
use crate::support::agent_nodes::gateway;
use crate::support::{Reports, STEADY, TestNode, eventually, open, run, wait_for_members};
use astromesh_core::api::{RunAnswer, ServiceHealth, ServiceState};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply, reply_json};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

async fn health(node: &Daemon) -> ServiceHealth {
    let health = node.health().await;
    health
        .services
        .into_iter()
        .find(|service| service.name == "ana")
        .unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_without_its_tools_comes_last_until_they_are_back() {
    let model = model().await;
    let gateway = gateway().await;
    let is_up = [true, false].map(|is_up| Arc::new(AtomicBool::new(is_up)));
    let mut workers = Vec::new();
    for (name, is_up) in ["one", "two"].into_iter().zip(is_up.clone()) {
        let shop = MockServer::new(move |request, _| {
            if is_up.load(Ordering::SeqCst) {
                result(request, name)
            } else {
                reply(502, "text/plain", "")
            }
        })
        .await;
        let worker = TestNode::new(name)
            .mesh(STEADY)
            .seed(&gateway)
            .model_server(&model)
            .agent("ana", &agent(&shop, ""));
        workers.push((worker.start().await, shop));
    }
    let nodes = [&gateway, &workers[0].0, &workers[1].0];
    wait_for_members(&nodes).await;
    let expect_healthy = async |count| {
        for node in nodes {
            eventually(&format!("{count} are healthy"), async || {
                health(node).await.healthy_replicas == count
            })
            .await;
        }
    };
    let expect_answers = async |expected| {
        for session in 0..12 {
            assert_eq!(
                ask(nodes[session % 3], &session.to_string(), "1").await,
                expected
            );
        }
    };
    expect_healthy(1).await;
    let reason = health(&gateway).await.reason.unwrap();
    assert!(
        reason.contains("two (it cannot reach its tools: MCP server"),
        "{reason}"
    );
    expect_answers("one").await;

    // A failed call shows the outage, and the agent still answers.
    is_up[0].store(false, Ordering::SeqCst);
    ask(&gateway, "0", "1").await;
    expect_healthy(0).await;
    assert_eq!(health(&gateway).await.state, ServiceState::Degraded);
    ask(&gateway, "0", "1").await;

    // The recovery needs no run, and the sessions follow the tools.
    is_up[1].store(true, Ordering::SeqCst);
    expect_healthy(1).await;
    expect_answers("two").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_session_stays_with_the_tool_server_that_still_works() {
    let model = model().await;
    let gateway = gateway().await;
    let is_up = Arc::new(AtomicBool::new(true));
    let has_search = Arc::clone(&is_up);
    let search = MockServer::new(move |request, _| {
        if has_search.load(Ordering::SeqCst) {
            result(request, "found")
        } else {
            reply(502, "text/plain", "")
        }
    })
    .await;
    let with_search = format!(
        "[{{name: search, type: mcp, url: '{}'}}, {{name: shop",
        search.url("/mcp")
    );
    let mut workers = Vec::new();
    for name in ["one", "two"] {
        let shop = MockServer::new(move |request, _| result(request, name)).await;
        let worker = TestNode::new(name)
            .mesh(STEADY)
            .seed(&gateway)
            .model_server(&model)
            .agent(
                "ana",
                &agent(&shop, "").replace("[{name: shop", &with_search),
            );
        workers.push((worker.start().await, shop));
    }
    wait_for_members(&[&gateway, &workers[0].0, &workers[1].0]).await;
    // Both replicas list their tools at their start.
    sleep(Duration::from_secs(5)).await;
    let shop = ask(&gateway, "a", "1").await;

    // Only the replica that has runs notices the outage.
    is_up.store(false, Ordering::SeqCst);
    for _ in 0..20 {
        sleep(Duration::from_secs(2)).await;
        assert_eq!(ask(&gateway, "a", "1").await, shop);
    }
    assert_eq!(health(&gateway).await.healthy_replicas, 1);
}

#[tokio::test(start_paused = true)]
async fn the_last_list_outlasts_a_slow_or_failed_listing() {
    let model = model().await;
    for (status, state) in [
        (None, ServiceState::Healthy),
        (Some(500), ServiceState::Degraded),
    ] {
        let has_call = AtomicBool::new(false);
        let shop = MockServer::new(move |request, _| {
            let is_call = request.json()["method"] == "tools/call";
            if has_call.fetch_or(is_call, Ordering::SeqCst) && !is_call {
                return reply(status?, "text/plain", "");
            }
            result(request, "added")
        })
        .await;
        let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
        for _ in 0..3 {
            assert_eq!(ask(&node, "a", "1").await, "added");
            sleep(Duration::from_secs(40)).await;
        }
        assert_eq!(health(&node).await.state, state);
    }
}

#[tokio::test(start_paused = true)]
async fn an_odd_tool_or_cursor_does_not_cost_the_other_tools() {
    let model = model().await;
    for cursor in [json!(null), json!(""), json!(7), json!("rejected")] {
        let tools = json!([{"name": "a", "description": null}, {"name": 7}, null, {"name": "b"}]);
        let page = json!({"tools": tools, "nextCursor": cursor});
        let shop = MockServer::new(move |request, _| {
            let message = request.json();
            if !message["params"]["cursor"].is_null() {
                return reply(400, "text/plain", "invalid cursor");
            }
            reply_json(200, &json!({"id": message["id"], "result": page}))
        })
        .await;
        let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
        ask(&node, "a", "hello").await;
        let request = last_post(&model).json();
        let tools = request["tools"].as_array().into_iter().flatten();
        let names: Vec<_> = tools.map(|tool| &tool["function"]["name"]).collect();
        assert_eq!(names, ["shop_a", "shop_b"], "{cursor}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_partial_first_list_is_reported_and_soon_completed() {
    let model = model().await;
    let is_up = Arc::new(AtomicBool::new(false));
    let has_second_page = Arc::clone(&is_up);
    let shop = MockServer::new(move |request, _| {
        let message = request.json();
        if message["method"] == "tools/list" && message["params"]["cursor"].is_null() {
            let page = json!({"tools": [{"name": "look"}], "nextCursor": "2"});
            reply_json(200, &json!({"id": message["id"], "result": page}))
        } else if has_second_page.load(Ordering::SeqCst) {
            result(request, "added")
        } else {
            reply(503, "text/plain", "")
        }
    })
    .await;
    let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
    let answer: RunAnswer = run(&node, "ana", "hello").await.json().unwrap();
    let steps = json!(answer.steps).to_string();
    assert!(steps.contains("status 503"), "{steps}");
    is_up.store(true, Ordering::SeqCst);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(ask(&node, "a", "1").await, "added");
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_is_failing_unless_an_earlier_call_still_has_time() {
    let model = model().await;
    for (keys, state) in [
        ("", ServiceState::Degraded),
        ("timeout_seconds: 100", ServiceState::Healthy),
    ] {
        let is_silent = AtomicBool::new(false);
        let shop = MockServer::new(move |request, _| {
            let is_call = request.json()["method"] == "tools/call";
            if is_silent.fetch_or(is_call, Ordering::SeqCst) || is_call {
                return None;
            }
            result(request, "")
        })
        .await;
        let node = node(&model, &[("ana", &agent(&shop, keys))], &[]).await;
        let meanwhile = async {
            sleep(Duration::from_secs(16)).await;
            ask(&node, "b", "hello").await;
            sleep(Duration::from_secs(35)).await;
            assert_eq!(health(&node).await.state, state, "{keys}");
        };
        tokio::join!(
            open(&node, "/v1/agents/ana/run", r#"{"query":"1"}"#),
            meanwhile
        );
        // The timeout of the call has the server checked.
        sleep(Duration::from_secs(35)).await;
        let reason = health(&node).await.reason.unwrap();
        assert!(
            reason.contains("did not list its tools within 30s"),
            "{reason}"
        );
    }
}
