//! Attacks on one node of a mesh of real processes: the node uses little memory, and the mesh stays connected.
//!
//! With `--nocapture` the tests print their measurements.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(clippy::print_stderr, reason = "prints measurements with --nocapture")]

use lab::{
    DaemonProcess, PATIENCE, all_alive, eventually, free_port, memory_bytes, search_size, spec,
    wait_for_members, within,
};
use maia::Url;
use serde_json::json;
use std::fmt::Write as _;
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const HOST: &str = "127.0.0.1";

/// The tests run one at a time, because the load of one attack would distort the results of another.
static ATTACK_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The number of files that this process must be able to open for its connections.
const OPEN_FILES: u64 = 6_000;

/// Limits for tests with large bodies. On a busy machine, the work on one of them delays the next request for seconds.
const PATIENT_LIMITS: &str = "first_byte_timeout: 2m, headers_timeout: 2m, body_timeout: 2m";

/// Starts a node with the default failure timeouts, because an attack can slow down the whole machine. `limits` may be empty.
async fn node(mut command: Command, name: &str, limits: &str, seeds: &[&Url]) -> DaemonProcess {
    let port = free_port(&[HOST]);
    command.env("ASTROMESH_LOG", "warn");
    let api = format!("host: {HOST}, port: {port}");
    let mut spec = spec(name, &api, "", "gossip_interval: 1", seeds);
    writeln!(spec, "  limits: {{{limits}}}").unwrap();
    DaemonProcess::start(command, name, &format!("http://{HOST}:{port}"), &spec).await
}

/// Starts three nodes and waits until they see each other. The first one is the victim.
async fn mesh(victim: Command, limits: &str) -> Vec<DaemonProcess> {
    let mut nodes = vec![node(victim, "victim", limits, &[]).await];
    let seed = nodes[0].url.clone();
    for name in ["bob", "cid"] {
        nodes.push(node(program(), name, "", &[&seed]).await);
    }
    wait_for_members(&nodes).await;
    nodes
}

/// The daemon, with an empty environment.
fn program() -> Command {
    lab::program(env!("CARGO_BIN_EXE_astromeshd"))
}

/// The daemon with a limit on open files.
fn program_with_files(count: u32) -> Command {
    let script = format!("ulimit -n {count}; exec \"$@\"");
    lab::wrap(&["sh", "-c", &script, "sh"], &program())
}

/// Raises the limit on open files of this process.
fn raise_open_files_limit() {
    let pid = std::process::id().to_string();
    let raised = Command::new("prlimit")
        .args(["--pid", &pid, &format!("--nofile={OPEN_FILES}:")])
        .status();
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().nth(3)?.parse::<u64>().ok());
    assert!(
        soft.is_some_and(|soft| soft >= OPEN_FILES),
        "{OPEN_FILES} open files are needed, but the limit is {soft:?} ({raised:?})"
    );
}

/// The number of failed gossip exchanges of each node.
async fn failed_exchanges(nodes: &[DaemonProcess]) -> Vec<u64> {
    let mut failed = Vec::new();
    for node in nodes {
        failed.push(node.mesh().await.counters["failed_exchanges"]);
    }
    failed
}

/// Checks for `span` that all nodes see each other alive, and then that no gossip exchange has failed.
async fn assert_no_disturbance(nodes: &[DaemonProcess], before: &[u64], span: Duration) {
    lab::throughout(span, "all nodes see each other alive", async || {
        all_alive(nodes).await
    })
    .await;
    assert_eq!(
        failed_exchanges(nodes).await,
        before,
        "gossip exchanges failed"
    );
}

fn authority(url: &Url) -> &str {
    url.as_str().trim_start_matches("http://")
}

async fn connect(url: &Url) -> TcpStream {
    timeout(PATIENCE, TcpStream::connect(authority(url)))
        .await
        .unwrap()
        .unwrap()
}

