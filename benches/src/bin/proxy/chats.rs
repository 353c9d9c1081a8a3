//! The processor time of requests to models, and the time to the first token.
//!
//! The speed of a shared machine changes within seconds. So all proxies run at once and get load in turns, and only the turns of one
//! round are compared with each other.

use super::haproxy;
use super::http_client::HttpClient;
use super::process::GatewayProcess;
use super::routers::Router;
use super::workloads::{SHORT_CHAT, STREAM, TOKEN_INTERVAL, TOKENS, WORKLOADS, Workload};
use benches::stand_in::{Behaviour, StandIn};
use benches::{machine, quantile};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

/// The threads of each proxy.
const THREADS: usize = 2;

/// A way from a client to the model servers.
struct Route {
    name: String,
    address: SocketAddr,
    /// The proxies on it. The processor time is that of the first, which the client calls.
    proxies: Vec<GatewayProcess>,
}

/// What a route did in one round.
struct Turn {
    cpu_us: f64,
    /// For each request, the time until its body began.
    first_byte_ms: Vec<f64>,
}

/// Measures HAProxy, the `routers` and each of the named `programs` for the given number of `rounds`. Returns Markdown tables. With `only`, it measures just the
/// processor time of the workloads whose name has this text.
pub(crate) fn measure(
    haproxy: &Path,
    routers: &[(&Router, PathBuf)],
    programs: &[(String, PathBuf)],
    rounds: usize,
    only: Option<&str>,
) -> String {
    let behaviour = Behaviour {
        events: TOKENS,
        pause: TOKEN_INTERVAL,
        ..Behaviour::default()
    };
    let servers = [behaviour; 2].map(|behaviour| StandIn::start(0, behaviour));
    let servers = servers.each_ref().map(|server| server.address);
    let mut routes = vec![through_haproxy(haproxy, "HAProxy", &servers)];
    for (router, program) in routers {
        routes.push(through_router(router, program, &servers));
    }
    for (build, program) in programs {
        routes.push(through_node(program, format!("a node{build}"), &servers));
        let node = through_node(program, String::new(), &servers);
        routes.push(through_gateway(program, format!("a gateway{build}"), node));
    }
    let cpu = processor_time(&routes, rounds, only.unwrap_or_default());
    if only.is_some() {
        return cpu;
    }

    // These show what the machine itself adds to the latency of none and of two hops.
    let behind = through_haproxy(haproxy, "", &servers);
    let mut two = through_haproxy(haproxy, "HAProxy twice", &[behind.address]);
    two.proxies.extend(behind.proxies);
    let direct = Route {
        name: "no proxy".to_owned(),
        address: servers[0],
        proxies: Vec::new(),
    };
    routes.splice(1..1, [two]);
    routes.insert(0, direct);
    let first_token = first_token(&routes, rounds);
    format!(
        "{cpu}\n{first_token}\nMedians of {rounds} rounds. Each proxy has {THREADS} threads. A multiple is the median of the ratios within a \
         round, with its quartiles. A gateway forwards to a node, whose processor time is not counted.\n"
    )
}

fn processor_time(routes: &[Route], rounds: usize, only: &str) -> String {
    let mut table = heading("processor time for each request", routes);
    for workload in WORKLOADS.iter().filter(|it| it.name.contains(only)) {
        let turns = take_turns(routes, workload, rounds);
        let (haproxy, others) = turns.split_first().expect("HAProxy is the first");
        let micros: Vec<f64> = haproxy.iter().map(|turn| turn.cpu_us).collect();
        table += &format!("| {} | {:.0} µs |", workload.name, at(&micros, 0.5));
        for turns in others {
            let ratios = turns
                .iter()
                .zip(&micros)
                .map(|(turn, base)| turn.cpu_us / base);
            let ratios: Vec<f64> = ratios.collect();
            let [low, median, high] = [0.25, 0.5, 0.75].map(|share| at(&ratios, share));
            table += &format!(" {median:.2} × ({low:.2} to {high:.2}) |");
        }
        table += "\n";
    }
    table
}

fn first_token(routes: &[Route], rounds: usize) -> String {
    let mut table = heading("time to the first token, median and p90", routes);
    for (name, connections) in [("1 stream", 1), ("32 streams", STREAM.connections)] {
        let workload = Workload {
            name,
            connections,
            ..STREAM
        };
        table += &format!("| {name} |");
        for turns in take_turns(routes, &workload, rounds) {
            let times = turns.into_iter().flat_map(|turn| turn.first_byte_ms);
            let times: Vec<f64> = times.collect();
            table += &format!(" {:.2}, {:.2} ms |", at(&times, 0.5), at(&times, 0.9));
        }
        table += "\n";
    }
    table
}

fn heading(title: &str, routes: &[Route]) -> String {
    let names: Vec<&str> = routes.iter().map(|route| route.name.as_str()).collect();
    let line = " --- |".repeat(1 + routes.len());
    format!("| {title} | {} |\n|{line}\n", names.join(" | "))
}

fn at(values: &[f64], share: f64) -> f64 {
    quantile(values, share).unwrap_or(f64::NAN)
}

