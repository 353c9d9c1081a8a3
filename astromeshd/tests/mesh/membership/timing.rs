//! Tests how soon the nodes of a mesh notice that one has joined, left or died, and that they notice nothing else.

use crate::support::{
    self, QUICK, Reports, TestNode, eventually, get, kill_and_wait, node_that_ran, post, run,
    settle,
};
use astromeshd::Daemon;
use lab::{free_address, free_port, throughout, within};
use maia::NodeId;
use maia::view::Status;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The default gossip interval.
const ROUND: Duration = Duration::from_secs(2);

/// The gossip interval of `QUICK`.
const QUICK_ROUND: Duration = Duration::from_millis(200);

/// The services of a node that hosts no agents.
const GATEWAY: &str = "agents: false, inference: false";

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts a gateway and `workers` workers, which join through it.
async fn gateway_and_workers(workers: usize, mesh: &str) -> Vec<Daemon> {
    let gateway = TestNode::new("gateway").mesh(mesh).services(GATEWAY);
    let mut nodes = vec![gateway.start().await];
    for number in 1..=workers {
        let worker = TestNode::new(&format!("worker-{number}")).mesh(mesh);
        nodes.push(worker.seed(&nodes[0]).start().await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    nodes
}

fn all_alive(nodes: &[Daemon]) -> bool {
    nodes.iter().all(|node| {
        node.view().unwrap().members.len() == nodes.len() && support::alive(node) == nodes.len()
    })
}

fn status(node: &Daemon, id: &NodeId) -> Option<Status> {
    let view = node.view().unwrap();
    let member = view.members.iter().find(|member| member.id() == id);
    member.map(|member| member.status)
}

/// The entries of the member list that `node` sends to others.
async fn records(node: &Daemon) -> Vec<Value> {
    let table = node.get_json("/v1/mesh/state").await;
    table["nodes"].as_array().unwrap().clone()
}

/// The id of the leader, if all nodes agree on it.
async fn one_leader(nodes: &[Daemon]) -> Option<String> {
    let mut named = BTreeSet::new();
    for node in nodes {
        named.insert(node.mesh_status().await.leader?.node_id);
    }
    named.pop_first().filter(|_| named.is_empty())
}

/// Waits until all nodes name the member with the greatest id as leader, and returns its index.
async fn final_leader(nodes: &[Daemon]) -> usize {
    let index = (0..nodes.len()).max_by_key(|&index| nodes[index].id());
    let index = index.unwrap();
    eventually("the greatest id is the leader", async || {
        one_leader(nodes).await == Some(nodes[index].id().to_string())
    })
    .await;
    index
}

/// Whether any of `nodes` lists this id as a member or as the host of an agent.
async fn is_known(nodes: &[Daemon], id: &NodeId) -> bool {
    for node in nodes {
        let agents = node.get_json("/v1/agents").await;
        if status(node, id).is_some() || agents.to_string().contains(id.as_str()) {
            return true;
        }
    }
    false
}

#[tokio::test(start_paused = true)]
async fn a_killed_worker_becomes_suspect_then_dead_and_no_request_fails() {
    const STEP: Duration = Duration::from_millis(100);
    let mut nodes = gateway_and_workers(2, "").await;
    let victim = nodes.pop().unwrap();
    let id = victim.id().clone();
    let ask = async || node_that_ran(&run(&nodes[0], "echo", "hello").await);
    eventually("the victim gets requests", async || {
        ask().await == "worker-2"
    })
    .await;
    sleep(4 * ROUND).await;
    kill_and_wait(victim).await;

    // When each node first reports each status, in Unix time.
    let killed = lab::wall();
    let mut changes = [(); 2].map(|()| vec![(Status::Alive, killed)]);
    let mut last_heartbeats = [0.0; 2];
    let mut step = 0;
    while lab::wall() < killed + 35.0 {
        for (index, node) in nodes.iter().enumerate() {
            let status = status(node, &id).expect("a dead member stays listed for a while");
            if changes[index].last().unwrap().0 != status {
                changes[index].push((status, lab::wall()));
                let records = records(node).await;
                let record = records.iter().find(|it| it["node_id"] == id.as_str());
                if status == Status::Suspect {
                    last_heartbeats[index] = record.unwrap()["last_heartbeat"].as_f64().unwrap();
                }
            }
        }
        step += 1;
        if step % 3 == 1 {
            assert_eq!(ask().await, "worker-1");
        }
        sleep(STEP).await;
    }
    for (changes, last_heartbeat) in changes.iter().zip(last_heartbeats) {
        let [_, (Status::Suspect, suspect), (Status::Dead, dead)] = changes[..] else {
            panic!("{changes:?}");
        };
        let [killed, suspect, dead] = [killed, suspect, dead].map(|time| time - last_heartbeat);
        // The test notices a change up to one step late.
        let late = 2.0 * STEP.as_secs_f64();
        assert!(
            (0.0..=ROUND.as_secs_f64() + late).contains(&killed),
            "{killed}"
        );
        assert!((15.0..=18.0 + late).contains(&suspect), "{suspect}");
        assert!((30.0..=33.0 + late).contains(&dead), "{dead}");
    }
}

/// The nodes use one port on three addresses, and bind to 0.0.0.0 as in older profiles. No node may advertise 0.0.0.0.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has 127.0.0.2")]
async fn three_nodes_that_bind_to_0_0_0_0_stay_one_mesh() {
    let hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    let port = free_port(&hosts);
    let urls = hosts.map(|host| format!("http://{host}:{port}"));
    let bind = format!("bind: '0.0.0.0:{port}'");
    let mut nodes = Vec::new();
    for (host, services) in hosts.into_iter().zip([GATEWAY, "", ""]) {
        let mut node = TestNode::new(host)
            .mesh(&bind)
            .services(services)
            .api(&format!("host: {host}, port: {port}"))
            .host(host)
            .port(port);
        if !nodes.is_empty() {
            node = node.seed_url(&urls[0]);
        }
        nodes.push(node.start().await);
    }
    eventually("one mesh", || all_alive(&nodes)).await;
    throughout(secs(60), "3 of 3 alive", async || all_alive(&nodes)).await;
    for node in &nodes {
        let records = records(node).await;
        let advertised = records.iter().map(|record| record["url"].as_str().unwrap());
        let mut advertised: Vec<_> = advertised.collect();
        advertised.sort_unstable();
        assert_eq!(advertised, urls, "on {}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_is_replaced_everywhere_soon_after_it_is_dead() {
    let mut nodes = gateway_and_workers(3, QUICK).await;
    let leader = nodes.remove(final_leader(&nodes).await);
    let id = leader.id().clone();
    leader.kill().await;
    let is_dead = |node| status(node, &id).is_none_or(|status| status == Status::Dead);
    eventually("the leader is dead", || nodes.iter().all(is_dead)).await;
    within(secs(2), "all name another leader", async || {
        one_leader(&nodes)
            .await
            .is_some_and(|new| new != id.as_str())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn without_failures_the_leader_does_not_change() {
    let nodes = gateway_and_workers(3, QUICK).await;
    let leader = nodes[final_leader(&nodes).await].id();
    throughout(30 * QUICK_ROUND, "the leader does not change", async || {
        let names_it = |node: &Daemon| node.view().unwrap().leader.as_ref() == Some(leader);
        nodes.iter().all(names_it)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_starts_last_is_found() {
    let address = free_address();
    let url = format!("http://{address}");
    let mut nodes = Vec::new();
    for name in ["early", "earlier"] {
        let node = TestNode::new(name).mesh(QUICK).seed_url(&url).start().await;
        eventually("the seed has failed", async || {
            node.mesh_status().await.seeds[0].status.as_str() == "failing"
        })
        .await;
        assert_eq!(get(&node, "/readyz").await.status, 503, "{name}");
        nodes.push(node);
    }

    let seed = TestNode::new("seed").mesh(QUICK).port(address.port());
    nodes.push(seed.start().await);
    within(secs(10), "one mesh", async || all_alive(&nodes)).await;
    for node in &nodes {
        assert_eq!(get(node, "/readyz").await.status, 200, "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_is_removed_within_one_round_and_stays_removed() {
    let nodes = gateway_and_workers(3, QUICK).await;
    let (leaver, others) = nodes.split_last().unwrap();
    let answer = post(leaver, "/v1/mesh/leave", r#"{"node_id":"self"}"#).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());

    let is_removed = async || !is_known(others, leaver.id()).await;
    within(QUICK_ROUND, "the other nodes have removed it", is_removed).await;
    throughout(30 * QUICK_ROUND, "it stays removed", async || {
        all_alive(others)
    })
    .await;
    assert!(is_removed().await);
    assert_eq!(get(leaver, "/readyz").await.status, 503);
    assert_eq!(get(leaver, "/healthz").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_is_removed_within_one_round_and_stays_removed() {
    let mut nodes = gateway_and_workers(3, "").await;
    let leaver = nodes.pop().unwrap();
    let (id, begun) = (leaver.id().clone(), Instant::now());
    leaver.stop().await;

    let is_removed = async || !is_known(&nodes, &id).await;
    eventually("the other nodes have removed it", is_removed).await;
    assert!(begun.elapsed() <= ROUND, "{:?}", begun.elapsed());
    throughout(4 * ROUND, "it stays removed", async || all_alive(&nodes)).await;
    assert!(is_removed().await);
}
