//! A gateway that gets up to three times the requests that it can forward.

use crate::case_run::{CaseResult, CaseRun};
use crate::cgroup::Cgroup;
use crate::findings::{Findings, Limit};
use astromesh_core::http::{Client, full};
use hyper::header::RETRY_AFTER;
use hyper::{Request, StatusCode};
use lab::servers::engine::{Kind, Server};
use lab::{DaemonProcess, free_address, wait_for_members};
use maia::key::Key;
use maia::{Rng, Url};
use serde_json::json;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const NODES: usize = 8;

/// The time for each token of an answer.
const TOKEN_GAP: Duration = Duration::from_millis(20);

/// How long a client waits.
const PATIENCE: Duration = Duration::from_secs(10);

/// The beginning of each phase is not counted.
const WARM_UP: Duration = Duration::from_secs(5);

/// An answer that takes so much longer than its tokens is slow. The processor quota alone can delay an answer by several times the usual latency.
const SLOW: Duration = Duration::from_secs(1);

/// The clients of a gateway.
#[derive(Clone)]
struct Clients {
    client: Client,
    url: Url,
    /// The length of each answer.
    tokens: u32,
}

/// A request that has ended.
struct Finished {
    sent: Instant,
    ended: Instant,
    is_answered: bool,
    /// Whether it got 503 with `Retry-After`.
    is_refused: bool,
}

/// The hardest case: a rejection costs the gateway almost as much as an answer.
pub(super) async fn one_token(run: CaseRun) -> CaseResult {
    gateway(run, 1, 48).await
}

pub(super) async fn real_answers(run: CaseRun) -> CaseResult {
    gateway(run, 200, 80).await
}

/// So many `steady_clients` keep the gateway busy without overloading it.
async fn gateway(run: CaseRun, tokens: u32, steady_clients: usize) -> CaseResult {
    let group = Cgroup::with_processor_percent(5)?;
    let key = Key::generate().expose();
    let mut daemons = vec![start(&run, &key, "gateway", &[], "").await];
    let url = daemons[0].url.clone();
    let mut servers = Vec::new();
    for number in 0..NODES {
        let server = Server::start(Kind::Vllm, 1_000).await;
        server.engine.set_token_gap(TOKEN_GAP);
        let provider = server.provider("gpu", "");
        daemons.push(start(&run, &key, &format!("node-{number}"), &[&url], &provider).await);
        servers.push(server);
    }
    wait_for_members(&daemons).await;
    sleep(WARM_UP).await;
    group.take(daemons[0].pid());

    let clients = Clients {
        client: Client::new(PATIENCE),
        url,
        tokens,
    };
    let length = run.seconds(35, 20);
    let capacity = answers_per_second(&keep_busy(&clients, steady_clients, length).await, length);
    let surplus = offer(&clients, 1.5 * capacity, length)
        .await
        .join_all()
        .await;
    // The next overload meets a gateway that has stopped shedding load.
    offer(&clients, capacity / 4.0, WARM_UP)
        .await
        .join_all()
        .await;
    let overload = offer(&clients, 3.0 * capacity, length).await;
    let end = Instant::now();
    let afterwards = offer(&clients, capacity / 4.0, PATIENCE)
        .await
        .join_all()
        .await;
    let overload = overload.join_all().await;

    let affected = afterwards
        .iter()
        .filter(|it| !it.is_answered || it.ended - it.sent > SLOW + tokens * TOKEN_GAP);
    let recovery = affected.map(|it| it.sent - end).max().unwrap_or_default();
    let goodput = |requests| 100.0 * answers_per_second(requests, length) / capacity;
    let lost = overload
        .iter()
        .filter(|it| !it.is_answered && !it.is_refused);
    let lost = 100.0 * lost.count() as f64 / overload.len() as f64;
    let metrics = daemons[0].get("/metrics").await.body;
    let ejections: f64 = String::from_utf8_lossy(&metrics)
        .lines()
        .find_map(|line| {
            line.strip_prefix("astromesh_ejections_total ")?
                .parse()
                .ok()
        })
        .expect("the gateway has this metric");
    let mut found = Findings::default();
    found.say("capacity", " requests/s", capacity);
    found.must(
        "goodput at 1.5 times",
        " %",
        goodput(&surplus),
        Limit::AtLeast(60.0),
    );
    // Goodput falls steeply near this load, so a small error in the capacity would decide a limit.
    found.say("goodput at 3 times", " %", goodput(&overload));
    found.must(
        "neither answered nor refused",
        " %",
        lost,
        Limit::AtMost(5.0),
    );
    found.must("ejections", "", ejections, Limit::AtMost(0.0));
    found.must("recovery", " s", recovery.as_secs_f64(), Limit::AtMost(5.0));
    Ok(found)
}

