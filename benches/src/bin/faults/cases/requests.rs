//! Requests that fail when nodes are killed, restarted or overloaded.
//!
//! Each worker has an agent server for two agents. One of them is idempotent, so its requests may run twice.

use crate::case_run::{CaseResult, CaseRun};
use crate::findings::{Findings, Limit};
use astromesh_core::api::AgentList;
use benches::quantile;
use benches::stand_in::{Behaviour, StandIn};
use lab::{DaemonProcess, FinishedRequest, PATIENCE, RequestLoad, free_port, within};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::time::sleep;

const IDEMPOTENT: &str = "twice";
const AGENTS: &[&str] = &[IDEMPOTENT, "once"];

/// The requests a second.
const RATE: f64 = 2_000.0;

/// More requests than are ever in flight.
const NO_LIMIT: u32 = 100_000;

/// A gateway and three workers.
struct WorkerMesh {
    gateway: DaemonProcess,
    workers: Vec<DaemonProcess>,
    _agents: Vec<StandIn>,
}

impl WorkerMesh {
    async fn start(run: &CaseRun) -> Self {
        let gateway = start_node(run, "gateway", None, &gateway_in("")).await;
        let takes = Duration::from_millis(5);
        let behaviour = Behaviour {
            takes,
            ..Behaviour::default()
        };
        let (mut workers, mut agents) = (Vec::new(), Vec::new());
        for name in ["worker-1", "worker-2", "worker-3"] {
            let agent = StandIn::start(0, behaviour);
            let mesh = format!("mesh: {{enabled: true, seeds: [{}]}}", gateway.url);
            workers.push(start_node(run, name, Some(&agent), &mesh).await);
            agents.push(agent);
        }
        wait_for_workers(&gateway, 3).await;
        let _agents = agents;
        Self {
            gateway,
            workers,
            _agents,
        }
    }
}

/// Returns the settings of a gateway that joins the mesh of `seed`, if it is not empty.
fn gateway_in(seed: &str) -> String {
    format!(
        "services: {{agents: false, inference: false}}\n  mesh: {{enabled: true, seeds: [{seed}]}}"
    )
}

/// Starts a node on loopback with these settings. If it is a worker, `agent` is the server of its agents.
async fn start_node(
    run: &CaseRun,
    name: &str,
    agent: Option<&StandIn>,
    settings: &str,
) -> DaemonProcess {
    let folder = TempDir::new().expect("a temporary folder");
    let agents = folder.path().join("agents");
    std::fs::create_dir(&agents).expect("a new folder is writable");
    for (name, agent) in AGENTS.iter().filter_map(|name| Some((name, agent?))) {
        let (idempotent, address) = (*name == IDEMPOTENT, agent.address);
        let text = format!(
            "apiVersion: astromesh/v1\nkind: Agent\nmetadata: {{name: {name}}}\nspec:\n  \
             idempotent: {idempotent}\n  http: {{url: \"http://{address}/\"}}\n"
        );
        let file = agents.join(format!("{name}.agent.yaml"));
        std::fs::write(file, text).expect("a new folder is writable");
    }
    let port = free_port(&["127.0.0.1"]);
    let api = format!("api: {{host: 127.0.0.1, port: {port}}}");
    let spec = format!("  {api}\n  defaults: {{echo: false}}\n  {settings}\n");
    let mut command = lab::program(&run.program);
    command.env("ASTROMESH_NODE_NAME", name);
    let url = format!("http://127.0.0.1:{port}");
    DaemonProcess::start_in(folder, command, name, &url, &spec).await
}

/// Waits until the gateway sees this number of alive nodes for each agent.
async fn wait_for_workers(gateway: &DaemonProcess, workers: usize) {
    within(PATIENCE, "the gateway sees all workers", async || {
        let list: Option<AgentList> = gateway.get("/v1/agents").await.json().ok();
        let agents = list.map(|list| list.agents).unwrap_or_default();
        let alive = agents.iter().map(|agent| {
            let nodes = agent.nodes.iter();
            nodes.filter(|node| node.status.as_str() == "alive").count()
        });
        agents.len() == AGENTS.len() && alive.min() >= Some(workers)
    })
    .await;
}

