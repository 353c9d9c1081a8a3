//! Gateways, nodes and simulated servers on the paused clock of a test. The daemons are the real ones, and talk over sockets.

use crate::support::{Reports, TestNode, wait_for_members};
use astromesh_core::api::ServerList;
use astromesh_core::http::{Answer, Body, Client, full};
use astromeshd::Daemon;
use hyper::Request;
use lab::eventually;
use lab::servers::engine::{self, Engine};
use lab::servers::shared_context::SharedContext;
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const TIMING: &str =
    "gossip_interval: 1, heartbeat_interval: 2, failure_timeout: 8, dead_timeout: 16";

/// What a request is for. Each node has both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Model,
    Agent,
}

/// A server behind a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Server {
    /// Runs so many requests at once, and its settings say so.
    Slots(usize),
    /// The same, but the node has to guess.
    Unknown(usize),
    /// Has only the model `other`, and runs so many requests at once.
    OtherModel(usize),
    /// Ollama 0.24, which runs one request at a time and has no settings. It may have the model in memory.
    Ollama { is_loaded: bool },
    /// The same in this version, with the model in memory.
    OllamaVersion(&'static str),
    /// Has no settings, and four slots that share 8,192 tokens. It may have removed its model from the memory.
    LlamaCpp { is_sleeping: bool },
    /// Has the same slots and context.
    LmStudio,
    /// Reports the same numbers, for a model in the format of MLX.
    LmStudioMlx,
}

/// A request that has reached a server.
#[derive(Clone, Debug)]
pub(super) struct Arrival {
    pub(super) request: String,
    pub(super) server: String,
    pub(super) at: Instant,
    /// Whether it had to wait inside the server.
    pub(super) was_queued: bool,
}

pub(super) struct Mesh {
    pub(super) gateways: Vec<Daemon>,
    pub(super) nodes: Vec<Daemon>,
    servers: Vec<(String, usize, engine::Server)>,
    /// Those of the gateways, and then those of the nodes.
    pub(super) folders: Vec<TempDir>,
    key: Option<Keys>,
}

impl Mesh {
    /// Each node has one server with so many slots. They are called `a`, `b` and so on.
    pub(super) async fn with_slots(gateways: usize, slots: &[usize]) -> Self {
        let nodes: Vec<_> = slots.iter().map(|slots| [Server::Slots(*slots)]).collect();
        let nodes: Vec<_> = nodes.iter().map(|servers| &servers[..]).collect();
        Self::start(gateways, "", &nodes).await
    }

    /// `limits` are those of the gateways. The further servers of the node `a` are `a1`, `a2` and so on.
    pub(super) async fn start(gateways: usize, limits: &str, nodes: &[&[Server]]) -> Self {
        Self::start_with(None, gateways, limits, nodes).await
    }

    /// Each node has one slot, and each client a token.
    pub(super) async fn with_key(gateways: usize, limits: &str, nodes: usize) -> Self {
        let nodes = vec![&[Server::Slots(1)][..]; nodes];
        Self::start_with(Some(Key::generate().into()), gateways, limits, &nodes).await
    }

    async fn start_with(
        key: Option<Keys>,
        gateways: usize,
        limits: &str,
        nodes: &[&[Server]],
    ) -> Self {
        let mut mesh = Self {
            key,
            gateways: Vec::new(),
            nodes: Vec::new(),
            servers: Vec::new(),
            folders: Vec::new(),
        };
        for number in 0..gateways {
            let spec =
                format!("limits: {{{limits}}}\nservices: {{agents: false, inference: false}}");
            let gateway = mesh
                .daemon(
                    &format!("gateway-{number}"),
                    &spec,
                    "http: {url: 'http://127.0.0.1:1'}",
                )
                .await;
            mesh.gateways.push(gateway);
        }
        for servers in nodes {
            mesh.add_node(servers).await;
        }
        mesh.settle().await;
        mesh
    }

    pub(super) async fn add_node(&mut self, servers: &[Server]) {
        let node = char::from(b'a' + self.nodes.len() as u8).to_string();
        let (mut providers, mut agent) = (Vec::new(), String::new());
        for (number, server) in servers.iter().enumerate() {
            let name = if number == 0 {
                node.clone()
            } else {
                format!("{node}{number}")
            };
            let mock = server.start().await;
            let url = mock.http.url("");
            providers.push(match server {
                Server::Slots(slots) => {
                    format!("{{name: {name}, base_url: '{url}/v1', parallel: {slots}}}")
                }
                Server::OtherModel(slots) => format!(
                    "{{name: {name}, base_url: '{url}/v1', parallel: {slots}, models: [other]}}"
                ),
                Server::Unknown(_)
                | Server::LlamaCpp { .. }
                | Server::LmStudio
                | Server::LmStudioMlx => {
                    format!("{{name: {name}, base_url: '{url}/v1'}}")
                }
                Server::Ollama { .. } | Server::OllamaVersion(_) => {
                    format!("{{name: {name}, type: ollama, base_url: '{url}'}}")
                }
            });
            if number == 0 {
                agent = format!("http: {{url: '{url}/run'}}\n  parallel: {}", server.slots());
            }
            self.servers.push((name, server.slots(), mock));
        }
        let spec = format!("providers: [{}]", providers.join(", "));
        let daemon = self.daemon(&node, &spec, &agent).await;
        self.nodes.push(daemon);
    }

