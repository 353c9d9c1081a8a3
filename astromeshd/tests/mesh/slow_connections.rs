//! Nodes and agents whose connections open slowly, because a packet is lost or they are far away.
//!
//! The kernel sends a lost packet again on the real clock. A test on the paused clock has to wait for that with `Gate::open_late`.

use crate::support::{
    PATIENCE, Reports, TestNode, alive, eventually, node_that_ran, run, start_node,
};
use astromesh_core::api::RunAnswer;
use astromesh_core::http::Client;
use astromeshd::Daemon;
use maia::key::Key;
use maia::tokio::Tls;
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const GATEWAY: &str = "agents: false, inference: false";

/// A server that forwards connections to another one. While it is closed, the system drops the packets that open a connection,
/// and the client's system sends them again after a second, as if they were lost.
struct Gate {
    listener: Arc<TcpListener>,
    target: Arc<OnceLock<SocketAddr>>,
    /// How long data takes in each direction.
    delay: Duration,
    forwarding: Option<JoinHandle<()>>,
    /// Waits to be accepted. There is no room for a second connection.
    waiting: Option<TcpStream>,
}

impl Gate {
    async fn closed(delay: Duration) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut gate = Self {
            listener: Arc::new(socket.listen(0).unwrap()),
            target: Arc::default(),
            delay,
            forwarding: None,
            waiting: None,
        };
        gate.close().await;
        gate
    }

    async fn to(target: SocketAddr) -> Self {
        let gate = Self::closed(Duration::ZERO).await;
        gate.target.set(target).unwrap();
        gate
    }

    fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    fn open(&mut self) {
        let (listener, target) = (Arc::clone(&self.listener), Arc::clone(&self.target));
        let delay = self.delay;
        self.waiting = None;
        self.forwarding = Some(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let target = *target.get().unwrap();
                connections.spawn(async move {
                    let server = lab::connect(target).await;
                    let (from_client, to_client) = client.into_split();
                    let (from_server, to_server) = server.into_split();
                    tokio::join!(
                        forward(from_client, to_server, delay),
                        forward(from_server, to_client, delay)
                    )
                });
            }
        }));
    }

    /// Also closes the connections.
    async fn close(&mut self) {
        if let Some(forwarding) = self.forwarding.take() {
            forwarding.abort();
            drop(forwarding.await);
        }
        // If another client is faster, its connection waits instead.
        let connecting = timeout(
            Duration::from_millis(500),
            TcpStream::connect(self.address()),
        );
        self.waiting = connecting.await.ok().map(Result::unwrap);
    }

    /// Whether a packet that opens a connection to this server has been sent and not been answered.
    fn drops_packets(&self) -> bool {
        const SYN_SENT: &str = "02";
        let there = format!(":{:04X}", self.address().port());
        let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
        connections.lines().any(|connection| {
            let mut fields = connection.split_whitespace().skip(2);
            let is_there = fields.next().is_some_and(|remote| remote.ends_with(&there));
            is_there && fields.next() == Some(SYN_SENT)
        })
    }

    /// Opens a second after a packet was dropped. The paused clock then stands still until the system has sent the packet again.
    async fn open_late(&mut self) {
        eventually("a packet is dropped", || self.drops_packets()).await;
        sleep(Duration::from_secs(1)).await;
        self.open();
        let opened = std::time::Instant::now();
        while self.drops_packets() {
            assert!(opened.elapsed() < PATIENCE, "the packet is not sent again");
            let pause = || std::thread::sleep(Duration::from_millis(50));
            spawn_blocking(pause).await.unwrap();
        }
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        if let Some(forwarding) = &self.forwarding {
            forwarding.abort();
        }
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut parts) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let read = async move {
        let mut buffer = vec![0; 16 * 1_024];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let part = (Instant::now() + delay, buffer[..length].to_vec());
            if sender.send(part).is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, part)) = parts.recv().await {
            sleep_until(due).await;
            if to.write_all(&part).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}

async fn gateway_to(peers: &[SocketAddr]) -> Daemon {
    let mut gateway = TestNode::new("gateway").services(GATEWAY);
    for (number, peer) in peers.iter().enumerate() {
        gateway = gateway.peer(&format!("peer-{number}"), format!("http://{peer}"));
    }
    gateway.start().await
}

