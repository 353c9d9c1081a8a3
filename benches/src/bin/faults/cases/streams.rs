//! Streams through one gateway: thousands at once, clients that disconnect, and requests that end in many ways.

use crate::case_run::{CaseResult, CaseRun};
use crate::findings::{Findings, Limit};
use benches::quantile;
use benches::stand_in::{Behaviour, StandIn, send_times};
use lab::{DaemonProcess, NotRun, free_port, memory_bytes, wall, within};
use maia::Rng;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The limit for the duration of a request that ends in any way.
const REQUEST: Duration = Duration::from_secs(5);

/// The time for a node to notice disconnects.
const PATIENCE: Duration = Duration::from_secs(10);

/// Starts a gateway in front of one stand-in for a node.
async fn start(run: &CaseRun, behaviour: Behaviour) -> (DaemonProcess, SocketAddr, StandIn) {
    let [node_port, port] = [0; 2].map(|_| free_port(&["127.0.0.1"]));
    let node = StandIn::start(node_port, behaviour);
    let spec = format!(
        "  api: {{host: 127.0.0.1, port: {port}}}\n  services: {{agents: false}}\n  \
         limits: {{connections: 16384}}\n  peers: [{{name: node, url: \"http://{}\"}}]\n",
        node.address
    );
    let (command, url) = (
        lab::program(&run.program),
        format!("http://127.0.0.1:{port}"),
    );
    let gateway = DaemonProcess::start(command, "gateway", &url, &spec).await;
    (gateway, SocketAddr::from(([127, 0, 0, 1], port)), node)
}

/// Sends a request on a connection of its own.
async fn send(gateway: SocketAddr, wants_stream: bool) -> io::Result<TcpStream> {
    let body = format!("{{\"query\":\"q\",\"stream\":{wants_stream}}}");
    let head = head(&format!("Content-Length: {}", body.len()));
    let mut connection = TcpStream::connect(gateway).await?;
    connection.write_all((head + &body).as_bytes()).await?;
    Ok(connection)
}

fn head(length: &str) -> String {
    let json = "Content-Type: application/json";
    format!("POST /v1/agents/demo/run HTTP/1.1\r\nHost: x\r\n{json}\r\n{length}\r\n\r\n")
}

/// Opens 8,000 streams at once, measures the memory of the gateway, and reads them to the end.
pub(crate) async fn crowd(run: CaseRun) -> CaseResult {
    const STREAMS: usize = 8_000;
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let files = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"));
    let files = files.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok());
    if files.is_some_and(|files| files < 2 * STREAMS + 500) {
        return Err(NotRun(format!(
            "{files:?} open files are too few: ulimit -n 20000"
        )));
    }
    let pause = Duration::from_millis(500);
    let (gateway, address, _node) = start(
        &run,
        Behaviour {
            pause,
            ..Behaviour::default()
        },
    )
    .await;
    let idle = memory_bytes(gateway.pid(), "VmRSS");
    // More clients that connect at the same time could exceed the backlog of the listener.
    let connecting = Arc::new(Semaphore::new(100));
    let open = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..STREAMS {
        tasks.spawn(read_stream(
            address,
            Arc::clone(&connecting),
            Arc::clone(&open),
        ));
    }
    within(
        Duration::from_secs(60),
        "all streams are open",
        async || open.load(Ordering::Relaxed) == STREAMS,
    )
    .await;
    let memory = (memory_bytes(gateway.pid(), "VmRSS") - idle) as f64 / 1_024.0;
    let streams = tasks.join_all().await;
    let late: Vec<f64> = streams.iter().flatten().copied().collect();
    let mut found = Findings::default();
    found.say("memory of each", " KiB", memory / STREAMS as f64);
    let events = streams
        .iter()
        .filter(|late| late.len() == Behaviour::default().events);
    found.must(
        "complete streams",
        "",
        events.count() as f64,
        Limit::AtLeast(STREAMS as f64),
    );
    for (name, share) in [("latency of events, p50", 0.5), ("p99", 0.99)] {
        found.say(name, " ms", quantile(&late, share).unwrap_or(f64::NAN));
    }
    Ok(found)
}

/// Reads a stream to the end. Returns the latency of each event in milliseconds.
async fn read_stream(
    gateway: SocketAddr,
    connecting: Arc<Semaphore>,
    open: Arc<AtomicUsize>,
) -> Vec<f64> {
    let permit = connecting.acquire().await.expect("it is never closed");
    let mut connection = send(gateway, true)
        .await
        .expect("the gateway accepts connections");
    let (mut late, mut text) = (Vec::new(), Vec::new());
    let mut opening = Some(permit);
    while !text.ends_with(b"0\r\n\r\n") {
        text.clear();
        if connection
            .read_buf(&mut text)
            .await
            .is_ok_and(|read| read == 0)
        {
            break;
        }
        let now = wall();
        late.extend(send_times(&text).iter().map(|at| (now - at) * 1_000.0));
        if !late.is_empty() && opening.take().is_some() {
            open.fetch_add(1, Ordering::Relaxed);
        }
    }
    late
}

