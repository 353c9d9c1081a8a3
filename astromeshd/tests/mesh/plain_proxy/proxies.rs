//! The baseline: proxies that send each request to the server with the fewest of their connections, and then only wait.
//!
//! They learn of each event at once. If a connection breaks, their client sends its request again, so that both sides of a comparison do the
//! same work.

use super::clients::{Gateways, RUN_PATH, Servers, connections, fetch, success, warm_up};
use super::scene::{Event, Scene};
use astromesh_core::http::{Body, Pool};
use hyper::Request;
use lab::Link;
use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

/// When a proxy gives up its connections to a silent address: after the three failed health checks of HAProxy.
const GIVE_UP_AFTER: Duration = Duration::from_secs(6);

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
            let link = Link::new(machine.round_trip, machine.megabits);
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

    /// Whether the machine that had this address is off, or has moved.
    fn has_lost(&self, address: SocketAddr) -> bool {
        let mut machines = self.machines.iter().filter(|it| it.is_on.get());
        !machines.any(|it| it.model.address.get() == address || it.agent.address.get() == address)
    }

    fn choose(&self, proxy: usize, is_run: bool) -> &Backend {
        let machines = self.machines.iter().filter(|it| it.is_on.get());
        let backends = machines.map(|it| if is_run { &it.agent } else { &it.model });
        let backend = backends
            .min_by_key(|it| (&it.in_flight[proxy], &it.last_request[proxy]))
            .unwrap();
        self.requests.update(|count| count + 1);
        backend.last_request[proxy].set(self.requests.get());
        backend
    }
}

impl Gateways for Proxies {
    async fn send(
        &self,
        proxy: usize,
        request: impl Fn() -> Request<Body>,
    ) -> Result<String, String> {
        loop {
            let request = request();
            let backend = self.choose(proxy, request.uri() == RUN_PATH);
            let address = backend.address.get();
            backend.in_flight[proxy].update(|count| count + 1);
            let answer = fetch(&self.connections[proxy], address, request).await;
            backend.in_flight[proxy].update(|count| count - 1);
            match answer {
                Ok(answer) => return success(answer),
                Err(_) if self.has_lost(address) => {}
                Err(reason) => return Err(reason),
            }
        }
    }

    async fn apply(&self, event: Event) {
        let machines = &self.machines;
        match event {
            Event::Pause(it, time) => machines[it].link.pause(time),
            Event::Refusal(it, status) => machines[it].servers.model.engine.refuse_once(status),
            Event::Reload(it) => machines[it].model.address.set(machines[it].next_model),
            Event::Join(it) => machines[it].is_on.set(true),
            Event::Stop(it) => machines[it].is_on.set(false),
            Event::Kill(it) => {
                machines[it].is_on.set(false);
                machines[it].link.close();
            }
            Event::Move(it) => {
                let Machine {
                    link,
                    servers,
                    model,
                    agent,
                    ..
                } = &machines[it];
                link.change_address();
                model.address.set(link.relay_to(servers.model.http.address));
                agent.address.set(link.relay_to(servers.agent.http.address));
                sleep(GIVE_UP_AFTER).await;
                link.close_old_connections();
            }
            // With its defaults, HAProxy sends the first request of a client on a new connection.
            Event::Forget(_) => {}
        }
    }
}