async fn start(
    run: &CaseRun,
    key: &str,
    name: &str,
    seeds: &[&Url],
    provider: &str,
) -> DaemonProcess {
    let address = free_address();
    let api = format!(
        "host: 127.0.0.1, port: {}, trust_local: true",
        address.port()
    );
    let services = format!(
        "agents: false, observability: true, inference: {}",
        !provider.is_empty()
    );
    let spec =
        lab::spec(name, &api, &services, "", seeds) + &format!("  providers: [{provider}]\n");
    let mut command = lab::program(&run.program);
    command.env("ASTROMESH_KEY", key);
    DaemonProcess::start(command, name, &format!("http://{address}"), &spec).await
}

/// Sends a new prompt of 8 kB, which is long enough for quotes.
async fn chat(clients: Clients) -> Finished {
    let Clients {
        client,
        url,
        tokens,
    } = clients;
    let prompt = format!("{} {}", Rng::random().draw(), "text ".repeat(1_600));
    let messages = json!([{"role": "user", "content": prompt}]);
    let body =
        json!({"model": "m", "stream": true, "messages": messages, "test": {"tokens": tokens}});
    let request = Request::post("/v1/chat/completions").body(full(body.to_string()));
    let sent = Instant::now();
    let answer = client
        .send_request(&url, request.expect("the path is valid"))
        .await;
    Finished {
        sent,
        ended: Instant::now(),
        is_answered: answer
            .as_ref()
            .is_ok_and(|it| it.body.ends_with(b"[DONE]\n\n")),
        is_refused: answer.is_ok_and(|it| {
            it.status == StatusCode::SERVICE_UNAVAILABLE && it.headers.contains_key(RETRY_AFTER)
        }),
    }
}

/// Each client sends its next request when it has an answer.
async fn keep_busy(clients: &Clients, count: usize, length: Duration) -> Vec<Finished> {
    let end = Instant::now() + length;
    let mut requests: JoinSet<_> = (0..count).map(|_| chat(clients.clone())).collect();
    let mut finished = Vec::new();
    while let Some(request) = requests.join_next().await {
        finished.push(request.expect("a client does not panic"));
        if Instant::now() < end {
            requests.spawn(chat(clients.clone()));
        }
    }
    finished
}

/// Sends so many requests a second, whatever the answers are. Returns when the last one is sent.
async fn offer(clients: &Clients, rate: f64, length: Duration) -> JoinSet<Finished> {
    let start = Instant::now();
    let mut requests = JoinSet::new();
    for number in 0..(rate * length.as_secs_f64()) as u32 {
        sleep_until(start + Duration::from_secs_f64(f64::from(number) / rate)).await;
        requests.spawn(chat(clients.clone()));
    }
    requests
}

fn answers_per_second(requests: &[Finished], length: Duration) -> f64 {
    let start = requests
        .iter()
        .map(|it| it.sent)
        .min()
        .expect("the gateway answers");
    let counted = start + WARM_UP..start + length;
    let answers = requests
        .iter()
        .filter(|it| it.is_answered && counted.contains(&it.ended));
    answers.count() as f64 / (length - WARM_UP).as_secs_f64()
}
