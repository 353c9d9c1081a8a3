//! Who waits at a node that reaches no member, for how long, and when such a node is ready.

use super::{CHAT, Caller, LONGEST, REVOCATIONS, chat, millis, node};
use crate::mesh::background_calls::{administer, start_behind};
use crate::mesh::key::client;
use crate::support::{self, TestNode, eventually, get, settle};
use astromesh_core::api::{HOPS_HEADER, ModelList, RevocationReceipt, Revocations};
use astromesh_core::http::{Answer, CallError, full};
use astromeshd::Daemon;
use futures_util::FutureExt;
use futures_util::future::join_all;
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request};
use lab::servers::scripted::{MockServer, text_response};
use lab::{Link, free_address, throughout, within};
use maia::key::Key;
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, advance, sleep};

/// The time of an answer that does not wait.
const AT_ONCE: Duration = millis(100);

async fn server() -> MockServer {
    MockServer::new(|_, _| text_response("yes")).await
}

/// The first node of a mesh, and one whose other seed is silent.
async fn lone_nodes(link: &Link, node: impl Fn() -> TestNode) -> [Daemon; 2] {
    link.pause(millis(3_600_000));
    let silent = format!("http://{}", link.relay_to(free_address()));
    let own = free_address();
    let with_seeds = node().port(own.port()).seed_url(silent).seed_url(own);
    [node().start().await, with_seeds.start().await]
}

/// Returns the status of an answer, and whether it has waited.
async fn timed(answer: impl Future<Output = Answer>) -> (u16, bool) {
    let asked = Instant::now();
    let status = answer.await.status.as_u16();
    assert!(asked.elapsed() <= LONGEST, "{:?}", asked.elapsed());
    (status, asked.elapsed() > AT_ONCE)
}

