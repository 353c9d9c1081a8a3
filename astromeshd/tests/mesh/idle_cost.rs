//! Each event ends: afterwards, the tasks of the daemons make as many calls and send as many bytes as before.
//!
//! `maia/tests/gossip/idle_cost.rs` has more events, for the protocol alone.

use super::background_calls::administer;
use crate::support::{Reports, TestNode, alive, run_in_session};
use astromeshd::Daemon;
use lab::{Link, free_address};
use maia::key::Key;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

/// Longer than it takes until a member is dead.
const SETTLING: Duration = Duration::from_secs(40);
const MEASURED: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
enum Incident {
    Join,
    Leave,
    Restart,
    RestartElsewhere,
    NewLeader,
    Pause,
    Partition,
    Revocation,
    Deletion,
}

/// A node, and the link through which the others call it.
struct Machine {
    node: Daemon,
    description: TestNode,
    link: Link,
}

impl Machine {
    async fn start(description: TestNode) -> Self {
        let (link, address) = (Link::new(Duration::ZERO, 1_000), free_address());
        let relay = link.relay_to(address);
        Self {
            node: start_at(&description, address, &format!("http://{relay}")).await,
            description,
            link,
        }
    }

    async fn restart(self) -> Self {
        let (address, url) = (self.node.address(), self.node.url());
        self.node.kill().await;
        Self {
            node: start_at(&self.description, address, url.as_str()).await,
            ..self
        }
    }
}

async fn start_at(description: &TestNode, address: SocketAddr, url: &str) -> Daemon {
    let node = description.clone().port(address.port());
    node.advertise(url).start().await
}

/// What all nodes together receive. The search at addresses without a node is no part of it.
#[derive(Debug, Default)]
struct Cost {
    calls: u64,
    /// The requests on the links, and the bodies of gossip in both directions.
    bytes: u64,
}

struct Mesh {
    machines: Vec<Machine>,
    homes: Vec<TempDir>,
    key: Key,
}

impl Mesh {
    async fn add(&mut self) {
        let home = TempDir::new().unwrap();
        let seed = self.machines.first().map(|it| it.node.url());
        let node = TestNode::new(&format!("n{}", self.homes.len())).seed_urls(seed);
        let machine = Machine::start(
            node.key(&self.key.expose())
                .api("trust_local: true")
                .home(&home),
        )
        .await;
        self.machines.push(machine);
        self.homes.push(home);
    }

    async fn undergo(&mut self, incident: Incident) {
        match incident {
            Incident::Join => self.add().await,
            Incident::Leave => self.machines.remove(1).node.stop().await,
            Incident::Restart => self.restart(1).await,
            Incident::RestartElsewhere => {
                let old = self.machines.remove(1);
                old.node.kill().await;
                self.machines.push(Machine::start(old.description).await);
            }
            Incident::NewLeader => {
                let leader = self.machines[0].node.view().unwrap().leader.clone();
                let leads = |it: &Machine| Some(it.node.id()) == leader.as_ref();
                self.restart(self.machines.iter().position(leads).unwrap())
                    .await;
            }
            Incident::Pause => pause(&self.machines[..1], SETTLING / 2).await,
            Incident::Partition => pause(&self.machines, SETTLING).await,
            Incident::Revocation => self.administer("/v1/mesh/revocations").await,
            Incident::Deletion => self.administer("/v1/mesh/deletion").await,
        }
    }

    async fn restart(&mut self, place: usize) {
        let restarted = self.machines.remove(place).restart().await;
        self.machines.insert(place, restarted);
    }

    async fn administer(&self, path: &str) {
        administer(&self.machines[0].node, &self.key, path, "ana").await;
    }

    async fn totals(&self) -> Cost {
        const GOSSIP: [&str; 2] = ["astromesh_gossip_bytes_total{", r#"direction="in""#];
        const CALLS: [&str; 2] = ["astromesh_requests_total{", r#"route="/v1/"#];
        let mut cost = Cost::default();
        for Machine { node, link, .. } in &self.machines {
            cost.calls += node.metric_sum(&CALLS).await;
            cost.bytes += node.metric_sum(&GOSSIP).await + link.uploaded_bytes() as u64;
        }
        cost
    }

    /// The cost for each node, once the mesh has settled.
    async fn idle_cost(&self) -> Cost {
        sleep(SETTLING).await;
        let size = self.machines.len();
        assert!(self.machines.iter().all(|it| alive(&it.node) == size));
        let before = self.totals().await;
        sleep(MEASURED).await;
        let after = self.totals().await;
        Cost {
            calls: (after.calls - before.calls) / size as u64,
            bytes: (after.bytes - before.bytes) / size as u64,
        }
    }
}

async fn pause(machines: &[Machine], time: Duration) {
    machines.iter().for_each(|it| it.link.pause(time));
    sleep(time).await;
}

async fn sweep(incidents: &[Incident]) {
    let mut mesh = Mesh {
        machines: Vec::new(),
        homes: Vec::new(),
        key: Key::generate(),
    };
    // With fewer nodes, each round of gossip calls all members, which hides other calls to them.
    for _ in 0..6 {
        mesh.add().await;
    }
    let run = run_in_session(&mesh.machines[0].node, "echo", "trip", "hello").await;
    assert_eq!(run.status, 200, "{}", run.detail());
    let before = mesh.idle_cost().await;
    assert_eq!(before.calls, 30, "three calls in each round");
    for incident in incidents {
        mesh.undergo(*incident).await;
        let after = mesh.idle_cost().await;
        assert!(
            after.calls <= before.calls + 1 && after.bytes <= before.bytes * 5 / 4,
            "{incident:?}: {before:?} became {after:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_event_ends() {
    sweep(&[
        Incident::Revocation,
        Incident::Deletion,
        Incident::Join,
        Incident::Leave,
        Incident::Pause,
        Incident::Partition,
        Incident::RestartElsewhere,
        Incident::NewLeader,
        Incident::Restart,
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_after_a_crash_ends() {
    sweep(&[Incident::Restart]).await;
}
