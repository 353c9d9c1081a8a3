//! Meshes with a key, over TCP connections on loopback.

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use maia::key::{Key, Keys};
use maia::tokio::{Connector, HttpTransport, Mesh, SystemClock, Tls, identity};
use maia::wire::{Endpoint, Peer};
use maia::{Clock, Config, Driver, Event, Handle, Instant, Rng, UnixTime, Url};
use std::net::Ipv4Addr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tower_service::Service;
use wait::{eventually, ok_if};

const TIMEOUT: Duration = Duration::from_secs(20);

fn keys(keys: &[&Key]) -> Keys {
    let text: Vec<String> = keys.iter().map(|key| key.expose()).collect();
    text.join(",").parse().expect("valid keys")
}

async fn listen() -> (TcpListener, Url) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    let url = format!("http://{address}").parse().expect("a URL");
    (listener, url)
}

fn config(seed: Option<&Url>) -> Config {
    Config {
        seeds: seed.cloned().into_iter().collect(),
        gossip_interval: Duration::from_millis(50),
        exchange_timeout: TIMEOUT,
        ..Config::default()
    }
}

async fn start(name: &str, seed: Option<&Url>, keys: Option<&Keys>) -> (Mesh, Url) {
    let (listener, url) = listen().await;
    let me = identity(name, listener.local_addr().expect("it has an address"));
    let me = me.expect("a valid name");
    let mesh = match keys {
        Some(keys) => Mesh::builder(config(seed), me).key(keys).join().await,
        None => Mesh::builder(config(seed), me).join().await,
    };
    let mesh = mesh.expect("valid settings");
    tokio::spawn(mesh.serve(listener));
    (mesh, url)
}

async fn wait_for_members(node: &Handle, count: usize) {
    eventually(&format!("there are {count} members"), async || {
        let view = node.view();
        let verified = view.members.iter().filter(|member| member.verified);
        ok_if(verified.count() == count, view)
    })
    .await;
}

/// The error of the first failed attempt to join.
async fn failure(mesh: &Mesh) -> String {
    let mut events = mesh.events();
    let failure = async {
        loop {
            if let Some(Event::SeedFailed { failure, .. }) = events.next().await {
                return failure;
            }
        }
    };
    timeout(TIMEOUT, failure)
        .await
        .expect("the seed rejects it")
}

#[tokio::test]
async fn only_nodes_with_the_key_join() {
    let (right, wrong) = (Key::generate(), Key::generate());
    let (right_keys, wrong_keys) = (keys(&[&right]), keys(&[&wrong]));
    let (ana, url) = start("ana", None, Some(&right_keys)).await;
    let (bob, _) = start("bob", Some(&url), Some(&right_keys)).await;
    wait_for_members(ana.node(), 2).await;
    wait_for_members(bob.node(), 2).await;

    let (other, _) = start("other", Some(&url), Some(&wrong_keys)).await;
    let id = wrong.id();
    assert_eq!(
        failure(&other).await,
        format!("its mesh has another key than {id}")
    );
    let (none, plain_url) = start("none", Some(&url), None).await;
    let expected = "this mesh has a key: join it with the same key as the other nodes";
    assert_eq!(failure(&none).await, expected);
    let (into_plain, _) = start("into-plain", Some(&plain_url), Some(&right_keys)).await;
    let expected = "it speaks no TLS: it has no key, and this node has one";
    assert_eq!(failure(&into_plain).await, expected);

    assert_eq!(ana.node().view().members.len(), 2);
    assert_eq!(none.node().view().members.len(), 1);
}

/// Each node gets the new key in addition to the old one. Later, the old key is removed.
#[tokio::test]
async fn a_key_can_be_replaced_on_the_nodes_in_any_order() {
    let (old, new) = (Key::generate(), Key::generate());
    let (both, reversed) = (keys(&[&old, &new]), keys(&[&new, &old]));
    for single in [keys(&[&old]), keys(&[&new])] {
        for order in [
            [&single, &both, &reversed],
            [&both, &reversed, &single],
            [&reversed, &single, &both],
        ] {
            let (first, url) = start("first", None, Some(order[0])).await;
            let (second, _) = start("second", Some(&url), Some(order[1])).await;
            let (third, _) = start("third", Some(&url), Some(order[2])).await;
            for mesh in [&first, &second, &third] {
                wait_for_members(mesh.node(), 3).await;
            }
        }
    }
}

/// A clock whose time of day is ahead by this duration.
struct Ahead(SystemClock, Duration);

impl Clock for Ahead {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> UnixTime {
        let ahead = u64::try_from(self.1.as_millis()).expect("some years");
        UnixTime::from_unix_millis(self.0.wall().unix_millis() + ahead)
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        self.0.sleep_until(deadline)
    }
}

