//! The health checks of agents' servers.

use crate::support::agent_nodes::{agent_worker, gateway, http_agent, wait_for_replicas};
use crate::support::backend::message;
use crate::support::{Reports, TestNode, eventually, node_that_ran, run};
use astromesh_core::http::Body;
use hyper::{Method, Response};
use lab::servers::scripted::{MockServer, reply_json};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

fn fine() -> Option<Response<Body>> {
    reply_json(200, &json!({"answer": "fine"}))
}

fn checks_of(server: &MockServer, path: &str) -> usize {
    let requests = server.requests().into_iter();
    requests
        .filter(|it| it.method == Method::GET && it.path == path)
        .count()
}

/// Starts a server whose health check takes two seconds, and returns its address.
async fn slow_server() -> SocketAddr {
    const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                while let Some(request) = message(&mut stream).await {
                    if request.starts_with("GET ") {
                        sleep(Duration::from_secs(2)).await;
                    }
                    drop(stream.write_all(RESPONSE).await);
                }
            });
        }
    });
    address
}

#[tokio::test(start_paused = true)]
async fn agents_at_one_host_and_port_are_checked_each_for_itself() {
    for (down, up) in [("billing", "support"), ("support", "billing")] {
        let proxy = MockServer::new(move |request, _| match request.path.contains(down) {
            true => reply_json(502, &json!({})),
            false => fine(),
        });
        let (gateway, proxy) = (gateway().await, proxy.await);
        let agents = [down, up].map(|name| (name, http_agent(&proxy, &format!("/{name}"), "")));
        let _worker = agent_worker("worker", Some(&gateway), &agents).await;
        wait_for_replicas(&gateway, up, 1).await;
        wait_for_replicas(&gateway, down, 0).await;
        assert_eq!(run(&gateway, up, "hi").await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_that_hangs_delays_neither_the_start_nor_other_checks() {
    let server = MockServer::new(|request, _| fine().filter(|_| request.path != "/hangs")).await;
    let agents = [
        ("hangs", http_agent(&server, "/hangs", "health_timeout: 1h")),
        (
            "often",
            http_agent(&server, "/often", "health_interval: 50ms"),
        ),
        (
            "seldom",
            http_agent(&server, "/seldom", "health_interval: 1h"),
        ),
    ];
    let worker = agent_worker("worker", None, &agents).await;
    eventually("the checks go on", || {
        checks_of(&server, "/often") >= 40 && checks_of(&server, "/hangs") == 2
    })
    .await;
    assert_eq!(checks_of(&server, "/seldom"), 1);
    assert_eq!(run(&worker, "hangs", "hi").await.status, 503);
}

#[tokio::test(start_paused = true)]
async fn a_check_may_take_two_seconds_unless_the_agent_file_allows_less() {
    let (gateway, server) = (gateway().await, slow_server().await);
    let agents = [
        ("usual", format!("http: {{url: 'http://{server}'}}")),
        (
            "strict",
            format!("http: {{url: 'http://{server}', health_timeout: 200ms}}"),
        ),
    ];
    let worker = agent_worker("worker", Some(&gateway), &agents).await;
    wait_for_replicas(&gateway, "usual", 1).await;
    let answer = run(&worker, "strict", "hi").await;
    assert_eq!(answer.status, 503);
    assert!(
        answer.detail().contains("200ms (spec.http.health_timeout)"),
        "{}",
        answer.detail()
    );
    assert_eq!(run(&gateway, "usual", "hi").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_static_peer_whose_server_fails_its_check_gets_no_runs() {
    let is_leaving = Arc::new(AtomicBool::new(false));
    let leaves = Arc::clone(&is_leaving);
    let leaving = MockServer::new(move |request, _| match request.method {
        Method::GET if leaves.load(Ordering::Relaxed) => reply_json(503, &json!({})),
        _ => fine(),
    })
    .await;
    let staying = MockServer::new(|_, _| fine()).await;
    let agent = |server| [("coder", http_agent(server, "/run", "health: /healthz"))];
    let one = agent_worker("leaving", None, &agent(&leaving)).await;
    let two = agent_worker("staying", None, &agent(&staying)).await;
    let urls = (one.url(), two.url());
    let front = TestNode::new("front")
        .peer("a", &urls.0)
        .peer("b", &urls.1)
        .start()
        .await;
    is_leaving.store(true, Ordering::Relaxed);
    eventually("the check fails", async || {
        let status = one.get_text("/v1/system/status").await;
        status.contains("status 503")
    })
    .await;
    for _ in 0..20 {
        assert_eq!(node_that_ran(&run(&front, "coder", "hi").await), "staying");
    }
    assert!(leaving.requests().iter().all(|it| it.method == Method::GET));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_has_just_started_gets_a_run_before_its_next_check() {
    // The port stays reserved, and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let spec = format!("http: {{url: 'http://{address}/run', health_interval: 1h}}");
    let worker = agent_worker("worker", None, &[("coder", spec)]).await;
    assert_eq!(run(&worker, "coder", "hi").await.status, 503);
    drop(socket);
    let _server = MockServer::at(address, |_, _| fine()).await;
    assert_eq!(run(&worker, "coder", "hi").await.status, 200);
}
