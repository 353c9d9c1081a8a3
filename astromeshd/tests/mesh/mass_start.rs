//! Many daemons that start at once: their connections, and how they get the lists of servers.

use super::background_calls::{calls, start_behind};
use crate::support::{Reports, TestNode, alive};
use astromeshd::Daemon;
use lab::Link;
use lab::servers::scripted::{MockServer, text_response};
use maia::key::Key;
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Each node has a model of its own, and is called through a link that counts the connections.
struct Mesh {
    nodes: Vec<Daemon>,
    first_link: Link,
    link: Link,
    server: MockServer,
    key: String,
}

impl Mesh {
    /// Starts the first node, which is the seed of all others.
    async fn new(round_trip: Duration, services: &str) -> Self {
        let mut mesh = Self {
            nodes: Vec::new(),
            first_link: Link::new(round_trip, 1_000),
            link: Link::new(Duration::ZERO, 1_000),
            server: MockServer::new(|_, _| text_response("yes")).await,
            key: Key::generate().expose(),
        };
        let first = mesh.describe(0).in_mesh().services(services);
        mesh.nodes.push(start_behind(&mesh.first_link, first).await);
        mesh
    }

    fn describe(&self, number: usize) -> TestNode {
        let url = self.server.url("/v1");
        let node = TestNode::new(&format!("n{number}")).key(&self.key);
        node.api("trust_local: true").provider(&format!(
            "{{name: p, base_url: '{url}', models: [m{number}]}}"
        ))
    }

    async fn start(&mut self, numbers: Range<usize>) {
        for number in numbers {
            let node = self.describe(number).seed(&self.nodes[0]);
            self.nodes.push(start_behind(&self.link, node).await);
            sleep(SECOND / 50).await;
        }
    }

    fn connections_of_each(&self) -> usize {
        (self.first_link.connections() + self.link.connections()) / self.nodes.len()
    }
}

/// Each of these nodes lists the models of all of them, and has to ask no owner for that.
async fn assert_lists_are_complete(nodes: &[Daemon], scene: &str) {
    let before = calls(nodes, "/v1/mesh/servers").await;
    for node in nodes {
        assert!(alive(node) >= nodes.len(), "{scene}");
        let list = node.get_json("/v1/models").await;
        let models = list["data"].as_array().unwrap().iter();
        let own = models.filter(|model| model["id"].as_str().unwrap().starts_with('m'));
        assert!(own.count() >= nodes.len(), "{scene}: {list}");
    }
    assert_eq!(calls(nodes, "/v1/mesh/servers").await, before, "{scene}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_opens_few_connections_in_a_mass_start_and_gets_all_lists() {
    let mut mesh = Mesh::new(Duration::ZERO, "").await;
    mesh.start(1..40).await;
    sleep(4 * SECOND).await;
    let connections = mesh.connections_of_each();
    assert!(connections <= 25, "{connections}");
    assert_lists_are_complete(&mesh.nodes, "").await;
}

#[derive(Clone, Copy, Debug)]
enum Seed {
    Killed,
    Silent,
    Slow,
    /// It fetches no lists, so it passes none on.
    WithoutClients,
}

async fn assert_lists_arrive(seed: Seed) {
    let mut mesh = match seed {
        Seed::Slow => Mesh::new(SECOND * 7 / 10, "").await,
        Seed::WithoutClients => Mesh::new(Duration::ZERO, "api: false").await,
        Seed::Killed | Seed::Silent => Mesh::new(Duration::ZERO, "").await,
    };
    mesh.start(1..14).await;
    let first = mesh.nodes.remove(0);
    match seed {
        Seed::Killed => {
            mesh.first_link.close();
            first.kill().await;
        }
        Seed::Silent => mesh.first_link.pause(60 * SECOND),
        Seed::Slow | Seed::WithoutClients => {}
    }
    sleep(12 * SECOND).await;
    assert_lists_are_complete(&mesh.nodes, &format!("{seed:?}")).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_lists_arrive_whatever_becomes_of_the_seed() {
    for seed in [Seed::Killed, Seed::Silent, Seed::Slow, Seed::WithoutClients] {
        assert_lists_arrive(seed).await;
    }
}

/// The oldest member is not suspect yet, and the newcomers have another seed.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_oldest_member_that_hangs_does_not_keep_the_lists_of_ten_newcomers_back() {
    let mut mesh = Mesh::new(Duration::ZERO, "").await;
    sleep(SECOND).await;
    mesh.start(1..2).await;
    sleep(20 * SECOND).await;
    mesh.first_link.pause(60 * SECOND);
    let _oldest = mesh.nodes.remove(0);
    mesh.start(2..12).await;
    sleep(3 * SECOND).await;
    let before = calls(&mesh.nodes, "/v1/mesh/servers").await;
    let list = mesh.nodes[0].get_json("/v1/models").await;
    assert!(list.to_string().contains(r#""m11""#), "{list}");
    let asked = calls(&mesh.nodes, "/v1/mesh/servers").await - before;
    assert_eq!(asked, 0, "it has had the lists");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn in_a_calm_mesh_each_member_fetches_a_new_list_from_its_owner_at_once() {
    let mut mesh = Mesh::new(Duration::ZERO, "").await;
    mesh.start(1..12).await;
    sleep(20 * SECOND).await;
    mesh.start(12..15).await;
    sleep(SECOND).await;
    for newcomer in mesh.nodes[12..].chunks(1) {
        let fetched = calls(newcomer, "/v1/mesh/servers").await;
        assert!(fetched >= 12, "{fetched}");
    }
    sleep(3 * SECOND).await;
    assert_lists_are_complete(&mesh.nodes, "").await;
}
