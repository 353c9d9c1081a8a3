//! Tests meshes of real processes: crashes, suspended processes, partitions and shutdowns. `membership/timing.rs` tests how soon the
//! others notice these.

use crate::program;
use crate::support::QUICK;
use astromesh_core::api::MeshStatus;
use lab::servers::raw::{self, Mock, Step};
use lab::{
    DaemonProcess, PATIENCE, RequestLoad, VirtualNetwork, all_alive, eventually, final_leader,
    free_port, is_one_mesh, member, one_leader, spec, throughout, wait_for_members, wall, within,
};
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Services of a node that hosts no agents.
const GATEWAY: &str = "agents: false, inference: false, memory: false, tools: false, rag: false";

/// Starts a node on 127.0.0.1.
async fn node(name: &str, services: &str, mesh: &str, seeds: &[&DaemonProcess]) -> DaemonProcess {
    let host = "127.0.0.1";
    let port = free_port(&[host]);
    let seeds: Vec<_> = seeds.iter().map(|seed| &seed.url).collect();
    let api = format!("host: {host}, port: {port}");
    let spec = spec(name, &api, services, mesh, &seeds);
    DaemonProcess::start(program(), name, &format!("http://{host}:{port}"), &spec).await
}

/// Starts a gateway and `workers` workers, which join through it.
async fn gateway_and_workers(workers: usize, mesh: &str) -> Vec<DaemonProcess> {
    let mut nodes = vec![node("gateway", GATEWAY, mesh, &[]).await];
    for number in 1..=workers {
        let name = format!("worker-{number}");
        nodes.push(node(&name, "", mesh, &[&nodes[0]]).await);
    }
    wait_for_members(&nodes).await;
    nodes
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[tokio::test]
async fn no_request_fails_after_a_worker_is_killed() {
    let mut nodes = gateway_and_workers(2, "").await;
    let load = RequestLoad::start(&nodes[0], &["echo"], 50.0, 3);
    wait_for_requests(&nodes[2], 5).await;
    let no_requests_in_flight = load.pause().await;
    nodes[2].kill();
    let before = requests_run(&nodes[1]).await;
    drop(no_requests_in_flight);
    wait_for_requests(&nodes[1], before + 100).await;
    let report = load.end().await;
    assert!(report.failed().is_empty(), "{:?}", report.failed());
}

async fn requests_run(node: &DaemonProcess) -> u64 {
    let requests = node.requests().await;
    requests.total.get("local").copied().unwrap_or(0)
}

/// Waits until `node` has run more than `count` requests.
async fn wait_for_requests(node: &DaemonProcess, count: u64) {
    eventually("the node has run requests", async || {
        requests_run(node).await > count
    })
    .await;
}

/// Fails unless each node lists all nodes with the URLs at which they can be reached.
async fn assert_advertised(nodes: &[DaemonProcess]) {
    let mut expected: Vec<_> = nodes.iter().map(|node| node.url.to_string()).collect();
    expected.sort();
    for node in nodes {
        let records = node.records().await;
        let mut urls: Vec<_> = records
            .iter()
            .map(|record| record["url"].as_str().unwrap())
            .collect();
        urls.sort_unstable();
        assert_eq!(urls, expected, "on {}", node.name);
    }
}

/// Index of the node with this id.
fn position(nodes: &[DaemonProcess], id: &str) -> usize {
    nodes.iter().position(|node| node.id == id).unwrap()
}

/// Returns true if any of `nodes` lists this id as a member or as the host of an agent.
async fn is_known(nodes: &[DaemonProcess], id: &str) -> bool {
    for node in nodes {
        let agents: Value = node.get("/v1/agents").await.json().unwrap();
        if node.record(id).await.is_some() || agents.to_string().contains(id) {
            return true;
        }
    }
    false
}

#[tokio::test]
#[ignore = "slow"]
async fn a_terminated_node_is_removed_and_no_request_fails() {
    let mut nodes = gateway_and_workers(3, "").await;
    let mut victim = nodes.pop().unwrap();
    let id = victim.id.clone();
    let load = RequestLoad::start(&nodes[0], &["echo"], 50.0, 3);
    wait_for_requests(&victim, 5).await;

    victim.signal("-TERM");
    assert_eq!(victim.exit_code().await, Some(0));
    // A member that has only died would stay listed for longer than this waits.
    eventually("the other nodes have removed it", async || {
        !is_known(&nodes, &id).await && all_alive(&nodes).await
    })
    .await;
    wait_for_requests(&nodes[1], requests_run(&nodes[1]).await + 50).await;
    let report = load.end().await;
    assert!(report.failed().is_empty(), "{:?}", report.failed());
}

#[tokio::test]
async fn a_response_ends_when_its_suspended_node_is_declared_dead() {
    let model = Mock::with(&["m"]).await;
    model.respond_with(vec![raw::stream(), raw::part("data: {}\n\n"), Step::Hang]);
    let gateway = node("gateway", GATEWAY, QUICK, &[]).await;
    let port = free_port(&["127.0.0.1"]);
    let api = format!("host: 127.0.0.1, port: {port}");
    let spec = format!(
        "{}  providers: [{{name: p, base_url: 'http://{}/v1'}}]\n",
        spec("inference", &api, "", QUICK, &[&gateway.url]),
        model.address
    );
    let url = format!("http://127.0.0.1:{port}");
    let inference = DaemonProcess::start(program(), "inference", &url, &spec).await;
    let nodes = [gateway, inference];
    wait_for_members(&nodes).await;
    let gateway = ("127.0.0.1", nodes[0].url.port());
    let mut client = TcpStream::connect(gateway).await.unwrap();
    let body = r#"{"model":"m","stream":true,"messages":[]}"#;
    let length = body.len();
    let request = format!(
        "POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    client.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !received.windows(8).any(|part| part == b"data: {}") {
        let count = timeout(PATIENCE, client.read_buf(&mut received)).await;
        assert_ne!(count.unwrap().unwrap(), 0, "the stream does not begin");
    }
    nodes[1].signal("-STOP");
    let end = timeout(PATIENCE, client.read_to_end(&mut received)).await;
    end.expect("the response ends").unwrap();
    let received = String::from_utf8_lossy(&received);
    assert!(
        received.contains("inference/p broke off this answer"),
        "{received}"
    );
    eventually("the log says that a response was cut off", async || {
        nodes[0].logged("a response was cut off").len() == 1
    })
    .await;
}

#[tokio::test]
async fn a_resumed_leader_rejoins_and_does_not_lead_on_old_data() {
    let mut nodes = gateway_and_workers(2, QUICK).await;
    let leader = final_leader(&nodes, PATIENCE).await;
    let index = position(&nodes, &leader);
    let stopped = nodes.remove(index);
    stopped.signal("-STOP");
    let suspended_at = Instant::now();
    eventually(
        "the others report it dead and name a new leader",
        async || {
            for node in &nodes {
                let mesh = node.mesh().await;
                if member(&mesh, &leader).is_none_or(|member| member.status.as_str() != "dead") {
                    return false;
                }
            }
            one_leader(&nodes)
                .await
                .is_some_and(|named| named != leader)
        },
    )
    .await;

    // After more than five seconds, the node must not name a leader until another member has answered.
    sleep(secs(6).saturating_sub(suspended_at.elapsed())).await;

    // Two requests already wait when the process resumes.
    let resume = async {
        sleep(Duration::from_millis(100)).await;
        // The process may receive a heartbeat before `signal` returns.
        let before_the_signal = Instant::now();
        stopped.signal("-CONT");
        before_the_signal
    };
    let (mesh, table, resumed) = tokio::join!(stopped.mesh(), stopped.table(), resume);
    assert!(!leads_on_old_data(&mesh, resumed), "at first: {mesh:?}");
    assert!(!list_is_outdated(&table, &leader), "at first: {table}");
    nodes.push(stopped);
    eventually("all nodes are alive again", async || {
        let mesh = nodes.last().unwrap().mesh().await;
        assert!(!leads_on_old_data(&mesh, resumed), "{mesh:?}");
        all_alive(&nodes).await
    })
    .await;
}

/// Returns true if a node names itself leader without a heartbeat from another member since it resumed.
fn leads_on_old_data(mesh: &MeshStatus, resumed: Instant) -> bool {
    let since_resume = resumed.elapsed().as_secs_f64();
    let mut others = mesh.members.iter().filter(|member| !member.here);
    let names_itself = mesh.leader.as_ref().map(|leader| &leader.node_id) == Some(&mesh.node_id);
    names_itself && others.all(|member| member.silent_seconds > since_resume)
}

/// Returns true if the member list of node `id` names it leader without a recent heartbeat from another member.
fn list_is_outdated(table: &Value, id: &str) -> bool {
    let records = table["nodes"].as_array().unwrap();
    let mut others = records.iter().filter(|record| record["node_id"] != id);
    let is_old = |record: &Value| record["last_heartbeat"].as_f64() < Some(wall() - 5.0);
    table["leader_id"] == id && others.all(is_old)
}

/// As in containers, each node listens on all addresses at the default port and is configured only with the seed.
#[tokio::test]
#[ignore = "needs root, ip and iptables"]
async fn a_partition_heals_into_one_mesh_with_one_leader() {
    const SCALED: &str = "gossip_interval: 0.5, failure_timeout: 3, dead_timeout: 6";
    let network = VirtualNetwork::create(4).unwrap();
    let mut nodes: Vec<DaemonProcess> = Vec::new();
    for host in 1..=4 {
        let name = format!("node-{host}");
        let seeds: Vec<_> = nodes.first().map(|node| &node.url).into_iter().collect();
        let spec = spec(&name, "host: 0.0.0.0", "", SCALED, &seeds);
        let url = format!("http://{}:8000", network.address(host));
        nodes.push(
            DaemonProcess::start(network.on_host(host, &program()), &name, &url, &spec).await,
        );
    }
    wait_for_members(&nodes).await;
    assert_advertised(&nodes).await;

    network.cut(&[1, 2], &[3, 4], "DROP");
    let cut = Instant::now();
    within(secs(12), "the halves are separate", async || {
        halves_are_apart(&nodes).await
    })
    .await;
    // Dead members are removed after a minute. The slow tests cover partitions that last longer.
    throughout(
        secs(20).saturating_sub(cut.elapsed()),
        "the halves stay separate",
        async || halves_are_apart(&nodes).await,
    )
    .await;
    network.heal();
    let took = within(secs(30), "one mesh, one leader", async || {
        is_one_mesh(&nodes).await
    })
    .await;
    eprintln!(
        "partition of {:?}; one mesh with one leader {took:?} after its end",
        cut.elapsed() - took
    );
    throughout(secs(2), "still one mesh", async || {
        is_one_mesh(&nodes).await
    })
    .await;
    assert_advertised(&nodes).await;
}

/// Returns true if each node sees only its own half alive, and names a leader from this half.
async fn halves_are_apart(nodes: &[DaemonProcess]) -> bool {
    for half in nodes.chunks(2) {
        let ids = [&half[0].id, &half[1].id];
        for node in half {
            let mesh = node.mesh().await;
            let sees_partition = mesh.members.len() == nodes.len()
                && mesh.members.iter().all(|member| {
                    let expected = if ids.contains(&&member.node_id) {
                        "alive"
                    } else {
                        "dead"
                    };
                    member.status.as_str() == expected
                });
            let leads = mesh
                .leader
                .is_some_and(|leader| ids.contains(&&leader.node_id));
            if !sees_partition || !leads {
                return false;
            }
        }
    }
    true
}

/// `docker stop` kills a node after ten seconds, while a run may still go on.
#[tokio::test]
async fn a_node_that_is_killed_while_it_stops_is_not_dead() {
    let mut nodes = gateway_and_workers(1, QUICK).await;
    let worker = nodes[1].url.as_str().trim_start_matches("http://");
    let mut unfinished = TcpStream::connect(worker).await.unwrap();
    let head = b"POST /v1/agents/echo/run HTTP/1.1\r\nhost: x\r\ncontent-length: 99\r\n\r\n{";
    unfinished.write_all(head).await.unwrap();
    eventually("the request is in flight", async || {
        nodes[1].requests().await.active == 1
    })
    .await;
    nodes[1].signal("-TERM");
    let gateway = &nodes[0];
    eventually("the gateway knows that it stops", async || {
        let members = gateway.mesh().await.members;
        members.iter().any(|member| member.draining)
    })
    .await;
    nodes[1].kill();
    let gateway = &nodes[0];
    eventually("the worker has left", async || {
        let mesh = gateway.mesh().await;
        assert!(
            !mesh
                .members
                .iter()
                .any(|member| member.status.as_str() == "dead")
        );
        let mut departed = mesh.departed.iter();
        departed.any(|node| node.name == "worker-1" && node.status.as_str() == "left")
    })
    .await;
}

/// A VPN or an overlay network may carry smaller packets than its hosts believe.
#[tokio::test]
#[ignore = "needs root, ip and iptables"]
async fn a_request_goes_elsewhere_if_large_packets_are_lost() {
    let network = VirtualNetwork::create(3).unwrap();
    let mut nodes: Vec<DaemonProcess> = Vec::new();
    for (host, services) in [(1, GATEWAY), (2, ""), (3, "")] {
        let name = format!("node-{host}");
        let seeds: Vec<_> = nodes.first().map(|node| &node.url).into_iter().collect();
        let url = format!("http://{}:8000", network.address(host));
        let spec = spec(&name, "host: 0.0.0.0", services, QUICK, &seeds);
        let command = network.on_host(host, &program());
        nodes.push(DaemonProcess::start(command, &name, &url, &spec).await);
    }
    wait_for_members(&nodes).await;
    network.add_rule(3, "-p tcp -m length --length 1300:65535 -j DROP");
    let body = serde_json::json!({ "query": "x".repeat(30_000) }).to_string();
    for _ in 0..6 {
        let answer = nodes[0].post("/v1/agents/echo/run", &body).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        assert_eq!(answer.headers["x-astromesh-routed-to"], "node-2");
    }
}