/// Sends a request on a new connection. Returns the status, or 0 if the node closed the connection.
async fn post(url: &Url, path: &str, body: &str) -> u16 {
    let mut stream = connect(url).await;
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    drop(stream.write_all(head.as_bytes()).await);
    drop(stream.write_all(body.as_bytes()).await);
    let mut answer = Vec::new();
    drop(
        timeout(2 * PATIENCE, stream.read_to_end(&mut answer))
            .await
            .unwrap(),
    );
    let status = answer
        .get(9..12)
        .and_then(|status| std::str::from_utf8(status).ok()?.parse().ok());
    status.unwrap_or(0)
}

/// A gossip body with forged members. Each record has only the required fields and `extra_fields`.
fn forged(
    ids: std::ops::Range<usize>,
    url: impl Fn(usize) -> String,
    extra_fields: &str,
) -> String {
    let mut body = String::from("{\"nodes\":[");
    for n in ids.clone() {
        let comma = if n == ids.start { "" } else { "," };
        let url = url(n);
        write!(
            body,
            "{comma}{{\"node_id\":\"forged-{n}\",\"name\":\"f\",\"url\":\"{url}\",\"joined_at\":1,\"last_heartbeat\":1{extra_fields}}}"
        )
        .unwrap();
    }
    body.push_str("]}");
    body
}

/// A URL without a server, different for each `n`.
fn unused_url(n: usize) -> String {
    format!(
        "http://127.{}.{}.{}:9",
        1 + n / 62_500 % 250,
        1 + n / 250 % 250,
        1 + n % 250
    )
}

/// Up to a million ids, four requests at a time.
#[tokio::test]
#[ignore = "slow"]
async fn a_flood_of_forged_ids_uses_little_memory_and_displaces_no_member() {
    let _lock = ATTACK_LOCK.lock().await;
    const IDS_PER_REQUEST: usize = 25_000;
    let ids = search_size(100_000, 1_000_000);
    let mut nodes = mesh(program(), PATIENT_LIMITS).await;
    let url = nodes[0].url.clone();
    let before = memory_bytes(nodes[0].pid(), "VmHWM");
    let began = Instant::now();
    let next = Arc::new(AtomicUsize::new(0));
    let mut senders = JoinSet::new();
    for _ in 0..4 {
        let (url, next) = (url.clone(), Arc::clone(&next));
        senders.spawn(async move {
            loop {
                let first = next.fetch_add(IDS_PER_REQUEST, Ordering::Relaxed);
                if first >= ids {
                    return;
                }
                let body = forged(first..first + IDS_PER_REQUEST, unused_url, "");
                assert_eq!(post(&url, "/v1/mesh/gossip", &body).await, 200);
            }
        });
    }
    // A node joins during the attack.
    let seed = nodes[0].url.clone();
    nodes.push(node(program(), "late", "", &[&seed]).await);
    senders.join_all().await;
    let took = began.elapsed();
    wait_for_members(&nodes).await;
    let cost = memory_bytes(nodes[0].pid(), "VmHWM").saturating_sub(before);
    eprintln!(
        "{ids} forged ids: {took:?}, peak memory grew by {} KiB",
        cost / 1_024
    );
    assert!(cost <= 64 * 1_024 * 1_024, "memory grew by {cost} bytes");
    let counters = nodes[0].mesh().await.counters;
    let rejected = counters["rationed"] + counters["crowded_out"];
    assert!(
        rejected >= ids as u64 / 10 * 9,
        "{rejected} ids were rejected"
    );
}

