//! Ports and sockets for tests.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::{TcpListener, TcpSocket, TcpStream, ToSocketAddrs};

/// The variable for a test that runs in a process of its own, one at a time. It takes other ports than the tests of its parent.
pub const CHILD_TEST: &str = "CHILD_TEST";

/// A port that is free at all these IP addresses. Each call returns another one. The ports are below the range for outgoing
/// connections, so no other program takes them before the daemon does.
pub fn free_port(hosts: &[&str]) -> u16 {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let is_child = std::env::var_os(CHILD_TEST).is_some();
    let (first, count) = if is_child {
        (12_000, 6_000)
    } else {
        (18_000, 14_000)
    };
    let offset = std::process::id().wrapping_mul(61);
    for _ in 0..count {
        let call = CALLS.fetch_add(1, Ordering::Relaxed);
        let port = first + offset.wrapping_add(call) % count;
        let port = u16::try_from(port).expect("below 32,000");
        let is_free = |host: &&str| bind(SocketAddr::new(host.parse().unwrap(), port)).is_ok();
        if hosts.iter().all(is_free) {
            return port;
        }
    }
    panic!("no port is free on {hosts:?}");
}

/// An address on 127.0.0.1 at which nothing listens, and which no other test of this process gets.
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port(&["127.0.0.1"])).into()
}

/// Listens at a [`free_address`]. So after the listener is dropped, connections are refused, and do not reach another test.
pub fn listen() -> TcpListener {
    listen_at(free_address())
}

/// Listens at `address`. Its connections send without delay, like those of [`connect`].
pub fn listen_at(address: SocketAddr) -> TcpListener {
    let socket = bind(address).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.listen(1_024).unwrap()
}

/// Fails if a socket listens at `address`, and does not block the address itself. So it can test a port while another thread starts a
/// process, which holds copies of all sockets for a moment.
fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Opens a connection without Nagle's algorithm. With it, a second write would wait for 40 ms of real time, in which a paused clock
/// runs on for many seconds.
pub async fn connect(address: impl ToSocketAddrs) -> TcpStream {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}