/// Kills one of three workers under load, and restarts it.
pub(crate) async fn crash(run: CaseRun) -> CaseResult {
    let between = Duration::from_millis(2_500);
    let mut mesh = WorkerMesh::start(&run).await;
    let load = RequestLoad::start(&mesh.gateway, AGENTS, RATE, NO_LIMIT);
    sleep(between).await;
    let in_flight = load.in_flight();
    let killed = Instant::now();
    mesh.workers[0].kill();
    sleep(between).await;
    let accepts = mesh.workers[0].restart().await;
    sleep(between).await;
    let report = load.end().await;

    let mut found = Findings::default();
    found.say("requests", "", report.requests.len() as f64);
    let failed = report.failed();
    let is_idempotent = |one: &&&FinishedRequest| one.agent == IDEMPOTENT;
    let idempotent = failed.iter().filter(is_idempotent).count();
    found.never("failed idempotent requests", idempotent);
    let others = failed.len() - idempotent;
    found.say("failed others", "", others as f64);
    found.never(
        "failed others that were not in flight",
        others.saturating_sub(in_flight),
    );
    // The result of a request in flight is unknown, so the client gets 502 at once.
    let (unknown, strange): (Vec<_>, Vec<_>) =
        failed.into_iter().partition(|one| one.status == Some(502));
    found.never("failures without 502", strange.len());
    strange
        .first()
        .inspect(|one| found.remark(format!("{one:?}")));
    let last = unknown
        .iter()
        .map(|one| one.answered.saturating_duration_since(killed))
        .max();
    found.must(
        "last 502 after",
        " ms",
        millis(last.unwrap_or_default()),
        Limit::AtMost(5.0),
    );
    let ran_later = report
        .requests
        .iter()
        .filter(|one| one.sent > accepts && one.is_ok() && one.node == mesh.workers[0].name);
    let back = ran_later.map(|one| one.sent - accepts).min();
    let back = back.expect("the restarted worker gets requests");
    found.must(
        "restarted worker gets requests after",
        " ms",
        millis(back),
        Limit::AtMost(250.0),
    );
    Ok(found)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}

/// Restarts three workers one after the other under load.
pub(crate) async fn rolling_workers(run: CaseRun) -> CaseResult {
    let mut mesh = WorkerMesh::start(&run).await;
    let load = RequestLoad::start(&mesh.gateway, AGENTS, RATE, NO_LIMIT);
    let mut found = Findings::default();
    for worker in &mut mesh.workers {
        restart_gracefully(worker, &mut found).await;
        wait_for_workers(&mesh.gateway, 3).await;
    }
    no_request_failed(load, found).await
}

/// Restarts two gateways one after the other, behind a third node that has them as static peers.
pub(crate) async fn rolling_gateways(run: CaseRun) -> CaseResult {
    let mesh = WorkerMesh::start(&run).await;
    let seed = mesh.gateway.url.to_string();
    let second = start_node(&run, "gateway-2", None, &gateway_in(&seed)).await;
    wait_for_workers(&second, 3).await;
    let peers = format!(
        "{{name: one, url: \"{seed}\"}}, {{name: two, url: \"{}\"}}",
        second.url
    );
    let settings = format!("services: {{agents: false, inference: false}}\n  peers: [{peers}]");
    let front = start_node(&run, "front", None, &settings).await;
    let load = RequestLoad::start(&front, AGENTS, RATE, NO_LIMIT);
    let mut gateways = [mesh.gateway, second];
    let mut found = Findings::default();
    for gateway in &mut gateways {
        restart_gracefully(gateway, &mut found).await;
        wait_for_workers(gateway, 3).await;
    }
    no_request_failed(load, found).await
}