    /// Replaces the first node, which has one server, by a new one with its name. The server keeps running.
    pub(super) async fn restart_first_node(&mut self) {
        let node = self.nodes.remove(0);
        let (name, slots, server) = self
            .servers
            .iter()
            .find(|(name, ..)| name == node.name())
            .unwrap();
        let spec = format!(
            "providers: [{}]",
            server.provider(name, &format!("parallel: {slots}"))
        );
        let name = name.clone();
        node.stop().await;
        let node = self
            .daemon(&name, &spec, "http: {url: 'http://127.0.0.1:1'}")
            .await;
        self.nodes.push(node);
        self.settle().await;
    }

    async fn daemon(&mut self, name: &str, spec: &str, agent: &str) -> Daemon {
        let folder = TempDir::new().unwrap();
        let mut node = TestNode::new(name)
            .mesh(TIMING)
            .seeds(self.daemons().next().as_slice())
            .spec(spec)
            .agent("coder", agent)
            .folder(&folder);
        if let Some(key) = &self.key {
            node = node.key(&key.expose());
        }
        self.folders.push(folder);
        node.start().await
    }

    fn daemons(&self) -> impl Iterator<Item = &Daemon> {
        self.gateways.iter().chain(&self.nodes)
    }

    async fn settle(&self) {
        wait_for_members(&self.daemons().collect::<Vec<_>>()).await;
        // Each node publishes its servers twice in this time, and the others fetch them.
        sleep(Duration::from_secs(5)).await;
    }

    /// Sends a request with a unique name, which its server takes so many seconds for.
    pub(super) fn send(
        &self,
        gateway: usize,
        kind: Kind,
        name: &str,
        seconds: f64,
    ) -> JoinHandle<Answer> {
        send(&self.gateways[gateway], request(kind, name, seconds))
    }

    /// Sends a request with the token of a client.
    pub(super) fn send_as(
        &self,
        client: &str,
        to: &Daemon,
        mut request: Request<Body>,
    ) -> JoinHandle<Answer> {
        let scopes = [Scope::Models, Scope::Run, Scope::Read];
        let token = self
            .key
            .as_ref()
            .unwrap()
            .sign_token(client, scopes)
            .unwrap();
        let token = format!("Bearer {token}").parse().unwrap();
        request.headers_mut().insert("authorization", token);
        send(to, request)
    }

    /// Keeps one slot of a server busy for so many seconds. No gateway knows of that.
    pub(super) async fn occupy(
        &self,
        server: &str,
        kind: Kind,
        seconds: f64,
    ) -> JoinHandle<Answer> {
        let name = format!("occupies {server}, {}", self.arrivals().len());
        let mut request = request(kind, &name, seconds);
        let node = self
            .nodes
            .iter()
            .find(|node| server.starts_with(node.name()))
            .unwrap();
        // As from a member, so that the node does not forward it.
        let sender = self
            .daemons()
            .find(|other| other.id() != node.id())
            .unwrap();
        for (header, value) in [
            ("x-astromesh-provider", server),
            ("x-astromesh-hops", "1"),
            ("x-astromesh-node-id", sender.id().as_str()),
        ] {
            request.headers_mut().insert(header, value.parse().unwrap());
        }
        let answer = send(node, request);
        assert_eq!(self.arrival(&name).await.server, server);
        answer
    }

    pub(super) fn engine(&self, server: &str) -> &Engine {
        let found = self.servers.iter().find(|(name, ..)| name == server);
        &found.unwrap().2.engine
    }

    /// The requests of all servers, the earliest first.
    pub(super) fn arrivals(&self) -> Vec<Arrival> {
        let mut arrivals = Vec::new();
        for (name, _, server) in &self.servers {
            for arrival in server.engine.arrivals() {
                arrivals.push(Arrival {
                    request: arrival.request,
                    server: name.clone(),
                    at: arrival.at,
                    was_queued: arrival.was_queued,
                });
            }
        }
        arrivals.sort_by_key(|arrival| arrival.at);
        arrivals
    }

