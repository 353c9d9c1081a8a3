//! Health is kept for each agent and each model on a node, and a replica that refuses requests does not attract them.

use crate::support::agent_nodes::{agent_worker, gateway, http_agent, wait_for_replicas};
use crate::support::provider_node::{KEY, node, openai};
use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, node_that_ran, post, run, wait_for_members,
};
use astromesh_core::api::MeshStatus;
use astromesh_core::report::mesh_summary::problems;
use astromeshd::Daemon;
use hyper::Method;
use lab::servers::raw::{Mock, Step, answer};
use lab::servers::scripted::{MockServer, reply_json};
use serde_json::json;
use std::time::Duration;

/// A server that passes its health check. It answers each run with `status`, and the query `bad` with 400.
async fn server(status: u16) -> MockServer {
    MockServer::new(move |request, _| match request.method {
        Method::POST if request.json()["query"] == "bad" => reply_json(400, &json!({})),
        Method::POST => reply_json(status, &json!({"answer": "fine"})),
        _ => reply_json(200, &json!({})),
    })
    .await
}

async fn worker(name: &str, gateway: Option<&Daemon>, server: &MockServer) -> Daemon {
    agent_worker(name, gateway, &[("coder", http_agent(server, "/run", ""))]).await
}

/// Waits until the status has a problem that begins with `start`, and returns it.
async fn problem(node: &Daemon, start: &str) -> String {
    eventually(start, async || {
        let mesh: MeshStatus = node.status().await.mesh.unwrap();
        let mut problems = problems(&mesh).into_iter().map(|problem| problem.text);
        problems
            .find(|text| text.starts_with(start))
            .ok_or(mesh.members)
    })
    .await
}

/// Waits until `node` has ejected the member `name` for some kinds of requests, and returns why.
async fn ejection(node: &Daemon, name: &str) -> String {
    eventually(name, async || {
        let members = node.status().await.mesh.unwrap().members;
        let mut named = members.iter().filter(|member| member.name == name);
        let ejected = named.find(|member| !member.routing.ejected_for.is_empty());
        let reason = ejected.and_then(|member| member.routing.reason.clone());
        reason.ok_or(members)
    })
    .await
}

async fn failed_runs(node: &Daemon, count: usize) -> usize {
    let mut failed = 0;
    for _ in 0..count {
        failed += usize::from(run(node, "coder", "hi").await.status != 200);
    }
    failed
}

/// Asks the same each time, and returns how many requests failed.
async fn failed_chats(node: &Daemon, count: usize) -> usize {
    let body = json!({"model": "m", "messages": [{"role": "user", "content": "hi"}]});
    let mut failed = 0;
    for _ in 0..count {
        let answer = post(node, CHAT, &body.to_string()).await;
        failed += usize::from(answer.status != 200);
    }
    failed
}

