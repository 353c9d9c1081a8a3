//! Nodes join although their name server is slow, or their link is.

use crate::support::dns::Dns;
use crate::support::{TestNode, get, wait_for_members};
use lab::{Link, eventually, free_address};
use maia::key::Key;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// That of a satellite link.
const ROUND_TRIP: Duration = Duration::from_millis(600);

#[tokio::test(start_paused = true)]
async fn a_node_joins_with_a_slow_name_server_and_is_not_ready_before() {
    let (seed, dns) = (
        TestNode::new("seed").in_mesh().start().await,
        Dns::with_delay(Duration::from_secs(5)).await,
    );
    dns.set_addresses("seed.test", &[seed.address().ip()]);
    let (port, server) = (seed.address().port(), dns.address);
    let late = TestNode::new("late")
        .seed_url(format!("http://seed.test:{port}"))
        .mesh(&format!("name_servers: ['{server}']"))
        .start()
        .await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while get(&late, "/readyz").await.status != 200 {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(250)).await;
    }
    assert!(late.view().unwrap().joined);
}

#[tokio::test(start_paused = true)]
async fn nodes_with_a_key_join_over_a_round_trip_of_600_ms() {
    let key = Key::generate().expose();
    let (mut nodes, mut seeds) = (Vec::new(), Vec::new());
    let mut links = Vec::new();
    for name in ["home", "far"] {
        let address = free_address();
        let link = Link::new(ROUND_TRIP, 100);
        let url = format!("http://{}", link.relay_to(address));
        links.push(link);
        let node = TestNode::new(name)
            .advertise(&url)
            .seed_urls(&seeds)
            .key(&key)
            .port(address.port());
        nodes.push(node.start().await);
        seeds.push(url);
    }
    wait_for_members(&[&nodes[0], &nodes[1]]).await;
    eventually("it has joined", || nodes[1].view().unwrap().joined).await;
}
