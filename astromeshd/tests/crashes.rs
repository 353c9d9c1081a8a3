//! Tests meshes of real processes: crashes, suspended processes, partitions, shutdowns and normal operation.
//! With `--nocapture` each test prints its measurements.

use crate::mock;
use crate::mock::{Mock, Step};
use crate::program;
use astromesh_core::api::MeshStatus;
use lab::{
    DaemonProcess, PATIENCE, RequestLoad, VirtualNetwork, all_alive, final_leader, free_port,
    is_one_mesh, member, one_leader, spec, throughout, wait_for_members, wall, within,
};
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Default gossip interval, in seconds.
const DEFAULT_ROUND: f64 = 2.0;

/// Mesh settings with timeouts ten times shorter than the defaults.
const QUICK: &str = "gossip_interval: 0.2, heartbeat_interval: 0.5, failure_timeout: 1.5, dead_timeout: 3, stable_after: 1";

/// Gossip interval of `QUICK`.
const QUICK_ROUND: Duration = Duration::from_millis(200);

/// How many seconds late the test may notice a change: it polls every 50 ms, and a busy machine responds slowly.
const SLACK: f64 = 0.25;

/// Services of a node that hosts no agents.
const GATEWAY: &str = "agents: false, inference: false, memory: false, tools: false, rag: false";

/// Starts a node on 127.0.0.1.
async fn node(name: &str, services: &str, mesh: &str, seeds: &[&DaemonProcess]) -> DaemonProcess {
    let host = "127.0.0.1";
    node_at(host, free_port(&[host]), name, services, mesh, seeds).await
}

