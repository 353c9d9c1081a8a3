//! Nodes join although their name server is slow, or their link is.

use crate::support::dns::Dns;
use crate::support::{get, settings, settings_with, wait_for_members};
use astromesh_core::config::settings::Settings;
use astromeshd::Daemon;
use lab::{Link, eventually, free_address};
use maia::key::Key;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// That of a satellite link.
const ROUND_TRIP: Duration = Duration::from_millis(600);

async fn start(mut settings: Settings) -> Daemon {
    lab::follow_test_clock(&mut settings);
    Daemon::start(settings).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_with_a_slow_name_server_and_is_not_ready_before() {
    let (seed, dns) = (
        start(settings("seed", "mesh: {enabled: true}")).await,
        Dns::with_delay(Duration::from_secs(5)).await,
    );
    dns.set_addresses("seed.test", &[seed.address().ip()]);
    let (port, server) = (seed.address().port(), dns.address);
    let spec = format!(
        "mesh: {{enabled: true, seeds: ['http://seed.test:{port}'], name_servers: ['{server}']}}"
    );
    let late = start(settings("late", &spec)).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while get(&late, "/readyz").await.status != 200 {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(250)).await;
    }
    assert!(late.view().unwrap().joined);
}

#[tokio::test(start_paused = true)]
async fn nodes_with_a_key_join_over_a_round_trip_of_600_ms() {
    let (key, folder) = (Key::generate().expose(), TempDir::new().unwrap());
    let (mut nodes, mut seeds) = (Vec::new(), Vec::new());
    let mut links = Vec::new();
    for name in ["home", "far"] {
        let address = free_address();
        let link = Link::new(ROUND_TRIP, 100);
        let url = format!("http://{}", link.relay_to(address));
        links.push(link);
        let spec = format!("mesh: {{enabled: true, advertise: '{url}', seeds: {seeds:?}}}");
        let mut settings = settings_with(&folder, name, &spec, &[("ASTROMESH_KEY", &key)]);
        settings.api.port = address.port();
        nodes.push(start(settings).await);
        seeds.push(url);
    }
    wait_for_members(&[&nodes[0], &nodes[1]]).await;
    eventually("it has joined", || nodes[1].view().unwrap().joined).await;
}
