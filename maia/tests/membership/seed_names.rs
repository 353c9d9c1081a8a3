//! One host name as the seed of all instances.

use maia::key::{Key, Keys};
use maia::sim::hosts;
use maia::{Config, Mesh};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpSocket;
use wait::{PATIENCE, eventually};

fn address(place: u8) -> IpAddr {
    [127, 0, 122, 1 + place].into()
}

/// Three sockets with the same port. They refuse connections until they listen.
fn sockets() -> Vec<TcpSocket> {
    let bind = |place, port| {
        let socket = TcpSocket::new_v4().ok()?;
        socket.bind(SocketAddr::new(address(place), port)).ok()?;
        Some(socket)
    };
    let attempt = |_| {
        let first = bind(0, 0)?;
        let port = first.local_addr().ok()?.port();
        Some(vec![first, bind(1, port)?, bind(2, port)?])
    };
    (0..100).find_map(attempt).expect("a free port")
}

/// Starts an instance whose seed is `name`, and waits until it has joined.
async fn start(socket: TcpSocket, name: &str, keys: Option<&Keys>) -> Mesh {
    let own = socket.local_addr().expect("it is bound");
    let listener = socket.listen(64).expect("it is bound");
    let config = Config {
        gossip_interval: Duration::from_millis(50),
        ..Config::with_seeds([format!("{name}:{}", own.port())]).expect("a valid seed")
    };
    let mut builder = Mesh::builder(config, maia::identity("cache", own).expect("a valid name"));
    if let Some(keys) = keys {
        builder = builder.key(keys);
    }
    let mesh = builder.join().await.expect("valid settings");
    tokio::spawn(mesh.serve(listener));
    mesh.wait_until_joined(PATIENCE).await.expect("it joins");
    mesh
}

/// The system of each instance lists its own address first. In one process, that takes a name for each of them.
fn name_with_all_addresses(prefix: &str, place: u8) -> String {
    let name = format!("{prefix}-{place}.test");
    hosts::set(
        &name,
        (0..3).map(|step| address((place + step) % 3)).collect(),
    );
    name
}

#[tokio::test]
async fn an_instance_has_joined_only_when_it_knows_another_one_that_runs() {
    for keys in [None, Some(Keys::from(Key::generate()))] {
        let mut all = Vec::new();
        for (place, socket) in (0..).zip(sockets()) {
            let mesh = start(
                socket,
                &name_with_all_addresses("cache", place),
                keys.as_ref(),
            )
            .await;
            assert_eq!(mesh.members().len() > 1, place > 0, "instance {place}");
            all.push(mesh);
        }
        eventually("there is one mesh", || {
            all.iter().all(|it| it.members().len() == 3)
        })
        .await;
    }
}

#[tokio::test]
async fn instances_meet_when_the_name_gets_their_addresses_late() {
    let mut all = Vec::new();
    for (place, socket) in (0..).zip(sockets()) {
        let name = format!("late-{place}.test");
        hosts::set(&name, vec![address(place)]);
        all.push(start(socket, &name, None).await);
    }
    assert!(all.iter().all(|it| it.members().len() == 1));
    for place in 0..3 {
        name_with_all_addresses("late", place);
    }
    eventually("there is one mesh", || {
        all.iter().all(|it| it.members().len() == 3)
    })
    .await;
}
