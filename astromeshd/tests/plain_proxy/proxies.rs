//! The baseline: proxies that send each request to the server with the fewest of their connections, and then only wait.

use super::clients::{Gateways, RUN_PATH, Servers, connections, fetch, warm_up};
use super::scene::{Event, Scene};
use astromesh_core::http::{Body, Pool};
use hyper::Request;
use lab::Link;
use std::cell::Cell;
use std::net::SocketAddr;

pub(super) struct Proxies {
    proxies: Vec<Proxy>,
    machines: Vec<(Link, Servers)>,
}

struct Proxy {
    connections: Pool,
    models: Vec<Backend>,
    agents: Vec<Backend>,
    requests: Cell<usize>,
}

struct Backend {
    address: SocketAddr,
    in_flight: Cell<usize>,
    /// The number of its last request. Equal servers take turns.
    last_request: Cell<usize>,
}

impl Proxies {
    pub(super) async fn start(scene: &Scene) -> Self {
        let mut machines = Vec::new();
        let mut models = Vec::new();
        let mut agents = Vec::new();
        for machine in &scene.machines {
            let servers = Servers::start(machine).await;
            let mut link = Link::new(machine.round_trip, machine.megabits);
            models.push(link.relay_to(servers.model.http.address));
            agents.push(link.relay_to(servers.agent.http.address));
            machines.push((link, servers));
        }
        let backend = |address: &SocketAddr| Backend {
            address: *address,
            in_flight: Cell::new(0),
            last_request: Cell::new(0),
        };
        let proxy = |_| Proxy {
            connections: connections(),
            models: models.iter().map(backend).collect(),
            agents: agents.iter().map(backend).collect(),
            requests: Cell::new(0),
        };
        let proxies = (0..scene.gateways).map(proxy).collect();
        let all = Self { proxies, machines };
        warm_up(scene, &all).await;
        all
    }
}

impl Gateways for Proxies {
    async fn send(&self, gateway: usize, request: Request<Body>) -> Result<String, String> {
        let proxy = &self.proxies[gateway];
        let backends = if request.uri() == RUN_PATH {
            &proxy.agents
        } else {
            &proxy.models
        };
        let backends = backends.iter();
        let backend = backends
            .min_by_key(|it| (it.in_flight.get(), it.last_request.get()))
            .unwrap();
        proxy.requests.update(|count| count + 1);
        backend.last_request.set(proxy.requests.get());
        backend.in_flight.update(|count| count + 1);
        let answer = fetch(&proxy.connections, backend.address, request).await;
        backend.in_flight.update(|count| count - 1);
        answer
    }

    async fn apply(&self, event: Event) {
        match event {
            Event::Pause(machine, time) => self.machines[machine].0.pause(time),
        }
    }
}
