//! Tests seeds that are DNS names, with a DNS server that the tests control.

use crate::program;
use crate::support;
use crate::support::dns::Dns;
use crate::support::{
    QUICK, Reports, STEADY, TestNode, alive, eventually, get, run, wait_for_members,
};
use astromesh_core::api::{Readiness, SeedStatus};
use astromeshd::Daemon;
use lab::{DaemonProcess, free_port, ok_if, throughout, wrap};
use maia::Url;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::sleep;

const SERVICE: &str = "_maia._tcp.mesh.test";
const SEED: &str = "srv://_maia._tcp.mesh.test";

/// A node with that seed and these DNS servers.
async fn node(name: &str, host: &str, port: u16, seed: &str, servers: &[SocketAddr]) -> Daemon {
    let servers: Vec<String> = servers.iter().map(|server| format!("'{server}'")).collect();
    TestNode::new(name)
        .mesh(QUICK)
        .mesh(&format!("name_servers: [{}]", servers.join(", ")))
        .seed_url(seed)
        .host(host)
        .port(port)
        .start()
        .await
}

async fn node_with_service_seed(name: &str, dns: &Dns) -> Daemon {
    node(name, "127.0.0.1", 0, SEED, &[dns.address]).await
}

async fn readiness(daemon: &Daemon) -> (u16, String) {
    let answer = get(daemon, "/readyz").await;
    let ready: Readiness = answer.json().unwrap();
    (answer.status.as_u16(), ready.conditions[0].detail.clone())
}

async fn seed_of(daemon: &Daemon) -> SeedStatus {
    daemon.mesh_status().await.seeds.remove(0)
}

