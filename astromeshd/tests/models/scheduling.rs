//! Slots, late binding and cache-aware routing in whole meshes, on a paused clock.

mod cost;
mod engines;
mod large_mesh;
mod late_starts;
mod mesh;
mod overload;
mod shared_context;

use crate::support::Reports;
use astromesh_core::api::ChoiceReason;
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::eventually;
use maia::Rng;
use mesh::Kind::{self, Agent, Model};
use mesh::{Mesh, Server, chat, post, send};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const KINDS: [Kind; 2] = [Model, Agent];
const LOADED: &[Server] = &[Server::Ollama { is_loaded: true }];

async fn pause(seconds: f64) {
    sleep(Duration::from_secs_f64(seconds)).await;
}

fn seconds_since(start: Instant) -> u64 {
    start.elapsed().as_secs_f64().round() as u64
}

async fn succeeded(request: JoinHandle<Answer>) -> Answer {
    let answer = request.await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.detail());
    answer
}

fn reasons(answer: &Answer) -> Vec<String> {
    let choices = answer.headers["x-astromesh-explain"].to_str().unwrap();
    let choices: Vec<ChoiceReason> = serde_json::from_str(&choices.replace("%20", " ")).unwrap();
    choices.into_iter().map(|choice| choice.reason).collect()
}

/// The calls that nodes have got for reservations and quotes, and their responses with 429, by their metrics.
async fn counted(mesh: &Mesh, words: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &mesh.nodes {
        let text = node.metrics().await;
        let counters = text
            .lines()
            .filter(|line| line.starts_with("astromesh_requests_total"));
        let found = counters
            .filter(|line| words.iter().any(|word| line.contains(word)) && !line.ends_with(" 0"));
        lines.extend(found.map(str::to_owned));
    }
    lines
}

/// A message with so many KiB.
fn message(role: &str, word: &str, kib: usize) -> Value {
    json!({"role": role, "content": format!("{word:16}").repeat(64 * kib)})
}

