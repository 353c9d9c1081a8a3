//! Nodes join although their name server is slow, or their link is.

use crate::support::dns::Dns;
use crate::support::{get, settings, settings_with, wait_for_members};
use astromesh_core::config::settings::Settings;
use astromeshd::Daemon;
use lab::{connect, eventually, free_address, listen};
use maia::key::Key;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// Half of the round trip of a satellite link.
const WAY: Duration = Duration::from_millis(300);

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
    for name in ["home", "far"] {
        let address = free_address();
        let url = format!("http://{}", slow_link_to(address));
        let spec = format!("mesh: {{enabled: true, advertise: '{url}', seeds: {seeds:?}}}");
        let mut settings = settings_with(&folder, name, &spec, &[("ASTROMESH_KEY", &key)]);
        settings.api.port = address.port();
        nodes.push(start(settings).await);
        seeds.push(url);
    }
    wait_for_members(&[&nodes[0], &nodes[1]]).await;
    eventually("it has joined", || nodes[1].view().unwrap().joined).await;
}

/// The address of a relay to `server`. It also takes a round trip for the handshake of TCP.
fn slow_link_to(server: SocketAddr) -> SocketAddr {
    let listener = listen();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let open = Instant::now() + 2 * WAY;
            let (client, server) = (client.into_split(), connect(server).await.into_split());
            tokio::spawn(delay(client.0, server.1, open));
            tokio::spawn(delay(server.0, client.1, open));
        }
    });
    address
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, open: Instant) {
    let (sender, mut parts) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = [0; 16_384];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            drop(sender.send((Instant::now().max(open) + WAY, buffer[..length].to_vec())));
        }
    };
    let write = async move {
        while let Some((due, bytes)) = parts.recv().await {
            sleep_until(due).await;
            drop(to.write_all(&bytes).await);
        }
    };
    tokio::join!(read, write);
}
