//! A machine that has rebooted resets a connection only when a packet arrives on it.
#![cfg(target_os = "linux")]

use super::pausable::Pausable;
use crate::load_balancing::client::servers::member;
use wait::eventually;

/// Whether the kernel will send a keepalive on some connection to `port`.
fn has_keepalive_timer(port: u16) -> bool {
    let (remote, table) = (format!(":{port:04X}"), "/proc/net/tcp");
    let table = std::fs::read_to_string(table).expect("Linux has it");
    table.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields[2].ends_with(&remote) && fields[5].starts_with("02:")
    })
}

#[tokio::test]
async fn the_connections_of_a_client_send_keepalives() {
    let (ana, listener) = member("ana", None, None).await;
    tokio::spawn(ana.serve(listener));
    let (bob, listener) = member("bob", Some(&ana), None).await;
    let (port, _bob) = (bob.me().url().port(), Pausable::serve(bob, listener));
    eventually("they meet", || ana.members().len() == 2).await;
    let request = http::Request::new(String::new());
    let response = ana.client("bob").send(request).await;
    assert_eq!(response.expect("bob answers").status(), 200);
    eventually("the timer runs", || has_keepalive_timer(port)).await;
}
