//! Whole daemons with the default limits and timeouts: gateways beside the clients, and a node on each machine.

use super::clients::{Gateways, Servers, connections, fetch, success, warm_up};
use super::scene::{Event, Scene};
use crate::support::{TestNode, settle};
use astromesh_core::config::settings::Settings;
use astromesh_core::http::{Body, Pool, empty};
use astromeshd::Daemon;
use hyper::Request;
use lab::{Link, free_address};
use maia::key::Key;
use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

/// A firewall forgets the connections that have been idle for this time.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Mesh {
    gateways: Vec<Daemon>,
    pub(super) nodes: Vec<Node>,
    connections: Pool,
    key: Option<String>,
}

pub(super) struct Node {
    /// `None` while it is off.
    daemon: Cell<Option<Daemon>>,
    settings: Settings,
    folder: TempDir,
    pub(super) link: Link,
    pub(super) servers: Servers,
    /// How long its shutdown has taken.
    pub(super) stopped_after: Cell<Option<Duration>>,
}

impl Node {
    /// The numbers of the requests that its servers have got.
    pub(super) fn requests(&self) -> Vec<usize> {
        let Servers {
            model,
            next_model,
            agent,
        } = &self.servers;
        let arrivals = [model, next_model, agent]
            .into_iter()
            .flat_map(|it| it.engine.arrivals());
        arrivals.filter_map(|it| it.request.parse().ok()).collect()
    }
}

impl Mesh {
    pub(super) async fn start(scene: &Scene) -> Self {
        let mut mesh = Self {
            gateways: Vec::new(),
            nodes: Vec::new(),
            connections: connections(),
            key: scene.has_key.then(|| Key::generate().expose()),
        };
        for number in 0..scene.gateways {
            let gateway = mesh
                .member(&format!("gateway-{number}"))
                .services("agents: false, inference: false");
            mesh.gateways.push(gateway.start().await);
        }
        let mut daemons = Vec::new();
        for (number, machine) in scene.machines.iter().enumerate() {
            let servers = Servers::start(machine).await;
            let address = free_address();
            let link = Link::new(machine.round_trip, machine.megabits);
            let url = format!("http://{}", link.relay_to(address));
            let parallel = format!("parallel: {}", machine.slots);
            let agent = format!(
                "http: {{url: '{}'}}\n  {parallel}",
                servers.agent.http.url("/run")
            );
            let folder = TempDir::new().unwrap();
            let settings = mesh
                .member(&format!("node-{number}"))
                .advertise(&url)
                .port(address.port())
                .provider(&servers.model.provider("gpu", &parallel))
                .agent("coder", &agent)
                .folder(&folder)
                .settings();
            if scene.is_on_at_first(number) {
                daemons.push((number, Daemon::start(settings.clone()).await.unwrap()));
            }
            mesh.nodes.push(Node {
                daemon: Cell::new(None),
                settings,
                folder,
                link,
                servers,
                stopped_after: Cell::new(None),
            });
        }
        let nodes = daemons.iter().map(|(_, daemon)| daemon);
        settle(&mesh.gateways.iter().chain(nodes).collect::<Vec<_>>()).await;
        for (number, daemon) in daemons {
            mesh.nodes[number].daemon.set(Some(daemon));
        }
        warm_up(scene, &mesh).await;
        mesh
    }

    fn member(&self, name: &str) -> TestNode {
        let node = TestNode::new(name)
            .api("trust_local: true")
            .seed_urls(self.gateways.iter().map(Daemon::url));
        match &self.key {
            Some(key) => node.key(key),
            None => node,
        }
    }

    pub(super) async fn kill(&self, node: usize) {
        self.nodes[node].daemon.take().unwrap().kill().await;
    }

    /// The names and the addresses of the daemons that run, the gateways first.
    pub(super) fn running(&self) -> Vec<(String, SocketAddr)> {
        let describe = |daemon: &Daemon| (daemon.name().to_string(), daemon.address());
        let mut running: Vec<_> = self.gateways.iter().map(describe).collect();
        for node in &self.nodes {
            let daemon = node.daemon.take();
            running.extend(daemon.as_ref().map(describe));
            node.daemon.set(daemon);
        }
        running
    }

    /// The sum of the series of the first gateway that begin with `name`.
    pub(super) async fn metric(&self, name: &str) -> u64 {
        let request = || Request::get("/metrics").body(empty()).unwrap();
        let text = self.send(0, request).await.unwrap();
        let lines = text.lines().filter(|line| line.starts_with(name));
        let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        values.reduce(|sum, value| sum + value).expect(name)
    }

    /// The numbers of the requests that the servers of each node have got.
    pub(super) fn placements(&self) -> Vec<Vec<usize>> {
        self.nodes.iter().map(Node::requests).collect()
    }
}

impl Gateways for Mesh {
    async fn send(
        &self,
        gateway: usize,
        request: impl Fn() -> Request<Body>,
    ) -> Result<String, String> {
        success(
            fetch(
                &self.connections,
                self.gateways[gateway].address(),
                request(),
            )
            .await?,
        )
    }

    async fn apply(&self, event: Event) {
        let nodes = &self.nodes;
        match event {
            Event::Pause(it, time) => nodes[it].link.pause(time),
            Event::Refusal(it, status) => nodes[it].servers.model.engine.refuse_once(status),
            Event::Reload(it) => {
                let Node {
                    folder, servers, ..
                } = &nodes[it];
                let file = &folder.path().join("runtime.yaml");
                let text = fs::read_to_string(file).unwrap();
                fs::write(
                    file,
                    text.replace(
                        &servers.model.http.url("/"),
                        &servers.next_model.http.url("/"),
                    ),
                )
                .unwrap();
            }
            Event::Join(it) => {
                let daemon = Daemon::start(nodes[it].settings.clone()).await.unwrap();
                nodes[it].daemon.set(Some(daemon));
            }
            Event::Stop(it) => {
                let start = Instant::now();
                nodes[it].daemon.take().unwrap().stop().await;
                nodes[it].stopped_after.set(Some(start.elapsed()));
            }
            Event::Kill(it) => {
                nodes[it].link.close();
                self.kill(it).await;
            }
            Event::Move(it) => {
                let daemon = nodes[it].daemon.take().unwrap();
                nodes[it].link.change_address();
                let address = nodes[it].link.relay_to(daemon.address());
                daemon.advertise(format!("http://{address}").parse().unwrap());
                nodes[it].daemon.set(Some(daemon));
            }
            Event::Forget(it) => nodes[it].link.forget_idle_connections(FORGOTTEN_AFTER),
        }
    }
}