/// 200 clients disconnect before the first byte, and 200 after it. Measures when the node has noticed all of them.
pub(crate) async fn disconnects(run: CaseRun) -> CaseResult {
    const CLIENTS: usize = 200;
    /// A gateway waits for five seconds, because a client that only closes its side still reads the response.
    const LIMIT: Limit = Limit::AtMost(6.0);
    let mut found = Findings::default();
    let hour = Duration::from_secs(3_600);
    for (takes, when) in [(hour, "before"), (Duration::ZERO, "after")] {
        let behaviour = Behaviour {
            takes,
            events: usize::MAX,
            pause: Duration::from_millis(50),
            ..Behaviour::default()
        };
        let (_gateway, address, node) = start(&run, behaviour).await;
        let mut connections = Vec::new();
        for _ in 0..CLIENTS {
            let connection = send(address, true).await;
            connections.push(connection.expect("the gateway accepts connections"));
        }
        within(PATIENCE, "all requests reach the node", async || {
            node.open() == CLIENTS
        })
        .await;
        if takes.is_zero() {
            for connection in &mut connections {
                let first = connection.read(&mut [0; 2_048]).await;
                first.expect("the gateway responds");
            }
        }
        drop(connections);
        let took = within(PATIENCE, "the node notices all disconnects", async || {
            node.open() == 0
        });
        let what = format!("all noticed {when} the first byte after");
        found.must(&what, " s", took.await.as_secs_f64(), LIMIT);
    }
    Ok(found)
}

/// Sends requests that end in many ways while the node is killed again and again. No request may be left in flight.
pub(crate) async fn endings(run: CaseRun) -> CaseResult {
    const CLIENTS: u64 = 64;
    let behaviour = Behaviour {
        takes: Duration::from_millis(1),
        varies: true,
        events: 3,
        pause: Duration::from_millis(1),
        ..Behaviour::default()
    };
    let (gateway, address, mut node) = start(&run, behaviour).await;
    let requests = if run.is_slice { 200 } else { 15_000 };
    let mut clients = JoinSet::new();
    for seed in 0..CLIENTS {
        clients.spawn(end_requests(address, seed, requests));
    }
    let (mut kills, mut timed_out) = (0, 0);
    loop {
        match timeout(Duration::from_millis(700), clients.join_next()).await {
            Ok(Some(ended)) => timed_out += ended.expect("a client does not panic"),
            Ok(None) => break,
            Err(_) => {
                let port = node.address.port();
                drop(node);
                node = StandIn::start(port, behaviour);
                kills += 1;
            }
        }
    }
    let mut found = Findings::default();
    found.say("requests", "", (CLIENTS * requests) as f64);
    found.say("times the node was killed", "", f64::from(kills));
    found.never("requests that took longer than 5 s", timed_out);
    within(PATIENCE, "no request is in flight", async || {
        let requests = gateway.requests().await;
        requests.forwarded + requests.active == 0
    })
    .await;
    found.remark("none in flight at the end");
    Ok(found)
}

/// Sends requests one after the other, each ending in a random way. Returns how many took too long.
async fn end_requests(gateway: SocketAddr, seed: u64, requests: u64) -> usize {
    let mut rng = Rng::from_seed(seed);
    let mut timed_out = 0;
    for _ in 0..requests {
        let pause = Duration::from_micros(rng.below(3_000) as u64);
        // Errors are expected. Only a timeout counts.
        let ended = timeout(REQUEST, end_request(gateway, rng.below(10), pause)).await;
        timed_out += usize::from(ended.is_err());
    }
    timed_out
}

/// Sends one request that ends in one of ten ways.
async fn end_request(gateway: SocketAddr, way: usize, pause: Duration) -> io::Result<()> {
    let incomplete = match way {
        // Complete responses: JSON, and a stream.
        0 | 1 => {
            let mut connection = send(gateway, way == 1).await?;
            let mut text = Vec::new();
            while !text.ends_with(b"0\r\n\r\n") && !text.ends_with(b"}") {
                if connection.read_buf(&mut text).await? == 0 {
                    break;
                }
            }
            return Ok(());
        }
        // The client disconnects at once, later, or after the first byte.
        2 => return send(gateway, true).await.map(drop),
        3 => {
            let _connection = send(gateway, false).await?;
            sleep(pause).await;
            return Ok(());
        }
        4 => {
            let mut connection = send(gateway, true).await?;
            return connection.read(&mut [0; 2_048]).await.map(drop);
        }
        5 => "POST /v1/agents/demo/run HTTP/1.1\r\nHost: x\r\nContent-Le".to_owned(),
        6 => head("Content-Length: 100") + "{\"query\":",
        7 => head("Transfer-Encoding: chunked") + "5\r\n{\"que",
        8 => head("Transfer-Encoding: chunked") + "5\r\n{\"que\r\nzz\r\n",
        _ => "\x16\x03\x01 rubbish\r\n\r\n".to_owned(),
    };
    let mut connection = TcpStream::connect(gateway).await?;
    connection.write_all(incomplete.as_bytes()).await?;
    sleep(pause).await;
    Ok(())
}