async fn model_server(status: u16) -> Mock {
    let mock = Mock::with(&["m"]).await;
    let body = if status == 200 {
        r#"{"choices":[]}"#
    } else {
        r#"{"error":{"message":"no"}}"#
    };
    mock.respond_with(vec![answer(status, body)]);
    mock
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_worker_that_refuses_each_run_is_ejected_and_named() {
    for code in [401, 404, 429] {
        let (gateway, good, bad) = (gateway().await, server(200).await, server(code).await);
        let _good = worker("good", Some(&gateway), &good).await;
        let _bad = worker("refusing", Some(&gateway), &bad).await;
        wait_for_replicas(&gateway, "coder", 2).await;
        let failed = failed_runs(&gateway, 120).await;
        assert!(failed <= 25, "{code}: {failed}");
        let reason = ejection(&gateway, "refusing").await;
        assert!(
            reason.starts_with("agent \"coder\": it refused its last "),
            "{reason}"
        );
        // Only this gateway sees that the other replica takes the runs that get 429.
        let start = match code {
            429 => "refusing is avoided for agent \"coder\"",
            _ => "agent coder is degraded: requests fail on refusing",
        };
        let text = problem(&gateway, start).await;
        assert!(text.contains(&format!("HTTP {code}")), "{text}");
    }
}

/// The node that gets a run wins each tie.
#[tokio::test(start_paused = true)]
async fn a_node_whose_own_agent_refuses_each_run_uses_another_node() {
    let (good, bad) = (server(200).await, server(401).await);
    let seed = gateway().await;
    let _good = worker("good", Some(&seed), &good).await;
    let own = worker("own", Some(&seed), &bad).await;
    wait_for_replicas(&own, "coder", 2).await;
    let failed = failed_runs(&own, 120).await;
    assert!(failed <= 25, "{failed}");
}

#[tokio::test(start_paused = true)]
async fn a_static_peer_that_refuses_each_run_is_avoided() {
    let (good, bad) = (server(200).await, server(401).await);
    let (good, bad) = (
        worker("good", None, &good).await,
        worker("bad", None, &bad).await,
    );
    let front = TestNode::new("front")
        .peer("good", good.url())
        .peer("bad", bad.url());
    let failed = failed_runs(&front.start().await, 120).await;
    assert!(failed <= 25, "{failed}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_bad_requests_ejects_nobody() {
    let (gateway, server) = (gateway().await, server(200).await);
    let _one = worker("one", Some(&gateway), &server).await;
    let _two = worker("two", Some(&gateway), &server).await;
    wait_for_replicas(&gateway, "coder", 2).await;
    let in_session = json!({"query": "bad", "session_id": "s"}).to_string();
    for _ in 0..60 {
        assert_eq!(run(&gateway, "coder", "bad").await.status, 400);
        assert_eq!(
            post(&gateway, "/v1/agents/coder/run", &in_session)
                .await
                .status,
            400
        );
        assert_eq!(run(&gateway, "coder", "hi").await.status, 200);
    }
    for member in gateway.status().await.mesh.unwrap().members {
        // On a busy machine, one may have been slow.
        let reason = member.routing.reason.unwrap_or_default();
        assert!(!reason.contains("refused"), "{reason}");
        assert_eq!(member.routing.failures, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_failing_agent_still_runs_its_other_agents() {
    let (gateway, good, bad) = (gateway().await, server(200).await, server(500).await);
    let agents = [
        ("coder", http_agent(&good, "/run", "")),
        ("faulty", http_agent(&bad, "/run", "")),
    ];
    let _one = agent_worker("one", Some(&gateway), &agents).await;
    let _two = worker("two", Some(&gateway), &good).await;
    wait_for_replicas(&gateway, "coder", 2).await;
    let mut on_one = 0;
    for _ in 0..5 {
        assert_eq!(run(&gateway, "faulty", "hi").await.status, 500);
    }
    for _ in 0..60 {
        assert_eq!(run(&gateway, "faulty", "hi").await.status, 500);
        on_one += usize::from(node_that_ran(&run(&gateway, "coder", "hi").await) == "one");
    }
    assert!(on_one >= 10, "{on_one}");
    let text = ejection(&gateway, "one").await;
    assert!(
        text.contains("agent \"faulty\": its last 5 requests failed"),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_model_server_that_refuses_each_request_is_ejected_and_named() {
    for code in [400, 403, 415, 422] {
        let (good, bad) = (model_server(200).await, model_server(code).await);
        // The key of the conversation decides between idle servers, so each name is tried.
        let mut troubles = Vec::new();
        for names in [["a", "b"], ["b", "a"]] {
            let node = node(&[openai(names[0], &good), openai(names[1], &bad)], &[KEY]).await;
            let failed = failed_chats(&node, 100).await;
            assert!(failed <= 4, "{code}: {failed}");
            let providers = node.status().await.providers.into_iter();
            troubles.extend(providers.filter_map(|provider| provider.trouble));
        }
        let is_named = |text: &String| text.starts_with("is ejected for model \"m\"");
        assert!(troubles.iter().any(is_named), "{troubles:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_all_model_servers_refuse_eject_none() {
    let servers = [model_server(400).await, model_server(400).await];
    let node = node(
        &[openai("a", &servers[0]), openai("b", &servers[1])],
        &[KEY],
    )
    .await;
    let body = json!({"model": "m", "messages": []}).to_string();
    for _ in 0..30 {
        assert_eq!(post(&node, CHAT, &body).await.status, 400);
    }
    let providers = node.status().await.providers;
    assert!(
        providers.iter().all(|it| it.trouble.is_none()),
        "{providers:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_model_server_refuses_each_request_is_ejected_for_that_model() {
    let gateway = gateway().await;
    let servers = [model_server(200).await, model_server(200).await];
    let mut nodes = Vec::new();
    for (name, server) in ["one", "two"].into_iter().zip(&servers) {
        let provider = openai("p", server);
        let node = TestNode::new(name)
            .mesh(QUICK)
            .seed(&gateway)
            .provider(&provider)
            .variables(&[KEY])
            .default_stop_delay();
        nodes.push(node.start().await);
    }
    wait_for_members(&[&gateway, &nodes[0], &nodes[1]]).await;
    assert_eq!(failed_chats(&gateway, 10).await, 0);
    let used = usize::from(servers[1].requests().len() > servers[0].requests().len());
    servers[used].respond_with(vec![answer(400, r#"{"error":{"message":"no"}}"#)]);
    let failed = failed_chats(&gateway, 120).await;
    assert!(failed <= 25, "{failed}");
    let text = problem(&gateway, &format!("{} is avoided", ["one", "two"][used])).await;
    assert!(text.contains("model \"m\""), "{text}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_model_server_may_take_two_seconds_for_its_health_check() {
    let server = model_server(200).await;
    server.respond_to_list_with(vec![answer(503, "{}")]);
    let node = node(&[openai("p", &server)], &[KEY]).await;
    let wait_for_trouble = async |has_trouble| {
        eventually("the provider's state changes", async || {
            node.status().await.providers[0].trouble.is_some() == has_trouble
        })
        .await;
    };
    eventually("several checks have failed", || server.listed() >= 5).await;
    wait_for_trouble(true).await;
    let list = answer(200, r#"{"data":[{"id":"m"}]}"#);
    server.respond_to_list_with(vec![Step::Wait(Duration::from_secs(2)), list]);
    wait_for_trouble(false).await;
}