/// Sends the head of a chat with a body of this `length`, and with `more` fields.
async fn send_head(node: &Daemon, caller: &Caller, length: usize, more: &str) -> TcpStream {
    let token = caller.headers[AUTHORIZATION].to_str().unwrap();
    let fields = format!("Host: x\r\nAuthorization: {token}\r\nContent-Length: {length}\r\n");
    let head = format!("POST {CHAT} HTTP/1.1\r\n{fields}{more}\r\n");
    let mut stream = TcpStream::connect(node.address()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

/// Whether the node rejects a token whose revocation may arrive at any moment. It closes the connection of a request that is in
/// flight then, and must reject the next request.
async fn is_rejected(caller: &Caller, method: Method, path: &str, body: &str) -> bool {
    let send = async || {
        let request = Request::builder().method(&method).uri(path);
        let mut request = request.body(full(body.to_owned())).unwrap();
        *request.headers_mut() = caller.headers.clone();
        support::client().send_request(&caller.url, request).await
    };
    match send().await {
        Err(CallError::Broken { reason, .. }) => {
            assert_eq!(send().await.unwrap().status, 401, "after: {reason}");
            true
        }
        answer => answer.unwrap().status == 401,
    }
}

async fn is_incomplete(node: &Daemon) -> bool {
    let list: ModelList = get(node, "/v1/models").await.json().unwrap();
    list.incomplete
}

#[tokio::test(start_paused = true)]
async fn with_a_key_only_tokens_and_stored_data_wait_and_only_at_first() {
    let (key, server, link) = (Key::generate(), server().await, Link::new(millis(0), 1_000));
    // The wait does not grow with the rounds.
    let near = || node("near", Some(&key), &server).mesh("gossip_interval: 5");
    let nodes = lone_nodes(&link, near).await;
    let check = async |near: &Daemon| {
        let ana = Caller::new(near, Some(&key), "ana");
        let stranger = Caller::new(near, Some(&Key::generate()), "ana");
        let (operator, url) = (client(&[&key]), near.url());
        let operate = async |method, path, body: &[u8]| {
            let answer = operator.send(&url, method, path, Some(body.to_vec()));
            answer.await.unwrap()
        };
        let query = br#"{"query": "hello"}"#;
        for is_first in [true, false] {
            let asked = [
                (ana.chat("near").boxed_local(), (200, is_first)),
                (ana.get("/healthz").boxed_local(), (200, false)),
                (ana.get("/metrics").boxed_local(), (200, false)),
                (stranger.chat("near").boxed_local(), (401, false)),
                (
                    operate(Method::GET, "/v1/system/status", b"").boxed_local(),
                    (200, false),
                ),
                (
                    operate(Method::POST, "/v1/agents/near/run", query).boxed_local(),
                    (200, is_first),
                ),
            ];
            let (answers, expected): (Vec<_>, Vec<_>) = asked.into_iter().unzip();
            assert_eq!(join_all(answers.into_iter().map(timed)).await, expected);
        }
    };
    tokio::join!(check(&nodes[0]), check(&nodes[1]));
}

#[tokio::test(start_paused = true)]
async fn own_programs_and_nodes_without_a_key_wait_only_for_unknown_names() {
    let (server, link) = (server().await, Link::new(millis(0), 1_000));
    for key in [Some(Key::generate()), None] {
        let near = || node("near", key.as_ref(), &server).api("trust_local: true");
        let nodes = lone_nodes(&link, near).await;
        let check = async |near: &Daemon, unknown: u16| {
            let program = Caller::new(near, key.as_ref(), "ana");
            assert_eq!(timed(program.chat("near")).await, (200, false));
            assert_eq!(timed(program.run("near")).await, (200, false));
            assert_eq!(timed(program.get("/v1/models")).await, (200, false));
            assert_eq!(timed(program.get("/v1/models/near")).await, (200, false));
            let agent = timed(program.get("/v1/models/agent/near")).await;
            assert_eq!(agent, (200, false));
            assert_eq!(timed(program.chat("typo")).await, (unknown, true));
            assert_eq!(timed(program.chat("typo")).await, (unknown, false));
            assert_eq!(timed(program.run("typo")).await, (unknown, false));
            let described = timed(program.get("/v1/models/typo")).await;
            assert_eq!(described, (404, false));
        };
        tokio::join!(check(&nodes[0], 404), check(&nodes[1], 503));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_alone_before_a_pause_waits_for_nobody() {
    let (key, server) = (Key::generate(), server().await);
    let near = node("near", Some(&key), &server).start().await;
    sleep(millis(10_000)).await;
    advance(millis(60_000)).await;
    let ana = Caller::new(&near, Some(&key), "ana");
    assert_eq!(timed(ana.chat("near")).await, (200, false));
    assert_eq!(timed(ana.chat("typo")).await, (404, false));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_expects_no_other_waits_only_if_it_knows_of_one() {
    let (key, server, link) = (Key::generate(), server().await, Link::new(millis(0), 1_000));
    for (expected_nodes, first_waits) in [(1, false), (3, true)] {
        let setting = format!("expected_nodes: {expected_nodes}");
        let near = || node("near", Some(&key), &server).mesh(&setting);
        let [first, with_seed] = lone_nodes(&link, near).await;
        let check = async |near: &Daemon, waits: bool| {
            let ana = Caller::new(near, Some(&key), "ana");
            let (known, typo) = (ana.chat("near"), ana.get("/v1/models/typo"));
            let answers = tokio::join!(timed(known), timed(typo));
            assert_eq!(answers, ((200, waits), (404, waits)), "{setting}");
        };
        tokio::join!(check(&first, first_waits), check(&with_seed, true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_late_by_a_round_has_not_been_paused() {
    let (key, server, link) = (Key::generate(), server().await, Link::new(millis(0), 1_000));
    let far = start_behind(&link, node("far", Some(&key), &server)).await;
    let near = node("near", Some(&key), &server).seed(&far).start().await;
    settle(&[&near, &far]).await;
    let ana = Caller::new(&near, Some(&key), "ana");
    link.pause(millis(600_000));
    advance(millis(2_000)).await;
    assert_eq!(timed(ana.chat("near")).await, (200, false));
    advance(millis(6_000)).await;
    assert_eq!(timed(ana.get("/healthz")).await, (200, false));
    assert_eq!(timed(ana.chat("near")).await, (200, true));
}

#[tokio::test(start_paused = true)]
async fn a_woken_node_does_not_wait_for_members_that_have_gone_meanwhile() {
    let (key, server, link) = (Key::generate(), server().await, Link::new(millis(0), 1_000));
    let member = |name| node(name, Some(&key), &server);
    let far = member("far").start().await;
    let one = start_behind(&link, member("one").seed(&far)).await;
    let two = start_behind(&link, member("two").seed(&far)).await;
    let near = member("near").seed(&far).start().await;
    settle(&[&near, &far, &one, &two]).await;
    link.pause(millis(600_000));
    advance(millis(20_000)).await;
    let ana = Caller::new(&near, Some(&key), "ana");
    let asked = Instant::now();
    for model in ["near", "far"] {
        assert_eq!(ana.chat(model).await.status, 200);
    }
    assert!(asked.elapsed() < millis(1_500), "{:?}", asked.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_answers_the_requests_that_wait() {
    let (key, server) = (Key::generate(), server().await);
    for (key, model, status) in [(Some(&key), "near", 200), (None, "typo", 404)] {
        let near = node("near", key, &server).start().await;
        let ana = Caller::new(&near, key, "ana");
        let stop = async {
            sleep(millis(700)).await;
            near.stop().await;
        };
        assert_eq!(tokio::join!(ana.chat(model), stop).0.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_run_if_its_client_leaves_during_the_wait() {
    let key = Key::generate();
    for bytes in [100, 10_000, 30_000, 100_000] {
        let server = server().await;
        let near = node("near", Some(&key), &server).start().await;
        let ana = Caller::new(&near, Some(&key), "ana");
        let ask = |letter: &str| {
            let messages = json!([{"role": "user", "content": letter.repeat(bytes)}]);
            json!({"model": "near", "messages": messages})
        };
        // The client of the tests would leave with a reset, and others just close the connection.
        let leaves = async {
            let body = ask("a").to_string();
            let mut stream = send_head(&near, &ana, body.len(), "").await;
            stream.write_all(body.as_bytes()).await.unwrap();
            sleep(millis(2_000)).await;
        };
        let ((), stays) = tokio::join!(leaves, ana.post(CHAT, ask("b")));
        assert_eq!(stays.status, 200);
        sleep(millis(1_000)).await;
        let run: Vec<_> = server.requests().iter().map(|it| it.json()).collect();
        assert!(run == [ask("b")], "{bytes} bytes: {} runs", run.len());
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_does_not_ask_for_a_body_that_will_be_refused() {
    let (key, server) = (Key::generate(), server().await);
    let near = node("near", Some(&key), &server).start().await;
    let ana = Caller::new(&near, Some(&key), "ana");
    let mut stream = send_head(&near, &ana, 4_000_000_000, "Expect: 100-continue\r\n").await;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 413");
}

#[tokio::test(start_paused = true)]
async fn a_first_member_that_comes_an_hour_later_stops_nothing() {
    first_member_comes_after(millis(3_600_000)).await;
}

/// The node looks for open requests of revoked tokens once a second.
#[tokio::test(start_paused = true)]
async fn a_late_first_member_stops_nothing_at_any_moment_of_a_second() {
    for delay in (23_500..24_500).step_by(125) {
        first_member_comes_after(millis(delay)).await;
    }
}

/// A lone node serves its clients without a delay while its first member arrives with a revocation.
async fn first_member_comes_after(delay: Duration) {
    let (key, server) = (Key::generate(), server().await);
    let (port, link) = (free_address().port(), Link::new(millis(600), 1_000));
    let near = node("near", Some(&key), &server).port(port);
    let far = node("far", Some(&key), &server).seed_url(format!("http://127.0.0.1:{port}"));
    let far = start_behind(&link, far).await;
    administer(&far, &key, REVOCATIONS, "revoked").await;
    link.pause(delay);
    let near = near.start().await;
    assert_eq!(get(&near, "/readyz").await.status, 200);
    sleep(delay - millis(10_000)).await;

    let ana = Caller::new(&near, Some(&key), "ana");
    let revoked = Caller::new(&near, Some(&key), "revoked");
    while !is_rejected(&revoked, Method::GET, "/v1/models/near", "").await {
        assert_eq!(timed(ana.chat("near")).await, (200, false));
        assert_eq!(get(&near, "/readyz").await.status, 200);
        sleep(millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_on_a_slow_link_is_not_ready_before_it_has_the_revocations() {
    let (key, server) = (Key::generate(), server().await);
    let link = Link::new(millis(600), 1_000);
    let far = start_behind(&link, node("far", Some(&key), &server)).await;
    administer(&far, &key, REVOCATIONS, "revoked").await;
    link.pause(millis(2_000));
    let near = node("near", Some(&key), &server).seed(&far).start().await;
    eventually("it is ready", async || {
        get(&near, "/readyz").await.status == 200
    })
    .await;
    let revoked = Caller::new(&near, Some(&key), "revoked");
    assert_eq!(timed(revoked.chat("near")).await, (401, false));
}

#[tokio::test(start_paused = true)]
async fn new_nodes_that_meet_each_other_first_ask_an_older_member_as_soon_as_they_see_it() {
    let (key, server) = (Key::generate(), server().await);
    for delay in [300, 900, 1_500, 2_100, 4_000] {
        let link = Link::new(millis(0), 1_000);
        let member = |name| node(name, Some(&key), &server);
        let far = start_behind(&link, member("far")).await;
        administer(&far, &key, REVOCATIONS, "revoked").await;
        link.pause(millis(delay));
        let twin = member("twin").start().await;
        let near = member("near").seed(&twin).seed(&far).start().await;
        let has_far = async || {
            let view = near.view().unwrap();
            let mut members = view.members.iter();
            members.any(|member| member.confirmed && member.name().as_str() == "far")
        };
        eventually("it knows the older member", has_far).await;
        sleep(AT_ONCE).await;
        let answer = Caller::new(&near, Some(&key), "revoked").chat("near").await;
        assert_eq!(answer.status, 401, "{delay} ms late");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_that_cannot_call_its_members_is_ready_after_15_s() {
    let (key, server) = (Key::generate(), server().await);
    let (port, to_far) = (free_address().port(), Link::new(millis(0), 1_000));
    let far = node("far", Some(&key), &server).seed_url(format!("http://127.0.0.1:{port}"));
    let far = start_behind(&to_far, far).await;
    administer(&far, &key, REVOCATIONS, "revoked").await;
    to_far.pause(millis(3_600_000));
    let near = node("near", Some(&key), &server).port(port).start().await;
    // A member that never answers comes and goes.
    let is_listed = async || near.view().unwrap().members.len() == 2;
    eventually("the member has called", is_listed).await;
    assert_eq!(get(&near, "/readyz").await.status, 503);
    sleep(millis(15_000)).await;
    eventually("the member has called again", is_listed).await;
    assert_eq!(get(&near, "/readyz").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_call_learns_a_missed_revocation_from_its_callers() {
    let (key, server) = (Key::generate(), server().await);
    let to_far = Link::new(millis(0), 1_000);
    let far = start_behind(&to_far, node("far", Some(&key), &server)).await;
    let near = node("near", Some(&key), &server).seed(&far).start().await;
    // A node without any revocation publishes no hash.
    administer(&far, &key, REVOCATIONS, "earlier").await;
    settle(&[&near, &far]).await;

    // The member that has taken the command reaches only `far`.
    let decision = Revocations::default().decide("revoked", true, 1);
    let body = json!(RevocationReceipt {
        revocations: decision.unwrap(),
        ..RevocationReceipt::default()
    });
    let request = Request::post(REVOCATIONS).header(HOPS_HEADER, 1);
    let request = request.body(full(body.to_string())).unwrap();
    let told = client(&[&key]).send_request(&far.url(), request).await;
    assert_eq!(told.unwrap().status, 200);
    to_far.close();
    let revoked = Caller::new(&near, Some(&key), "revoked");
    within(millis(1_200), "it is refused", async || {
        is_rejected(&revoked, Method::POST, CHAT, &chat("near").to_string()).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_list_of_models_is_incomplete_until_the_node_knows_its_members() {
    let (server, link) = (server().await, Link::new(millis(0), 1_000));
    let [first, cut_off] = lone_nodes(&link, || node("near", None, &server)).await;
    assert!(is_incomplete(&first).await);
    sleep(LONGEST).await;
    assert!(!is_incomplete(&first).await);
    throughout(millis(20_000), "it is incomplete", async || {
        is_incomplete(&cut_off).await
    })
    .await;
    let joined = node("joined", None, &server).seed(&first).start().await;
    assert!(!is_incomplete(&joined).await);
}