/// Stops a node with SIGTERM after some time under load, and starts it again.
async fn restart_gracefully(node: &mut DaemonProcess, found: &mut Findings) {
    sleep(Duration::from_millis(1_500)).await;
    let stopped = Instant::now();
    node.signal("-TERM");
    node.exit_code().await;
    found.say("shutdown took", " s", stopped.elapsed().as_secs_f64());
    node.restart().await;
}

async fn no_request_failed(load: RequestLoad, mut found: Findings) -> CaseResult {
    sleep(Duration::from_millis(1_500)).await;
    let report = load.end().await;
    let failed = report.failed();
    found.say("requests", "", report.requests.len() as f64);
    // A gateway that lacks processor time refuses requests without any restart. These have not run.
    let (refused, lost): (Vec<_>, Vec<_>) = failed
        .into_iter()
        .partition(|one| matches!(one.status, Some(429 | 503)) && one.retry_after.is_some());
    found.never("refused requests", refused.len());
    found.never("lost requests", lost.len());
    for first in [refused.first(), lost.first()].into_iter().flatten() {
        found.remark(format!("{first:?}"));
    }
    Ok(found)
}

/// The time of each load on the overloaded agent. The first second is not counted.
const LOAD_TIME: Duration = Duration::from_secs(8);

/// Sends twice as many requests to a node as its agent can handle.
pub(crate) async fn overload(run: CaseRun) -> CaseResult {
    let (at_a_time, takes) = (16, Duration::from_millis(50));
    let agent = StandIn::start(
        0,
        Behaviour {
            takes,
            at_a_time,
            ..Behaviour::default()
        },
    );
    let limits = format!("limits: {{concurrent_requests: {at_a_time}}}");
    let node = start_node(&run, "node", Some(&agent), &limits).await;
    let capacity = at_a_time as f64 / takes.as_secs_f64();
    let calm = under_load(&node, 0.7 * capacity).await;
    let heavy = under_load(&node, 2.0 * capacity).await;

    let quantile_of = |requests: &[FinishedRequest], status, share| {
        let of_status = requests.iter().filter(|one| one.status == Some(status));
        let times: Vec<_> = of_status
            .map(|one| millis(one.answered - one.sent))
            .collect();
        quantile(&times, share).expect("there are such responses")
    };
    let accepted = heavy.iter().filter(|one| one.is_ok()).count() as f64;
    let goodput = 100.0 * accepted / (LOAD_TIME.as_secs_f64() - 1.0) / capacity;
    let usual = quantile_of(&calm, 200, 0.99);
    let mut found = Findings::default();
    found.say("p99 at 70 % load", " ms", usual);
    found.must(
        "successful, of the capacity",
        " %",
        goodput,
        Limit::AtLeast(95.0),
    );
    let late = quantile_of(&heavy, 200, 0.99) / usual;
    found.must(
        "p99 of accepted requests, of the usual",
        " times",
        late,
        Limit::AtMost(2.0),
    );
    let rejection = quantile_of(&heavy, 429, 0.5);
    found.must(
        "median time until rejection",
        " ms",
        rejection,
        Limit::AtMost(1.0),
    );
    let after = heavy.iter().filter_map(|one| one.retry_after).max();
    sleep(Duration::from_secs(
        after.expect("rejections have a Retry-After"),
    ))
    .await;
    let retried = FinishedRequest::send(&node.client, &node.url, "once").await;
    found.always("a retry after Retry-After succeeds", retried.is_ok());
    Ok(found)
}

/// Sends this number of requests a second, and returns the results without the first second.
async fn under_load(node: &DaemonProcess, rate: f64) -> Vec<FinishedRequest> {
    let begun = Instant::now();
    let load = RequestLoad::start(node, AGENTS, rate, NO_LIMIT);
    sleep(LOAD_TIME).await;
    let mut requests = load.end().await.requests;
    let counted = begun + Duration::from_secs(1)..begun + LOAD_TIME;
    requests.retain(|one| counted.contains(&one.answered));
    requests
}