    /// Waits until the request has reached a server.
    pub(super) async fn arrival(&self, request: &str) -> Arrival {
        let find = async || self.arrivals().into_iter().find(|it| it.request == request);
        eventually(&format!("{request:?} reaches a server"), find).await
    }

    /// The server of a request, and how many whole seconds after `start` it got the request.
    pub(super) async fn began(&self, request: &str, start: Instant) -> String {
        let Arrival { server, at, .. } = self.arrival(request).await;
        format!("{server} after {} s", (at - start).as_secs_f64().round())
    }

    /// Checks that no request ran twice or waited inside a server, and that each slot of the remaining nodes takes a request at once.
    pub(super) async fn assert_nothing_leaked(&self, kind: Kind) {
        eventually("all nodes are idle", || {
            self.daemons().all(|it| it.in_flight() == 0)
        })
        .await;
        sleep(Duration::from_millis(1_100)).await;
        let start = Instant::now();
        for (server, slots, _) in &self.servers {
            let is_there = self
                .nodes
                .iter()
                .any(|node| server.starts_with(node.name()));
            for _ in (0..*slots).filter(|_| is_there && (kind == Kind::Model || server.len() == 1))
            {
                self.occupy(server, kind, 30.0).await;
            }
        }
        assert!(
            start.elapsed() < Duration::from_secs(1),
            "a slot is not free"
        );
        let (arrivals, mut seen) = (self.arrivals(), BTreeSet::new());
        for arrival in &arrivals {
            assert!(
                seen.insert(&arrival.request) && !arrival.was_queued,
                "{arrival:?}"
            );
        }
    }

    /// What a gateway shows of the servers.
    pub(super) async fn servers(&self) -> ServerList {
        self.gateways[0].servers().await
    }
}

impl Server {
    fn slots(self) -> usize {
        match self {
            Self::Slots(slots) | Self::Unknown(slots) | Self::OtherModel(slots) => slots,
            Self::Ollama { .. } | Self::OllamaVersion(_) => 1,
            Self::LlamaCpp { .. } | Self::LmStudio | Self::LmStudioMlx => 4,
        }
    }

    async fn start(self) -> engine::Server {
        let kind = match self {
            Self::Slots(_) | Self::Unknown(_) | Self::OtherModel(_) => engine::Kind::Unknown,
            Self::Ollama { .. } | Self::OllamaVersion(_) => engine::Kind::Ollama,
            Self::LlamaCpp { .. } => engine::Kind::LlamaCpp,
            Self::LmStudio | Self::LmStudioMlx => engine::Kind::LmStudio,
        };
        let server = engine::Server::start(kind, self.slots()).await;
        let engine = &server.engine;
        engine.version.get_or_init(|| match self {
            Self::OllamaVersion(version) => version,
            _ => "0.24.0",
        });
        if matches!(
            self,
            Self::Ollama { is_loaded: true } | Self::OllamaVersion(_)
        ) {
            engine.preload();
        }
        if self == Self::LmStudioMlx {
            engine.format.get_or_init(|| "mlx");
        }
        if matches!(kind, engine::Kind::LlamaCpp | engine::Kind::LmStudio) {
            engine.context.get_or_init(|| SharedContext::new(8_192));
        }
        if let Self::LlamaCpp { is_sleeping } = self {
            engine.is_sleeping.store(is_sleeping, Ordering::Relaxed);
        }
        server
    }
}

pub(super) fn request(kind: Kind, name: &str, seconds: f64) -> Request<Body> {
    match kind {
        Kind::Model => chat(name, seconds, &json!([{"role": "user", "content": name}])),
        Kind::Agent => {
            let body = json!({"query": name, "test": {"name": name, "seconds": seconds}});
            post("/v1/agents/coder/run", &body)
        }
    }
}

pub(super) fn chat(name: &str, seconds: f64, messages: &Value) -> Request<Body> {
    let test = json!({"name": name, "seconds": seconds});
    post(
        "/v1/chat/completions",
        &json!({"model": "m", "messages": messages, "test": test}),
    )
}

pub(super) fn post(path: &str, body: &Value) -> Request<Body> {
    let request = Request::post(path).header("x-astromesh-explain", "1");
    request.body(full(body.to_string())).unwrap()
}

pub(super) fn send(to: &Daemon, request: Request<Body>) -> JoinHandle<Answer> {
    let url = to.url();
    tokio::spawn(async move {
        let client = Client::new(Duration::from_secs(600));
        match client.send_request(&url, request).await {
            Ok(answer) => answer,
            // The test has killed the node.
            Err(_) => std::future::pending().await,
        }
    })
}