#[tokio::test(start_paused = true)]
async fn machines_get_requests_by_their_slots() {
    let mesh = Mesh::with_slots(1, &[8, 1]).await;
    for kind in KINDS {
        let (start, mut requests) = (Instant::now(), Vec::new());
        for number in 0..9 {
            let name = format!("{kind:?} {number}");
            requests.push(mesh.send(0, kind, &name, 5.0));
            mesh.arrival(&name).await;
        }
        assert!(start.elapsed() < Duration::from_secs(2));
        join_all(requests.into_iter().map(succeeded)).await;
    }
    assert_eq!(mesh.nodes[1].request_count("declined").await, 0);
    // On idle servers, a short request needs no further message.
    assert_eq!(
        counted(&mesh, &["/reserve", "/release", "/quote"]).await,
        [""; 0]
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_of_all_gateways_take_the_first_free_slot_in_their_order() {
    for kind in KINDS {
        let mesh = Mesh::with_slots(2, &[1, 1]).await;
        mesh.occupy("a", kind, 26.0).await;
        mesh.occupy("b", kind, 10.0).await;
        // After three heartbeats, both gateways know that the nodes are full.
        pause(6.0).await;
        let (start, mut requests) = (Instant::now(), Vec::new());
        for (name, gateway) in [("one", 0), ("two", 1), ("three", 0)] {
            requests.push(mesh.send(gateway, kind, name, 2.0));
            pause(0.3).await;
        }
        for (name, expected) in [
            ("one", "b after 4 s"),
            ("two", "b after 6 s"),
            ("three", "b after 8 s"),
        ] {
            assert_eq!(mesh.began(name, start).await, expected, "{kind:?} {name}");
        }
        let answer = succeeded(requests.remove(0)).await;
        let waited: u64 = answer.headers["x-astromesh-queue-ms"]
            .to_str()
            .unwrap()
            .parse()
            .unwrap();
        assert!((3_500..4_500).contains(&waited), "{waited}");
        assert_eq!(answer.headers["x-astromesh-attempts"], "1");
        let reasons = reasons(&answer);
        assert!(
            reasons[0].ends_with("but it had no free slot"),
            "{reasons:?}"
        );
        assert_eq!(reasons[1..], ["it had the first free slot"]);
        let declines = mesh.nodes[0].request_count("declined").await
            + mesh.nodes[1].request_count("declined").await;
        assert_eq!(
            declines, 2,
            "only the first request of each gateway asks a node, and only once"
        );
        assert_eq!(
            counted(&mesh, &["\"429\""]).await,
            [""; 0],
            "a decline is no error"
        );
        mesh.assert_nothing_leaked(kind).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_is_a_gateway_too_waits_for_its_own_slots_and_for_others() {
    for (kind, first) in [(Model, "a"), (Model, "b"), (Agent, "a"), (Agent, "b")] {
        let mut mesh = Mesh::with_slots(0, &[1, 1]).await;
        for server in ["a", "b"] {
            mesh.occupy(server, kind, if server == first { 3.0 } else { 9.0 })
                .await;
        }
        mesh.gateways.push(mesh.nodes.remove(0));
        let (start, request) = (Instant::now(), mesh.send(0, kind, "one", 1.0));
        assert_eq!(mesh.began("one", start).await, format!("{first} after 3 s"));
        succeeded(request).await;
        mesh.nodes.append(&mut mesh.gateways);
        mesh.assert_nothing_leaked(kind).await;
    }
}

#[tokio::test(start_paused = true)]
async fn default_ollama_servers_get_one_request_at_a_time() {
    let mesh = Mesh::start(1, "", &[LOADED, LOADED]).await;
    let list = mesh.servers().await;
    let servers = list.nodes.iter().flat_map(|node| &node.models);
    let slots: Vec<_> = servers
        .filter(|it| it.name != "echo")
        .map(|it| (it.parallel, it.slots_known))
        .collect();
    assert_eq!(slots, [(Some(1), Some(true)); 2]);
    let start = Instant::now();
    let long = mesh.send(0, Model, "long", 12.0);
    mesh.arrival("long").await;
    let short = (0..5).map(|number| succeeded(mesh.send(0, Model, &number.to_string(), 2.0)));
    join_all(short).await;
    assert_eq!(seconds_since(start), 10, "none waits behind the long one");
    succeeded(long).await;
    mesh.assert_nothing_leaked(Model).await;
}

#[tokio::test(start_paused = true)]
async fn a_model_is_loaded_for_the_load_and_not_for_a_reservation() {
    let mesh = Mesh::start(
        1,
        "",
        &[LOADED, LOADED, &[Server::Ollama { is_loaded: false }]],
    )
    .await;
    // The gateway does not know of these, so it chooses a node that has the model in memory.
    mesh.occupy("a", Model, 0.4).await;
    mesh.occupy("b", Model, 0.4).await;
    succeeded(mesh.send(0, Model, "one", 0.1)).await;
    assert_ne!(mesh.arrival("one").await.server, "c");
    let many = (0..9).map(|number| succeeded(mesh.send(0, Model, &number.to_string(), 2.0)));
    let start = Instant::now();
    join_all(many).await;
    assert!(mesh.arrivals().iter().any(|it| it.server == "c"));
    assert!(
        start.elapsed() < Duration::from_secs(9),
        "{:?}",
        mesh.arrivals()
    );
    mesh.assert_nothing_leaked(Model).await;
}

#[tokio::test(start_paused = true)]
async fn any_provider_of_a_node_takes_a_waiting_request() {
    let two = &[Server::Slots(1); 2][..];
    for nodes in [&[two][..], &[two, &[Server::Slots(1)]]] {
        let mesh = Mesh::start(1, "", nodes).await;
        for (server, seconds) in [("a", 12.0), ("a1", 3.0), ("b", 12.0)]
            .into_iter()
            .take(1 + nodes.len())
        {
            mesh.occupy(server, Model, seconds).await;
        }
        let start = Instant::now();
        let requests =
            ["one", "two", "three"].map(|name| succeeded(mesh.send(0, Model, name, 2.0)));
        join_all(requests).await;
        assert_eq!(seconds_since(start), 9);
        mesh.assert_nothing_leaked(Model).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_hangs_up_while_it_waits_is_not_run() {
    for kind in KINDS {
        let mesh = Mesh::with_slots(1, &[1, 1]).await;
        mesh.occupy("a", kind, 3.0).await;
        mesh.occupy("b", kind, 3.0).await;
        let (start, gone) = (Instant::now(), mesh.send(0, kind, "gone", 1.0));
        pause(1.0).await;
        let stays = mesh.send(0, kind, "stays", 1.0);
        pause(1.0).await;
        gone.abort();
        assert!(mesh.began("stays", start).await.ends_with("after 3 s"));
        succeeded(stays).await;
        mesh.assert_nothing_leaked(kind).await;
        assert!(mesh.arrivals().iter().all(|it| it.request != "gone"));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_gateway_that_dies_with_reservations_blocks_a_slot_for_a_second_at_most() {
    for kind in KINDS {
        let mut mesh = Mesh::with_slots(2, &[1, 1]).await;
        mesh.occupy("a", kind, 3.0).await;
        mesh.occupy("b", kind, 15.0).await;
        let start = Instant::now();
        let _lost = mesh.send(1, kind, "lost", 1.0);
        pause(1.0).await;
        let other = mesh.send(0, kind, "other", 1.0);
        pause(1.0).await;
        mesh.gateways.remove(1).kill().await;
        let waited = mesh.arrival("other").await.at - start;
        assert!(waited < Duration::from_millis(4_200), "{waited:?}");
        succeeded(other).await;
        mesh.assert_nothing_leaked(kind).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_frozen_gateway_blocks_a_slot_for_a_second_however_many_reservations_it_has() {
    let mesh = Mesh::with_slots(1, &[1]).await;
    mesh.occupy("a", Agent, 2.0).await;
    let (start, gateway) = (Instant::now(), mesh.gateways[0].id().as_str());
    let reservations = (0..20).map(|client| {
        let body =
            json!({"client": client.to_string(), "age_ms": u64::MAX, "target": {"agent": "coder"}});
        let mut request = post("/v1/mesh/reserve", &body);
        let headers = request.headers_mut();
        headers.insert("x-astromesh-hops", 1.into());
        headers.insert("x-astromesh-node-id", gateway.parse().unwrap());
        send(&mesh.nodes[0], request)
    });
    let reservations: Vec<_> = reservations.collect();
    pause(2.2).await;
    // A client cannot take the slot by its number.
    let body = json!({"query": "a", "test": {"name": "one", "seconds": 0}});
    let mut request = post("/v1/agents/coder/run", &body);
    request.headers_mut().insert("x-astromesh-slot", 1.into());
    succeeded(send(&mesh.nodes[0], request)).await;
    assert_eq!(mesh.began("one", start).await, "a after 3 s");
    let answers = join_all(reservations).await.into_iter();
    let mut statuses: Vec<_> = answers.map(|it| it.unwrap().status.as_u16()).collect();
    statuses.sort_unstable();
    assert_eq!((statuses[0], &statuses[1..]), (200, &[409; 19][..]));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiting_requests_survive_a_node_that_dies_drains_or_stops() {
    for (kind, event) in [
        (Agent, "dies"),
        (Model, "dies"),
        (Agent, "drains"),
        (Model, "stops"),
    ] {
        let mut mesh = Mesh::with_slots(1, &[1, 1]).await;
        mesh.occupy("a", kind, 3.0).await;
        mesh.occupy("b", kind, 5.0).await;
        let requests = ["one", "two", "three"].map(|name| succeeded(mesh.send(0, kind, name, 1.0)));
        let start = Instant::now();
        pause(1.0).await;
        let node = mesh.nodes.remove(0);
        let _drained = match event {
            "dies" => (node.kill().await, None),
            "stops" => (node.stop().await, None),
            _ => {
                succeeded(send(
                    &node,
                    post("/v1/mesh/drain", &json!({"node_id": "self", "drain": true})),
                ))
                .await;
                ((), Some(node))
            }
        };
        for answer in join_all(requests).await {
            assert_eq!(
                answer.headers["x-astromesh-routed-to"], "b",
                "{kind:?} {event}"
            );
        }
        assert_eq!(seconds_since(start), 8, "{kind:?} {event}");
        mesh.assert_nothing_leaked(kind).await;
    }
}

#[tokio::test(start_paused = true)]
async fn if_all_nodes_die_waiting_requests_get_503() {
    let mut mesh = Mesh::with_slots(1, &[1, 1]).await;
    mesh.occupy("a", Agent, 50.0).await;
    mesh.occupy("b", Agent, 50.0).await;
    let (start, request) = (Instant::now(), mesh.send(0, Agent, "one", 1.0));
    pause(1.0).await;
    join_all(mesh.nodes.drain(..).map(Daemon::kill)).await;
    let answer = request.await.unwrap();
    assert_eq!(answer.status, 503, "{}", answer.detail());
    assert!(start.elapsed() < Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_stops_finishes_its_waiting_requests() {
    let mut mesh = Mesh::with_slots(1, &[1, 1]).await;
    mesh.occupy("a", Model, 6.0).await;
    mesh.occupy("b", Model, 6.0).await;
    let requests = ["one", "two", "three"].map(|name| succeeded(mesh.send(0, Model, name, 1.0)));
    pause(1.0).await;
    mesh.gateways.remove(0).stop().await;
    join_all(requests).await;
    mesh.assert_nothing_leaked(Model).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_takes_waiting_requests() {
    let mut mesh = Mesh::with_slots(1, &[1, 1]).await;
    mesh.occupy("a", Model, 50.0).await;
    mesh.occupy("b", Model, 50.0).await;
    let request = mesh.send(0, Model, "one", 1.0);
    pause(1.0).await;
    mesh.add_node(&[Server::Slots(1)]).await;
    assert_eq!(
        succeeded(request).await.headers["x-astromesh-routed-to"],
        "c"
    );
}

#[tokio::test(start_paused = true)]
async fn a_gateway_limits_how_many_requests_wait_and_how_long() {
    let one = &[Server::Slots(1)][..];
    let mesh = Mesh::start(
        1,
        "queued_requests: 2, inference_first_byte_timeout: 5",
        &[one, one],
    )
    .await;
    mesh.occupy("a", Model, 9.0).await;
    mesh.occupy("b", Model, 9.0).await;
    let (start, waiting) = (
        Instant::now(),
        ["one", "two"].map(|name| mesh.send(0, Model, name, 1.0)),
    );
    eventually("two wait", async || {
        let metrics = mesh.gateways[0].metrics().await;
        metrics.contains("astromesh_requests_queued{for=\"models\"} 2")
    })
    .await;
    let third = mesh.send(0, Model, "three", 1.0);
    for (request, after) in [third].into_iter().chain(waiting).zip([0, 5, 5]) {
        let answer = request.await.unwrap();
        assert_eq!((answer.status.as_u16(), seconds_since(start)), (429, after));
        assert!(
            answer.headers.contains_key("retry-after")
                && !answer.headers.contains_key("x-astromesh-slot")
        );
        assert!(
            String::from_utf8_lossy(&answer.body).contains("no node has a free slot for model")
        );
    }
    mesh.assert_nothing_leaked(Model).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn with_random_times_no_request_waits_beside_a_free_slot() {
    let (mesh, mut rng) = (Mesh::with_slots(3, &[2, 1, 1]).await, Rng::from_seed(7));
    let mut sent = Vec::new();
    for number in 0..60 {
        let seconds = if rng.below(8) == 0 {
            4.0
        } else {
            0.2 + rng.fraction() / 2.0
        };
        let request = mesh.send(rng.below(3), Model, &number.to_string(), seconds);
        sent.push((Instant::now(), Duration::from_secs_f64(seconds), request));
        pause(0.4 * rng.fraction()).await;
    }
    let mut times = Vec::new();
    for (number, (asked, takes, request)) in sent.into_iter().enumerate() {
        succeeded(request).await;
        let began = mesh.arrival(&number.to_string()).await.at;
        times.push((asked, began, began + takes));
    }
    // Messages take a tick of the clock.
    let margin = Duration::from_millis(150);
    let is_full = |at: Instant| {
        times
            .iter()
            .filter(|it| it.1 <= at + margin && at <= it.2 + margin)
            .count()
            >= 4
    };
    let waits = times.iter().filter(|it| it.1 > it.0 + margin);
    assert!(waits.clone().count() > 10);
    for (asked, began, _) in waits {
        let mut moments = (0..)
            .map(|step| *asked + margin * step)
            .take_while(|at| at < began);
        assert!(
            moments.all(is_full),
            "a request waited {:?}",
            *began - *asked
        );
    }
    mesh.assert_nothing_leaked(Model).await;
}

#[tokio::test(start_paused = true)]
async fn prompts_stay_with_their_caches_through_all_gateways() {
    let two = &[Server::Slots(4); 2][..];
    let mesh = Mesh::start(3, "", &[two, &two[..1], &two[..1]]).await;
    let mut explanations = BTreeSet::new();
    for program in 0..6 {
        let mut servers = BTreeSet::new();
        for question in 0..6 {
            let name = format!("{program} {question}");
            let messages = json!([
                message("system", &program.to_string(), 6),
                message("user", &name, 1)
            ]);
            let answer = succeeded(send(
                &mesh.gateways[question % 3],
                chat(&name, 0.1, &messages),
            ))
            .await;
            servers.insert(mesh.arrival(&name).await.server);
            explanations.insert(reasons(&answer));
        }
        assert_eq!(servers.len(), 1, "{servers:?}");
    }
    let expected = "it has the lowest cost, by its load, its speed and the prompts in its cache";
    assert_eq!(
        explanations,
        [vec![expected.to_owned()]].into(),
        "a hit looks like a miss"
    );
}

#[tokio::test(start_paused = true)]
async fn a_conversation_waits_for_its_cache_as_long_as_reading_again_takes() {
    let mesh = Mesh::with_slots(2, &[1, 1]).await;
    let mut messages = vec![message("user", "task", 12)];
    succeeded(send(
        &mesh.gateways[0],
        chat("first", 0.1, &json!(messages)),
    ))
    .await;
    let home = mesh.arrival("first").await.server;
    let other = if home == "a" { "b" } else { "a" };
    for (name, busy, expected) in [
        ("second", 3.0, format!("{home} after 3 s")),
        ("third", 20.0, format!("{other} after 6 s")),
    ] {
        messages.extend([message("assistant", name, 0), message("user", name, 0)]);
        mesh.occupy(&home, Model, busy).await;
        let start = Instant::now();
        succeeded(send(&mesh.gateways[1], chat(name, 0.1, &json!(messages)))).await;
        assert_eq!(mesh.began(name, start).await, expected);
    }
    mesh.assert_nothing_leaked(Model).await;
}

#[tokio::test(start_paused = true)]
async fn a_conversation_waits_less_for_its_cache_beside_a_server_that_reads_quickly() {
    let mesh = Mesh::with_slots(1, &[1, 1]).await;
    let ask = |name: &str, seconds, messages: &[Value]| {
        succeeded(send(
            &mesh.gateways[0],
            chat(name, seconds, &json!(messages)),
        ))
    };
    // Both servers read 40 KiB in a second.
    for round in 0..4 {
        let names = [format!("one {round}"), format!("two {round}")];
        join_all(
            names
                .iter()
                .map(|name| ask(name, 1.0, &[message("user", name, 40)])),
        )
        .await;
    }
    let mut messages = vec![message("user", "task", 80)];
    ask("first", 2.0, &messages).await;
    let home = mesh.arrival("first").await.server;
    mesh.occupy(&home, Model, 60.0).await;
    messages.extend([message("assistant", "", 0), message("user", "", 0)]);
    let start = Instant::now();
    ask("second", 0.1, &messages).await;
    assert_ne!(mesh.arrival("second").await.server, home);
    assert_eq!(seconds_since(start), 2);
}

#[tokio::test(start_paused = true)]
async fn no_prompt_is_sent_behind_a_long_one_that_the_server_still_reads() {
    let server = &[Server::Slots(8); 2][..];
    for (gateways, nodes) in [(2, &[&server[..1]; 2][..]), (0, &[server])] {
        let mesh = Mesh::start(gateways, "", nodes).await;
        let ask = |gateway: usize, name: &str, kib, seconds| {
            let to = mesh.gateways.get(gateway).unwrap_or(&mesh.nodes[0]);
            send(
                to,
                chat(name, seconds, &json!([message("user", name, kib)])),
            )
        };
        let _writes = ask(0, "writes", 0, 60.0);
        let writer = mesh.arrival("writes").await.server;
        let _reads = ask(0, "reads", 400, 60.0);
        assert_ne!(mesh.arrival("reads").await.server, writer);
        for (number, kib) in [8, 8, 8, 8, 2, 2, 2, 2, 0, 0, 0, 0].into_iter().enumerate() {
            let name = format!("new {number}");
            succeeded(ask(1, &name, kib, 0.1)).await;
            assert_eq!(
                mesh.arrival(&name).await.server,
                writer,
                "{gateways}: {name}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_is_asked_without_a_choice_or_if_all_slots_are_guessed() {
    let known = &[Server::Slots(2)][..];
    for (nodes, is_asked) in [
        (&[known][..], false),
        (&[&[Server::Unknown(2)], &[Server::Unknown(2)]], false),
        (&[known, &[Server::Unknown(2)]], true),
        (&[known, known], true),
    ] {
        let mesh = Mesh::start(1, "", nodes).await;
        succeeded(send(
            &mesh.gateways[0],
            chat("one", 0.1, &json!([message("user", "a", 8)])),
        ))
        .await;
        assert_eq!(
            !counted(&mesh, &["/quote"]).await.is_empty(),
            is_asked,
            "{nodes:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_members_may_reserve_and_ask_for_quotes() {
    let mesh = Mesh::with_slots(1, &[1]).await;
    let reservation = json!({"client": "ana", "age_ms": 0, "target": {"agent": "coder"}});
    for (path, body) in [
        ("/v1/mesh/reserve", reservation),
        ("/v1/mesh/release", json!({"slot": 1})),
        ("/v1/mesh/confirm-drain", json!({"node_id": "a"})),
        (
            "/v1/mesh/quote",
            json!({"model": {"name": "m"}, "prefixes": [1]}),
        ),
    ] {
        assert_eq!(
            send(&mesh.nodes[0], post(path, &body))
                .await
                .unwrap()
                .status,
            403,
            "{path}"
        );
    }
}
