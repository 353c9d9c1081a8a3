//! The client and the server of real members.

use super::servers::{Handler, Reply, get, member, read, text};
use hyper::body::Incoming;
use hyper::{Request, Version};
use maia::key::{Key, Keys};
use maia::tokio::SendErrorKind;
use maia::wire::Peer;
use maia::{Command, Mesh};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{pause, resume, sleep};
use wait::eventually;

/// A member that responds with its name, the version of the request, whether the client has the key, and its address.
async fn start(name: &'static str, seed: Option<&Mesh>, keys: Option<&Keys>) -> Mesh {
    let (mesh, listener) = member(name, seed, keys).await;
    let describe = move |request: Request<Incoming>| async move {
        let (version, extensions) = (request.version(), request.extensions());
        let has_key = extensions.get::<Peer>().expect("it is known").is_verified;
        let client = extensions.get::<SocketAddr>().expect("it is known");
        Reply::Ok(text(format!("{name} {version:?} {has_key} {client}.")))
    };
    tokio::spawn(mesh.serve_with(listener, Handler(describe)));
    mesh
}

async fn two_members(keys: Option<&Keys>) -> (Mesh, Mesh) {
    let bob = start("bob", None, keys).await;
    let ana = start("ana", Some(&bob), keys).await;
    eventually("ana knows bob", || ana.members().len() == 2).await;
    (ana, bob)
}

#[tokio::test]
async fn clients_share_connections_with_the_key_in_both_versions() {
    let (ana, _bob) = two_members(Some(&Key::generate().into())).await;
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let call = async || {
            let mut request = get();
            *request.version_mut() = version;
            read(ana.client("bob").send(request).await).await
        };
        let first = call().await;
        assert!(
            first.starts_with(&format!("bob {version:?} true ")),
            "{first}"
        );
        // A connection returns to the pool in a task of its own.
        tokio::task::yield_now().await;
        assert_eq!(call().await, first, "the port of the client is the same");
    }
}

#[tokio::test]
async fn a_client_can_address_the_leader() {
    let (ana, bob) = two_members(None).await;
    let leader = || ana.node().view().leader.clone();
    eventually("bob leads", || leader().as_ref() == Some(bob.me().id())).await;
    let response = ana.client("ana").to_leader().send(get()).await;
    assert!(read(response).await.starts_with("bob "));
}

#[tokio::test]
async fn an_addressed_member_is_reached_until_it_has_left() {
    let (ana, bob) = two_members(None).await;
    bob.node().tell(Command::Drain);
    let is_drained = || ana.members().iter().any(|it| it.is_draining());
    eventually("bob drains", is_drained).await;
    let client = ana.client("bob").to_member(bob.me().id());
    assert!(read(client.send(get()).await).await.starts_with("bob "));
    bob.leave().await;
    eventually("bob has left", || ana.members().len() == 1).await;
    let error = client.send(get()).await.expect_err("it has left");
    assert_eq!(error.kind(), SendErrorKind::NoMember);
}

#[tokio::test]
async fn a_client_does_not_keep_its_node_running() {
    let ana = start("ana", None, None).await;
    let (_client, node) = (ana.client("ana"), ana.node().clone());
    drop(ana);
    eventually("the node has stopped", || node.has_ended()).await;
}

#[tokio::test]
async fn a_client_whose_mesh_was_dropped_says_so() {
    let (ana, _bob) = two_members(None).await;
    let clients = [ana.client("bob"), maia::Client::new(ana.balancer(), "bob")];
    let node = ana.node().clone();
    drop(ana);
    eventually("the node has stopped", || node.has_ended()).await;
    for client in clients {
        let error = client.send(get()).await.expect_err("its list is frozen");
        assert_eq!(error.kind(), SendErrorKind::NoMember);
        assert!(error.to_string().contains("keep the `Mesh`"), "{error}");
    }
}

#[tokio::test]
async fn the_last_handlers_of_a_member_that_has_left_reach_the_others() {
    let (ana, _bob) = two_members(None).await;
    let (client, node) = (ana.client("bob"), ana.node().clone());
    ana.leave().await;
    drop(ana);
    eventually("the node has stopped", || node.has_ended()).await;
    assert!(read(client.send(get()).await).await.starts_with("bob "));
}

/// The port of bob accepts connections, but nothing answers the TLS handshake, as if its process were frozen.
#[tokio::test]
async fn a_request_whose_connection_has_not_opened_has_not_run() {
    let keys = Keys::from(Key::generate());
    let (bob, listener) = member("bob", None, Some(&keys)).await;
    let listener = listener.into_std().expect("it is open");
    let copy = listener.try_clone().expect("a second handle");
    let copy = tokio::net::TcpListener::from_std(copy).expect("it is open");
    let serving = tokio::spawn(bob.serve(copy));
    let ana = start("ana", Some(&bob), Some(&keys)).await;
    let knows_bob = || ana.members().iter().any(|it| !it.is_local && it.verified);
    eventually("ana knows bob", knows_bob).await;
    serving.abort();
    drop(serving.await);
    // This passes the protocol thread, which has then dropped the server.
    bob.node()
        .tell(Command::Agents(vec!["x".parse().expect("a label")]));
    eventually("bob has a new view", || !bob.me().agents().is_empty()).await;

    let (client, short) = (ana.client("bob"), Duration::from_millis(100));
    for (client, kind) in [
        (client.clone().timeout(short), SendErrorKind::Timeout),
        (client.attempt_timeout(short), SendErrorKind::Connect),
    ] {
        let error = client.send(get()).await.expect_err("bob is frozen");
        assert_eq!((error.kind(), error.may_have_run()), (kind, false));
    }
}

/// Sends a request on an open connection. The response is empty if the server has closed it.
async fn request_on(stream: &mut TcpStream) -> String {
    drop(
        stream
            .write_all(b"GET / HTTP/1.1\r\nhost: ana\r\n\r\n")
            .await,
    );
    let mut response = String::new();
    while !response.ends_with('.') || !response.contains("false 127.0.0.1:") {
        let mut bytes = [0; 1_024];
        match stream.read(&mut bytes).await {
            Ok(length @ 1..) => response.push_str(&String::from_utf8_lossy(&bytes[..length])),
            _ => break,
        }
    }
    response
}

/// The connection runs on the runtime of the test, so its timers follow the paused clock.
#[tokio::test]
async fn the_server_keeps_an_idle_connection_longer_than_its_clients_do() {
    let ana = start("ana", None, None).await;
    let stream = TcpStream::connect(("127.0.0.1", ana.me().url().port())).await;
    let mut stream = stream.expect("it listens");
    let ending = format!(" {}.", stream.local_addr().expect("it has one"));
    assert!(request_on(&mut stream).await.ends_with(&ending));
    for (seconds, is_open) in [(61, true), (91, false)] {
        pause();
        sleep(Duration::from_secs(seconds)).await;
        resume();
        let response = request_on(&mut stream).await;
        assert_eq!(response.ends_with(&ending), is_open, "after {seconds} s");
    }
}
