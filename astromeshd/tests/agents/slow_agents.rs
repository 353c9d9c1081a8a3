//! One replica of an agent hangs or is far away, and the runs at the others do not suffer from that.

use crate::support::agent_nodes::{agent_worker, gateway, http_agent, wait_for_replicas};
use crate::support::{Reports, TestNode, post, run, settle};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply_json, text_response};
use lab::{Link, eventually, free_address};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_that_completes_nothing_gets_only_tests() {
    let server = MockServer::new(|request, _| {
        if request.method == "POST" && request.path == "/hung" {
            return None;
        }
        reply_json(200, &json!({"answer": "ok"}))
    })
    .await;
    let gateway = gateway().await;
    let mut workers = Vec::new();
    for name in ["one", "two", "hung"] {
        let agents = [("coder", http_agent(&server, &format!("/{name}"), ""))];
        workers.push(agent_worker(name, Some(&gateway), &agents).await);
    }
    wait_for_replicas(&gateway, "coder", 3).await;
    let mut lost = 0;
    for _ in 0..150 {
        let answer = timeout(Duration::from_secs(1), run(&gateway, "coder", "hi")).await;
        lost += usize::from(answer.is_err());
        sleep(Duration::from_millis(50)).await;
    }
    // Five eject it. The very first run does not count, because no usual latency is known yet.
    assert!((5..=6).contains(&lost), "{lost}");
}

/// Turns would only spread the same losses over a long time.
#[tokio::test(start_paused = true)]
async fn a_replica_that_begins_to_hang_is_ejected_without_taking_turns() {
    let server = MockServer::new(|request, _| {
        let hangs_on = if request.path == "/hung" {
            "later"
        } else {
            "endless"
        };
        if request.method == "POST" && request.json()["query"] == hangs_on {
            return None;
        }
        reply_json(200, &json!({"answer": "ok"}))
    })
    .await;
    let gateway = gateway().await;
    let mut workers = Vec::new();
    for name in ["busy", "hung"] {
        let agents = [("coder", http_agent(&server, &format!("/{name}"), ""))];
        workers.push(agent_worker(name, Some(&gateway), &agents).await);
    }
    wait_for_replicas(&gateway, "coder", 2).await;
    for _ in 0..10 {
        run(&gateway, "coder", "hi").await;
    }
    // With this run at the other replica, no tie decides.
    let keep_busy = async {
        loop {
            run(&gateway, "coder", "endless").await;
        }
    };
    let clients = async {
        eventually("the other replica is busy", || workers[0].in_flight() == 1).await;
        let mut lost = Vec::new();
        for number in 0..12 {
            sleep(Duration::from_millis(50)).await;
            let answer = timeout(Duration::from_secs(1), run(&gateway, "coder", "later")).await;
            if answer.is_err() {
                lost.push(number);
            }
        }
        lost
    };
    tokio::select! {
        lost = clients => assert_eq!(lost, [0, 1, 2, 3, 4]),
        _ = keep_busy => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_does_not_wait_for_its_copy_on_a_distant_node() {
    let model = MockServer::new(|_, _| text_response("hello")).await;
    let provider = format!("{{name: p, base_url: '{}', models: [m]}}", model.url("/v1"));
    let link = Link::new(Duration::from_millis(150), 100);
    let mut nodes: Vec<Daemon> = Vec::new();
    for name in ["ana", "near", "far"] {
        let own = free_address();
        let address = if name == "far" {
            link.relay_to(own)
        } else {
            own
        };
        let node = TestNode::new(name)
            .seed_urls(nodes.iter().map(Daemon::url))
            .advertise(&format!("http://{address}"))
            .port(own.port())
            .provider(if name == "ana" { &provider } else { "" })
            .agent(name, "model: {primary: {provider: p, model: m}}");
        nodes.push(node.start().await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    let turn = json!({"query": "hi", "session_id": "talk"}).to_string();
    for number in 0..4 {
        let start = Instant::now();
        assert_eq!(
            post(&nodes[0], "/v1/agents/ana/run", &turn).await.status,
            200
        );
        // Before the first turn, any node may have a history.
        assert!(
            number == 0 || start.elapsed() < Duration::from_millis(100),
            "{:?}",
            start.elapsed()
        );
        sleep(Duration::from_secs(20)).await;
    }
    eventually("the distant node has a copy", async || {
        let status = nodes[2].status().await;
        status.node.sessions.kept == 1
    })
    .await;
}
