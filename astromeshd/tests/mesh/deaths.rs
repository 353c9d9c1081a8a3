//! Requests to nodes that die, fail or are overloaded: retries, failover and queueing.

use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, kill_and_wait, member, node_that_ran, post,
    post_with, run, start_node,
};
use astromesh_core::api::IDEMPOTENCY_KEY;
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use hyper::HeaderMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

const ANSWER: &str = r#"{"answer":"yes"}"#;

/// A valid body for agents and for models.
const QUESTION: &str =
    r#"{"query":"hello","model":"m","messages":[{"role":"user","content":"hello"}]}"#;

/// Starts the server of an agent. It answers with this status, but never answers the query `wait`.
async fn agent_server(status: &'static str) -> SocketAddr {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, status));
        }
    });
    address
}

async fn serve(mut stream: TcpStream, status: &str) {
    let mut buffer = vec![0; 16 * 1_024];
    while let Ok(read @ 1..) = stream.read(&mut buffer).await {
        // Headers and body can arrive one after the other. Health checks are GET requests without a body.
        let text = String::from_utf8_lossy(&buffer[..read]);
        if text.contains("wait") {
            std::future::pending::<()>().await;
        }
        if text.starts_with("GET") || text.ends_with('}') {
            let answer = format!(
                "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{ANSWER}",
                ANSWER.len()
            );
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    }
}

/// Starts a server that reads a request and closes the connection. Also returns the number of requests. Unless it `is_alive`, it
/// closes health checks too, like a proxy before a dead node.
async fn broken_server(is_alive: bool) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = vec![0; 16 * 1_024];
            let read = stream.read(&mut buffer).await.unwrap_or(0);
            if buffer[..read].starts_with(b"POST") {
                counted.fetch_add(1, Ordering::SeqCst);
            } else if is_alive {
                let answer = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
                drop(stream.write_all(answer).await);
            }
        }
    });
    (address, count)
}

async fn run_with(daemon: &Daemon, agent: &str, header: Option<&'static str>) -> Answer {
    let mut headers = HeaderMap::new();
    if let Some(header) = header {
        headers.insert(header, "1".parse().unwrap());
    }
    let path = format!("/v1/agents/{agent}/run");
    post_with(&daemon.url(), &path, r#"{"query":"hello"}"#, headers).await
}

/// Starts a mesh node with the agent `served`, which runs on the server at `address`.
async fn worker(name: &str, seed: &Daemon, address: SocketAddr, idempotent: bool) -> Daemon {
    let spec = format!("http: {{url: \"http://{address}/\"}}\n  idempotent: {idempotent}");
    worker_with(name, seed, &spec).await
}

/// As [`worker`], with this agent.
async fn worker_with(name: &str, seed: &Daemon, spec: &str) -> Daemon {
    TestNode::new(name)
        .mesh(QUICK)
        .seed(seed)
        .agent("served", spec)
        .start()
        .await
}

fn count_hosts(gateway: &Daemon) -> usize {
    let view = gateway.view().unwrap();
    view.with_agent(&"served".parse().unwrap()).count()
}

#[tokio::test(start_paused = true)]
async fn a_run_with_an_unknown_outcome_is_repeated_only_if_its_file_permits_it() {
    let (broken, _) = broken_server(false).await;
    let server = agent_server("200 OK").await;
    let mut good = TestNode::new("good");
    for (agent, rule) in [
        ("once", ""),
        ("keyed", "idempotency_key: true"),
        ("any", "idempotent: true"),
    ] {
        let spec = format!("http: {{url: \"http://{server}/\"}}\n  {rule}");
        good = good.agent(agent, &spec);
    }
    let good = good.start().await;
    for (agent, header, status) in [
        ("once", None, 502),
        ("once", Some("idempotency-key"), 502),
        ("keyed", None, 502),
        ("keyed", Some("idempotency-key"), 200),
        ("any", None, 200),
    ] {
        let gateway = TestNode::new("gateway")
            .services("agents: false")
            .peer("a", format!("http://{broken}"))
            .peer("b", good.url())
            .start()
            .await;
        let started = Instant::now();
        let answer = run_with(&gateway, agent, header).await;
        assert!(started.elapsed() < Duration::from_secs(5), "{agent}");
        assert_eq!(answer.status, status, "{agent}: {}", answer.detail());
        if status == 502 {
            let detail = answer.detail();
            assert!(detail.contains("outcome is unknown"), "{detail}");
        } else {
            assert_eq!(answer.headers["x-astromesh-attempts"], "2");
        }
        assert_eq!(gateway.in_flight(), 0);
    }
}

/// The server of the agent books a payment for each key, and says nothing before its second request.
#[tokio::test(start_paused = true)]
async fn a_payment_is_booked_once_although_its_node_dies() {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    let booked = Arc::new(Mutex::new(Vec::new()));
    let book = Arc::clone(&booked);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let book = Arc::clone(&book);
            tokio::spawn(async move {
                let mut request = String::new();
                let mut buffer = vec![0; 16 * 1_024];
                while !request.ends_with('}') && !request.starts_with("GET") {
                    let read = stream.read(&mut buffer).await.unwrap_or(0);
                    if read == 0 {
                        return;
                    }
                    request += &String::from_utf8_lossy(&buffer[..read]);
                }
                if request.starts_with("POST") {
                    let mut fields = request.lines().filter_map(|line| line.split_once(": "));
                    let key = fields.find(|(name, _)| *name == "idempotency-key");
                    let is_first = {
                        let mut book = book.lock().unwrap();
                        book.push(key.unwrap().1.to_owned());
                        book.len() == 1
                    };
                    if is_first {
                        std::future::pending::<()>().await;
                    }
                }
                let answer = format!(
                    "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{ANSWER}",
                    ANSWER.len()
                );
                drop(stream.write_all(answer.as_bytes()).await);
            });
        }
    });
    let gateway = member("gateway", &[], "agents: false").await;
    let mut workers = Vec::new();
    for name in ["one", "two"] {
        let spec = format!("http: {{url: \"http://{address}/\"}}\n  idempotency_key: true");
        workers.push(worker_with(name, &gateway, &spec).await);
    }
    eventually("the gateway knows both workers", || {
        count_hosts(&gateway) == 2
    })
    .await;
    wait_for_servers(&gateway, r#""idempotency_key":true"#, 2).await;
    let url = gateway.url();
    let paying = tokio::spawn(async move {
        let headers = HeaderMap::from_iter([(IDEMPOTENCY_KEY, "order-7".parse().unwrap())]);
        let body = r#"{"query":"pay 100"}"#;
        post_with(&url, "/v1/agents/served/run", body, headers).await
    });
    eventually("the payment is under way", || {
        booked.lock().unwrap().len() == 1
    })
    .await;
    let busy = workers.iter().position(|worker| worker.in_flight() == 1);
    workers.remove(busy.unwrap()).kill().await;
    assert_eq!(paying.await.unwrap().status, 200);
    assert_eq!(*booked.lock().unwrap(), ["order-7", "order-7"]);
}