/// A parsed body takes more memory than its text. The test sends the worst cases, four requests at a time.
#[tokio::test]
#[ignore = "slow"]
async fn malicious_bodies_use_little_memory() {
    let _lock = ATTACK_LOCK.lock().await;
    const BYTES: usize = 8 * 1_024 * 1_024 - 1_000;
    let nodes = mesh(program(), PATIENT_LIMITS).await;
    let url = &nodes[0].url;
    let list = |item: &str, count: usize| vec![item; count].join(",");
    let agents = format!(",\"agents\":[{}]", list("\"a\"", 400));
    let worst = [
        (
            "gossip",
            format!("{{\"nodes\":[{}]}}", list("1", BYTES / 2)),
        ),
        (
            "gossip",
            forged(
                0..1,
                unused_url,
                &format!(",\"agents\":[{}]", list("\"a\"", BYTES / 4)),
            ),
        ),
        ("gossip", forged(0..4_000, unused_url, &agents)),
        (
            "reconcile",
            format!("{{\"nodes\":[],\"wanted\":[{}]}}", list("1", BYTES / 2)),
        ),
    ];
    for (call, body) in worst {
        let before = memory_bytes(nodes[0].pid(), "VmHWM");
        let path = format!("/v1/mesh/{call}");
        let body: Arc<str> = body.into();
        let mut posts = JoinSet::new();
        for _ in 0..4 {
            let (url, path, body) = (url.clone(), path.clone(), Arc::clone(&body));
            posts.spawn(async move { post(&url, &path, &body).await });
        }
        for status in posts.join_all().await {
            assert!(matches!(status, 200 | 400 | 408 | 503), "{status}");
        }
        let cost = memory_bytes(nodes[0].pid(), "VmHWM").saturating_sub(before);
        eprintln!(
            "{call} {}…: peak memory grew by {} KiB",
            &body[..40],
            cost / 1_024
        );
        assert!(
            cost <= 64 * 1_024 * 1_024,
            "peak memory grew by {cost} bytes: {}…",
            &body[..40]
        );
    }
    wait_for_members(&nodes).await;
}

