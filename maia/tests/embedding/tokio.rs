//! Nodes that run on tokio, with real HTTP connections on loopback.

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::{Request, Response, StatusCode};
use maia::message::{MeshRequest as Message, ReceivedReply, Reply, RequestError, Sender};
use maia::tokio::{Events, HttpTransport, Mesh, identity};
use maia::wire::MESH_HEADER;
use maia::{
    Config, Event, MeshNames, NodeId, Request as NodeRequest, Response as NodeResponse, Transport,
    Url,
};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

async fn listen() -> (TcpListener, Url) {
    let listener = TcpListener::bind((LOCALHOST, 0)).await.expect("a port");
    let address = listener.local_addr().expect("it has one");
    (
        listener,
        format!("http://{address}").parse().expect("a URL"),
    )
}

async fn start(name: &str, seeds: Vec<Url>) -> (Mesh, Url) {
    let (listener, url) = listen().await;
    let address = listener.local_addr().expect("it has one");
    let config = Config {
        seeds,
        gossip_interval: Duration::from_millis(50),
        exchange_timeout: TIMEOUT,
        ..Config::default()
    };
    let me = identity(name, address).expect("a valid name");
    let mesh = Mesh::join(config, me).await.expect("valid settings");
    tokio::spawn(mesh.serve(listener));
    (mesh, url)
}

async fn wait_for(events: &mut Events, what: &str) {
    let found = async {
        while let Some(event) = events.next().await {
            if event.to_string().starts_with(what) {
                return;
            }
        }
        panic!("the node stopped before {what:?}");
    };
    timeout(TIMEOUT, found).await.expect(what);
}

fn names(mesh: &Mesh) -> Vec<String> {
    let members = mesh.members();
    members
        .iter()
        .map(|member| member.name().to_string())
        .collect()
}

#[tokio::test]
async fn two_nodes_join_and_one_leaves() {
    let (ana, url) = start("ana", Vec::new()).await;
    let (bob, _) = start("bob", vec![url]).await;
    let (mut ana_events, mut bob_events) = (ana.events(), bob.events());
    wait_for(&mut ana_events, "bob joined").await;
    assert_eq!(names(&ana), ["ana", "bob"]);
    wait_for(&mut bob_events, "joined the mesh through").await;

    bob.leave().await;
    wait_for(&mut ana_events, "bob left").await;
    assert_eq!(names(&ana), ["ana"]);
}

#[tokio::test]
async fn the_node_stops_with_the_last_clone() {
    let (mesh, url) = start("ana", Vec::new()).await;
    let (clone, node, mut events) = (mesh.clone(), mesh.node().clone(), mesh.events());
    drop(mesh);
    assert!(TcpStream::connect(address(&url)).await.is_ok());
    drop(clone);
    let end = async { while events.next().await.is_some() {} };
    timeout(TIMEOUT, end).await.expect("it stops");
    assert!(node.has_ended());
    // Its port is closed too.
    let closed = async { while TcpStream::connect(address(&url)).await.is_ok() {} };
    timeout(TIMEOUT, closed).await.expect("it is closed");
}

#[tokio::test]
async fn a_seed_that_refuses_connections_is_reported() {
    let (_, closed_url) = listen().await;
    let (mesh, _) = start("ana", vec![closed_url]).await;
    let mut events = mesh.events();
    let failed = timeout(TIMEOUT, async {
        loop {
            if let Some(Event::SeedFailed { failure, .. }) = events.next().await {
                return failure;
            }
        }
    });
    assert_eq!(failed.await.expect("a failed seed"), "connection refused");
}

fn request(method: &str, path: &str, body: impl Into<Bytes>) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(path);
    request.body(Full::new(body.into())).expect("a request")
}

async fn text(response: Response<Full<Bytes>>) -> String {
    let body = response.into_body().collect().await.expect("it is whole");
    String::from_utf8(body.to_bytes().to_vec()).expect("JSON")
}

