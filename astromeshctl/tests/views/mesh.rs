//! Two gateways and a worker, whose agent `billing` and model `big` have a server that fails on request.

use crate::stage::CliOutput;
use crate::stage::daemons::run_cli_at;
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromesh_core::http::{Answer, Client, full};
use astromeshd::Daemon;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use lab::{PATIENCE, untidy};
use serde_json::{Value, json};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const TIMES: &str = "gossip_interval: 0.5, heartbeat_interval: 1, failure_timeout: 3, dead_timeout: 6, stable_after: 1";

/// In this time, all nodes know a new member and its servers.
const SETTLE_TIME: Duration = Duration::from_secs(8);

pub(super) struct Mesh {
    /// `first` and `second`. Clients call the first one.
    pub(super) gateways: [Node; 2],
    pub(super) server: Arc<Server>,
    worker: Option<Node>,
}

pub(super) struct Node {
    pub(super) daemon: Daemon,
    folder: TempDir,
}

pub(super) struct Server {
    address: SocketAddr,
    post_status: AtomicU16,
    health_status: AtomicU16,
    holds_posts: AtomicBool,
}

impl Mesh {
    pub(super) async fn start() -> Self {
        let gateway = |seed: &str| {
            format!(
                "services: {{agents: false, inference: false}}\n  mesh: {{enabled: true, {TIMES}, seeds: [{seed}]}}"
            )
        };
        let first = Node::start("first", &gateway(""), &[]).await;
        let second = Node::start("second", &gateway(first.daemon.url().as_str()), &[]).await;
        let mut mesh = Self {
            gateways: [first, second],
            server: Server::start(),
            worker: None,
        };
        mesh.worker = Some(mesh.start_worker("worker").await);
        mesh
    }

    pub(super) async fn start_worker(&self, name: &str) -> Node {
        let (seed, server) = (self.gateways[0].daemon.url(), self.server.address);
        let spec = format!(
            "providers: [{{name: p, base_url: 'http://{server}/v1', parallel: 1}}]\n  mesh: {{enabled: true, {TIMES}, seeds: [{seed}]}}"
        );
        let agent =
            format!("parallel: 1\n  http: {{url: 'http://{server}/run', health: /healthz}}");
        let worker = Node::start(name, &spec, &[("billing", &agent)]).await;
        sleep(SETTLE_TIME).await;
        worker
    }

    /// Starts the member `spare` with this further `spec`, after a `change` of its settings.
    pub(super) async fn start_spare(&self, spec: &str, change: impl FnOnce(&mut Settings)) -> Node {
        let seed = self.gateways[0].daemon.url();
        let spec = format!("mesh: {{enabled: true, {TIMES}, seeds: [{seed}]}}\n  {spec}");
        let spare = Node::start_with("spare", &spec, &[], change).await;
        sleep(SETTLE_TIME).await;
        spare
    }

    pub(super) fn worker(&self) -> &Node {
        self.worker.as_ref().expect("it runs")
    }

    pub(super) fn take_worker(&mut self) -> Node {
        self.worker.take().expect("it runs")
    }

    /// Runs `billing`, and returns the status.
    pub(super) async fn run(&self) -> u16 {
        let query = json!({"query": "hi"});
        (self.gateways[0].post("/v1/agents/billing/run", &query)).await
    }
}

impl Node {
    /// Starts a node with this `spec`, and with these agents, each with its name and its `spec`.
    pub(super) async fn start(name: &str, spec: &str, agents: &[(&str, &str)]) -> Self {
        Self::start_with(name, spec, agents, |_| {}).await
    }

