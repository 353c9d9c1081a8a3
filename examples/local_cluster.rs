//! Starts a mesh on this machine: `cargo run --example local_cluster`.
//!
//! The mesh has a gateway, two workers and two inference nodes. Each is a real daemon with its own HTTP port on
//! 127.0.0.1. They find each other and elect a leader. While one worker is busy, the gateway sends requests to the other one. Then a model
//! tells a story on two inference nodes. The one that talks is killed, and the other one finishes the sentence.
//!
//! With `--chaos`, a worker is killed and restarted as well, while the others detect this and continue to answer.

#[path = "local_cluster/story.rs"]
mod story;

use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::{INFERENCE_NODE_HEADER, ROUTED_TO_HEADER, RunAnswer, RunRequest};
use astromesh_core::config::arguments::{self, Parsed};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromesh_core::http::{Client, full};
use astromesh_core::streams::sse;
use astromeshd::{Daemon, StartError};
use hyper::{Method, Request, Uri};
use maia::Url;
use maia::view::Status;
use serde_json::{Value, json};
use std::error::Error;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Prints a line. If stdout is closed, the program ends.
macro_rules! say {
    ($($words:tt)*) => {
        if writeln!(std::io::stdout(), $($words)*).is_err() {
            std::process::exit(0);
        }
    };
}

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A gateway, some workers and two inference nodes, on this machine.
#[derive(ArgsInfo, FromArgs)]
#[argh(help_triggers("-h", "--help"))]
struct Options {
    /// how many workers (2)
    #[argh(option, default = "2", arg_name = "number")]
    workers: u16,
    /// the gateway's port (8000, or a free one if that is in use)
    #[argh(option, arg_name = "port")]
    port: Option<u16>,
    /// stop after that time, as 30s or 2m; without it, run until Ctrl-C
    #[argh(option, long = "for", arg_name = "time", from_str_fn(duration))]
    run_for: Option<Duration>,
    /// also kill a worker, and show the failover
    #[argh(switch)]
    chaos: bool,
}

/// The port that the guide uses for a gateway.
const DEFAULT_PORT: u16 = 8_000;

/// The gossip interval and the timeouts, so that a failure is detected after some seconds.
const SHORT_TIMEOUTS: (Duration, Duration, Duration) = (
    Duration::from_millis(500),
    Duration::from_secs(3),
    Duration::from_secs(6),
);