async fn node_at(
    host: &str,
    port: u16,
    name: &str,
    services: &str,
    mesh: &str,
    seeds: &[&DaemonProcess],
) -> DaemonProcess {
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

/// The two meshes run at the same time, because both mostly wait.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has 127.0.0.2")]
async fn a_default_mesh_detects_only_killed_nodes_and_in_time() {
    tokio::join!(
        a_killed_worker_becomes_suspect_then_dead_and_no_request_fails(),
        three_nodes_that_bind_to_0_0_0_0_stay_one_mesh(),
    );
}

async fn a_killed_worker_becomes_suspect_then_dead_and_no_request_fails() {
    let mut nodes = gateway_and_workers(2, "").await;
    let mut victim = nodes.pop().unwrap();
    let id = victim.id.clone();
    let load = RequestLoad::start(&nodes[0], &["echo"], 50.0, 3);
    wait_for_requests(&victim).await;
    within(PATIENCE, "several rounds are over", async || {
        victim.status().await.node.uptime_seconds > 3.5 * DEFAULT_ROUND
    })
    .await;

    let no_requests_in_flight = load.pause().await;
    victim.kill();
    let killed = wall();
    drop(no_requests_in_flight);

    let status_times = status_times(&nodes, &id).await;
    let report = load.end().await;
    for (node, times) in nodes.iter().zip(&status_times) {
        let since = |moment: f64| moment - times.last_heartbeat;
        let (killed, suspect, dead) = (since(killed), since(times.suspect), since(times.dead));
        eprintln!(
            "{}: killed {killed:.2} s after its last heartbeat, suspect {suspect:.2} s, dead {dead:.2} s",
            node.name
        );
        assert!((0.0..=DEFAULT_ROUND + SLACK).contains(&killed), "{killed}");
        assert!((15.0..=18.0 + SLACK).contains(&suspect), "{suspect}");
        assert!((30.0..=33.0 + SLACK).contains(&dead), "{dead}");
    }
    let ran = report.by_node();
    eprintln!("requests during the test: {ran:?}");
    assert!(report.failed().is_empty(), "{:?}", report.failed());
    assert!(ran["worker-1"] > 100, "{ran:?}");
}

/// Waits until `node` has run some requests.
async fn wait_for_requests(node: &DaemonProcess) {
    within(PATIENCE, "the node has run requests", async || {
        node.requests().await.total.get("local") > Some(&5)
    })
    .await;
}

/// When a node marked a member suspect and dead, and the last heartbeat before that. All times are Unix time.
#[derive(Default)]
struct StatusTimes {
    last_heartbeat: f64,
    suspect: f64,
    dead: f64,
}

/// Polls `nodes` until all report the member dead. Each must report it suspect first, and not alive again.
async fn status_times(nodes: &[DaemonProcess], id: &str) -> Vec<StatusTimes> {
    let mut status_times: Vec<StatusTimes> = nodes.iter().map(|_| StatusTimes::default()).collect();
    let deadline = Instant::now() + secs(45);
    while status_times.iter().any(|times| times.dead == 0.0) {
        assert!(Instant::now() < deadline, "not dead on all nodes");
        for (node, times) in nodes.iter().zip(&mut status_times) {
            let mesh = node.mesh().await;
            let member = member(&mesh, id).expect("a dead member stays listed for a while");
            match member.status.as_str() {
                "alive" => assert_eq!(times.suspect, 0.0, "alive again on {}", node.name),
                "suspect" if times.suspect == 0.0 => {
                    times.suspect = wall();
                    times.last_heartbeat = last_heartbeat(node, id).await;
                }
                "dead" if times.dead == 0.0 => {
                    assert_ne!(times.suspect, 0.0, "dead before suspect on {}", node.name);
                    times.dead = wall();
                }
                _ => (),
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
    status_times
}

async fn last_heartbeat(node: &DaemonProcess, id: &str) -> f64 {
    let record = node.record(id).await.unwrap();
    record["last_heartbeat"].as_f64().unwrap()
}

/// The nodes use one port on three addresses, and bind to 0.0.0.0 as in older profiles. No node may advertise 0.0.0.0.
async fn three_nodes_that_bind_to_0_0_0_0_stay_one_mesh() {
    let hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    let port = free_port(&hosts);
    let mesh = format!("bind: \"0.0.0.0:{port}\"");
    let mut nodes: Vec<DaemonProcess> = Vec::new();
    for (host, services) in hosts.iter().zip([GATEWAY, "", ""]) {
        let seeds: Vec<_> = nodes.first().into_iter().collect();
        nodes.push(node_at(host, port, host, services, &mesh, &seeds).await);
    }
    let took = wait_for_members(&nodes).await;
    eprintln!("{hosts:?} formed one mesh {took:.2?} after the last node had started");
    throughout(secs(60), "3 of 3 alive", async || all_alive(&nodes).await).await;
    assert_advertised(&nodes).await;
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

#[tokio::test]
async fn a_killed_leader_is_replaced_everywhere_soon_after_it_is_dead() {
    let mut nodes = gateway_and_workers(3, QUICK).await;
    let leader = final_leader(&nodes, PATIENCE).await;
    let index = position(&nodes, &leader);
    nodes.remove(index).kill();

    let mut dead = vec![None; nodes.len()];
    let mut replaced = vec![None; nodes.len()];
    within(PATIENCE, "the leader is dead and replaced", async || {
        for (index, node) in nodes.iter().enumerate() {
            let mesh = node.mesh().await;
            let now = Instant::now();
            if member(&mesh, &leader).is_none_or(|member| member.status == "dead") {
                dead[index].get_or_insert(now);
            }
            match mesh.leader {
                Some(named) if named.node_id != leader => drop(replaced[index].get_or_insert(now)),
                _ => replaced[index] = None,
            }
        }
        dead.iter().chain(&replaced).all(Option::is_some) && one_leader(&nodes).await.is_some()
    })
    .await;
    let (dead, replaced) = (dead.iter().max().unwrap(), replaced.iter().max().unwrap());
    let lag = replaced.unwrap().saturating_duration_since(dead.unwrap());
    eprintln!("new leader on all nodes {lag:.2?} after the old one was dead on all");
    assert!(lag <= secs(2), "{lag:?}");
    assert_ne!(one_leader(&nodes).await, Some(leader));
}

/// Index of the node with this id.
fn position(nodes: &[DaemonProcess], id: &str) -> usize {
    nodes.iter().position(|node| node.id == id).unwrap()
}

#[tokio::test]
async fn without_failures_the_leader_does_not_change() {
    let nodes = gateway_and_workers(3, QUICK).await;
    let leader = final_leader(&nodes, PATIENCE).await;
    throughout(30 * QUICK_ROUND, "the leader does not change", async || {
        one_leader(&nodes).await.as_ref() == Some(&leader)
    })
    .await;
}

#[tokio::test]
async fn a_seed_that_starts_last_is_found() {
    let host = "127.0.0.1";
    let port = free_port(&[host]);
    let seed = format!("http://{host}:{port}");
    let mut nodes = Vec::new();
    for name in ["early", "earlier"] {
        let own = free_port(&[host]);
        let seeds = [&maia::Url::new(&seed).unwrap()];
        let spec = spec(
            name,
            &format!("host: {host}, port: {own}"),
            "",
            QUICK,
            &seeds,
        );
        nodes.push(
            DaemonProcess::start(program(), name, &format!("http://{host}:{own}"), &spec).await,
        );
    }
    within(PATIENCE, "the seed has failed on both nodes", async || {
        for node in &nodes {
            let seeds = node.mesh().await.seeds;
            if seeds.iter().any(|seed| seed.status != "failing") {
                return false;
            }
        }
        true
    })
    .await;
    for node in &nodes {
        assert_eq!(node.get("/readyz").await.status, 503, "{}", node.name);
    }

    nodes.push(node_at(host, port, "seed", "", QUICK, &[]).await);
    wait_for_members(&nodes).await;
    for node in &nodes {
        assert_eq!(node.get("/readyz").await.status, 200, "{}", node.name);
    }
}

#[tokio::test]
async fn a_node_that_leaves_is_removed_within_one_round_and_stays_removed() {
    let nodes = gateway_and_workers(3, QUICK).await;
    let (leaver, others) = nodes.split_last().unwrap();
    let id = leaver.id.clone();
    let answer = leaver.post("/v1/mesh/leave", r#"{"node_id":"self"}"#).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());

    let took = within(QUICK_ROUND, "the other nodes have removed it", async || {
        !is_known(others, &id).await
    })
    .await;
    eprintln!("removed on all nodes {took:.2?} after the response");
    throughout(30 * QUICK_ROUND, "it stays removed", async || {
        !is_known(others, &id).await
    })
    .await;
    assert!(all_alive(others).await);
    let ready = leaver.get("/readyz").await;
    assert_eq!(
        (
            ready.status.as_u16(),
            leaver.get("/healthz").await.status.as_u16()
        ),
        (503, 200)
    );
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
async fn a_terminated_node_is_removed_within_one_round_and_no_request_fails() {
    let mut nodes = gateway_and_workers(3, "").await;
    let mut victim = nodes.pop().unwrap();
    let id = victim.id.clone();
    let load = RequestLoad::start(&nodes[0], &["echo"], 50.0, 3);
    wait_for_requests(&victim).await;

    victim.signal("-TERM");
    let limit = Duration::from_millis(2_500);
    let took = within(limit, "the other nodes have removed it", async || {
        for node in &nodes {
            if node.record(&id).await.is_some() {
                return false;
            }
        }
        true
    })
    .await;
    assert_eq!(victim.exit_code().await, Some(0));
    throughout(secs(8), "it stays removed", async || {
        !is_known(&nodes, &id).await && all_alive(&nodes).await
    })
    .await;
    let report = load.end().await;
    let ran = report.by_node();
    eprintln!("removed on all nodes {took:.2?} after SIGTERM; requests: {ran:?}");
    assert!(report.failed().is_empty(), "{:?}", report.failed());
    assert!(ran.values().sum::<usize>() > 100, "{ran:?}");
}

#[tokio::test]
async fn a_response_ends_when_its_suspended_node_is_declared_dead() {
    let model = Mock::with(&["m"]).await;
    model.respond_with(vec![mock::stream(), mock::part("data: {}\n\n"), Step::Hang]);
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
    within(
        PATIENCE,
        "the log says that a response was cut off",
        async || nodes[0].logged("a response was cut off").len() == 1,
    )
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
    within(
        PATIENCE,
        "the others report it dead and name a new leader",
        async || {
            for node in &nodes {
                let mesh = node.mesh().await;
                if member(&mesh, &leader).is_none_or(|member| member.status != "dead") {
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
        stopped.signal("-CONT");
        Instant::now()
    };
    let (mesh, table, resumed) = tokio::join!(stopped.mesh(), stopped.table(), resume);
    assert!(!leads_on_old_data(&mesh, resumed), "at first: {mesh:?}");
    assert!(!list_is_outdated(&table, &leader), "at first: {table}");
    nodes.push(stopped);
    within(PATIENCE, "all nodes are alive again", async || {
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
        let spec = spec(&name, "", "", SCALED, &seeds);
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
                    member.status == expected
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
    within(PATIENCE, "the request is in flight", async || {
        nodes[1].requests().await.active == 1
    })
    .await;
    nodes[1].signal("-TERM");
    let gateway = &nodes[0];
    within(PATIENCE, "the gateway knows that it stops", async || {
        let members = gateway.mesh().await.members;
        members.iter().any(|member| member.draining)
    })
    .await;
    nodes[1].kill();
    let gateway = &nodes[0];
    within(PATIENCE, "the worker has left", async || {
        let mesh = gateway.mesh().await;
        let is_dead = |status: &String| status == "dead";
        assert!(!mesh.members.iter().any(|member| is_dead(&member.status)));
        let mut departed = mesh.departed.iter();
        departed.any(|node| node.name == "worker-1" && node.status == "left")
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
        let spec = spec(&name, "", services, QUICK, &seeds);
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