/// Serves a node with the HTTP server of the program.
async fn serve(node: Handle, tls: Tls, listener: TcpListener) {
    while let Ok((stream, address)) = listener.accept().await {
        let (node, tls) = (node.clone(), tls.clone());
        tokio::spawn(async move {
            let Ok(connection) = tls.accept(stream).await else {
                return;
            };
            let peer = Peer {
                address: address.ip(),
                is_verified: connection.is_verified(),
            };
            let service = service_fn(async |request: Request<Incoming>| {
                let endpoint = Endpoint::at(request.uri().path()).expect("a mesh endpoint");
                let (head, body) = request.into_parts();
                let body = body.collect().await.expect("a whole body").to_bytes();
                let answer = node.answer_http(endpoint, peer, false, &head.headers, &body);
                let answer = answer.await.expect("the node runs");
                Ok::<_, !>(answer.map(Full::<Bytes>::from))
            });
            let connection = TokioIo::new(connection);
            drop(
                http1::Builder::new()
                    .serve_connection(connection, service)
                    .await,
            );
        });
    }
}

#[tokio::test]
async fn clocks_may_be_ten_years_apart() {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);
    let keys = Keys::from(Key::generate());
    let (ana, url) = start("ana", None, Some(&keys)).await;

    let (listener, _) = listen().await;
    let me = identity("bob", listener.local_addr().expect("it has an address"));
    let tls = Tls::new(&keys);
    let transport = HttpTransport::new([url.clone()], Arc::new(AtomicBool::new(true)));
    let config = Config {
        requires_key: true,
        ..config(Some(&url))
    };
    let clock = Ahead(SystemClock::start(), 10 * YEAR);
    let me = me.expect("a valid name");
    let (driver, bob) = Driver::new(
        config,
        me,
        transport.with_tls(&tls),
        clock,
        Rng::from_seed(7),
    )
    .expect("valid settings");
    tokio::spawn(driver.run());
    tokio::spawn(serve(bob.clone(), tls, listener));
    wait_for_members(ana.node(), 2).await;
    wait_for_members(&bob, 2).await;
}

/// Forwards connections to `to`, and records what the clients send.
async fn record(listener: TcpListener, to: (Ipv4Addr, u16), records: Arc<Mutex<Vec<Vec<u8>>>>) {
    while let Ok((client, _)) = listener.accept().await {
        let server = TcpStream::connect(to).await.expect("the node listens");
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.into_split(), server.into_split());
        let records = Arc::clone(&records);
        tokio::spawn(async move {
            let (mut bytes, mut place) = ([0; 4_096], None);
            while let Ok(count @ 1..) = from_client.read(&mut bytes).await {
                {
                    // A connection may close before it has sent anything.
                    let mut records = records.lock().expect("no panic");
                    let place = *place.get_or_insert_with(|| {
                        records.push(Vec::new());
                        records.len() - 1
                    });
                    records[place].extend(&bytes[..count]);
                }
                if to_server.write_all(&bytes[..count]).await.is_err() {
                    return;
                }
            }
        });
        tokio::spawn(async move {
            drop(tokio::io::copy(&mut from_server, &mut to_client).await);
        });
    }
}

#[tokio::test]
async fn recorded_traffic_is_encrypted_and_cannot_be_replayed() {
    let keys = Keys::from(Key::generate());
    let (ana, url) = start("ana", None, Some(&keys)).await;
    let (listener, recorder) = listen().await;
    let records = Arc::new(Mutex::new(Vec::new()));
    let to = (Ipv4Addr::LOCALHOST, url.port());
    tokio::spawn(record(listener, to, Arc::clone(&records)));
    let (bob, _) = start("bob-the-builder", Some(&recorder), Some(&keys)).await;
    wait_for_members(ana.node(), 2).await;
    bob.leave().await;
    drop(bob);

    let records = records.lock().expect("no panic").clone();
    assert!(!records.is_empty());
    let tls = Tls::new(&keys);
    let (listener, url) = listen().await;
    for record in records {
        let contains = |text: &[u8]| record.windows(text.len()).any(|part| part == text);
        assert!(
            contains(b"maia.invalid"),
            "no handshake: {} bytes",
            record.len()
        );
        assert!(!contains(b"bob-the-builder") && !contains(b"/v1/mesh"));
        let mut replay = TcpStream::connect((Ipv4Addr::LOCALHOST, url.port())).await;
        let replay = replay.as_mut().expect("it listens");
        replay.write_all(&record).await.expect("it is sent");
        let (stream, _) = listener.accept().await.expect("a connection");
        let accepted = timeout(TIMEOUT, tls.accept(stream)).await;
        assert!(
            accepted.expect("an outcome").is_err(),
            "a recorded handshake was accepted"
        );
    }
}