#[tokio::main]
async fn main() -> ExitCode {
    let options = match arguments::parse::<Options>(
        "local_cluster",
        env!("CARGO_PKG_VERSION"),
        std::env::args_os().skip(1),
    ) {
        Ok(Parsed::Run(options)) if options.workers > 0 => options,
        Ok(Parsed::Run(_)) => {
            return print_error("local_cluster: --workers: expected at least 1, found 0", 2);
        }
        Ok(Parsed::Say(text)) => {
            say!("{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => return print_error(&error.to_string(), 2),
    };
    match run(&options).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => print_error(&format!("local_cluster: {error}"), 1),
    }
}

/// Starts the mesh, shows what it does, and stops it.
async fn run(options: &Options) -> Outcome<()> {
    let end = options.run_for.map(|time| Instant::now() + time);
    let mut cluster = Cluster::start(options).await?;
    cluster.show_members();
    cluster.wait_until_joined().await?;
    cluster.wait_for_leader().await?;
    cluster.pass_over_a_busy_worker().await?;
    cluster.kill_while_talking().await?;
    if options.chaos {
        cluster.kill_a_worker().await?;
    }
    cluster.print_commands();
    match end {
        Some(end) => sleep(end.saturating_duration_since(Instant::now())).await,
        None => {
            say!("\nRunning until Ctrl-C.");
            tokio::signal::ctrl_c().await?;
        }
    }
    say!("\nStopping all nodes, the gateway last.");
    cluster.stop().await;
    Ok(())
}

/// The daemons; the gateway first.
struct Cluster {
    nodes: Vec<Daemon>,
    /// The server of the model that tells a story.
    model_server: Option<SocketAddr>,
    client: Client,
}

impl Cluster {
    async fn start(options: &Options) -> Outcome<Self> {
        say!(
            "Starting a gateway, {} worker(s) and two inference nodes on 127.0.0.1",
            options.workers
        );
        let mut cluster = Self {
            nodes: Vec::new(),
            model_server: None,
            client: Client::new(Duration::from_secs(10)),
        };
        let gateway = cluster.start_gateway(options.port).await?;
        cluster.nodes.push(gateway);
        for number in 1..=options.workers {
            cluster
                .start_node("worker", &format!("worker-{number}"), 0)
                .await?;
        }
        cluster.model_server = Some(story::start_server().await?);
        cluster.start_node("inference", "inference-1", 0).await?;
        cluster.start_node("inference", "inference-2", 0).await?;
        Ok(cluster)
    }

    async fn start_gateway(&self, port: Option<u16>) -> Outcome<Daemon> {
        let wanted = port.unwrap_or(DEFAULT_PORT);
        match Daemon::start(self.settings("gateway", "gateway", wanted)?).await {
            Err(StartError::Listen(_)) if port.is_none() => {
                say!(
                    "  port {DEFAULT_PORT} is in use, so the gateway uses a free one (--port sets it)"
                );
                Ok(Daemon::start(self.settings("gateway", "gateway", 0)?).await?)
            }
            started => Ok(started?),
        }
    }

    async fn start_node(&mut self, role: &str, name: &str, port: u16) -> Outcome<()> {
        let node = Daemon::start(self.settings(role, name, port)?).await?;
        self.nodes.push(node);
        Ok(())
    }

    /// The built-in profile for `role`, with the gateway as seed and a port of 127.0.0.1 (0: a free one).
    fn settings(&self, role: &str, name: &str, port: u16) -> Outcome<Settings> {
        let seeds = self
            .nodes
            .first()
            .map_or_else(String::new, |gateway| gateway.url().to_string());
        let environment = Environment::empty()
            .searching(Vec::<PathBuf>::new())
            .with("ASTROMESH_ROLE", role)
            .with("ASTROMESH_MESH_ENABLED", "true")
            .with("ASTROMESH_NODE_NAME", name)
            .with("ASTROMESH_SEEDS", &seeds);
        let environment = match self.model_server {
            Some(server) if role == "inference" => {
                environment.with("OLLAMA_HOST", &server.to_string())
            }
            _ => environment,
        };
        let mut settings = Settings::load(&Flags::default(), &environment)?;
        settings.api.host = Ipv4Addr::LOCALHOST.into();
        settings.api.port = port;
        if role == "worker" {
            settings.agents_dir =
                Some(concat!(env!("CARGO_MANIFEST_DIR"), "/local_cluster").into());
        }
        if let Some(mesh) = &mut settings.mesh {
            let config = &mut mesh.config;
            (
                config.gossip_interval,
                config.failure_timeout,
                config.dead_timeout,
            ) = SHORT_TIMEOUTS;
        }
        Ok(settings)
    }

    fn gateway(&self) -> &Daemon {
        &self.nodes[0]
    }

    fn show_members(&self) {
        for node in &self.nodes {
            say!("  {:<10} {}", node.name(), node.url());
        }
    }

    /// Waits until every node sees every other.
    async fn wait_until_joined(&self) -> Outcome<()> {
        let start = Instant::now();
        while self.nodes.iter().any(|node| alive(node) < self.nodes.len()) {
            if start.elapsed() > Duration::from_secs(30) {
                return Err("the nodes did not find each other within 30 s".into());
            }
            sleep(Duration::from_millis(20)).await;
        }
        let (nodes, took) = (self.nodes.len(), start.elapsed().as_secs_f64());
        say!("\nAll {nodes} nodes see each other alive, {took:.1} s after the last one started.");
        Ok(())
    }

    /// Waits until all nodes name the same leader.
    async fn wait_for_leader(&self) -> Outcome<()> {
        let start = Instant::now();
        let is_elected = |leader: &&Daemon| {
            self.nodes.iter().all(|node| {
                node.view()
                    .is_some_and(|view| view.leader.as_ref() == Some(leader.id()))
            })
        };
        loop {
            if let Some(leader) = self.nodes.iter().find(is_elected) {
                say!("They have elected {} as their leader.", leader.name());
                return Ok(());
            }
            if start.elapsed() > Duration::from_secs(30) {
                return Err("the nodes did not agree on a leader within 30 s".into());
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends short requests while a long one runs. That one is cancelled when its response is dropped.
    async fn pass_over_a_busy_worker(&self) -> Outcome<()> {
        let body = json!({"query": "Tell me a story.", "stream": true});
        let request = Request::post("/v1/agents/narrator/run").body(full(body.to_string()))?;
        let long_run = self
            .client
            .open_request(&self.gateway().url(), request)
            .await?;
        let busy = long_run
            .headers()
            .get(ROUTED_TO_HEADER)
            .ok_or("no worker runs the agent narrator: start the example with `cargo run`")?;
        say!(
            "\nA long run keeps {} busy. The gateway chooses the worker with the fewest requests:",
            busy.to_str()?
        );
        for number in 1..=3 {
            let answer = self.send_request(&format!("hello {number}")).await?;
            say!("  {:?} was answered by {}", answer.answer, answer.node);
        }
        Ok(())
    }

    async fn send_request(&self, query: &str) -> Outcome<RunAnswer> {
        let request = RunRequest {
            query: query.to_owned(),
            session_id: None,
            context: None,
            stream: false,
        };
        let url = self.gateway().url();
        Ok(self
            .client
            .post(&url, "/v1/agents/echo/run", &request)
            .await?)
    }

    /// Prints an answer as it arrives, kills the node that sends it, and starts that node again.
    async fn kill_while_talking(&mut self) -> Outcome<()> {
        say!(
            "\nA model answers through the gateway, word by word. Its node is killed in the middle of a sentence:\n"
        );
        let question = json!({"role": "user", "content": "Tell me a story."});
        let body = json!({"model": story::STORYTELLER, "stream": true, "messages": [question]});
        let mut request = Request::new(full(body.to_string()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static("/v1/chat/completions");
        let url = self.gateway().url();
        let mut answer = self.client.open_request(&url, request).await?;
        let node = answer.headers().get(INFERENCE_NODE_HEADER);
        let node = node.and_then(|name| name.to_str().ok());
        let talking = self
            .nodes
            .iter()
            .position(|known| Some(known.name()) == node);
        let mut talking = talking.map(|place| self.nodes.remove(place));
        let killed = talking
            .as_ref()
            .map(|node| (node.name().to_owned(), node.url().port()));
        let mut events = sse::Parser::default();
        print(&format!("  {}: ", node.unwrap_or("the answer")));
        while let Some(part) = answer.next().await? {
            for event in events.take(&part)? {
                let event: Value = serde_json::from_str(&event.data).unwrap_or_default();
                let next = event["astromesh"]["continued_by"].as_str();
                if let Some((next, _)) = next.and_then(|next| next.split_once('/')) {
                    print(&format!("\n  {next}: "));
                }
                let word = event["choices"][0]["delta"]["content"].as_str();
                print(word.unwrap_or_default());
                if word.is_some_and(|word| word.starts_with(story::LAST_WORD))
                    && let Some(node) = talking.take()
                {
                    print("-- killed --");
                    node.kill().await;
                }
            }
        }
        say!("");
        match killed {
            Some((name, port)) => {
                say!("\nThe example restarts {name}, which joins the mesh again.");
                self.start_node("inference", &name, port).await
            }
            None => Ok(()),
        }
    }

    /// Kills the first worker, prints how the gateway reacts, and starts the worker again.
    async fn kill_a_worker(&mut self) -> Outcome<()> {
        let worker = self.nodes.remove(1);
        let (name, url) = (worker.name().to_owned(), worker.url());
        say!("\nKilling {name} (suspect after 3 s, dead after 6 s in this run):");
        worker.kill().await;
        let killed = Instant::now();
        for status in [Status::Suspect, Status::Dead] {
            let count = self.requests_until(&url, status).await?;
            let after = killed.elapsed().as_secs_f64();
            say!(
                "  {after:4.1} s  {name} is {status} for the gateway; all {count} requests in the meantime were answered"
            );
        }
        self.start_node("worker", &name, url.port()).await?;
        let returned = Instant::now();
        say!(
            "  {:4.1} s  {name} was restarted at the same address",
            killed.elapsed().as_secs_f64()
        );
        self.wait_until_joined().await?;
        while self.send_request("are you back?").await?.node != name {
            if returned.elapsed() > Duration::from_secs(30) {
                return Err(
                    format!("{name} received no request within 30 s after its restart").into(),
                );
            }
        }
        say!(
            "  {name} answers requests again, {:.1} s after its start",
            returned.elapsed().as_secs_f64()
        );
        Ok(())
    }

    /// Sends requests until the gateway gives the node at `url` this status. Returns their number.
    async fn requests_until(&self, url: &Url, status: Status) -> Outcome<usize> {
        let (start, mut count) = (Instant::now(), 0);
        while self.status_of(url) != Some(status) {
            if start.elapsed() > Duration::from_secs(60) {
                return Err(format!("{url} was not {status} for the gateway within 60 s").into());
            }
            self.send_request("still there?").await?;
            count += 1;
            sleep(Duration::from_millis(10)).await;
        }
        Ok(count)
    }

    /// The status that the gateway gives the node at `url`.
    fn status_of(&self, url: &Url) -> Option<Status> {
        let view = self.gateway().view()?;
        let seen = view.members.iter().find(|seen| seen.url() == url)?;
        Some(seen.status)
    }

    fn print_commands(&self) {
        let url = self.gateway().url();
        say!("\nOpen {url} in a browser, or try in another terminal:");
        // Without the example, Cargo would select other features, and compile most packages again.
        say!("  cargo build --bin astromeshd --bin astromeshctl --example local_cluster");
        say!("  target/debug/astromeshctl mesh status --url {url}");
        say!("  target/debug/astromeshctl mesh nodes --url {url}");
        say!("  target/debug/astromeshctl run echo \"hello\" --url {url}");
        say!("  curl {url}/v1/mesh/state");
    }

    async fn stop(mut self) {
        while let Some(node) = self.nodes.pop() {
            node.stop().await;
        }
    }
}

/// Prints a part of a line at once.
fn print(text: &str) {
    let mut out = std::io::stdout();
    if write!(out, "{text}").and_then(|()| out.flush()).is_err() {
        std::process::exit(0);
    }
}

/// The number of alive members that a node sees, including itself.
fn alive(node: &Daemon) -> usize {
    let view = node.view();
    let members = view.iter().flat_map(|view| &view.members);
    members
        .filter(|seen| seen.confirmed && seen.status == Status::Alive)
        .count()
}

/// Reads `30s`, `2m` or `500ms`.
fn duration(text: &str) -> Result<Duration, String> {
    let split = text
        .find(|c: char| c.is_ascii_alphabetic())
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let seconds = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" => 60.0,
        "h" => 3_600.0,
        _ => f64::NAN,
    };
    let expected = || format!("expected a time such as 30s or 2m, found {text:?}");
    let seconds = number.parse::<f64>().map_err(|_| expected())? * seconds;
    Duration::try_from_secs_f64(seconds).map_err(|_| expected())
}

#[expect(clippy::print_stderr, reason = "errors are printed to stderr")]
fn print_error(message: &str, code: u8) -> ExitCode {
    eprintln!("{message}");
    ExitCode::from(code)
}
