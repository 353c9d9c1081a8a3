//! Long queues: many users, clients that give up, and failures, reloads and stops while requests wait.

use super::mesh::{Kind, Mesh, Server, chat, post, request, send};
use super::{KINDS, LOADED, message, pause, succeeded};
use astromesh_core::http::{Answer, Body, empty};
use astromeshd::Daemon;
use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::Request;
use lab::eventually;
use lab::servers::engine;
use serde_json::json;
use std::fs;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const ONE: &[Server] = &[Server::Slots(1)];
const TWO: &[Server] = &[Server::Slots(1), Server::Slots(1)];

/// With these limits of a gateway, requests wait at their node, in the queues of its servers.
const WITHOUT_LATE_BINDING: &str = "queued_requests: 0";

/// Sends so many requests of one client at once.
fn script(to: &Daemon, kind: Kind, count: usize, seconds: f64) -> Vec<JoinHandle<Answer>> {
    let requests = (0..count).map(|number| request(kind, &format!("job {number}"), seconds));
    requests.map(|request| send(to, request)).collect()
}

/// Sends a request on a connection that closes in the usual way when it is dropped. The client behind [`send`] resets it instead.
async fn send_plainly(to: &Daemon, request: Request<Body>) -> TcpStream {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let (path, length) = (head.uri, body.len());
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
    let mut connection = lab::connect(to.address()).await;
    connection
        .write_all(&[head.as_bytes(), &body].concat())
        .await
        .unwrap();
    connection
}

/// How many requests a server has got since that time.
fn arrived_at(mesh: &Mesh, server: &str, since: Instant) -> usize {
    let arrivals = mesh.arrivals().into_iter();
    arrivals
        .filter(|it| it.server == server && it.at >= since)
        .count()
}

