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

/// So many clients keep the gateway busy without overloading it.
const STEADY_CLIENTS: usize = 48;

/// How long a client waits.
const PATIENCE: Duration = Duration::from_secs(10);

/// The beginning of each phase is not counted.
const WARM_UP: Duration = Duration::from_secs(5);

/// An answer that takes longer is slow. The processor quota alone can delay an answer by several times the usual latency.
const SLOW: Duration = Duration::from_secs(1);

/// A request that has ended.
struct Finished {
    sent: Instant,
    ended: Instant,
    is_answered: bool,
    /// Whether it got 503 with `Retry-After`.
    is_refused: bool,
}

pub(super) async fn gateway(run: CaseRun) -> CaseResult {
    let group = Cgroup::with_processor_percent(5)?;
    let key = Key::generate().expose();
    let mut daemons = vec![start(&run, &key, "gateway", &[], "").await];
    let url = daemons[0].url.clone();
    let mut servers = Vec::new();
    for number in 0..NODES {
        let server = Server::start(Kind::Vllm, 1_000).await;
        let provider = server.provider("gpu", "");
        daemons.push(start(&run, &key, &format!("node-{number}"), &[&url], &provider).await);
        servers.push(server);
    }
    wait_for_members(&daemons).await;
    sleep(WARM_UP).await;
    group.take(daemons[0].pid());

    let client = Client::new(PATIENCE);
    let length = run.seconds(35, 20);
    let capacity = answers_per_second(&keep_busy(&client, &url, length).await, length);
    let surplus = offer(&client, &url, 1.5 * capacity, length)
        .await
        .join_all()
        .await;
    // The next overload meets a gateway that has stopped shedding load.
    offer(&client, &url, capacity / 4.0, WARM_UP)
        .await
        .join_all()
        .await;
    let overload = offer(&client, &url, 3.0 * capacity, length).await;
    let end = Instant::now();
    let afterwards = offer(&client, &url, capacity / 4.0, PATIENCE)
        .await
        .join_all()
        .await;
    let overload = overload.join_all().await;

    let affected = afterwards
        .iter()
        .filter(|it| !it.is_answered || it.ended - it.sent > SLOW);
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
async fn chat(client: Client, url: Url) -> Finished {
    let prompt = format!("{} {}", Rng::random().draw(), "text ".repeat(1_600));
    let messages = json!([{"role": "user", "content": prompt}]);
    let body = json!({"model": "m", "stream": true, "messages": messages, "test": {"tokens": 1}});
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
async fn keep_busy(client: &Client, url: &Url, length: Duration) -> Vec<Finished> {
    let end = Instant::now() + length;
    let mut requests: JoinSet<_> = (0..STEADY_CLIENTS)
        .map(|_| chat(client.clone(), url.clone()))
        .collect();
    let mut finished = Vec::new();
    while let Some(request) = requests.join_next().await {
        finished.push(request.expect("a client does not panic"));
        if Instant::now() < end {
            requests.spawn(chat(client.clone(), url.clone()));
        }
    }
    finished
}

/// Sends so many requests a second, whatever the answers are. Returns when the last one is sent.
async fn offer(client: &Client, url: &Url, rate: f64, length: Duration) -> JoinSet<Finished> {
    let start = Instant::now();
    let mut requests = JoinSet::new();
    for number in 0..(rate * length.as_secs_f64()) as u32 {
        sleep_until(start + Duration::from_secs_f64(f64::from(number) / rate)).await;
        requests.spawn(chat(client.clone(), url.clone()));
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
