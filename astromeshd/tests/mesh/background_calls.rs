//! What a join, a deletion and a revocation cost the members.

use super::key::client;
use crate::support::{Reports, TestNode, eventually, say_hello, settle};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, text_response};
use lab::{Link, free_address, throughout};
use maia::key::Key;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn with_key(name: &str, key: &str) -> TestNode {
    TestNode::new(name).key(key).api("trust_local: true")
}

/// The nodes start at different moments of a second, so their periodic tasks do not run together.
async fn mesh(size: usize, key: &str) -> Vec<Daemon> {
    let mut nodes: Vec<Daemon> = Vec::new();
    for number in 0..size {
        let node = with_key(&format!("n{number}"), key);
        nodes.push(node.seeds(nodes.first().as_slice()).start().await);
        sleep(Duration::from_millis(230)).await;
    }
    settle(&Vec::from_iter(&nodes)).await;
    nodes
}

/// How many requests for `route` the nodes have answered.
pub(super) async fn calls(nodes: &[Daemon], route: &str) -> u64 {
    let route = format!("route=\"{route}\"");
    let mut sum = 0;
    for node in nodes {
        sum += node
            .metric_sum(&["astromesh_requests_total{", &route])
            .await;
    }
    sum
}

/// How many calls of the protocol with this name a node has received or sent.
async fn messages(node: &Daemon, call: &str, direction: &str) -> u64 {
    let call = format!("call=\"{call}\"");
    let direction = format!("direction=\"{direction}\"");
    node.metric_sum(&["astromesh_gossip_messages_total{", &call, &direction])
        .await
}

/// Deletes or revokes the client `name` on all nodes.
pub(super) async fn administer(node: &Daemon, key: &Key, path: &str, name: &str) {
    let body = json!({ "client": name });
    let _: Value = client(&[key]).post(&node.url(), path, &body).await.unwrap();
}

/// Starts a node that the others call through `link`.
pub(super) async fn start_behind(link: &Link, node: TestNode) -> Daemon {
    let address = free_address();
    let url = format!("http://{}", link.relay_to(address));
    node.port(address.port()).advertise(&url).start().await
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_sends_its_record_once_and_is_checked_once() {
    let (key, home) = (Key::generate().expose(), TempDir::new().unwrap());
    let nodes = mesh(4, &key).await;
    let link = Link::new(Duration::from_millis(20), 1_000);
    let new = with_key("new", &key).home(&home).seed(&nodes[0]);
    let new = start_behind(&link, new).await;
    let metadata = || new.view().unwrap().me().unwrap().metadata().clone();
    let first = metadata();
    sleep(secs(8)).await;
    assert_eq!(metadata(), first);
    assert_eq!(messages(&new, "state", "in").await, 0);
    // The seed has the record from the join, and gets it again only if the newcomer adopts its round number.
    let records = messages(&new, "heartbeat", "out").await;
    assert!((3..=4).contains(&records), "{records}");
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_that_answers_late_is_not_said_to_be_behind_a_firewall() {
    for key in [String::new(), Key::generate().expose()] {
        let seed = with_key("seed", &key).in_mesh().start().await;
        let link = Link::new(Duration::ZERO, 1_000);
        link.pause(secs(12));
        let new = start_behind(&link, with_key("new", &key).seed(&seed)).await;
        for _ in 0..12 {
            sleep(secs(1)).await;
            let listed = seed.mesh_status().await.unreachable;
            assert!(listed.is_empty(), "{listed:?}");
        }
        settle(&[&seed, &new]).await;
    }
}

/// Such as a port forward that leads nowhere.
#[tokio::test(start_paused = true)]
async fn a_newcomer_that_stays_silent_is_named_until_it_answers() {
    for key in [String::new(), Key::generate().expose()] {
        let seed = with_key("seed", &key).in_mesh().start().await;
        let link = Link::new(Duration::ZERO, 1_000);
        link.pause(secs(40));
        let new = start_behind(&link, with_key("new", &key).seed(&seed)).await;
        let listed = async || seed.mesh_status().await.unreachable;
        throughout(secs(19), "nobody is named", async || {
            listed().await.is_empty()
        })
        .await;
        sleep(secs(16)).await;
        let named = listed().await;
        assert_eq!(Vec::from_iter(named.iter().map(|it| &*it.name)), ["new"]);
        assert!(named[0].reason.contains("has not answered"), "{named:?}");
        settle(&[&seed, &new]).await;
        assert_eq!(listed().await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_that_reaches_all_nodes_causes_few_exchanges_of_lists() {
    let key = Key::generate();
    let nodes = mesh(4, &key.expose()).await;
    // Tombstones are many. A revocation is urgent, so a node also asks the members that have yet to publish it.
    for (path, most_calls) in [("/v1/mesh/deletion", 4), ("/v1/mesh/revocations", 12)] {
        let pauses = [100, 100, 700, 2_300, 2_300, 70_000, 15_000];
        for (number, pause) in pauses.into_iter().enumerate() {
            administer(&nodes[number % 4], &key, path, &format!("client-{number}")).await;
            sleep(Duration::from_millis(pause)).await;
        }
        let (calls, changes) = (calls(&nodes, path).await, pauses.len() as u64);
        let expected = 4 * changes..=most_calls * changes;
        assert!(expected.contains(&calls), "{path}: {calls}");
    }
}

const OWNERS: u64 = 20;

/// Starts the nodes behind `link`. One of them has the model `m`.
async fn owners(link: &Link, services: &str, server: &MockServer) -> Vec<Daemon> {
    let mut owners: Vec<Daemon> = Vec::new();
    for number in 0..OWNERS {
        let mut node = TestNode::new(&format!("n{number}")).services(services);
        if number == 7 {
            node = node.model_server(server);
        }
        owners.push(start_behind(link, node.seeds(owners.first().as_slice())).await);
    }
    settle(&Vec::from_iter(&owners)).await;
    sleep(secs(15)).await;
    owners
}

/// The first call to a member fails on this link, because its verification takes too long.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn late_answers_do_not_make_a_node_ask_each_owner_for_its_list() {
    let server = MockServer::new(|_, _| text_response("yes")).await;
    let link = Link::new(Duration::from_millis(700), 1_000);
    let owners = owners(&link, "", &server).await;
    let before = calls(&owners, "/v1/mesh/servers").await;
    let gateway = TestNode::new("gateway").seed(&owners[0]).start().await;
    sleep(secs(10)).await;
    assert_eq!(say_hello(&gateway, "m").await.status, 200);
    assert_eq!(calls(&owners, "/v1/mesh/servers").await, before);
}

/// The owners have no clients, so none of them has the list of another one.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lists_that_nobody_passes_on_come_from_their_owners() {
    let server = MockServer::new(|_, _| text_response("yes")).await;
    let link = Link::new(Duration::ZERO, 1_000);
    let owners = owners(&link, "api: false", &server).await;
    let asked =
        async || calls(&owners, "/v1/mesh/servers").await + calls(&owners, "/v1/mesh/lists").await;
    let before = asked().await;
    let idle = TestNode::new("idle").seed(&owners[0]).start().await;
    sleep(secs(2)).await;
    assert_eq!(asked().await - before, OWNERS, "one call for each list");
    idle.stop().await;

    let gateway = TestNode::new("gateway").seed(&owners[0]).start().await;
    eventually("it has joined", || gateway.view().unwrap().joined).await;
    assert_eq!(say_hello(&gateway, "m").await.status, 200);
}