#[tokio::test]
async fn only_requests_of_the_mesh_are_answered() {
    let (mesh, _) = start("ana", Vec::new()).await;
    for (method, path) in [
        ("GET", "/"),
        ("GET", "/v1/mesh/other"),
        ("GET", "/v1/mesh/join"),
    ] {
        let outcome = mesh.answer(LOCALHOST, request(method, path, "mine")).await;
        let returned = outcome.expect_err(path);
        assert_eq!(returned.uri().path(), path);
    }
    let state = mesh
        .answer(LOCALHOST, request("GET", "/v1/mesh/state", ""))
        .await;
    let state = state.expect("it is for the mesh");
    assert!(state.headers().contains_key(MESH_HEADER));
    assert!(text(state).await.contains("\"name\":\"ana\""));
}

#[tokio::test]
async fn forbidden_and_oversized_requests_are_rejected() {
    let (mesh, _) = start("ana", Vec::new()).await;
    let leave = || request("POST", "/v1/mesh/leave", "{\"node_id\":\"self\"}");
    let mut from_page = leave();
    let origin = "http://evil.example".parse().expect("a value");
    from_page.headers_mut().insert("origin", origin);
    let oversized = |path, bytes| request("POST", path, vec![b' '; bytes]);
    for (request, status, reason) in [
        (leave(), StatusCode::FORBIDDEN, "self"),
        (from_page, StatusCode::BAD_REQUEST, "web pages"),
        (
            oversized("/v1/mesh/gossip", 9 << 20),
            StatusCode::BAD_REQUEST,
            "longer than 8388608",
        ),
        (
            oversized("/v1/mesh/join", 65 << 10),
            StatusCode::BAD_REQUEST,
            "longer than 65536",
        ),
    ] {
        let answer = mesh.answer(LOCALHOST, request).await;
        let answer = answer.expect("it is for the mesh");
        assert_eq!(answer.status(), status, "{reason}");
        let detail = text(answer).await;
        assert!(detail.contains(reason), "{detail}");
    }
    assert!(!mesh.node().view().left);
}

/// Starts a server that sends these answers on each connection, one per request, and then closes it. Also returns the number
/// of connections.
async fn server(answers: &[&str]) -> (Url, Arc<AtomicUsize>) {
    let answers: Arc<[String]> = answers.iter().map(ToString::to_string).collect();
    let (listener, url) = listen().await;
    let connections = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            let answers = Arc::clone(&answers);
            tokio::spawn(async move {
                for answer in answers.iter() {
                    let mut request = [0; 64 * 1_024];
                    if stream.read(&mut request).await.unwrap_or(0) == 0 {
                        return;
                    }
                    drop(stream.write_all(answer.as_bytes()).await);
                }
            });
        }
    });
    (url, connections)
}

fn address(url: &Url) -> (IpAddr, u16) {
    (LOCALHOST, url.port())
}

/// Requests the leader from `url`, as a node with an address outside loopback.
async fn ask(url: &Url, seeds: &[Url]) -> Result<ReceivedReply, RequestError> {
    ask_from(false, url, seeds).await
}

async fn ask_from(
    on_loopback: bool,
    url: &Url,
    seeds: &[Url],
) -> Result<ReceivedReply, RequestError> {
    let on_loopback = Arc::new(AtomicBool::new(on_loopback));
    let transport = HttpTransport::new(seeds.iter().cloned(), on_loopback);
    exchange(&transport, url).await
}

async fn exchange(transport: &HttpTransport, url: &Url) -> Result<ReceivedReply, RequestError> {
    let me = Sender {
        id: NodeId::new("me").expect("an id"),
        mesh: MeshNames::default(),
        // Without a recipient, each request opens a new connection.
        recipient: Some(NodeId::new("ana").expect("an id")),
    };
    let request = NodeRequest::new(me, Message::Election);
    NodeResponse::open(transport.send(url.clone(), request).await)
}

const NO_LEADER: &str = "HTTP/1.1 200 OK\r\ncontent-length: 18\r\n\r\n{\"leader_id\":null}";

#[tokio::test]
async fn a_response_names_its_sender() {
    let (url, _) = server(&["HTTP/1.1 200 OK\r\nx-astromesh-node-id: ana\r\ncontent-length: 19\r\n\r\n{\"leader_id\":\"ana\"}"]).await;
    let ana = NodeId::new("ana").expect("an id");
    let answer = ask_from(true, &url, &[]).await.expect("an answer");
    assert_eq!(answer.from.as_ref(), Some(&ana));
    assert_eq!(answer.reply, Reply::Election(Some(ana)));
}