    /// The same, after a `change` of the settings.
    async fn start_with(
        name: &str,
        spec: &str,
        agents: &[(&str, &str)],
        change: impl FnOnce(&mut Settings),
    ) -> Self {
        let folder = TempDir::new().expect("a folder");
        let write = |file: &str, kind: &str, name: &str, spec: &str| {
            let text = format!(
                "apiVersion: astromesh/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec:\n  {spec}\n"
            );
            fs::write(folder.path().join(file), text).expect("it can be written");
        };
        let spec = format!("api: {{revoked: []}}\n  {spec}");
        write("runtime.yaml", "RuntimeConfig", name, &spec);
        fs::create_dir(folder.path().join("agents")).expect("it can be made");
        for (name, spec) in agents {
            write(&format!("agents/{name}.agent.yaml"), "Agent", name, spec);
        }
        let flags = Flags {
            config: Some(folder.path().to_owned()),
            ..Flags::default()
        };
        let environment = Environment::empty().with("ASTROMESH_NODE_NAME", name);
        let environment = environment.with_own_file(folder.path().join("own/runtime.yaml"));
        let mut settings = Settings::load(&flags, &environment).expect("valid settings");
        settings.api.host = Ipv4Addr::LOCALHOST.into();
        settings.api.port = lab::free_address().port();
        settings.limits.stop_delay = Duration::ZERO;
        lab::seed_nodes();
        lab::follow_test_clock(&mut settings);
        change(&mut settings);
        let daemon = Daemon::start(settings).await.expect("it starts");
        Self { daemon, folder }
    }

    /// Replaces a text in a file, so that the node never reads half of it.
    pub(super) fn edit(&self, file: &str, old: &str, new: &str) {
        let (path, next) = (
            self.folder.path().join(file),
            self.folder.path().join("next"),
        );
        let text = fs::read_to_string(&path).expect("it exists");
        assert!(text.contains(old), "{text}");
        fs::write(&next, text.replace(old, new)).expect("it can be written");
        fs::rename(next, path).expect("it can be replaced");
    }

    pub(super) async fn cli(&self, line: &str) -> CliOutput {
        run_cli_at(&self.daemon.url(), line).await
    }

    pub(super) async fn page(&self) -> String {
        self.get("/").await
    }

    pub(super) async fn get(&self, path: &str) -> String {
        String::from_utf8(self.send(Method::GET, path, None).await.body).expect("UTF-8")
    }

    pub(super) async fn get_json(&self, path: &str) -> Value {
        serde_json::from_str(&self.get(path).await).expect("JSON")
    }

    /// Returns the status.
    pub(super) async fn post(&self, path: &str, body: &Value) -> u16 {
        let body = Some(body.to_string().into_bytes());
        self.send(Method::POST, path, body).await.status.as_u16()
    }

    async fn send(&self, method: Method, path: &str, body: Option<Vec<u8>>) -> Answer {
        let (client, url) = (Client::new(PATIENCE), self.daemon.url());
        let answer = client.send(&url, method, path, body).await;
        answer.expect("the node answers")
    }
}

impl Server {
    fn start() -> Arc<Self> {
        let listener = lab::listen();
        let server = Arc::new(Self {
            address: listener.local_addr().expect("it listens"),
            post_status: AtomicU16::new(200),
            health_status: AtomicU16::new(200),
            holds_posts: AtomicBool::new(false),
        });
        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = Arc::clone(&shared);
                let service = service_fn(move |request| Arc::clone(&server).respond(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        server
    }

    pub(super) fn answer_posts_with(&self, status: u16) {
        self.post_status.store(status, Ordering::Relaxed);
    }

    pub(super) fn answer_health_checks_with(&self, status: u16) {
        self.health_status.store(status, Ordering::Relaxed);
    }

    /// Runs and chats get no response from now on.
    pub(super) fn hold_posts(&self) {
        self.holds_posts.store(true, Ordering::Relaxed);
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> hyper::Result<Response<astromesh_core::http::Body>> {
        let (head, body) = request.into_parts();
        body.collect().await?;
        let (status, body) = match (head.method, head.uri.path()) {
            (Method::POST, _) if self.holds_posts.load(Ordering::Relaxed) => {
                std::future::pending().await
            }
            (Method::POST, _) => match self.post_status.load(Ordering::Relaxed) {
                200 => (200, json!({"answer": "fine"})),
                status => (status, json!({"detail": "no database"})),
            },
            (_, "/healthz") => (self.health_status.load(Ordering::Relaxed), json!({})),
            (_, "/v1/models") => (200, json!({"object": "list", "data": [{"id": "big"}]})),
            _ => (404, json!({})),
        };
        let response = Response::builder().status(status);
        let response = response.header("content-type", "application/json");
        Ok(response
            .body(full(untidy::json(&body)))
            .expect("a response"))
    }
}
