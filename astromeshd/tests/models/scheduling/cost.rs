//! What the cost of a request is made of in a whole mesh: caches, speeds, and the load of the right server.

use super::mesh::{Mesh, Server, chat, post, request, send};
use super::{Agent, Model, message, seconds_since, succeeded};
use crate::support::CHAT;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Sends a chat whose first token takes as long as any other, and returns its server.
pub(super) async fn ask(mesh: &Mesh, name: &str, messages: &[Value]) -> String {
    let body = json!({"model": "m", "stream": true, "messages": messages, "test": {"name": name, "tokens": 2}});
    succeeded(send(
        mesh.gateways.first().unwrap_or(&mesh.nodes[0]),
        post(CHAT, &body),
    ))
    .await;
    mesh.arrival(name).await.server
}

/// Begins a long answer, and returns its server.
pub(super) async fn begin(mesh: &Mesh, name: &str, messages: &[Value]) -> String {
    let body = json!({"model": "m", "stream": true, "messages": messages, "test": {"name": name, "tokens": 5_000}});
    drop(send(&mesh.gateways[0], post(CHAT, &body)));
    super::pause(0.2).await;
    mesh.arrival(name).await.server
}

pub(super) fn next_turn(messages: &[Value]) -> Vec<Value> {
    [
        messages,
        &[message("assistant", "", 0), message("user", "next", 1)],
    ]
    .concat()
}

#[tokio::test(start_paused = true)]
async fn agents_with_one_system_prompt_use_all_servers_and_stay_with_their_caches() {
    let mesh = Mesh::with_slots(1, &[16; 4]).await;
    let system = message("system", "tools", 48);
    let mut servers = BTreeSet::new();
    for agent in 0..6 {
        let name = format!("task {agent}");
        servers.insert(begin(&mesh, &name, &[system.clone(), message("user", &name, 1)]).await);
    }
    assert_eq!(servers.len(), 4);
    let task = [system, message("user", "long task", 24)];
    let home = ask(&mesh, "first", &task).await;
    for _ in 0..8 {
        mesh.occupy(&home, Model, 60.0).await;
    }
    assert_eq!(ask(&mesh, "second", &next_turn(&task)).await, home);
}

