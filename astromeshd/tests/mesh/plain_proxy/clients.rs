//! Sends the requests of a scene, to a mesh or to plain proxies, and checks each answer.

use super::scene::{CHAT, Call, Event, Kind, Machine, Scene};
use astromesh_core::http::{Body, Pool, PoolSettings, Reach, full};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::{Request, StatusCode};
use lab::servers::engine::{self, REFUSAL, Server};
use maia::Url;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

pub(super) const RUN_PATH: &str = "/v1/agents/coder/run";

/// Longer than each default timeout of a request.
const PATIENCE: Duration = Duration::from_secs(700);

/// What stands between the clients and the servers.
pub(super) trait Gateways {
    /// Returns the body of a successful response.
    async fn send(
        &self,
        gateway: usize,
        request: impl Fn() -> Request<Body>,
    ) -> Result<String, String>;

    async fn apply(&self, event: Event);
}

/// For each request of a scene, how long it took or why it failed. A bad request that has got its error takes no time.
#[derive(Debug)]
pub(super) struct Results(pub(super) Vec<Result<Duration, Failure>>);

#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) after: Duration,
    reason: String,
}

/// The servers of a machine.
pub(super) struct Servers {
    pub(super) model: Server,
    /// The model server after a reload.
    pub(super) next_model: Server,
    pub(super) agent: Server,
}

impl Servers {
    pub(super) async fn start(machine: &Machine) -> Self {
        let start = async || {
            let server = Server::start(engine::Kind::Vllm, machine.slots).await;
            server.engine.set_token_gap(machine.token_gap);
            server
        };
        Self {
            model: start().await,
            next_model: start().await,
            agent: start().await,
        }
    }
}

impl Results {
    /// Without the requests that a server itself has refused: chance decides which ones these are.
    pub(super) fn failures(&self) -> Vec<String> {
        self.failures_except(&[])
    }

    /// The same without the requests that have these numbers.
    pub(super) fn failures_except(&self, numbers: &[usize]) -> Vec<String> {
        let mut failures = Vec::new();
        for (number, result) in self.0.iter().enumerate() {
            if let Err(Failure { reason, after }) = result
                && !reason.contains(REFUSAL)
                && !numbers.contains(&number)
            {
                failures.push(format!("request {number}, after {after:.1?}: {reason}"));
            }
        }
        failures
    }

    pub(super) fn total_seconds(&self) -> f64 {
        self.0.iter().flatten().sum::<Duration>().as_secs_f64()
    }

    pub(super) fn longest(&self) -> Duration {
        *self.0.iter().flatten().max().unwrap()
    }
}

/// Connections that stay open as long as those of a usual proxy.
pub(super) fn connections() -> Pool {
    Pool::new(PoolSettings {
        idle_timeout: Duration::from_secs(60),
        ..PoolSettings::new(Reach::Anywhere)
    })
}

/// Returns the status and the body of the response. An error says how the connection has failed.
pub(super) async fn fetch(
    pool: &Pool,
    address: SocketAddr,
    request: Request<Body>,
) -> Result<(StatusCode, String), String> {
    let url: Url = format!("http://{address}").parse().unwrap();
    let response = pool
        .send(&url, request)
        .await
        .map_err(|it| it.to_string())?;
    let status = response.status();
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(|it| it.to_string())?;
    Ok((status, String::from_utf8(body.to_bytes().to_vec()).unwrap()))
}

/// Returns the body of a successful response.
pub(super) fn success((status, body): (StatusCode, String)) -> Result<String, String> {
    if !status.is_success() {
        return Err(format!("{status}: {body}"));
    }
    Ok(body)
}

/// Opens some connections, and lets the gateways get to know the machines.
pub(super) async fn warm_up(scene: &Scene, gateways: &impl Gateways) {
    for gateway in 0..scene.gateways {
        let call = Call {
            gateway,
            tokens: 2,
            ..CHAT
        };
        let calls = (0..2 * scene.machines.len()).map(|_| ask(gateways, "warm-up", &call));
        for result in join_all(calls).await {
            result.unwrap();
        }
    }
}

pub(super) async fn play(scene: &Scene, gateways: &impl Gateways) -> Results {
    let start = Instant::now();
    let calls = scene.calls.iter().enumerate().map(async |(number, call)| {
        sleep_until(start + call.at).await;
        ask(gateways, &number.to_string(), call).await
    });
    let events = scene.events.iter().map(async |(at, event)| {
        sleep_until(start + *at).await;
        gateways.apply(*event).await;
    });
    Results(tokio::join!(join_all(calls), join_all(events)).0)
}

pub(super) async fn ask(
    gateways: &impl Gateways,
    name: &str,
    call: &Call,
) -> Result<Duration, Failure> {
    let start = Instant::now();
    let answer = timeout(
        PATIENCE,
        gateways.send(call.gateway, || request(name, call)),
    )
    .await;
    let reason = match answer {
        Err(_) => "no answer".to_owned(),
        Ok(Err(_)) if call.is_bad => return Ok(Duration::ZERO),
        // After a long wait, a stream has begun with the status 200, and its last event has the error.
        Ok(Ok(answer)) if call.is_bad && answer.contains("\"error\"") => return Ok(Duration::ZERO),
        Ok(Err(reason)) => reason,
        Ok(Ok(answer)) if is_complete(call, &answer) => return Ok(start.elapsed()),
        Ok(Ok(answer)) => {
            let last = answer.trim_end().lines().last().unwrap_or_default();
            format!("the {:?} is incomplete: {last}", call.kind)
        }
    };
    let after = start.elapsed();
    Err(Failure { after, reason })
}

fn request(name: &str, call: &Call) -> Request<Body> {
    let text = "text ".repeat(call.prompt_bytes / 5);
    let prompt = match call.document {
        Some(document) => format!("document {document} {text} {name}"),
        None => format!("{name} {text}"),
    };
    let mut body = json!({"test": {"name": name, "tokens": call.tokens, "is_bad": call.is_bad}});
    let mut path = RUN_PATH;
    if call.kind == Kind::AgentRun {
        body["query"] = json!(prompt);
    } else {
        path = "/v1/chat/completions";
        body["model"] = json!("m");
        body["messages"] = json!([{"role": "user", "content": prompt}]);
        body["stream"] = json!(call.kind != Kind::WholeAnswer);
    }
    if call.kind == Kind::ToolCall {
        body["tools"] = json!([{"type": "function", "function": {"name": "f"}}]);
    }
    Request::post(path).body(full(body.to_string())).unwrap()
}

/// A stream must have each token once, and its end.
fn is_complete(call: &Call, answer: &str) -> bool {
    if matches!(call.kind, Kind::WholeAnswer | Kind::AgentRun) {
        return answer.contains("\"ok\"");
    }
    let mut text = String::new();
    for data in answer
        .lines()
        .filter_map(|line| line.strip_prefix("data: "))
    {
        let event: Value = serde_json::from_str(data).unwrap_or_default();
        text += event["choices"][0]["delta"]["content"]
            .as_str()
            .unwrap_or_default();
    }
    let tokens = text.split_whitespace().map(|it| it.parse::<u64>().unwrap());
    tokens.eq(0..call.tokens) && answer.contains("data: [DONE]")
}
