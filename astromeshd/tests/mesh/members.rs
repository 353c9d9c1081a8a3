//! Tests a mesh of daemons: joining, leaving, failures, and forwarding of agent requests.

use crate::support::{
    QUICK, Reports, TestNode, alive, eventually, get, kill_and_wait, member, node_that_ran, post,
    post_with, run, steady_member, wait_for_members,
};
use astromesh_core::api::{AgentList, HOPS_HEADER, Readiness};
use astromeshd::Daemon;
use hyper::HeaderMap;
use lab::servers::scripted::{MockServer, reply};
use maia::wire::NODE_ID_HEADER;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::io::AsyncWriteExt;

const GATEWAY: &str = "agents: false, inference: false, memory: false, tools: false, rag: false";

async fn gateway_and_workers() -> (Daemon, Daemon, Daemon) {
    let gateway = member("gateway", &[], GATEWAY).await;
    let one = member("worker-1", &[&gateway], "").await;
    let two = member("worker-2", &[&gateway], "").await;
    wait_for_members(&[&gateway, &one, &two]).await;
    (gateway, one, two)
}

#[tokio::test(start_paused = true)]
async fn a_gateway_sends_requests_to_its_workers() {
    let (gateway, one, two) = gateway_and_workers().await;
    let mut nodes = BTreeSet::new();
    for _ in 0..20 {
        let answer = run(&gateway, "echo", "hello").await;
        assert_eq!(answer.headers["x-astromesh-node"], "gateway");
        assert_eq!(answer.headers["x-astromesh-attempts"], "1");
        assert!(answer.headers.contains_key("x-astromesh-overhead-ms"));
        nodes.insert(node_that_ran(&answer));
    }
    assert_eq!(
        nodes,
        BTreeSet::from(["worker-1".to_owned(), "worker-2".to_owned()])
    );
    assert_eq!(
        node_that_ran(&run(&one, "echo", "hello").await),
        "worker-1",
        "a worker runs its own agents"
    );

    let list: AgentList = get(&gateway, "/v1/agents").await.json().unwrap();
    let hosts: Vec<_> = list.agents[0]
        .nodes
        .iter()
        .map(|node| node.name.as_str())
        .collect();
    assert_eq!(
        BTreeSet::from_iter(hosts),
        BTreeSet::from(["worker-1", "worker-2"])
    );
    for daemon in [gateway, one, two] {
        daemon.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_request_fails_when_one_worker_is_killed() {
    let (gateway, one, two) = gateway_and_workers().await;
    kill_and_wait(one).await;
    for _ in 0..20 {
        assert_eq!(
            node_that_ran(&run(&gateway, "echo", "hello").await),
            "worker-2"
        );
    }
    eventually("the killed worker is dead", || alive(&gateway) == 2).await;
    kill_and_wait(two).await;
    let answer = run(&gateway, "echo", "hello").await;
    assert_eq!(answer.status, 503);
    assert!(
        answer
            .detail()
            .starts_with("No available node provides agent \"echo\""),
        "{}",
        answer.detail()
    );
    assert!(answer.headers.contains_key("retry-after"));
    assert_eq!(gateway.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_no_node_hosts_is_not_found() {
    let (gateway, one, _two) = gateway_and_workers().await;
    for daemon in [&gateway, &one] {
        let answer = run(daemon, "nobody", "hello").await;
        assert_eq!(answer.status, 404);
        assert!(answer.detail().contains("nobody"));
        assert_eq!(get(daemon, "/v1/agents/nobody").await.status, 404);
        assert_eq!(get(daemon, "/v1/agents/echo").await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_left_gets_no_requests_and_can_rejoin() {
    let (gateway, one, two) = gateway_and_workers().await;
    let left = post(&one, "/v1/mesh/leave", r#"{"node_id":"self"}"#).await;
    assert_eq!(
        (left.status.as_u16(), left.body.as_slice()),
        (200, &br#"{"status":"ok"}"#[..])
    );
    eventually("the other nodes have removed it", || {
        alive(&gateway) == 2 && alive(&two) == 2
    })
    .await;
    for _ in 0..5 {
        assert_eq!(
            node_that_ran(&run(&gateway, "echo", "hello").await),
            "worker-2"
        );
    }

    assert_eq!(get(&one, "/healthz").await.status, 200);
    let ready = get(&one, "/readyz").await;
    assert_eq!(ready.status, 503);
    assert_eq!(ready.json::<Readiness>().unwrap().status.as_str(), "left");
    assert_eq!(run(&one, "echo", "hello").await.status, 503);
    assert_eq!(get(&one, "/v1/mesh/state").await.status, 200);
    assert_eq!(
        post(&one, "/v1/mesh/leave", r#"{"node_id":"self"}"#)
            .await
            .status,
        200
    );
    assert_eq!(
        post(&one, "/v1/mesh/gossip", r#"{"nodes":[]}"#)
            .await
            .status,
        409
    );

    let joined = post(&one, "/v1/mesh/join", r#"{"node_id":"self"}"#).await;
    assert_eq!(joined.status, 200, "{}", joined.detail());
    wait_for_members(&[&gateway, &one, &two]).await;
    assert_eq!(node_that_ran(&run(&one, "echo", "hello").await), "worker-1");
    eventually("the node has joined again", || one.view().unwrap().joined).await;
    assert_eq!(get(&one, "/readyz").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_stopped_worker_leaves_the_mesh_before_it_stops() {
    let (gateway, one, two) = gateway_and_workers().await;
    one.stop().await;
    // A node that only fell silent would become suspect and dead.
    eventually("the gateway knows that the worker has left", async || {
        let status = gateway.status().await;
        let departed = status.mesh.unwrap().departed;
        departed
            .iter()
            .any(|node| node.name == "worker-1" && node.status.as_str() == "left")
    })
    .await;
    for _ in 0..5 {
        assert_eq!(
            node_that_ran(&run(&gateway, "echo", "hello").await),
            "worker-2"
        );
    }
    drop(two);
}

#[tokio::test(start_paused = true)]
async fn a_request_forwarded_by_a_member_is_not_forwarded_again() {
    let (gateway, one, _two) = gateway_and_workers().await;
    let headers = |hops: &str, id: &str| {
        let mut headers = HeaderMap::new();
        headers.insert(HOPS_HEADER, hops.parse().unwrap());
        headers.insert(NODE_ID_HEADER, id.parse().unwrap());
        headers
    };
    let (path, body) = ("/v1/agents/echo/run", r#"{"query":"hello"}"#);
    let member_id = one.id().as_str();
    for (hops, id, expected) in [
        ("1", member_id, 404),
        ("3", member_id, 404),
        ("4", member_id, 508),
        ("4", "a-stranger", 200),
        ("99999999999", member_id, 508),
        ("many", member_id, 200),
        ("0", member_id, 200),
    ] {
        let answer = post_with(&gateway.url(), path, body, headers(hops, id)).await;
        assert_eq!(answer.status, expected, "{hops} {id}: {}", answer.detail());
    }
    let answer = post_with(&one.url(), path, body, headers("2", gateway.id().as_str())).await;
    assert_eq!(node_that_ran(&answer), "worker-1");
}

#[tokio::test(start_paused = true)]
async fn a_node_without_api_answers_only_other_nodes() {
    let gateway = member("gateway", &[], GATEWAY).await;
    let worker = member("worker", &[&gateway], "api: false").await;
    wait_for_members(&[&gateway, &worker]).await;
    assert_eq!(
        node_that_ran(&run(&gateway, "echo", "hello").await),
        "worker"
    );
    assert_eq!(run(&worker, "echo", "hello").await.status, 404);
    assert_eq!(get(&worker, "/v1/agents").await.status, 404);
    assert_eq!(get(&worker, "/v1/agents/echo").await.status, 404);
    assert_eq!(get(&worker, "/healthz").await.status, 200);
    assert_eq!(get(&worker, "/v1/mesh/state").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn the_system_status_lists_members_and_seeds() {
    let (gateway, one, two) = gateway_and_workers().await;
    let status = one.status().await;
    let mesh = status.mesh.unwrap();
    assert_eq!(mesh.members.len(), 3);
    assert!(mesh.joined && !mesh.left && !mesh.draining);
    assert_eq!(mesh.members.iter().filter(|member| member.here).count(), 1);
    assert_eq!(mesh.seeds[0].url, gateway.url().to_string());
    assert_eq!(mesh.seeds[0].status.as_str(), "joined");
    drop(two);
}

#[tokio::test(start_paused = true)]
async fn readiness_names_an_unreachable_seed_until_it_answers() {
    let seed = member("seed", &[], "").await;
    let mut settings = TestNode::new("late").mesh(QUICK).seed(&seed).settings();
    let port = seed.address().port();
    seed.kill().await;
    let late = Daemon::start(settings.clone()).await.unwrap();
    eventually("the seed has failed", || {
        late.view()
            .unwrap()
            .seeds
            .iter()
            .any(|seed| matches!(seed.outcome, Some(Err(_))))
    })
    .await;
    let ready = get(&late, "/readyz").await;
    assert_eq!(ready.status, 503);
    let ready: Readiness = ready.json().unwrap();
    assert_eq!(ready.status, "joining");
    assert!(
        ready.conditions[0]
            .detail
            .contains(&format!(":{port} fails:")),
        "{}",
        ready.conditions[0].detail
    );

    settings.api.port = port;
    settings.node_name = "seed".parse().unwrap();
    settings.mesh.as_mut().unwrap().seeds.clear();
    let seed = Daemon::start(settings).await.unwrap();
    wait_for_members(&[&seed, &late]).await;
    assert_eq!(get(&late, "/readyz").await.status, 200);
}

// On the real clock: the clients never pause.
#[tokio::test]
async fn no_request_fails_during_a_rolling_restart() {
    let gateway = steady_member("gateway", &[], GATEWAY).await;
    let mut one = steady_member("worker-1", &[&gateway], "").await;
    let two = steady_member("worker-2", &[&gateway], "").await;
    wait_for_members(&[&gateway, &one, &two]).await;
    let (url, done) = (gateway.url(), Arc::new(AtomicBool::new(false)));
    let counts = [(); 4].map(|()| Arc::new(AtomicUsize::new(0)));
    let clients: Vec<_> = (counts.iter().cloned())
        .map(|answered| {
            let (url, done) = (url.clone(), Arc::clone(&done));
            tokio::spawn(async move {
                while !done.load(Ordering::Relaxed) {
                    let answer = post_with(
                        &url,
                        "/v1/agents/echo/run",
                        r#"{"query":"a"}"#,
                        HeaderMap::new(),
                    )
                    .await;
                    assert_eq!(answer.status, 200, "{}", answer.detail());
                    answered.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for _ in 0..2 {
        one.stop().await;
        one = steady_member("worker-1", &[&gateway], "").await;
        wait_for_members(&[&gateway, &one, &two]).await;
        counts
            .iter()
            .for_each(|count| count.store(0, Ordering::Relaxed));
        eventually("each client gets answers", || {
            counts.iter().all(|count| count.load(Ordering::Relaxed) > 5)
        })
        .await;
    }
    done.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.unwrap();
    }
    assert_eq!(gateway.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_gateway_learns_the_load_of_its_workers() {
    let (gateway, one, _two) = gateway_and_workers().await;
    let mut stream = lab::connect(one.address()).await;
    // The chunked body never ends, so the request stays in flight.
    let head = "POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n1\r\n{\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let reported = || {
        gateway
            .view()
            .unwrap()
            .member(one.id())
            .map(|member| member.load)
    };
    eventually("the request is reported", || {
        reported().is_some_and(|load| load.active_requests() == 1 && load.memory_percent() > 0.0)
    })
    .await;
    for _ in 0..5 {
        assert_eq!(
            node_that_ran(&run(&gateway, "echo", "hello").await),
            "worker-2"
        );
    }
    drop(stream);
    eventually("the end of the request is reported", || {
        reported().is_some_and(|load| load.active_requests() == 0)
    })
    .await;
}

/// Workers report their load once per gossip round, so a gateway can choose a worker that has just become full.
#[tokio::test(start_paused = true)]
async fn no_request_fails_if_one_worker_is_full_and_another_idle() {
    let server = MockServer::new(|request, _| match request.body.contains("wait") {
        true => None,
        false => reply(200, "application/json", r#"{"answer":"yes"}"#),
    })
    .await;
    let spec = format!("http: {{url: \"{}\"}}", server.url("/"));
    let gateway = member("gateway", &[], GATEWAY).await;
    let mut workers = Vec::new();
    for name in ["worker-1", "worker-2"] {
        let mut settings = TestNode::new(name)
            .mesh(QUICK)
            .seed(&gateway)
            .agent("slow", &spec)
            .settings();
        (
            settings.limits.concurrent_requests,
            settings.limits.queued_requests,
        ) = (1, 0);
        workers.push(Daemon::start(settings).await.unwrap());
    }
    wait_for_members(&[&gateway, &workers[0], &workers[1]]).await;
    eventually("both workers host the agent", || {
        let label = "slow".parse().unwrap();
        gateway.view().unwrap().with_agent(&label).count() == 2
    })
    .await;
    let endless_request = run(&workers[0], "slow", "wait");
    let other_requests = async {
        eventually("the first worker is busy", || workers[0].in_flight() == 1).await;
        for _ in 0..10 {
            let answer = run(&gateway, "slow", "go").await;
            assert_eq!(
                (answer.status.as_u16(), node_that_ran(&answer).as_str()),
                (200, "worker-2")
            );
        }
    };
    tokio::select! {
        _ = endless_request => panic!("the endless request has ended"),
        () = other_requests => (),
    }
}