/// Waits until the gateway has this text so often in its list of servers.
async fn wait_for_servers(gateway: &Daemon, text: &str, count: usize) {
    let servers = async || gateway.get_text("/v1/mesh/servers").await;
    eventually("the gateway knows the servers", async || {
        servers().await.matches(text).count() >= count
    })
    .await;
}

/// A server can close an idle connection while a request is on its way. This one does so at the second question.
#[tokio::test(start_paused = true)]
async fn a_request_on_a_closing_connection_is_retried_only_if_it_may_run_twice() {
    for (path, status) in [(CHAT, 200), ("/v1/agents/once/run", 502)] {
        let listener = lab::listen();
        let address = listener.local_addr().unwrap();
        let questions = Arc::new(AtomicUsize::new(0));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let questions = Arc::clone(&questions);
                tokio::spawn(async move {
                    let mut request = [0; 4_096];
                    while stream.read(&mut request).await.is_ok_and(|read| read > 0) {
                        // The gateway also asks for the state of the server, on the same connections.
                        let is_question = request.starts_with(b"POST");
                        if is_question && questions.fetch_add(1, Ordering::SeqCst) == 1 {
                            return;
                        }
                        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
                        drop(stream.write_all(answer).await);
                    }
                });
            }
        });
        let gateway = TestNode::new("gateway")
            .services("agents: false")
            .peer("a", format!("http://{address}"))
            .start()
            .await;
        assert_eq!(post(&gateway, path, QUESTION).await.status, 200);
        assert_eq!(post(&gateway, path, QUESTION).await.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_request_returns_502_if_every_node_fails() {
    // A closed connection of a living node is no failed run, and a dead node does not get the last run.
    for (is_alive, attempts) in [(true, 3), (false, 1)] {
        let (broken, count) = broken_server(is_alive).await;
        let url = format!("http://{broken}");
        let gateway = TestNode::new("gateway")
            .services("agents: false")
            .peer("a", &url)
            .peer("b", &url)
            .peer("c", &url)
            .start()
            .await;
        let answer = post(&gateway, CHAT, QUESTION).await;
        assert_eq!(answer.status, 502, "{}", answer.detail());
        assert!(!answer.headers.contains_key("x-should-retry"));
        assert_eq!(count.load(Ordering::SeqCst), attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_of_an_idempotent_agent_is_retried_if_its_node_dies() {
    let first = agent_server("200 OK").await;
    let gateway = member("gateway", &[], "agents: false").await;
    let mut workers = vec![worker("one", &gateway, first, true).await];
    eventually("the gateway knows the worker", || {
        count_hosts(&gateway) == 1
    })
    .await;
    // The list of the worker's agents tells the gateway that this one is idempotent.
    wait_for_servers(&gateway, r#""name":"served","idempotent":true"#, 1).await;
    assert_eq!(
        node_that_ran(&run(&gateway, "served", "hello").await),
        "one"
    );
    let waiting = {
        let url = gateway.url();
        let body = r#"{"query":"wait"}"#;
        tokio::spawn(async move {
            post_with(&url, "/v1/agents/served/run", body, HeaderMap::new()).await
        })
    };
    eventually("the request is in flight", || workers[0].in_flight() == 1).await;
    // The server of the second worker also answers the query `wait`.
    let second = always_answering_server().await;
    workers.push(worker("two", &gateway, second, true).await);
    eventually("the gateway knows both workers", || {
        count_hosts(&gateway) == 2
    })
    .await;
    workers.remove(0).kill().await;
    let answer = waiting.await.unwrap();
    assert_eq!(node_that_ran(&answer), "two");
    assert_eq!(answer.headers["x-astromesh-attempts"], "2");
}

/// Starts the server of an agent. It answers every query, also `wait`.
async fn always_answering_server() -> SocketAddr {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = vec![0; 16 * 1_024];
            drop(stream.read(&mut buffer).await);
            let answer = format!(
                "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{ANSWER}",
                ANSWER.len()
            );
            drop(stream.write_all(answer.as_bytes()).await);
        }
    });
    address
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_fails_quickly_gets_almost_no_requests() {
    let gateway = member("gateway", &[], "agents: false").await;
    let mut workers = Vec::new();
    for (name, status) in [("good", "200 OK"), ("fine", "200 OK"), ("bad", "500 Oh")] {
        workers.push(worker(name, &gateway, agent_server(status).await, false).await);
    }
    eventually("the gateway knows all workers", || {
        count_hosts(&gateway) == 3
    })
    .await;
    // For a second, the gateway learns how the workers answer.
    for _ in 0..100 {
        run(&gateway, "served", "hello").await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // These take five seconds, in which the gateway may try the failing worker again.
    let (count, mut failed) = (lab::search_size(250, 1_000), 0);
    for _ in 0..count {
        let answer = run(&gateway, "served", "hello").await;
        failed += usize::from(answer.status != 200);
        tokio::time::sleep(Duration::from_secs(5) / count).await;
    }
    assert!(failed <= 10, "{failed} of {count}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_gets_requests_again_after_its_restart() {
    let (one, two) = (start_node("one", "").await, start_node("two", "").await);
    let gateway = TestNode::new("gateway")
        .services("agents: false")
        .peer("one", one.url())
        .peer("two", two.url())
        .start()
        .await;
    let port = one.address().port();
    kill_and_wait(one).await;
    let mut attempts = 0;
    for _ in 0..50 {
        let answer = run(&gateway, "echo", "hello").await;
        assert_eq!(node_that_ran(&answer), "two");
        let count = answer.headers["x-astromesh-attempts"].to_str().unwrap();
        attempts += count.parse::<usize>().unwrap();
    }
    assert_eq!(attempts, 51, "only one request was sent to the dead node");
    let one = TestNode::new("one").port(port).start().await;
    eventually("the restarted node gets requests", async || {
        node_that_ran(&run(&gateway, "echo", "hello").await) == "one"
    })
    .await;
    drop(one);
}

#[tokio::test(start_paused = true)]
async fn a_request_is_rejected_if_the_queue_is_full() {
    let server = agent_server("200 OK").await;
    let node = TestNode::new("solo")
        .limits("concurrent_requests: 1, queued_requests: 1")
        .agent("served", &format!("http: {{url: \"http://{server}/\"}}"))
        .start()
        .await;
    let ask = |query: &'static str| {
        let url = node.url();
        let body = format!("{{\"query\":\"{query}\"}}");
        tokio::spawn(async move {
            post_with(&url, "/v1/agents/served/run", &body, HeaderMap::new()).await
        })
    };
    let running = ask("wait");
    eventually("one request runs", || node.in_flight() == 1).await;
    let queued = ask("hello");
    eventually("one request is queued", || node.in_flight() == 2).await;
    let answer = run(&node, "served", "hello").await;
    assert_eq!(answer.status, 429, "{}", answer.detail());
    assert!(answer.headers.contains_key("retry-after"));
    assert!(!answer.headers.contains_key("x-astromesh-routed-to"));
    let status = node.status().await;
    assert_eq!(status.requests.turned_away["concurrent_requests"], 1);

    running.abort();
    let answer = queued.await.unwrap();
    assert_eq!(answer.status, 200, "the queued request runs");
    eventually("no request is in flight", || node.in_flight() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_429_from_another_node_is_returned_without_retry() {
    let gateway = member("gateway", &[], "agents: false").await;
    let full = worker("full", &gateway, agent_server("429 Enough").await, false).await;
    eventually("the gateway knows the worker", || {
        count_hosts(&gateway) == 1
    })
    .await;
    let other = worker("other", &gateway, agent_server("429 Enough").await, false).await;
    eventually("the gateway knows both workers", || {
        count_hosts(&gateway) == 2
    })
    .await;
    let answer = run(&gateway, "served", "hello").await;
    assert_eq!(answer.status, 429);
    assert_eq!(answer.headers["x-astromesh-attempts"], "1");
    drop((full, other));
}
