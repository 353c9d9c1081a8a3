//! Tests which agents a node offers when agent files change and when agent servers fail.

use crate::support::{
    QUICK, Reports, TestNode, eventually, folder_with_agent, get, member, node_that_ran, run,
    wait_for_members, write_agent,
};
use astromesh_core::api::AgentList;
use astromeshd::Daemon;
use lab::ok_if;
use lab::servers::scripted::{MockServer, reply, reply_json};
use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use tempfile::TempDir;

const ECHO: &str = "model: {primary: {provider: echo}}";

/// Starts a worker with the agent files of `folder`, and a gateway in the same mesh.
async fn worker_and_gateway(folder: &TempDir, limits: &str) -> (Daemon, Daemon) {
    let worker = TestNode::new("worker")
        .mesh(QUICK)
        .spec(limits)
        .folder(folder)
        .start()
        .await;
    let gateway = member("gateway", &[&worker], "agents: false, inference: false").await;
    wait_for_members(&[&worker, &gateway]).await;
    (worker, gateway)
}

async fn offered(node: &Daemon) -> Vec<String> {
    let list: AgentList = get(node, "/v1/agents").await.json().unwrap();
    list.agents.into_iter().map(|agent| agent.name).collect()
}

/// Waits until `node` lists exactly these agents.
async fn wait_for_agents(node: &Daemon, agents: &[&str]) {
    eventually(&format!("the node offers {agents:?}"), async || {
        let offered = offered(node).await;
        ok_if(offered == agents, offered)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn added_changed_and_removed_agent_files_are_applied_and_announced() {
    let folder = TempDir::new().unwrap();
    let (worker, gateway) = worker_and_gateway(&folder, "").await;
    wait_for_agents(&gateway, &["echo"]).await;
    write_agent(folder.path(), "ana", ECHO);
    wait_for_agents(&gateway, &["ana", "echo"]).await;

    let server = MockServer::new(|_, _| reply_json(200, &json!({"answer": "served"}))).await;
    let served = format!("http: {{url: \"{}\"}}", server.url("/run"));
    write_agent(folder.path(), "ana", &served);
    eventually("the change is applied", async || {
        run(&gateway, "ana", "hi")
            .await
            .json::<serde_json::Value>()
            .unwrap()["answer"]
            == "served"
    })
    .await;
    assert_eq!(node_that_ran(&run(&gateway, "ana", "hi").await), "worker");

    fs::remove_file(folder.path().join("agents/ana.agent.yaml")).unwrap();
    wait_for_agents(&gateway, &["echo"]).await;
    eventually("the agent is unknown", async || {
        let status = run(&gateway, "ana", "hi").await.status;
        // A node publishes its next list two seconds after the last one. Until then it has an agent that it cannot run.
        assert!(status == 404 || status == 503, "{status}");
        status == 404
    })
    .await;
    for daemon in [worker, gateway] {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_file_that_becomes_invalid_is_counted_and_the_agent_stays() {
    let folder = folder_with_agent("ana", ECHO);
    let node = TestNode::new("solo").folder(&folder).start().await;
    fs::write(folder.path().join("agents/ana.agent.yaml"), "kind: [").unwrap();
    eventually("the error is counted", async || {
        node.rejections("agent_files").await != 0
    })
    .await;
    assert_eq!(offered(&node).await, ["ana", "echo"]);
    write_agent(folder.path(), "bob", ECHO);
    wait_for_agents(&node, &["ana", "bob", "echo"]).await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_file_that_is_not_used_is_named_wherever_its_agent_is_looked_for() {
    let folder = folder_with_agent("ana", ECHO);
    let agents = folder.path().join("agents");
    fs::write(agents.join("bob.agent.yml"), "").unwrap();
    let node = TestNode::new("solo").folder(&folder).start().await;
    let list: AgentList = get(&node, "/v1/agents").await.json().unwrap();
    assert_eq!(list.rejected_files[0].name, "bob");

    write_agent(folder.path(), "coder", "modle: {}");
    fs::write(agents.join("ana.agent.yaml"), "kind: [").unwrap();
    let files = eventually("the errors are shown", async || {
        let files = node.status().await.node.rejected_files;
        ok_if(files.len() == 3, files)
    })
    .await;
    let list: AgentList = get(&node, "/v1/agents").await.json().unwrap();
    assert_eq!(list.rejected_files, files);
    assert!(files[0].reason.ends_with("stays in use"), "{files:?}");
    assert_eq!(run(&node, "ana", "hi").await.status, 200);

    let error = r#"coder.agent.yaml:5: spec.modle: unknown key; did you mean "model"?"#;
    let page = node.get_text("/").await;
    assert!(page.contains("coder.agent.yaml:5: spec.modle"), "{page}");
    let answer = run(&node, "coder", "hi").await;
    assert_eq!(answer.status, 404);
    assert!(answer.detail().contains(error), "{}", answer.detail());
    let answer = get(&node, "/v1/agents/coder").await;
    assert!(answer.detail().contains(error), "{}", answer.detail());
    let other = run(&node, "dora", "hi").await.detail();
    assert!(!other.contains("agents/"), "{other}");
}

#[tokio::test(start_paused = true)]
async fn agents_over_the_record_size_limit_are_not_loaded() {
    let folder = folder_with_agent("ana", ECHO);
    let (worker, gateway) = worker_and_gateway(&folder, "limits: {record_bytes: 1200}").await;
    wait_for_agents(&gateway, &["ana", "echo"]).await;
    let long = "x".repeat(60);
    for number in 10..20 {
        write_agent(folder.path(), &format!("{long}-{number}"), ECHO);
    }
    eventually("the agents are rejected", async || {
        !worker.status().await.node.rejected_files.is_empty()
    })
    .await;
    assert!(worker.rejections("record_bytes").await > 0);
    assert_eq!(offered(&worker).await, ["ana", "echo"]);
    for number in 10..20 {
        fs::remove_file(
            folder
                .path()
                .join(format!("agents/{long}-{number}.agent.yaml")),
        )
        .unwrap();
    }
    write_agent(folder.path(), "bob", ECHO);
    wait_for_agents(&gateway, &["ana", "bob", "echo"]).await;
    for daemon in [worker, gateway] {
        daemon.kill().await;
    }
}

async fn server(address: SocketAddr) -> MockServer {
    MockServer::at(address, |_, _| reply_json(200, &json!({"answer": "yes"}))).await
}

async fn free_address() -> SocketAddr {
    let listener = lab::listen();
    listener.local_addr().unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_agent_is_offered_while_its_server_answers() {
    let address = free_address().await;
    let folder = folder_with_agent("ana", &format!("http: {{url: \"http://{address}/run\"}}"));
    let (worker, gateway) = worker_and_gateway(&folder, "").await;
    wait_for_agents(&gateway, &["echo"]).await;
    let withheld = worker.status().await.node.withheld;
    assert_eq!(withheld[0].name, "ana");
    assert!(
        withheld[0].reason.contains("connection refused"),
        "{withheld:?}"
    );
    let answer = run(&worker, "ana", "hi").await;
    assert_eq!(answer.status, 503);
    assert!(
        answer.detail().contains("connection refused"),
        "{}",
        answer.detail()
    );

    let agent_server = server(address).await;
    wait_for_agents(&gateway, &["ana", "echo"]).await;
    assert_eq!(node_that_ran(&run(&gateway, "ana", "hi").await), "worker");
    drop(agent_server);
    wait_for_agents(&gateway, &["echo"]).await;
    for daemon in [worker, gateway] {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_is_retried_on_another_node_if_the_agent_server_is_down() {
    let (address, other) = (
        free_address().await,
        server("127.0.0.1:0".parse().unwrap()).await,
    );
    let agent_spec = |address: SocketAddr| format!("http: {{url: \"http://{address}/run\"}}");
    let folder = folder_with_agent("ana", &agent_spec(address));
    let agent_server = server(address).await;
    let (worker, gateway) = worker_and_gateway(&folder, "").await;
    let second = TestNode::new("second")
        .mesh(QUICK)
        .seed(&worker)
        .agent("ana", &agent_spec(other.address))
        .start()
        .await;
    wait_for_members(&[&worker, &gateway, &second]).await;
    eventually("both nodes host the agent", || {
        let view = gateway.view().unwrap();
        view.with_agent(&"ana".parse().unwrap()).count() == 2
    })
    .await;
    drop(agent_server);
    for _ in 0..20 {
        assert_eq!(node_that_ran(&run(&gateway, "ana", "hi").await), "second");
    }
    for daemon in [worker, gateway, second] {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_agent_is_offered_after_its_health_check_succeeds() {
    let server = MockServer::new(|request, before| match request.path.as_str() {
        "/healthz" => reply(if before < 2 { 503 } else { 200 }, "text/plain", "so it is"),
        _ => reply_json(200, &json!({"answer": "yes"})),
    })
    .await;
    let spec = format!(
        "http: {{url: \"{}\", health: /healthz}}",
        server.url("/run")
    );
    let node = TestNode::new("solo").agent("ana", &spec).start().await;
    assert_eq!(offered(&node).await, ["echo"], "the health check fails");
    wait_for_agents(&node, &["ana", "echo"]).await;
    assert!(
        server
            .requests()
            .iter()
            .all(|request| request.path == "/healthz" && request.method == "GET")
    );
}

#[tokio::test(start_paused = true)]
async fn one_health_check_without_a_response_does_not_withdraw_an_agent() {
    let server = MockServer::new(|_, before| match before {
        1 => None,
        _ => reply(405, "text/plain", "not so"),
    })
    .await;
    let node = TestNode::new("solo")
        .agent("ana", &format!("http: {{url: \"{}\"}}", server.url("/run")))
        .start()
        .await;
    eventually("the health check has run again", || {
        assert!(server.requests().len() < 50);
        server.requests().len() >= 3
    })
    .await;
    assert_eq!(offered(&node).await, ["ana", "echo"]);
}
