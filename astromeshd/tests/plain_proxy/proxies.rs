//! The baseline: proxies that send each request to the server with the fewest of their connections, and then only wait.

use super::clients::{Gateways, RUN_PATH, Servers, connections, fetch, warm_up};
use super::scene::{Event, Scene};
use astromesh_core::http::{Body, Pool};
use hyper::Request;
use lab::Link;
use std::cell::Cell;
use std::net::SocketAddr;

pub(super) struct Proxies {
    /// Those of each proxy.
    connections: Vec<Pool>,
    machines: Vec<Machine>,
    requests: Cell<usize>,
}

struct Machine {
    is_on: Cell<bool>,
    link: Link,
    servers: Servers,
    model: Backend,
    agent: Backend,
    next_model: SocketAddr,
}

/// A server, and what each proxy knows of it.
struct Backend {
    address: Cell<SocketAddr>,
    in_flight: Vec<Cell<usize>>,
    /// Equal servers take turns.
    last_request: Vec<Cell<usize>>,
}

impl Proxies {
    pub(super) async fn start(scene: &Scene) -> Self {
        let backend = |address| Backend {
            address: Cell::new(address),
            in_flight: vec![Cell::new(0); scene.gateways],
            last_request: vec![Cell::new(0); scene.gateways],
        };
        let mut machines = Vec::new();
        for (number, machine) in scene.machines.iter().enumerate() {
            let servers = Servers::start(machine).await;
            let mut link = Link::new(machine.round_trip, machine.megabits);
            machines.push(Machine {
                is_on: Cell::new(scene.is_on_at_first(number)),
                model: backend(link.relay_to(servers.model.http.address)),
                agent: backend(link.relay_to(servers.agent.http.address)),
                next_model: link.relay_to(servers.next_model.http.address),
                link,
                servers,
            });
        }
        let proxies = Self {
            connections: (0..scene.gateways).map(|_| connections()).collect(),
            machines,
            requests: Cell::new(0),
        };
        warm_up(scene, &proxies).await;
        proxies
    }
}

impl Gateways for Proxies {
    async fn send(&self, proxy: usize, request: Request<Body>) -> Result<String, String> {
        let is_run = request.uri() == RUN_PATH;
        let machines = self.machines.iter().filter(|it| it.is_on.get());
        let backends = machines.map(|it| if is_run { &it.agent } else { &it.model });
        let backend = backends
            .min_by_key(|it| (&it.in_flight[proxy], &it.last_request[proxy]))
            .unwrap();
        self.requests.update(|count| count + 1);
        backend.last_request[proxy].set(self.requests.get());
        backend.in_flight[proxy].update(|count| count + 1);
        let answer = fetch(&self.connections[proxy], backend.address.get(), request).await;
        backend.in_flight[proxy].update(|count| count - 1);
        answer
    }

    async fn apply(&self, event: Event) {
        let machines = &self.machines;
        match event {
            Event::Pause(it, time) => machines[it].link.pause(time),
            Event::Refusal(it, status) => machines[it].servers.model.engine.refuse_once(status),
            Event::Reload(it) => machines[it].model.address.set(machines[it].next_model),
            Event::Join(it) => machines[it].is_on.set(true),
            Event::Stop(it) => machines[it].is_on.set(false),
        }
    }
}