async fn wait_until_joined(daemon: &Daemon) {
    eventually("the node has joined", || daemon.view().unwrap().joined).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_node_waits_a_minute_for_a_failing_name_server_and_not_for_missing_records() {
    let (dns, seconds) = (Dns::start().await, Duration::from_secs);
    let first = node_with_service_seed("first", &dns).await;
    sleep(seconds(6)).await;
    assert_eq!(readiness(&first).await.0, 200);

    dns.set_failing(true);
    let new = node_with_service_seed("new", &dns).await;
    throughout(seconds(58), "only the first is ready", async || {
        (readiness(&first).await.0, readiness(&new).await.0) == (200, 503)
    })
    .await;
    sleep(seconds(3)).await;
    assert_eq!(readiness(&new).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn the_first_node_that_restarts_is_ready_without_records() {
    let (dns, home) = (Dns::start().await, tempfile::TempDir::new().unwrap());
    let port = free_port(&["127.0.0.1"]);
    let servers = format!("name_servers: ['{}']", dns.address);
    let ana = || TestNode::new("ana").mesh(QUICK).mesh(&servers);
    let start = async || ana().seed_url(SEED).port(port).home(&home).start().await;
    let ana = start().await;
    let bob = TestNode::new("bob").mesh(QUICK).seed(&ana).start().await;
    wait_for_members(&[&ana, &bob]).await;
    sleep(Duration::from_secs(1)).await;
    bob.kill().await;
    ana.stop().await;
    let ana = start().await;
    sleep(Duration::from_secs(6)).await;
    assert_eq!(readiness(&ana).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_ready_until_its_seed_name_resolves() {
    let dns = Dns::start().await;
    let ana = node_with_service_seed("ana", &dns).await;
    let (status, detail) = readiness(&ana).await;
    assert_eq!(status, 503);
    let expected = format!("seed {SEED} fails: cannot be resolved: there is no such name");
    assert!(detail.contains(&expected), "{detail}");

    dns.set_service(SERVICE, &[ana.address()]);
    wait_until_joined(&ana).await;
    assert_eq!(readiness(&ana).await.0, 200);
    let seed = seed_of(&ana).await;
    assert_eq!((&*seed.url, seed.status.as_str()), (SEED, "itself"));

    let bob = node_with_service_seed("bob", &dns).await;
    wait_for_members(&[&ana, &bob]).await;
    dns.set_service(SERVICE, &[ana.address(), bob.address()]);
    let cid = node_with_service_seed("cid", &dns).await;
    wait_for_members(&[&ana, &bob, &cid]).await;
    let seed = seed_of(&cid).await;
    assert_eq!((&*seed.url, seed.status.as_str()), (SEED, "joined"));
    let mut addresses = [ana.url().to_string(), bob.url().to_string()];
    addresses.sort();
    assert_eq!(seed.addresses, addresses);
}

/// Otherwise a load balancer has no server left if the last of several machines is restarted.
#[tokio::test(start_paused = true)]
async fn a_node_whose_seeds_are_off_is_ready_and_says_that_others_may_have_more() {
    let gone = free_port(&["127.0.0.1"]);
    let seed = format!("http://127.0.0.1:{gone}");
    let ana = node("ana", "127.0.0.1", 0, &seed, &[]).await;
    assert_eq!(readiness(&ana).await.0, 503);
    assert_eq!(run(&ana, "echo", "hello").await.status, 200);
    assert_eq!(run(&ana, "coder", "hello").await.status, 503);
    let (_, detail) = eventually("ana is ready", async || {
        let readiness = readiness(&ana).await;
        ok_if(readiness.0 == 200, readiness)
    })
    .await;
    assert!(detail.starts_with("alone; trying to join"), "{detail}");

    let bob = node("bob", "127.0.0.1", gone, &seed, &[]).await;
    wait_until_joined(&ana).await;
    assert_eq!(run(&ana, "coder", "hello").await.status, 404);
    drop(bob);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_dead_seed_joins_once_dns_lists_a_live_one() {
    let dns = Dns::start().await;
    let ana = node_with_service_seed("ana", &dns).await;
    dns.set_service(SERVICE, &[ana.address()]);
    wait_until_joined(&ana).await;
    let bob = node_with_service_seed("bob", &dns).await;
    wait_for_members(&[&ana, &bob]).await;
    let old_address = ana.address();
    ana.kill().await;

    dns.set_service(SERVICE, &[old_address]);
    let cid = node_with_service_seed("cid", &dns).await;
    eventually("the only seed fails", || {
        let view = cid.view().unwrap();
        view.seeds
            .iter()
            .any(|seed| matches!(seed.outcome, Some(Err(_))))
    })
    .await;
    let seed = seed_of(&cid).await;
    assert_eq!(seed.status.as_str(), "failing");
    let expected = format!("http://{old_address}: ");
    assert!(seed.reason.unwrap().starts_with(&expected));

    dns.set_service(SERVICE, &[old_address, bob.address()]);
    wait_until_joined(&cid).await;
    eventually("the live nodes see each other", || {
        alive(&bob) == 2 && alive(&cid) == 2
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn separate_meshes_merge_once_dns_lists_all_nodes() {
    let (one, other) = (Dns::start().await, Dns::start().await);
    let (ana, bob) = (
        node_with_service_seed("ana", &one).await,
        node_with_service_seed("bob", &other).await,
    );
    one.set_service(SERVICE, &[ana.address()]);
    other.set_service(SERVICE, &[bob.address()]);
    wait_until_joined(&ana).await;
    wait_until_joined(&bob).await;
    assert_eq!((alive(&ana), alive(&bob)), (1, 1));

    one.set_service(SERVICE, &[ana.address(), bob.address()]);
    wait_for_members(&[&ana, &bob]).await;
}

#[tokio::test(start_paused = true)]
async fn each_address_of_a_name_is_a_seed() {
    let dns = Dns::start().await;
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
    let port = free_port(&hosts);
    let mut addresses: Vec<IpAddr> = hosts.iter().map(|host| host.parse().unwrap()).collect();
    // No node listens at this address.
    addresses.push("127.0.0.4".parse().unwrap());
    dns.set_addresses("mesh.test", &addresses);
    let seed = format!("http://mesh.test:{port}");
    let mut nodes = Vec::new();
    for host in hosts {
        nodes.push(node(host, host, port, &seed, &[dns.address]).await);
    }
    let all: Vec<&Daemon> = nodes.iter().collect();
    wait_for_members(&all).await;
    let shown = seed_of(&nodes[2]).await;
    assert_eq!((&*shown.url, shown.status.as_str()), (&*seed, "joined"));
    assert_eq!(shown.addresses.len(), 4, "{:?}", shown.addresses);
}

#[tokio::test(start_paused = true)]
async fn a_dns_server_that_does_not_answer_is_skipped() {
    let dns = Dns::start().await;
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let servers = [silent.local_addr().unwrap(), dns.address];
    let ana = node("ana", "127.0.0.1", 0, SEED, &servers).await;
    dns.set_service(SERVICE, &[ana.address()]);
    wait_until_joined(&ana).await;
}

#[tokio::test(start_paused = true)]
async fn a_link_local_address_from_dns_is_not_used_as_a_seed() {
    let dns = Dns::start().await;
    let metadata = "169.254.169.254:80".parse().unwrap();
    dns.set_service(SERVICE, &[metadata]);
    let ana = node_with_service_seed("ana", &dns).await;
    let seed = seed_of(&ana).await;
    assert_eq!(seed.status.as_str(), "failing");
    let expected = "cannot be resolved: it has no address that may be called";
    assert_eq!(seed.reason.as_deref(), Some(expected));
    assert_eq!(ana.view().unwrap().seeds, []);
}

#[tokio::test(start_paused = true)]
async fn a_node_uses_at_most_16_addresses_of_a_seed_name() {
    let dns = Dns::start().await;
    let many: Vec<IpAddr> = (1..=40).map(|n| IpAddr::from([127, 9, 9, n])).collect();
    dns.set_addresses("mesh.test", &many);
    let seed = "http://mesh.test:9";
    let ana = node("ana", "127.0.0.1", 0, seed, &[dns.address]).await;
    let bob = node("bob", "127.0.0.1", 0, seed, &[dns.address]).await;
    let (anas, bobs) = (seed_of(&ana).await.addresses, seed_of(&bob).await.addresses);
    assert_eq!((anas.len(), bobs.len()), (16, 16));
    assert_ne!(anas, bobs, "each node picks its own addresses");
}

#[tokio::test(start_paused = true)]
async fn the_system_resolver_is_used_if_no_name_server_is_set() {
    let first = support::member("first", &[], "").await;
    let seed = format!("http://localhost:{}", first.address().port());
    let second = node("second", "127.0.0.1", 0, &seed, &[]).await;
    wait_for_members(&[&first, &second]).await;
    assert_eq!(seed_of(&second).await.status.as_str(), "joined");
}

/// Debian lists the name of the machine in `/etc/hosts` as 127.0.1.1.
#[tokio::test]
#[ignore = "needs root, unshare and mount"]
async fn nodes_that_advertise_the_name_of_their_machine_find_each_other() {
    const HOST: &str = "127.0.1.1";
    let hosts = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(hosts.path(), format!("{HOST} machine.test\n")).unwrap();
    // Runs a program with another `/etc/hosts`.
    let with_hosts = |program: &Command| {
        let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
        let hosts = hosts.path().to_str().unwrap();
        wrap(&["unshare", "-m", "sh", "-c", script, hosts], program)
    };
    let (mut nodes, mut seeds): (Vec<DaemonProcess>, Vec<Url>) = (Vec::new(), Vec::new());
    for name in ["ana", "bob"] {
        let port = free_port(&[HOST]);
        let own = format!("http://machine.test:{port}");
        let mut command = with_hosts(&program());
        command.env("ASTROMESH_ADVERTISE", &own);
        let api = format!("host: {HOST}, port: {port}");
        let spec = lab::spec(name, &api, "", STEADY, &Vec::from_iter(&seeds));
        let url = format!("http://{HOST}:{port}");
        nodes.push(DaemonProcess::start(command, name, &url, &spec).await);
        seeds.push(Url::new(&own).unwrap());
    }
    lab::wait_for_members(&nodes).await;
}

/// A load balancer that forwards connections to `nodes` in turn.
async fn balancer(nodes: Vec<SocketAddr>) -> SocketAddr {
    let listener = lab::listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for node in nodes.iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            let node = *node;
            tokio::spawn(async move {
                if let Ok(mut node) = TcpStream::connect(node).await {
                    drop(copy_bidirectional(&mut client, &mut node).await);
                }
            });
        }
    });
    address
}

/// A Docker Swarm service or a ClusterIP may connect a node to any node, including itself.
#[tokio::test(start_paused = true)]
async fn nodes_whose_only_seed_is_a_load_balancer_find_each_other() {
    let ports = [0; 3].map(|_| free_port(&["127.0.0.1"]));
    let addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let seed = format!("http://{}", balancer(addresses.to_vec()).await);
    let ana = node("ana", "127.0.0.1", ports[0], &seed, &[]).await;
    let bob = node("bob", "127.0.0.1", ports[1], &seed, &[]).await;
    let cid = node("cid", "127.0.0.1", ports[2], &seed, &[]).await;
    wait_for_members(&[&ana, &bob, &cid]).await;
}