#[tokio::test]
async fn a_failure_names_its_cause() {
    let long = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", 9 << 20);
    for (answer, named) in [
        (
            "HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n",
            "302",
        ),
        (
            "HTTP/1.1 500 Oops\r\ncontent-length: 18\r\n\r\n{\"detail\":\"oops!\"}",
            "oops!",
        ),
        ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]", "body"),
        ("not http at all\r\n\r\n", "HTTP"),
        (&long, "longer"),
    ] {
        let (url, _) = server(&[answer]).await;
        let failure = ask_from(true, &url, &[]).await.expect_err(answer);
        assert!(
            matches!(&failure, RequestError::Unusable(what) | RequestError::InTrouble(what) if what.contains(named)),
            "{answer}: {failure}"
        );
    }
    let (url, _) = server(&["HTTP/1.1 409 Conflict\r\ncontent-length: 2\r\n\r\n{}"]).await;
    assert_eq!(ask_from(true, &url, &[]).await, Err(RequestError::Left));
    let (_, closed_url) = listen().await;
    assert_eq!(
        ask_from(true, &closed_url, &[]).await,
        Err(RequestError::Refused)
    );
    let unknown = Url::new("http://nobody.invalid:80").expect("a URL");
    let failure = ask_from(true, &unknown, &[]).await;
    assert!(
        matches!(failure, Err(RequestError::Unreachable(_))),
        "{failure:?}"
    );
}

/// Peers can write any address into their records.
#[tokio::test]
async fn forbidden_addresses_are_not_called() {
    let (url, connections) = server(&[NO_LEADER]).await;
    let by_name = Url::new(&format!("http://localhost:{}", url.port())).expect("a URL");
    for forbidden in [&url, &by_name] {
        let failure = ask(forbidden, &[]).await.expect_err("it is forbidden");
        let why = failure.to_string();
        assert!(why.contains("may not be called"), "{forbidden}: {why}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 0);
    for seed in [&url, &by_name] {
        let answer = ask(seed, std::slice::from_ref(seed)).await;
        assert!(answer.is_ok(), "{seed}: {answer:?}");
    }
}

/// Debian lists the name of the machine in `/etc/hosts` as 127.0.1.1, and two nodes of one machine may advertise it.
#[tokio::test]
async fn other_nodes_at_the_own_host_name_are_called_on_loopback() {
    let (url, _) = server(&[NO_LEADER]).await;
    let by_name = Url::new(&format!("http://localhost:{}", url.port())).expect("a URL");
    let own = Url::new("http://localhost:1").expect("a URL");
    let transport = HttpTransport::new([], Arc::new(AtomicBool::new(false))).advertising(&own);
    let answer = exchange(&transport, &by_name).await;
    assert!(answer.is_ok(), "{answer:?}");
    let failure = exchange(&transport, &url).await.expect_err("forbidden");
    assert!(failure.to_string().contains("may not be called"));
}

#[tokio::test]
async fn an_idle_connection_is_used_again_for_four_seconds() {
    let (url, connections) = server(&[NO_LEADER; 3]).await;
    let transport = HttpTransport::new([], Arc::new(AtomicBool::new(true)));
    for _ in 0..2 {
        assert!(exchange(&transport, &url).await.is_ok());
    }
    assert_eq!(connections.load(Ordering::Relaxed), 1);
    tokio::time::sleep(Duration::from_millis(4_100)).await;
    assert!(exchange(&transport, &url).await.is_ok());
    assert_eq!(connections.load(Ordering::Relaxed), 2);
}

/// Other tests take free ports of 127.0.0.1 all the time, so this one has an address of its own.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_port_is_free_when_the_server_has_been_dropped() {
    let mut listener = TcpListener::bind("127.0.13.6:0").await.expect("a port");
    let address = listener.local_addr().expect("it has one");
    let me = identity("ana", address).expect("a valid name");
    let mesh = Mesh::join(Config::default(), me)
        .await
        .expect("valid settings");
    for _ in 0..100 {
        let served = timeout(Duration::from_millis(1), mesh.serve(listener)).await;
        assert!(served.is_err());
        listener = TcpListener::bind(address).await.expect("the port is free");
    }
}