/// Nodes send few probes to the address in forged records, even if the victim never answers.
#[tokio::test]
async fn a_thousand_forged_ids_with_one_address_cause_few_requests_to_it() {
    let _lock = ATTACK_LOCK.lock().await;
    let nodes = mesh(program(), "").await;
    let victim = TcpListener::bind((HOST, 0)).unwrap();
    victim.set_nonblocking(true).unwrap();
    let victim = tokio::net::TcpListener::from_std(victim).unwrap();
    let address = format!("http://{}", victim.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&requests);
    let server = tokio::spawn(async move {
        let mut held = Vec::new();
        loop {
            let (mut stream, _) = victim.accept().await.unwrap();
            let count = Arc::clone(&count);
            held.push(tokio::spawn(async move {
                let mut bytes = [0; 4_096];
                while matches!(stream.read(&mut bytes).await, Ok(1..)) {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
    });
    let began = Instant::now();
    for node in &nodes {
        let body = forged(0..1_024, |_| address.clone(), "");
        assert_eq!(post(&node.url, "/v1/mesh/gossip", &body).await, 200);
        let record = json!({"node_id": "forged-again", "name": "f", "url": address, "joined_at": 1.0, "last_heartbeat": 1.0});
        assert_eq!(
            post(&node.url, "/v1/mesh/join", &record.to_string()).await,
            200
        );
    }
    eventually("the victim gets a request", async || {
        requests.load(Ordering::Relaxed) > 0
    })
    .await;
    sleep(Duration::from_secs(6).saturating_sub(began.elapsed())).await;
    server.abort();
    let (requests, seconds) = (requests.load(Ordering::Relaxed), began.elapsed().as_secs());
    eprintln!(
        "3,072 forged records on three nodes caused {requests} requests to the victim in {seconds} s"
    );
    assert!(
        requests as u64 <= 4 * seconds,
        "{requests} requests in {seconds} s"
    );
    wait_for_members(&nodes).await;
}

/// 2,000 connections use little memory, and the node closes all of them after their timeouts.
#[tokio::test]
#[ignore = "needs root and prlimit"]
async fn slow_headers_and_idle_connections_do_not_interrupt_gossip() {
    let _lock = ATTACK_LOCK.lock().await;
    const CONNECTIONS: usize = 2_000;
    raise_open_files_limit();
    let mut nodes = mesh(program_with_files(5_000), "idle_timeout: 5s").await;
    let before = failed_exchanges(&nodes).await;
    let memory = memory_bytes(nodes[0].pid(), "VmRSS");
    let url = nodes[0].url.clone();
    let mut held = Vec::new();
    for n in 0..CONNECTIONS {
        let mut stream = connect(&url).await;
        let request = match n % 10 {
            0 => &b"GET /healthz HTTP/1.1\r\nx-slow:"[..],
            _ => b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n",
        };
        stream.write_all(request).await.unwrap();
        held.push(stream);
    }
    let cost = memory_bytes(nodes[0].pid(), "VmRSS").saturating_sub(memory);
    eprintln!(
        "{CONNECTIONS} connections: {} KiB each",
        cost / 1_024 / CONNECTIONS as u64
    );
    assert!(cost <= 64 * 1_024 * 1_024, "memory grew by {cost} bytes");
    assert_no_disturbance(&nodes, &before, Duration::from_secs(3)).await;
    let seed = nodes[0].url.clone();
    nodes.push(node(program(), "late", "", &[&seed]).await);
    wait_for_members(&nodes).await;
    within(
        Duration::from_secs(12),
        "all connections are closed",
        async || {
            let counts = nodes[0].requests().await.turned_away;
            let closed = |limit: &str| counts.get(limit).copied().unwrap_or(0) as usize;
            closed("idle_timeout") + closed("headers_timeout") >= CONNECTIONS
        },
    )
    .await;
}

/// If the node runs out of files for connections, it closes connections without a request.
#[tokio::test]
#[ignore = "slow"]
async fn a_flood_of_connections_disconnects_no_member() {
    let _lock = ATTACK_LOCK.lock().await;
    let nodes = mesh(program_with_files(128), "").await;
    let url = nodes[0].url.clone();
    let flood = tokio::spawn(async move {
        let mut held = std::collections::VecDeque::new();
        loop {
            held.push_back(connect(&url).await);
            if held.len() > 400 {
                held.pop_front();
            }
            sleep(Duration::from_millis(4)).await;
        }
    });
    lab::throughout(
        Duration::from_secs(8),
        "all nodes see each other alive",
        async || all_alive(&nodes).await,
    )
    .await;
    eventually("more than 100 connections are closed", async || {
        let counts = nodes[0].requests().await.turned_away;
        counts.get("connections").is_some_and(|count| *count > 100)
    })
    .await;
    flood.abort();
    wait_for_members(&nodes).await;
}

/// Every invalid request is counted, but few are logged.
#[tokio::test]
#[ignore = "slow"]
async fn rejections_are_logged_at_most_once_in_ten_seconds() {
    let _lock = ATTACK_LOCK.lock().await;
    let nodes = [node(program(), "victim", "", &[]).await];
    let url = &nodes[0].url;
    let began = Instant::now();
    for _ in 0..20 {
        assert_eq!(post(url, "/v1/mesh/join", "rubbish").await, 400);
        assert_eq!(
            post(url, "/v1/mesh/gossip", &forged(0..3_000, unused_url, "")).await,
            200
        );
        let long = format!("/{}", "a".repeat(20_000));
        assert_eq!(post(url, &long, "").await, 431);
    }
    // hyper sends the 431 itself, and the node counts it when the connection has ended.
    eventually("the last long head is counted", async || {
        nodes[0].requests().await.turned_away["headers"] >= 20
    })
    .await;
    let requests = nodes[0].requests().await;
    assert_eq!(
        (
            requests.total["mesh_refused"],
            requests.turned_away["headers"]
        ),
        (20, 20)
    );
    // The node logs one line in ten seconds. On a busy machine this test takes longer.
    let most = 1 + began.elapsed().as_secs() as usize / 10;
    let peer_lines = nodes[0].logged("127.0.0.1 ");
    assert!((1..=most).contains(&peer_lines.len()), "{peer_lines:#?}");
    eventually("the rejected ids are logged", async || {
        !nodes[0].logged("rejected from member lists").is_empty()
    })
    .await;
    let id_lines = nodes[0].logged("rejected from member lists");
    let most = 1 + began.elapsed().as_secs() as usize / 10;
    assert!((1..=most).contains(&id_lines.len()), "{id_lines:#?}");
}
