//! Tests machines that sleep. `tests/sleep/run` has some in networks of their own, which are woken.

use crate::mesh::key::{assert_never_suspected, client, node};
use crate::models::continuity::{
    ask, beginning, hear_two, in_order, provider, read, read_on, rest,
};
use crate::support::{QUICK, TestNode, eventually, get, wait_for_members};
use astromesh_core::api::{MeshStatus, ModelList, SleepAnswer, SleepRequest, SystemStatus};
use astromesh_core::http::{Body, Client};
use astromesh_core::report::mesh_summary::{Severity, problems, tally};
use astromeshd::Daemon;
use hyper::Response;
use lab::ok_if;
use lab::servers::raw::{Mock, Step, answer};
use maia::key::Key;
use maia::view::Status;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

async fn mesh_of(client: &Client, daemon: &Daemon) -> MeshStatus {
    let url = daemon.url();
    let status = client.get::<SystemStatus>(&url, "/v1/system/status");
    status.await.unwrap().mesh.unwrap()
}

const ASLEEP: SleepRequest = SleepRequest {
    asleep: true,
    wake_after: None,
};

/// Waits until `daemon` sees so many machines asleep.
async fn wait_for_sleepers(client: &Client, daemon: &Daemon, count: usize) -> MeshStatus {
    eventually("the nodes are asleep", async || {
        let mesh = mesh_of(client, daemon).await;
        let departed = mesh.departed.iter();
        ok_if(
            departed
                .filter(|node| node.status.as_str() == "asleep")
                .count()
                == count,
            mesh,
        )
    })
    .await
}

/// A gateway, and two nodes with the same model. One of them answers.
struct Talk {
    gateway: Daemon,
    talking: Daemon,
    other: Daemon,
    stream: Response<Body>,
    /// What the client has of it.
    heard: String,
    /// The first one talks, and the second one can continue.
    servers: [Mock; 2],
}