async fn open_connections(mesh: &Mesh, node: &Daemon) -> f64 {
    let metrics = Request::get("/metrics").body(empty()).unwrap();
    let text = succeeded(mesh.send_as("operator", node, metrics))
        .await
        .body;
    let text = String::from_utf8(text).unwrap();
    let mut lines = text.lines();
    let count = lines.find_map(|line| line.strip_prefix("astromesh_connections "));
    count.unwrap().parse().unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_gets_no_connection_for_each_waiting_user() {
    for kind in KINDS {
        let mesh = Mesh::with_key(1, "", 2).await;
        let (start, mut requests) = (Instant::now(), Vec::new());
        for number in 0..60 {
            let (user, seconds) = (format!("user{number}"), if number < 2 { 10.0 } else { 1.0 });
            requests.push(mesh.send_as(&user, &mesh.gateways[0], request(kind, &user, seconds)));
            pause(0.1).await;
        }
        let connections = open_connections(&mesh, &mesh.nodes[0]).await;
        assert!(connections < 16.0, "{kind:?}: {connections}");
        join_all(requests.into_iter().map(succeeded)).await;
        // Both slots were always in use, and the users came in their order.
        assert!(start.elapsed() < Duration::from_secs(41), "{kind:?}");
        for (place, arrival) in mesh.arrivals().iter().enumerate() {
            let number: usize = arrival.request["user".len()..].parse().unwrap();
            assert!(
                number.abs_diff(place) <= 1 && !arrival.was_queued,
                "{place}: {arrival:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_question_waits_for_one_request_of_each_script_at_most() {
    // Six scripts are more than get a reservation.
    for scripts in [1, 6] {
        let mesh = Mesh::with_key(3, "", 2).await;
        let mut running = Vec::new();
        for number in 0..120 {
            let (client, gateway) = (
                format!("script{}", number / 3 % scripts),
                &mesh.gateways[number % 3],
            );
            let request = request(Kind::Model, &format!("job {number}"), 2.0);
            running.push(mesh.send_as(&client, gateway, request));
        }
        pause(20.5).await;
        for (number, gateway) in mesh.gateways.iter().enumerate() {
            let (name, start) = (format!("person{number}"), Instant::now());
            succeeded(mesh.send_as(&name, gateway, request(Kind::Model, &name, 0.5))).await;
            let waited = mesh.arrival(&name).await.at - start;
            assert!(
                waited <= Duration::from_millis(2_100) * scripts as u32,
                "{scripts}: {waited:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn long_prompts_of_one_client_do_not_keep_another_one_out() {
    let mesh = Mesh::with_key(1, "all_bodies_bytes: 2000000", 2).await;
    let ask = |client: &str, name: &str| {
        let messages = json!([message("user", name, 100)]);
        mesh.send_as(client, &mesh.gateways[0], chat(name, 1.0, &messages))
    };
    let jobs: Vec<_> = (0..40)
        .map(|number| ask("script", &format!("job {number}")))
        .collect();
    pause(1.5).await;
    let start = Instant::now();
    succeeded(ask("person", "question")).await;
    let waited = mesh.arrival("question").await.at - start;
    assert!(waited < Duration::from_millis(1_500), "{waited:?}");
    join_all(jobs.into_iter().map(succeeded)).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_is_not_run_a_moment_after_its_client_has_given_up() {
    for kind in KINDS {
        let mesh = Mesh::with_slots(1, &[1]).await;
        mesh.occupy("a", kind, 3.0).await;
        let daemons = [&mesh.gateways[0], &mesh.nodes[0]];
        let reset = daemons.map(|to| send(to, request(kind, "reset", 1.0)));
        let closed =
            join_all(daemons.map(|to| send_plainly(to, request(kind, "closed", 1.0)))).await;
        pause(1.0).await;
        let _stays = send_plainly(daemons[0], request(kind, "stays", 1.0)).await;
        pause(1.5).await;
        reset.iter().for_each(JoinHandle::abort);
        drop(closed);
        pause(6.0).await;
        let later = mesh.arrivals().into_iter().skip(1).map(|it| it.request);
        assert_eq!(later.collect::<Vec<_>>(), ["stays"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_waiting_request_tests_a_server_that_has_failed() {
    for (kind, limits, nodes, server) in [
        (Kind::Model, "", &[ONE, ONE][..], "b"),
        (Kind::Agent, "", &[ONE, ONE], "b"),
        (Kind::Model, "", &[TWO], "a1"),
        (Kind::Model, WITHOUT_LATE_BINDING, &[TWO], "a1"),
    ] {
        let mesh = Mesh::start(1, limits, nodes).await;
        let to = if nodes.len() == 1 && limits.is_empty() {
            &mesh.nodes[0]
        } else {
            &mesh.gateways[0]
        };
        let jobs = script(to, kind, 100, 1.0);
        pause(2.5).await;
        mesh.engine(server).fail(true);
        pause(3.0).await;
        mesh.engine(server).fail(false);
        let repaired = Instant::now();
        let answers = join_all(jobs).await.into_iter();
        let failed = answers
            .filter(|answer| answer.as_ref().unwrap().status != 200)
            .count();
        // A run of an agent is not repeated.
        assert!(
            failed <= if kind == Kind::Agent { 5 } else { 0 },
            "{kind:?} {server} {limits}: {failed}"
        );
        let ran = arrived_at(&mesh, server, repaired);
        // An agent that has failed five runs is ejected for 30 s.
        let least = if kind == Kind::Agent { 25 } else { 35 };
        assert!(ran >= least, "{kind:?} {server} {limits}: {ran}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_server_that_recovers_loads_the_model_for_the_requests_that_wait() {
    // Without late binding, the requests wait for the servers of their node.
    for (gateways, limits) in [(1, ""), (0, ""), (0, "queued_requests: 0")] {
        let servers = [true, false].map(|is_loaded| Server::Ollama { is_loaded });
        let mesh = Mesh::start(gateways, limits, &[&servers]).await;
        mesh.engine("a1").fail(true);
        let to = mesh.gateways.first().unwrap_or(&mesh.nodes[0]);
        let jobs = script(to, Kind::Model, 60, 1.0);
        pause(2.0).await;
        mesh.engine("a1").fail(false);
        let repaired = Instant::now();
        join_all(jobs.into_iter().map(succeeded)).await;
        let ran = arrived_at(&mesh, "a1", repaired);
        assert!(ran >= 20, "{gateways} {limits}: {ran}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_server_that_keeps_failing_does_not_empty_the_queue() {
    for (limits, nodes, server) in [
        ("", &[ONE, ONE][..], "b"),
        ("", &[TWO], "a1"),
        (WITHOUT_LATE_BINDING, &[TWO], "a1"),
    ] {
        let mesh = Mesh::start(1, limits, nodes).await;
        let jobs = script(&mesh.gateways[0], Kind::Model, 60, 1.0);
        pause(2.5).await;
        mesh.engine(server).fail(true);
        join_all(jobs.into_iter().map(succeeded)).await;
        // A retry hides each failure from the client, so only the server sees how many there are.
        let failures = mesh.engine(server).failures();
        let shortest = failures.windows(2).map(|it| it[1] - it[0]).min();
        assert!(
            shortest >= Some(Duration::from_secs(1)),
            "{server} {limits}: {shortest:?} between {} failures",
            failures.len()
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_lower_limit_holds_for_the_requests_that_wait_already() {
    for (kind, file) in [
        (Kind::Model, "runtime.yaml"),
        (Kind::Agent, "agents/coder.agent.yaml"),
    ] {
        let mesh = Mesh::with_slots(0, &[4]).await;
        let jobs = script(&mesh.nodes[0], kind, 80, 2.0);
        pause(1.0).await;
        let file = mesh.folders[0].path().join(file);
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("parallel: 4", "parallel: 2")).unwrap();
        pause(10.0).await;
        let since = Instant::now();
        let later = send(&mesh.nodes[0], request(kind, "later", 2.0));
        pause(20.0).await;
        assert_eq!(arrived_at(&mesh, "a", since), 20, "{kind:?}");
        join_all(jobs.into_iter().chain([later]).map(succeeded)).await;
        let arrivals = mesh.arrivals();
        assert_eq!(arrivals.last().unwrap().request, "later", "{kind:?}");
        assert!(arrivals.iter().all(|it| !it.was_queued), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_node_takes_requests_that_wait_for_the_first() {
    let cold = &[Server::Ollama { is_loaded: false }][..];
    // The first node is the gateway in one case.
    for (kind, gateways, first, second) in [
        (Kind::Model, 1, ONE, ONE),
        (Kind::Model, 0, ONE, ONE),
        (Kind::Agent, 1, ONE, ONE),
        (Kind::Model, 1, LOADED, cold),
    ] {
        let mut mesh = Mesh::start(gateways, "", &[first]).await;
        let start = Instant::now();
        let jobs = script(
            mesh.gateways.first().unwrap_or(&mesh.nodes[0]),
            kind,
            60,
            1.0,
        );
        pause(2.0).await;
        mesh.add_node(second).await;
        join_all(jobs.into_iter().map(succeeded)).await;
        let ran = arrived_at(&mesh, "b", start);
        assert!(ran >= 22, "{kind:?} {gateways} {second:?}: {ran}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_last_node_runs_the_requests_that_waited_for_it_when_it_drains_or_stops() {
    for (kind, stops) in [
        (Kind::Model, false),
        (Kind::Agent, false),
        (Kind::Model, true),
        (Kind::Agent, true),
    ] {
        let mut mesh = Mesh::with_slots(1, &[1]).await;
        let jobs = script(&mesh.gateways[0], kind, 5, 3.0);
        pause(1.1).await;
        if stops {
            mesh.nodes.remove(0).stop().await;
        } else {
            let drain = post("/v1/mesh/drain", &json!({"node_id": "self", "drain": true}));
            succeeded(send(&mesh.nodes[0], drain)).await;
        }
        join_all(jobs.into_iter().map(succeeded)).await;
        assert_eq!(mesh.arrivals().len(), 5, "{kind:?} {stops}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stopping_node_answers_the_requests_that_it_has_no_time_for() {
    for (kind, is_gateway) in [
        (Kind::Model, true),
        (Kind::Agent, true),
        (Kind::Model, false),
        (Kind::Agent, false),
    ] {
        let mut mesh = match is_gateway {
            true => Mesh::with_slots(1, &[1, 1]).await,
            false => Mesh::with_slots(0, &[1]).await,
        };
        let node = mesh.gateways.pop().or_else(|| mesh.nodes.pop()).unwrap();
        let jobs = script(&node, kind, 80, 2.0);
        pause(1.0).await;
        node.stop().await;
        eventually("all have an answer", || {
            jobs.iter().all(JoinHandle::is_finished)
        })
        .await;
        let (mut answered, mut rejected) = (0, 0);
        for answer in join_all(jobs).await {
            let answer = answer.unwrap();
            if answer.status == 200 {
                answered += 1;
            } else {
                assert_eq!(answer.status, 503, "{kind:?} {is_gateway}");
                assert!(answer.headers.contains_key("retry-after"));
                rejected += 1;
            }
        }
        assert!(
            rejected > 0 && answered > 2,
            "{kind:?} {is_gateway}: {answered}"
        );
        assert_eq!(mesh.arrivals().len(), answered, "{kind:?} {is_gateway}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiting_requests_use_the_server_that_a_reload_puts_in_place() {
    for (gateways, limits) in [(0, ""), (1, ""), (1, WITHOUT_LATE_BINDING)] {
        let mesh = Mesh::start(gateways, limits, &[ONE]).await;
        let jobs = script(
            mesh.gateways.first().unwrap_or(&mesh.nodes[0]),
            Kind::Model,
            20,
            2.0,
        );
        pause(1.0).await;
        let new = engine::Server::start(engine::Kind::Vllm, 1).await;
        let file = mesh.folders[gateways].path().join("runtime.yaml");
        let text = fs::read_to_string(&file).unwrap();
        let old = text
            .lines()
            .find(|line| line.contains("providers:"))
            .unwrap();
        let providers = format!("  providers: [{}]", new.provider("new", "parallel: 1"));
        fs::write(&file, text.replace(old, &providers)).unwrap();
        join_all(jobs.into_iter().map(succeeded)).await;
        let count = new.engine.arrivals().len();
        assert!(count >= 16, "{gateways} gateways, {limits}: {count}");
        assert_eq!(new.engine.queued(), 0);
    }
}