#[tokio::test(start_paused = true)]
async fn a_slow_server_gets_no_prompt_while_a_fast_one_is_idle() {
    let two = &[Server::Slots(1); 2][..];
    for (gateways, nodes, slow) in [(1, &[&two[..1]; 2][..], "b"), (0, &[two], "a1")] {
        let mesh = Mesh::start(gateways, "", nodes).await;
        mesh.engine(slow).set_token_gap(Duration::from_secs(3));
        join_all(
            ["one", "two"].map(async |name| ask(&mesh, name, &[message("user", name, 8)]).await),
        )
        .await;
        for number in 0..24 {
            let name = number.to_string();
            let kib = if number < 12 { 8 } else { 1 };
            assert_eq!(
                ask(&mesh, &name, &[message("user", &name, kib)]).await,
                "a",
                "{number}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_slow_server_is_measured_again_when_requests_would_wait_for_the_others() {
    let mesh = Mesh::with_slots(1, &[1, 1]).await;
    let ask_new = async |name: &str| ask(&mesh, name, &[message("user", name, 8)]).await;
    mesh.engine("a").set_token_gap(Duration::from_millis(600));
    mesh.engine("b").set_token_gap(Duration::from_secs(8));
    join_all(["one", "two"].map(async |name| ask_new(name).await)).await;
    mesh.engine("b").set_token_gap(Duration::from_millis(600));
    mesh.occupy("a", Model, 3.0).await;
    assert_eq!(ask_new("too early").await, "a");
    super::pause(80.0).await;
    for number in 0..8 {
        assert_eq!(ask_new(&format!("idle {number}")).await, "a");
    }
    for name in ["test", "after the test"] {
        let busy = mesh.occupy("a", Model, 3.0).await;
        assert_eq!(ask_new(name).await, "b");
        succeeded(busy).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_for_whole_answers_does_not_keep_a_conversation_from_an_idle_server() {
    let mesh = Mesh::with_slots(1, &[1, 1]).await;
    let whole = |name: &str, seconds, messages: &[Value]| {
        succeeded(send(
            &mesh.gateways[0],
            chat(name, seconds, &json!(messages)),
        ))
    };
    for round in 0..4 {
        join_all(
            [format!("one {round}"), format!("two {round}")]
                .map(|name| whole(&name, 12.0, &[message("user", &name, 3)])),
        )
        .await;
    }
    let task = [message("user", "task", 10)];
    whole("first", 0.1, &task).await;
    mesh.occupy(&mesh.arrival("first").await.server, Model, 100.0)
        .await;
    let start = Instant::now();
    whole("second", 0.1, &next_turn(&task)).await;
    assert_eq!(seconds_since(start), 5);
}

/// Sends `count` long requests to the second server of the node `a`.
fn ask_other_server(mesh: &Mesh, count: usize) {
    for _ in 0..count {
        let mut request = post(CHAT, &json!({"model": "other", "test": {"seconds": 100}}));
        request
            .headers_mut()
            .insert("x-astromesh-provider", "a1".parse().unwrap());
        drop(send(&mesh.gateways[0], request));
    }
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_a_node_s_other_server_are_no_load() {
    for kib in [8, 0] {
        let mesh = Mesh::start(
            1,
            "",
            &[
                &[Server::Slots(16), Server::OtherModel(20)],
                &[Server::Slots(16)],
            ],
        )
        .await;
        ask_other_server(&mesh, 20);
        super::pause(1.0).await;
        let mut servers = String::new();
        for number in 0..8 {
            let name = number.to_string();
            servers += &begin(&mesh, &name, &[message("user", &name, kib)]).await;
        }
        assert_eq!(servers.matches('a').count(), 4, "{kib} KiB: {servers}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_runs_of_a_node_s_agent_are_no_load() {
    for (kib, called) in [8, 0]
        .into_iter()
        .flat_map(|kib| [0, 1, 2].map(|it| (kib, it)))
    {
        let mesh = Mesh::with_slots(2, &[32, 32]).await;
        // All runs of a session go to one node. The first gateway has sent them, and the second one has not.
        let mut hosts = BTreeSet::new();
        for number in 0..12 {
            let name = format!("run {number}");
            let test = json!({"name": name, "seconds": 100});
            let run = json!({"query": name, "session_id": "one", "test": test});
            drop(send(&mesh.gateways[0], post("/v1/agents/coder/run", &run)));
            hosts.insert(mesh.arrival(&name).await.server);
        }
        assert_eq!(hosts.len(), 1);
        super::pause(3.0).await;
        let host = mesh.nodes.iter().find(|it| hosts.contains(it.name()));
        let called = [&mesh.gateways[0], &mesh.gateways[1], host.unwrap()][called];
        let mut servers = String::new();
        for number in 0..8 {
            let name = number.to_string();
            let messages = json!([message("user", &name, kib)]);
            drop(send(called, chat(&name, 100.0, &messages)));
            servers += &mesh.arrival(&name).await.server;
        }
        let case = format!("{kib} KiB at {}: {servers}", called.name());
        assert_eq!(servers.matches('a').count(), 4, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_or_another_server_changes_nothing_for_short_chats() {
    let servers = [Server::Slots(32), Server::OtherModel(4)];
    // The servers of `a`, and the requests at the second one.
    for (count, others, called) in [(1, 0), (2, 0), (2, 4)]
        .into_iter()
        .flat_map(|(count, others)| [0, 1, 2].map(|it| (count, others, it)))
    {
        let mesh = Mesh::start(1, "", &[&servers[..count], &servers[..1]]).await;
        mesh.occupy("a", Agent, 1_000.0).await;
        ask_other_server(&mesh, others);
        super::pause(3.0).await;
        let called = [&mesh.gateways[0], &mesh.nodes[0], &mesh.nodes[1]][called];
        let start = Instant::now();
        let begin = async |name: &str, messages: &[Value]| {
            let test = json!({"name": name, "tokens": 5_000});
            let body = json!({"model": "m", "stream": true, "messages": messages, "test": test});
            drop(send(called, post(CHAT, &body)));
            super::pause(0.1).await;
            mesh.arrival(name).await.server
        };
        let question = |number| {
            [
                message("system", "app", 3),
                json!({"role": "user", "content": format!("person {number}")}),
            ]
        };
        let mut homes = Vec::new();
        for number in 0..12 {
            homes.push(begin(&format!("first {number}"), &question(number)).await);
        }
        let case = format!(
            "{count} servers, {others} others, at {}: {homes:?}",
            called.name()
        );
        assert_eq!(homes.iter().filter(|it| *it == "a").count(), 6, "{case}");
        for number in (0..12).rev() {
            let more = [message("assistant", "", 0), message("user", "", 0)];
            let turn = [question(number), more].concat();
            let server = begin(&format!("second {number}"), &turn).await;
            assert_eq!(server, homes[number], "{number} {case}");
        }
        // Only a quote tells which of two servers is busy.
        if count == 1 {
            let rounds = super::counted(&mesh, &["/quote"]).await;
            assert!(sum(&rounds) <= 2 * (seconds_since(start) + 1), "{rounds:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn runs_that_have_ended_hide_no_load_from_a_burst() {
    let mesh = Mesh::with_slots(1, &[32, 32]).await;
    for _ in 0..12 {
        mesh.occupy("a", Agent, 10.0).await;
    }
    super::pause(3.0).await;
    succeeded(mesh.send(0, Model, "beside the runs", 0.1)).await;
    super::pause(10.0).await;
    for _ in 0..12 {
        mesh.occupy("a", Model, 100.0).await;
    }
    super::pause(3.0).await;
    let names: Vec<_> = (0..8).map(|number| number.to_string()).collect();
    for name in &names {
        drop(mesh.send(0, Model, name, 100.0));
    }
    for name in &names {
        assert_eq!(mesh.arrival(name).await.server, "b", "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn runs_are_no_load_for_a_burst_after_a_quiet_time() {
    let mesh = Mesh::with_slots(1, &[32, 32]).await;
    for _ in 0..6 {
        mesh.occupy("a", Agent, 100.0).await;
    }
    super::pause(5.0).await;
    let names: Vec<_> = (0..12).map(|number| number.to_string()).collect();
    for name in &names {
        drop(mesh.send(0, Model, name, 100.0));
    }
    let mut servers = String::new();
    for name in &names {
        servers += &mesh.arrival(name).await.server;
    }
    assert_eq!(servers.matches('a').count(), 6, "{servers}");
}

/// Sends six long chats to the node `a`, and returns their servers.
async fn six_chats_at_a(mesh: &Mesh) -> String {
    let mut servers = String::new();
    for number in 0..6 {
        let name = number.to_string();
        drop(send(&mesh.nodes[0], request(Model, &name, 100.0)));
        servers += &mesh.arrival(&name).await.server;
    }
    servers
}

#[tokio::test(start_paused = true)]
async fn a_node_counts_its_own_runs_if_it_cannot_know_those_of_another() {
    let guessed = [Server::Unknown(32)];
    let mesh = Mesh::start(1, "", &[&guessed, &guessed]).await;
    for node in ["a", "b"].repeat(4) {
        mesh.occupy(node, Agent, 100.0).await;
    }
    super::pause(5.0).await;
    let servers = six_chats_at_a(&mesh).await;
    assert_eq!(servers.matches('a').count(), 3, "{servers}");
}

#[tokio::test(start_paused = true)]
async fn the_runs_that_a_node_has_just_sent_are_no_load() {
    let mesh = Mesh::with_slots(1, &[32, 32]).await;
    for node in ["a", "b"] {
        mesh.occupy(node, Model, 100.0).await;
    }
    super::pause(5.0).await;
    succeeded(send(&mesh.nodes[0], request(Model, "asks for quotes", 0.0))).await;
    for number in 0..12 {
        drop(send(
            &mesh.nodes[0],
            request(Agent, &format!("run {number}"), 100.0),
        ));
    }
    mesh.arrival("run 11").await;
    let servers = six_chats_at_a(&mesh).await;
    assert_eq!(servers.matches('a').count(), 3, "{servers}");
}

/// A gateway of release 0.2.0 would otherwise choose by the lowest cost for each short chat.
#[tokio::test(start_paused = true)]
async fn a_quote_keeps_runs_apart_from_the_load_of_other_servers() {
    let mesh = Mesh::with_slots(1, &[32]).await;
    mesh.occupy("a", Agent, 100.0).await;
    let question = json!({"model": {"name": "m"}, "prefixes": []});
    let mut request = post("/v1/mesh/quote", &question);
    let (headers, sender) = (request.headers_mut(), mesh.gateways[0].id());
    headers.insert("x-astromesh-hops", 1.into());
    headers.insert("x-astromesh-node-id", sender.as_str().parse().unwrap());
    let quote: Value = send(&mesh.nodes[0], request).await.unwrap().json().unwrap();
    assert_eq!(
        (&quote["other_load"], &quote["runs"]),
        (&json!(0), &json!(1)),
        "{quote}"
    );
}

/// The sum of the counters in these lines of metrics.
fn sum(lines: &[String]) -> u64 {
    let count = |line: &String| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    lines.iter().map(count).sum()
}

#[tokio::test(start_paused = true)]
async fn a_node_asks_nobody_about_its_own_runs() {
    let mesh = Mesh::with_slots(1, &[32, 32]).await;
    mesh.occupy("a", Agent, 100.0).await;
    for number in 0..8 {
        let name = number.to_string();
        succeeded(send(&mesh.nodes[0], request(Model, &name, 0.1))).await;
    }
    assert_eq!(super::counted(&mesh, &["/quote"]).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn short_chats_beside_idle_agents_seldom_ask_for_quotes() {
    let mesh = Mesh::with_slots(2, &[32, 32]).await;
    for number in 0..8 {
        drop(mesh.send(1, Model, &format!("other gateway {number}"), 100.0));
    }
    super::pause(3.0).await;
    let start = Instant::now();
    for number in 0..40 {
        let name = number.to_string();
        drop(mesh.send(0, Model, &name, 100.0));
        mesh.arrival(&name).await;
    }
    let rounds = super::counted(&mesh, &["/quote"]).await;
    assert!(sum(&rounds) <= 2 * (seconds_since(start) + 1), "{rounds:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn conversations_find_their_servers_after_a_rolling_restart_of_the_nodes() {
    let mut mesh = Mesh::with_slots(1, &[8; 3]).await;
    let mut conversations = Vec::new();
    for number in 0..12 {
        let task = [message("user", &number.to_string(), 8)];
        conversations.push((ask(&mesh, &format!("first {number}"), &task).await, task));
    }
    for _ in 0..3 {
        mesh.restart_first_node().await;
    }
    for (number, (home, task)) in conversations.iter().enumerate() {
        assert_eq!(
            ask(&mesh, &format!("second {number}"), &next_turn(task)).await,
            *home
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_cache_of_a_server_with_guessed_slots_counts_until_it_is_much_busier() {
    let mesh = Mesh::start(1, "", &[&[Server::Slots(8)], &[Server::Unknown(8)]]).await;
    let busy = mesh.occupy("a", Model, 1.0).await;
    let task = [message("user", "task", 64)];
    assert_eq!(ask(&mesh, "first", &task).await, "b");
    succeeded(busy).await;
    for (name, expected) in [("second", "b"), ("third", "a")] {
        mesh.occupy("b", Model, 60.0).await;
        assert_eq!(ask(&mesh, name, &next_turn(&task)).await, expected);
    }
}