impl Talk {
    async fn begin(key: (&str, &str)) -> Self {
        let member = |name| TestNode::new(name).mesh(QUICK).variables(&[key]);
        let gateway = member("gateway")
            .services("agents: false, inference: false")
            .api("trust_local: true")
            .start()
            .await;
        let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
        let mut nodes = Vec::new();
        for (name, server) in ["desk", "shelf"].into_iter().zip(&servers) {
            server.respond_with(beginning(Step::Hang));
            let node = member(name)
                .seed(&gateway)
                .services("agents: false")
                .provider(&provider("p", server));
            nodes.push(node.start().await);
        }
        wait_for_members(&[&gateway, &nodes[0], &nodes[1]]).await;
        let mut stream = ask(&gateway, &json!({})).await;
        let desk = servers[0].address;
        let [first, second] = in_order(servers).await;
        second.respond_with(rest());
        first.go_on();
        let (talking, other) = match (first.address == desk, nodes.pop(), nodes.pop()) {
            (true, other, talking) | (false, talking, other) => (talking.unwrap(), other.unwrap()),
        };
        Self {
            gateway,
            talking,
            other,
            heard: hear_two(&mut stream).await,
            stream,
            servers: [first, second],
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_goes_on_when_its_machine_falls_asleep_and_nobody_takes_it_for_dead() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let key = ("ASTROMESH_KEY", text.as_str());
    let Talk {
        gateway,
        talking: sleeper,
        other,
        stream,
        heard,
        servers: [first, second],
    } = Talk::begin(key).await;
    let (begun, url) = (Instant::now(), sleeper.url());
    let answer = member.post(&url, "/v1/mesh/sleep", &ASLEEP);
    let answer: SleepAnswer = answer.await.unwrap();
    assert!(answer.asleep && begun.elapsed().as_secs() < 5, "{answer:?}");
    let got = read_on(stream, heard).await;
    assert_eq!((&*got.text, got.is_complete), ("One two three", true));
    eventually("the model server is free", || first.closed() > 0).await;

    // Its process stops as those of a machine that sleeps: without a word.
    let name = sleeper.name().to_owned();
    sleeper.kill().await;
    let mesh = wait_for_sleepers(&member, &gateway, 1).await;
    assert_eq!(
        tally(&mesh),
        "2 nodes: 2 alive, 0 suspect, 0 dead; 1 asleep"
    );
    let note = format!("{name} asleep for ");
    let mut notes = problems(&mesh).into_iter();
    assert!(notes.any(|it| it.text.starts_with(&note) && it.severity == Severity::Intended));
    let silent = |daemon: &Daemon| {
        let view = daemon.view().unwrap();
        let mut members = view.members.iter();
        members.all(|member| member.name().as_str() != name || member.status == Status::Dead)
    };
    eventually("it would be dead", || silent(&gateway)).await;
    assert_eq!(mesh_of(&member, &gateway).await.members.len(), 2);
    assert_never_suspected(&member, &gateway).await;
    second.lists(&["other"]);
    eventually("the model is listed as asleep", async || {
        let list: ModelList = member.get(&gateway.url(), "/v1/models").await.unwrap();
        let is_listed = list.data.iter().any(|model| model.id == "m");
        ok_if(is_listed && list.asleep.iter().eq(["m"]), list)
    })
    .await;

    // It wakes up.
    let sleeper = node(&name, Some(&gateway), "", key).await;
    wait_for_members(&[&gateway, &other, &sleeper]).await;
    wait_for_sleepers(&member, &gateway, 0).await;
    for daemon in [sleeper, other, gateway] {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_machine_that_one_node_forgets_is_listed_by_none() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let talk = Talk::begin(("ASTROMESH_KEY", text.as_str())).await;
    let (url, id) = (talk.talking.url(), talk.talking.id().clone());
    let answer = member.post::<SleepAnswer>(&url, "/v1/mesh/sleep", &ASLEEP);
    assert!(answer.await.unwrap().asleep);
    talk.talking.kill().await;
    wait_for_sleepers(&member, &talk.other, 1).await;

    let (url, request) = (talk.gateway.url(), json!({"node_id": id.as_str()}));
    eventually("it is silent for long enough", async || {
        member
            .post::<Value>(&url, "/v1/mesh/forget", &request)
            .await
    })
    .await;
    for daemon in [&talk.gateway, &talk.other] {
        wait_for_sleepers(&member, daemon, 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_its_user_needs_is_free_until_it_is_given_back() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let talk = Talk::begin(("ASTROMESH_KEY", text.as_str())).await;
    let url = talk.talking.url();
    let ask_for =
        |drain: bool| json!({"node_id": "self", "drain": drain, "reason": "steam", "now": drain});
    let (free, give_back) = (ask_for(true), ask_for(false));
    let drained = member.post::<Value>(&url, "/v1/mesh/drain", &free);
    assert_eq!(drained.await.unwrap()["drain"], true);
    let got = read_on(talk.stream, talk.heard).await;
    assert_eq!((&*got.text, got.is_complete), ("One two three", true));
    let [first, second] = &talk.servers;
    eventually("the model server is free", || first.closed() > 0).await;
    second.respond_with(rest());
    let next = ask(&talk.gateway, &json!({})).await;
    assert_eq!((next.status().as_u16(), first.requests().len()), (200, 1));

    let drained = member.post::<Value>(&url, "/v1/mesh/drain", &give_back);
    assert_eq!(drained.await.unwrap()["drain"], false);
    let health: Value = member.get(&url, "/v1/mesh/health").await.unwrap();
    let health = health.to_string();
    assert!(!health.contains("broke off"), "{health}");
    second.lists(&["other"]);
    first.respond_with(rest());
    let got = read(ask(&talk.gateway, &json!({})).await).await;
    assert_eq!(got.text, "three");
    for daemon in [talk.talking, talk.other, talk.gateway] {
        daemon.kill().await;
    }
}

/// Ollama keeps a model in the memory for five minutes after a question.
#[tokio::test(start_paused = true)]
async fn models_leave_the_memory_of_a_machine_that_its_user_needs() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let server = Mock::with(&["m"]).await;
    server.has_loaded(vec![answer(200, r#"{"models":[{"name":"m:latest"}]}"#)]);
    server.respond_with(vec![answer(200, r#"{"done":true}"#)]);
    let address = server.address;
    let ollama = format!("{{name: o, type: ollama, base_url: 'http://{address}'}}");
    let node = TestNode::new("desk")
        .mesh(QUICK)
        .services("agents: false")
        .provider(&ollama)
        .key(&text)
        .start()
        .await;
    let wanted = json!({"node_id": "self", "drain": true, "now": true});
    let url = node.url();
    let drained = member.post::<Value>(&url, "/v1/mesh/drain", &wanted);
    drained.await.unwrap();
    let asked = server.requests();
    let asked = asked.iter().find(|request| request.path == "/api/generate");
    let body: Value = serde_json::from_slice(&asked.expect("it is unloaded").body).unwrap();
    assert_eq!(body, json!({"model": "m:latest", "keep_alive": 0}));
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_is_awake_gets_requests_again_unless_somebody_has_drained_it() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let key = ("ASTROMESH_KEY", text.as_str());
    let one = node("one", None, "", key).await;
    let two = node("two", Some(&one), "", key).await;
    wait_for_members(&[&one, &two]).await;
    let url = two.url();
    let call = async |path: &str, body: Value| {
        let answer = member.post::<Value>(&url, path, &body);
        answer.await.unwrap()
    };
    for is_drained in [false, true] {
        if is_drained {
            call("/v1/mesh/drain", json!({"node_id": "self", "drain": true})).await;
        }
        call("/v1/mesh/sleep", json!({"asleep": true})).await;
        let mesh = wait_for_sleepers(&member, &one, 1).await;
        assert_eq!(mesh.members.len(), 1);
        let answer = call("/v1/mesh/sleep", json!({"asleep": false})).await;
        assert_eq!(answer["asleep"], false);
        let mesh = wait_for_sleepers(&member, &one, 0).await;
        let two = mesh.members.iter().find(|member| member.name == "two");
        assert_eq!(two.unwrap().draining, is_drained);
    }
    for daemon in [two, one] {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_machine_that_never_wakes_up_can_be_forgotten() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let key = ("ASTROMESH_KEY", text.as_str());
    let one = node("one", None, "", key).await;
    let two = node("two", Some(&one), "", key).await;
    let three = node("three", Some(&one), "", key).await;
    wait_for_members(&[&one, &two, &three]).await;
    let (url, of_two) = (one.url(), two.url());
    let answer = member.post(&of_two, "/v1/mesh/sleep", &ASLEEP);
    let _: SleepAnswer = answer.await.unwrap();
    let mesh = wait_for_sleepers(&member, &one, 1).await;
    wait_for_sleepers(&member, &three, 1).await;
    two.kill().await;
    let request = json!({"node_id": mesh.departed[0].node_id});
    tokio::time::sleep(Duration::from_secs(600)).await;
    let _: Value = member
        .post(&url, "/v1/mesh/forget", &request)
        .await
        .unwrap();
    assert_eq!(mesh_of(&member, &one).await.departed, []);
    wait_for_sleepers(&member, &three, 0).await;
    let again: Value = member
        .post(&three.url(), "/v1/mesh/forget", &request)
        .await
        .unwrap();
    assert_eq!(again["name"], "two");
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_member_keeps_a_gateway_ready_beside_a_dead_one() {
    let key = Key::generate();
    let (text, member) = (key.expose(), client(&[&key]));
    let Talk {
        gateway,
        talking,
        other,
        ..
    } = Talk::begin(("ASTROMESH_KEY", text.as_str())).await;
    let url = other.url();
    let answer = member.post::<SleepAnswer>(&url, "/v1/mesh/sleep", &ASLEEP);
    assert!(answer.await.unwrap().asleep);
    wait_for_sleepers(&member, &gateway, 1).await;
    other.kill().await;
    talking.kill().await;
    lab::throughout(
        Duration::from_secs(90),
        "the gateway is ready",
        async || get(&gateway, "/readyz").await.status == 200,
    )
    .await;
}