/// Returns the turns of each route. A first round opens the connections, and is not counted.
fn take_turns(routes: &[Route], workload: &Workload, rounds: usize) -> Vec<Vec<Turn>> {
    eprintln!("measuring {}", workload.name);
    let runtime = runtime();
    let clients = routes.iter().map(|route| {
        let bodies = (0..workload.connections.into()).map(workload.body);
        let client = |body| HttpClient::post(route.address, workload.path, &format!("{body}"));
        bodies.map(client).collect::<Vec<_>>()
    });
    let mut clients: Vec<_> = clients.collect();
    let mut turns: Vec<Vec<Turn>> = routes.iter().map(|_| Vec::new()).collect();
    for round in 0..=rounds {
        // The order changes in each round.
        for place in (0..routes.len()).map(|turn| (turn + round) % routes.len()) {
            let turn = runtime.block_on(routes[place].turn(workload, &mut clients[place]));
            turns[place].extend((round > 0).then_some(turn));
        }
    }
    turns
}

impl Route {
    async fn turn(&self, workload: &Workload, clients: &mut Vec<HttpClient>) -> Turn {
        let used = || {
            let proxy = self.proxies.first();
            proxy.map_or(Duration::ZERO, |proxy| {
                machine::processor_time_of_threads(proxy.pid())
            })
        };
        let (before, start) = (used(), Instant::now());
        let sending = (0..).zip(clients.drain(..)).map(|(place, client)| {
            let begin = start + workload.ramp * place / workload.connections;
            send_between(client, begin, start + workload.turn)
        });
        let mut first_byte_ms = Vec::new();
        for (client, times) in JoinSet::from_iter(sending).join_all().await {
            clients.push(client);
            first_byte_ms.extend(times);
        }
        let micros = used().saturating_sub(before).as_secs_f64() * 1e6;
        Turn {
            cpu_us: micros / first_byte_ms.len() as f64,
            first_byte_ms,
        }
    }
}

/// Sends one request after the other. Returns the client, and for each request the milliseconds until its body began.
async fn send_between(
    mut client: HttpClient,
    begin: Instant,
    end: Instant,
) -> (HttpClient, Vec<f64>) {
    sleep_until(begin.into()).await;
    let mut times = Vec::new();
    while times.is_empty() || Instant::now() < end {
        let sent = Instant::now();
        assert!(
            client.send().await,
            "a request failed: {}",
            client.response()
        );
        let begun = client.body_begun().expect("each response has a body");
        times.push((begun - sent).as_secs_f64() * 1e3);
    }
    (client, times)
}

fn through_haproxy(program: &Path, name: &str, servers: &[SocketAddr]) -> Route {
    let (address, process) = haproxy::start(program, THREADS, servers);
    Route {
        name: name.to_owned(),
        address,
        proxies: vec![process],
    }
}

fn through_router(router: &Router, program: &Path, servers: &[SocketAddr]) -> Route {
    let (address, process) = router.start(program, THREADS, servers);
    wait_for_model(address);
    Route {
        name: router.name.to_owned(),
        address,
        proxies: vec![process],
    }
}

fn through_node(program: &Path, name: String, servers: &[SocketAddr]) -> Route {
    let providers = servers.iter().map(|server| {
        let name = format!("server-{}", server.port());
        format!("    - {{name: {name}, base_url: \"http://{server}/v1\", models: [m]}}\n")
    });
    let providers: String = providers.collect();
    let (address, process) = start_member(program, "", &format!("providers:\n{providers}"));
    Route {
        name,
        address,
        proxies: vec![process],
    }
}

fn through_gateway(program: &Path, name: String, node: Route) -> Route {
    let seed = format!("\"http://{}\"", node.address);
    let (address, gateway) = start_member(
        program,
        &seed,
        "services: {agents: false, inference: false}",
    );
    Route {
        name,
        address,
        proxies: [gateway].into_iter().chain(node.proxies).collect(),
    }
}

/// Starts a member of a mesh with this `section` of `spec`, and waits until the model answers there. With static peers, a request would
/// skip a part of the choice of its node.
fn start_member(program: &Path, seed: &str, section: &str) -> (SocketAddr, GatewayProcess) {
    let port = lab::free_port(&["127.0.0.1"]);
    let settings = format!(
        "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {{name: node}}\nspec:\n  \
         api: {{host: 127.0.0.1, port: {port}, threads: {THREADS}}}\n  \
         mesh: {{enabled: true, node_name: node-{port}, seeds: [{seed}]}}\n  find_servers: false\n  {section}\n"
    );
    let folder = TempDir::new().expect("a temporary folder");
    std::fs::write(folder.path().join("runtime.yaml"), settings).expect("a new folder is writable");
    let mut command = lab::program(program);
    command.arg("--config").arg(folder.path());
    command.env("HOME", folder.path());
    let (address, process) = GatewayProcess::start(command, port, folder);
    wait_for_model(address);
    (address, process)
}

fn wait_for_model(address: SocketAddr) {
    runtime().block_on(async {
        let mut client =
            HttpClient::post(address, SHORT_CHAT.path, &(SHORT_CHAT.body)(0).to_string());
        let deadline = Instant::now() + Duration::from_secs(20);
        while !client.send().await {
            assert!(
                Instant::now() < deadline,
                "the model does not answer: {}",
                client.response()
            );
            sleep(Duration::from_millis(100)).await;
        }
    });
}

fn runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime takes two file descriptors")
}
