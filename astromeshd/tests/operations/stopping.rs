//! Tests graceful shutdown: the node still answers requests, and closes each connection after the response.

use crate::support::agent_nodes::{agent_worker, wait_for_replicas};
use crate::support::backend::message;
use crate::support::warnings::warnings_during;
use crate::support::{
    PATIENCE, TestNode, client, eventually, get, member, post, run, start_node, steady_member,
    wait_for_members,
};
use astromeshd::Daemon;
use futures_util::future::join_all;
use hyper::Method;
use maia::view::Status;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const RUN: &str = "POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ncontent-length: 16\r\n\r\n{\"query\":\"once\"}";

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let (mut seen, mut buffer) = (String::new(), [0; 4_096]);
    while !seen.contains(end) {
        let read = timeout(PATIENCE, stream.read(&mut buffer))
            .await
            .unwrap()
            .unwrap();
        assert!(read > 0, "closed after {seen:?}");
        seen.push_str(std::str::from_utf8(&buffer[..read]).unwrap());
    }
    seen.to_ascii_lowercase()
}

/// For a short time, the node still accepts requests on open connections, whether they were used before or not.
#[tokio::test(start_paused = true)]
async fn a_request_during_shutdown_is_answered_before_its_connection_closes() {
    let daemon = start_node("worker", "").await;
    let address = daemon.address();
    let mut idle = lab::connect(address).await;
    idle.write_all(RUN.as_bytes()).await.unwrap();
    let answer = read_until(&mut idle, "\"node\"").await;
    assert!(!answer.contains("connection: close"), "{answer}");
    let mut fresh = lab::connect(address).await;

    let stopping = tokio::spawn(daemon.stop());
    sleep(Duration::from_millis(100)).await;
    for stream in [&mut idle, &mut fresh] {
        stream.write_all(RUN.as_bytes()).await.unwrap();
        let answer = read_until(stream, "\"node\"").await;
        assert!(answer.starts_with("http/1.1 200 "), "{answer}");
        assert!(answer.contains("connection: close"), "{answer}");
        assert_eq!(
            stream.read(&mut [0; 16]).await.unwrap(),
            0,
            "the connection is closed"
        );
    }
    timeout(PATIENCE, stopping).await.unwrap().unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

/// Opens a connection and uses it once, as a client with a pool does.
async fn idle_connection(daemon: &Daemon) -> TcpStream {
    let mut idle = lab::connect(daemon.address()).await;
    idle.write_all(RUN.as_bytes()).await.unwrap();
    read_until(&mut idle, "\"node\"").await;
    idle
}

/// Sends a request on a connection that must be closed by now, and so gets no response.
async fn assert_closed(mut idle: TcpStream) {
    drop(idle.write_all(RUN.as_bytes()).await);
    let mut response = Vec::new();
    let read = timeout(PATIENCE, idle.read_to_end(&mut response)).await;
    let response = String::from_utf8_lossy(&response);
    assert!(read.is_ok() && !response.contains("HTTP/1.1"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_stopping_member_closes_idle_connections_before_it_rejects_requests() {
    let staying = member("staying", &[], "").await;
    let stopping = member("stopping", &[&staying], "").await;
    wait_for_members(&[&staying, &stopping]).await;
    let (idle, id) = (idle_connection(&stopping).await, stopping.id().clone());
    let stopped = tokio::spawn(stopping.stop());
    eventually("the node has left", || {
        let view = staying.view().unwrap();
        view.member(&id).is_none_or(|it| it.status == Status::Left)
    })
    .await;
    assert_closed(idle).await;
    stopped.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_leaves_closes_idle_connections() {
    let node = member("leaving", &[], "").await;
    let idle = idle_connection(&node).await;
    let left = post(&node, "/v1/mesh/leave", r#"{"node_id":"self"}"#).await;
    assert_eq!(left.status, 200);
    assert_closed(idle).await;
}

/// Answers health checks until a run request arrives, and returns the connection of that request.
async fn accept_run_request(listener: &TcpListener) -> TcpStream {
    loop {
        let (mut server, _) = listener.accept().await.unwrap();
        let mut head = String::new();
        while !head.contains("\r\n\r\n") {
            let mut buffer = [0; 4_096];
            match server.read(&mut buffer).await {
                Ok(read @ 1..) => head += &String::from_utf8_lossy(&buffer[..read]),
                // A health check that nobody has answered in time.
                _ => break,
            }
        }
        let head = head.to_lowercase();
        if head.is_empty() {
            continue;
        }
        if head.starts_with("post ") {
            if !head.contains("once") {
                read_until(&mut server, "once").await;
            }
            return server;
        }
        let healthy = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        drop(server.write_all(healthy).await);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_open_streams() {
    let listener = lab::listen();
    let agent = format!(
        "http: {{url: \"http://{}/\"}}",
        listener.local_addr().unwrap()
    );
    let worker = TestNode::new("worker").agent("slow", &agent).start().await;
    let mut client = lab::connect(worker.address()).await;
    let request = RUN.replace("echo", "slow");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut server = accept_run_request(&listener).await;
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";
    server.write_all(head.as_bytes()).await.unwrap();
    read_until(&mut client, "first").await;

    let stopping = tokio::spawn(worker.stop());
    sleep(Duration::from_millis(1_500)).await;
    server.write_all(b"4\r\nlast\r\n0\r\n\r\n").await.unwrap();
    let rest = read_until(&mut client, "0\r\n\r\n").await;
    assert!(rest.contains("last"), "{rest}");
    timeout(PATIENCE, stopping).await.unwrap().unwrap();
}

/// The gateway has idle connections to the node, and learns of the shutdown only from the responses.
// On the real clock: the clients never pause.
#[tokio::test]
#[ignore = "slow"]
async fn a_graceful_shutdown_under_load_loses_no_request() {
    let (one, two) = (start_node("one", "").await, start_node("two", "").await);
    let gateway = Arc::new(
        TestNode::new("gateway")
            .services("agents: false")
            .peer("one", one.url())
            .peer("two", two.url())
            .start()
            .await,
    );
    let (is_over, answered) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let mut clients = JoinSet::new();
    for _ in 0..8 {
        let (gateway, is_over) = (Arc::clone(&gateway), Arc::clone(&is_over));
        let answered = Arc::clone(&answered);
        clients.spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                let answer = run(&gateway, "echo", "hello").await;
                assert_eq!(answer.status, 200, "{}", answer.detail());
                answered.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    eventually("requests are answered before the shutdown", || {
        answered.load(Ordering::Relaxed) > 100
    })
    .await;
    one.stop().await;
    let at_shutdown = answered.load(Ordering::Relaxed);
    eventually("requests are answered after the shutdown", || {
        answered.load(Ordering::Relaxed) > at_shutdown + 100
    })
    .await;
    is_over.store(true, Ordering::Relaxed);
    clients.join_all().await;
    assert_eq!(gateway.in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_load_balancer_notices_the_end_of_a_node_before_requests_fail() {
    let delay = Duration::from_millis(1_500);
    let node = start_node("solo", "limits: {stop_delay: 1500ms}").await;
    assert_eq!(get(&node, "/readyz").await.status, 200);
    let url = node.url();
    let began = Instant::now();
    let stopping = tokio::spawn(node.stop());
    let ask = async |method, path, body: Option<&str>| {
        let body = body.map(|body| body.as_bytes().to_vec());
        client().send(&url, method, path, body).await
    };
    let mut runs = 0;
    while began.elapsed() < delay / 2 {
        let run = ask(
            Method::POST,
            "/v1/agents/echo/run",
            Some(r#"{"query":"a"}"#),
        )
        .await;
        assert_eq!(run.unwrap().status, 200);
        runs += 1;
        let ready = ask(Method::GET, "/readyz", None).await.unwrap();
        // The first request may come before the node is told to stop.
        assert!(ready.status == 503 || runs == 1, "{}", ready.status);
        sleep(Duration::from_millis(50)).await;
    }
    stopping.await.unwrap();
    assert!(began.elapsed() >= delay);
}

/// A server of an agent that answers each request after a fifth of a second.
async fn slow_server() -> SocketAddr {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                drop(message(&mut stream).await);
                sleep(Duration::from_millis(200)).await;
                let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
                let answer = format!("{head}\r\ncontent-length: 16\r\n\r\n{{\"answer\":\"yes\"}}");
                drop(stream.write_all(answer.as_bytes()).await);
            });
        }
    });
    address
}

/// The gateway has static peers, so it does not know that one of them stops.
#[tokio::test(start_paused = true)]
async fn a_node_stops_although_another_one_always_has_a_request_for_it() {
    let server = slow_server().await;
    let mut peers = Vec::new();
    for name in ["one", "two"] {
        let spec = format!("http: {{url: \"http://{server}/\"}}");
        let node = TestNode::new(name).agent("served", &spec);
        peers.push(node.start().await);
    }
    stop_first_peer_under_load(peers).await;
}

/// The node in front is no member, so the gateways take it for a client.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_gateway_stops_although_a_node_without_a_mesh_always_has_a_request_for_it() {
    let spec = format!("http: {{url: \"http://{}/\"}}", slow_server().await);
    let one = steady_member("one", &[], "agents: false").await;
    let two = steady_member("two", &[&one], "agents: false").await;
    let _worker = agent_worker("worker", Some(&one), &[("served", spec)]).await;
    for gateway in [&one, &two] {
        wait_for_replicas(gateway, "served", 1).await;
    }
    stop_first_peer_under_load(vec![one, two]).await;
}

/// Keeps these static peers busy with the agent `served`. The first one stops soon, and no run fails.
async fn stop_first_peer_under_load(mut peers: Vec<Daemon>) {
    let mut gateway = TestNode::new("gateway").services("agents: false");
    for peer in &peers {
        gateway = gateway.peer(peer.name(), peer.url());
    }
    let gateway = gateway.start().await;
    let (ended, gateway) = (Arc::new(AtomicBool::new(false)), Arc::new(gateway));
    let mut clients = JoinSet::new();
    for number in 0..16 {
        let (ended, gateway) = (Arc::clone(&ended), Arc::clone(&gateway));
        clients.spawn(async move {
            // Not all of them have a response at the same time.
            sleep(Duration::from_millis(12 * number)).await;
            while !ended.load(Ordering::Relaxed) {
                let answer = run(&gateway, "served", "hello").await;
                assert_eq!(answer.status, 200, "{}", answer.detail());
            }
        });
    }
    let first = peers.remove(0);
    eventually("the peer is busy", || first.in_flight() > 2).await;
    let stopped = timeout(Duration::from_secs(20), first.stop()).await;
    assert!(
        stopped.is_ok(),
        "it would wait for `stop_timeout`, which is a minute"
    );
    ended.store(true, Ordering::Relaxed);
    while let Some(client) = clients.join_next().await {
        client.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_warns_of_its_sessions_only_if_the_mesh_goes_on_without_them() {
    let (kept, lost) = (
        Some(": 3; they remain in the folder"),
        Some(": 3; they end with"),
    );
    // The services of the other member, whether it stops too, the sessions, and whether the worker has a folder.
    for scene @ (services, stops_too, sessions, has_folder, expected) in [
        (Some("agents: false"), false, 3, true, kept),
        (Some("agents: false"), false, 3, false, lost),
        (Some("agents: false"), false, 0, true, None),
        (Some("agents: false"), true, 3, true, None),
        (Some("agents: true"), false, 3, true, None),
        (Some("agents: true"), true, 3, true, None),
        (None, false, 3, true, None),
    ] {
        let home = TempDir::new().unwrap();
        let agent = "model: {primary: {provider: echo, model: echo}}";
        let mut worker = TestNode::new("worker").in_mesh().agent("talk", agent);
        if has_folder {
            worker = worker.home(&home);
        }
        let mut nodes = vec![worker.start().await];
        if let Some(services) = services {
            let other = TestNode::new("other").seed(&nodes[0]).services(services);
            nodes.push(other.start().await);
            wait_for_members(&[&nodes[0], &nodes[1]]).await;
        }
        for number in 0..sessions {
            let body = format!(r#"{{"query":"hello","session_id":"s{number}"}}"#);
            assert_eq!(
                post(&nodes[0], "/v1/agents/talk/run", &body).await.status,
                200
            );
        }
        let stopping = nodes.drain(..=usize::from(stops_too)).map(Daemon::stop);
        let warnings = warnings_during("sessions", join_all(stopping)).await;
        let is_right = match expected {
            Some(text) => warnings.len() == 1 && warnings[0].contains(text),
            None => warnings.is_empty(),
        };
        assert!(is_right, "{scene:?}: {warnings:?}");
        join_all(nodes.into_iter().map(Daemon::kill)).await;
    }
}