async fn assert_never_ejected(gateway: &Daemon) {
    let metrics = gateway.metrics().await;
    let mut ejections = metrics.lines().filter(|line| line.contains("_ejections"));
    let last = ejections.next_back().unwrap();
    assert!(last.ends_with(" 0"), "{last}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_packet_delays_a_request_to_the_only_node() {
    let worker = start_node("worker", "").await;
    let mut gate = Gate::to(worker.address()).await;
    let gateway = gateway_to(&[gate.address()]).await;
    let (answer, ()) = tokio::join!(run(&gateway, "echo", "hello"), gate.open_late());
    assert_eq!(node_that_ran(&answer), "worker");
    assert_eq!(answer.headers["x-astromesh-attempts"], "1");
    assert_never_ejected(&gateway).await;
}

#[tokio::test]
async fn while_a_connection_opens_the_next_node_gets_the_request() {
    let (slow, good) = (start_node("slow", "").await, start_node("good", "").await);
    let mut gate = Gate::to(slow.address()).await;
    let gateway = gateway_to(&[gate.address(), good.address()]).await;
    for attempts in ["2", "1", "1"] {
        let answer = run(&gateway, "echo", "hello").await;
        assert_eq!(node_that_ran(&answer), "good");
        assert_eq!(answer.headers["x-astromesh-attempts"], attempts);
    }
    gate.open();
    let mut requests = 3;
    while slow.request_count("local").await == 0 {
        run(&gateway, "echo", "hello").await;
        requests += 1;
        assert!(requests < 10_000, "the slow node gets no requests");
    }
    assert_eq!(
        slow.request_count("local").await + good.request_count("local").await,
        requests,
        "each request ran once"
    );
    assert_never_ejected(&gateway).await;
}

#[tokio::test]
async fn while_a_request_waits_for_a_node_a_new_one_can_run_it() {
    let gateway = TestNode::new("gateway")
        .in_mesh()
        .services(GATEWAY)
        .start()
        .await;
    let mut gate = Gate::closed(Duration::ZERO).await;
    let address = gate.address();
    let slow = TestNode::new("slow")
        .seed(&gateway)
        .advertise(&format!("http://{address}"))
        .start()
        .await;
    gate.target.set(slow.address()).unwrap();
    gate.open();
    eventually("the gateway sees the worker", || alive(&gateway) == 2).await;
    gate.close().await;

    let waiting = run(&gateway, "echo", "hello");
    let join = async {
        let is_waiting = async || {
            let status = gateway.status().await;
            status.requests.forwarded > 0
        };
        eventually("the request waits", is_waiting).await;
        TestNode::new("new").seed(&gateway).start().await
    };
    let (answer, _new) = tokio::join!(waiting, join);
    assert_eq!(node_that_ran(&answer), "new");
}

#[tokio::test(start_paused = true)]
async fn a_lost_packet_delays_a_run_of_an_agent_with_a_server() {
    let server = start_node("server", "").await;
    let mut gate = Gate::to(server.address()).await;
    gate.open();
    // The gate accepts the connection that fills its backlog.
    sleep(Duration::from_millis(1)).await;
    let url = format!("http://{}/v1/agents/echo/run", gate.address());
    let node = TestNode::new("solo")
        .agent(
            "served",
            &format!("http: {{url: \"{url}\", health: /healthz}}"),
        )
        .start()
        .await;
    assert_eq!(run(&node, "served", "hello").await.status, 200);
    gate.close().await;
    let (answer, ()) = tokio::join!(run(&node, "served", "hello"), gate.open_late());
    assert_eq!(answer.status, 200, "{}", answer.detail());
}

/// A message takes 300 ms from one node to the other. With TLS, a connection needs two messages and their answers.
#[tokio::test]
async fn nodes_that_are_far_apart_serve_each_other() {
    let key = Key::generate().expose();
    let mut gate = Gate::closed(Duration::from_millis(300)).await;
    let node = |name| {
        TestNode::new(name)
            .in_mesh()
            .limits("exchange_timeout: 5s")
            .key(&key)
    };
    let gateway = node("gateway").services(GATEWAY).start().await;
    let url = format!("http://{}", gate.address());
    let worker = node("worker").seed(&gateway).advertise(&url).start().await;
    gate.target.set(worker.address()).unwrap();
    gate.open();
    eventually("the gateway sees the worker", || alive(&gateway) == 2).await;
    let tls = Tls::new(&key.parse().unwrap());
    let client = Client::with_key(PATIENCE, Some(tls));
    let (url, query) = (gateway.url(), json!({ "query": "hello" }));
    let answer = client.post::<RunAnswer>(&url, "/v1/agents/echo/run", &query);
    let answer = answer.await.unwrap();
    assert_eq!(answer.node, "worker");
}