/// Plain HTTP and TLS use the same port.
#[tokio::test]
async fn plain_http_requests_are_rejected_without_reading_the_body() {
    let keys = Keys::from(Key::generate());
    let (ana, url) = start("ana", None, Some(&keys)).await;
    for (path, status) in [("/v1/mesh/gossip", "401"), ("/", "404")] {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, url.port()))
            .await
            .expect("the node listens");
        let head = format!("POST {path} HTTP/1.1\r\nhost: ana\r\ncontent-length: 1000\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("it is sent");
        let mut answer = [0; 12];
        let read = timeout(TIMEOUT, stream.read_exact(&mut answer)).await;
        read.expect("an answer without the body")
            .expect("a status line");
        assert_eq!(answer, *format!("HTTP/1.1 {status}").as_bytes());
    }
    // The program did not tell the node that the peer is verified.
    let request = Request::get("/v1/mesh/state").body(Full::<Bytes>::default());
    let peer = std::net::IpAddr::from(Ipv4Addr::LOCALHOST);
    let answer: Response<_> = ana
        .answer(peer, request.expect("a request"))
        .await
        .expect("an answer");
    assert_eq!(answer.status(), 401);
}

/// Accepts connections, and drops them.
async fn accept_all(tls: Tls, listener: TcpListener) {
    loop {
        let (stream, _) = listener.accept().await.expect("a client");
        drop(tls.accept(stream).await);
    }
}

async fn can_connect(tls: &Tls, url: &Url) -> bool {
    let mut connector = Connector {
        tcp: HttpConnector::new(),
        tls: Some(tls.clone()),
    };
    let uri = url.as_str().parse().expect("a URL is a URI");
    connector.call(uri).await.is_ok()
}

#[tokio::test]
async fn a_node_learns_that_its_key_is_revoked() {
    let (old, new, other) = (Key::generate(), Key::generate(), Key::generate());
    let member = Tls::new(&keys(&[&new]));
    let (listener, url) = listen().await;
    tokio::spawn(accept_all(member.clone(), listener));
    let was_off = Tls::new(&keys(&[&old]));
    assert!(!can_connect(&was_off, &url).await);
    assert!(was_off.found_revoked().is_none(), "it is only unknown");

    member.set_revoked(std::slice::from_ref(&old));
    let has_both = Tls::new(&keys(&[&old, &new]));
    for (tls, is_member) in [(&was_off, false), (&has_both, true)] {
        assert_eq!(can_connect(tls, &url).await, is_member);
        let found = tls.found_revoked().expect("the member has proved it");
        assert!(found.ids().eq([old.id()]));
        tls.set_keys(&keys(&[&new]));
        assert!(tls.found_revoked().is_none() && can_connect(tls, &url).await);
    }
    let stranger = Tls::new(&keys(&[&other]));
    assert!(!can_connect(&stranger, &url).await && stranger.found_revoked().is_none());
}

#[tokio::test]
async fn a_member_cannot_pose_as_another_machine() {
    let (key, machine, thief) = (Key::generate(), Key::generate(), Key::generate());
    let member = Tls::new(&keys(&[&key]));
    let (listener, url) = listen().await;
    tokio::spawn(accept_all(member.clone(), listener));
    let caller = Tls::new(&keys(&[&key])).to_machine(machine.machine_id());
    assert!(!can_connect(&caller, &url).await, "it has no own key");
    member.set_machine_key(&thief);
    assert!(!can_connect(&caller, &url).await, "it is another one");
    member.set_machine_key(&machine);
    assert!(can_connect(&caller, &url).await);
    // The machine gives nothing to a program without the key of the mesh.
    let stranger = Tls::new(&keys(&[&thief])).to_machine(machine.machine_id());
    assert!(!is_answered(&stranger, &url).await);
}

/// Whether the other side completes the handshake: TLS 1.3 clients finish first.
async fn is_answered(tls: &Tls, url: &Url) -> bool {
    let mut connector = Connector {
        tcp: HttpConnector::new(),
        tls: Some(tls.clone()),
    };
    let uri = url.as_str().parse().expect("a URL is a URI");
    let Ok(connection) = connector.call(uri).await else {
        return false;
    };
    let read = connection.into_inner().read(&mut [0]).await;
    read.is_ok()
}

#[tokio::test]
async fn an_instance_whose_key_does_not_fit_its_seed_is_rejected_and_not_ready() {
    let (one, other) = (keys(&[&Key::generate()]), keys(&[&Key::generate()]));
    for (of_seed, own) in [
        (Some(&one), Some(&other)),
        (Some(&one), None),
        (None, Some(&one)),
    ] {
        let (seed, url) = start("ana", None, of_seed).await;
        let (refused, _) = start("bob", Some(&url), own).await;
        eventually("it is rejected", || refused.node().view().is_rejected()).await;
        assert!(!refused.node().view().is_ready());
        assert!(seed.node().view().is_ready());
    }
}
