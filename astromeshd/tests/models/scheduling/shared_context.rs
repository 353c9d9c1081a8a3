//! A server without room in its context has no free slot. Each context here holds 32 KiB of text.

use super::cost::next_turn;
use super::engines::LLAMA;
use super::mesh::{Mesh, Server, post, send};
use super::{message, pause, succeeded};
use crate::support::CHAT;
use astromesh_core::http::Answer;
use astromesh_core::http::Body;
use hyper::Request;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The gateways and the nodes of a mesh with the server `a`, and the name of its second server.
const LAYOUTS: [(usize, &[&[Server]], &str); 3] = [
    (1, &[LLAMA; 2], "b"),
    (0, &[LLAMA; 2], "b"),
    (0, &[&[LLAMA[0]; 2]], "a1"),
];

fn overflows(mesh: &Mesh, server: &str) -> usize {
    mesh.engine(server).context.get().unwrap().overflows()
}

fn text(word: &str, kib: usize) -> [Value; 1] {
    [message("user", word, kib)]
}

fn stream(name: &str, messages: &[Value], seconds: usize) -> Request<Body> {
    let test = json!({"name": name, "tokens": 10 * seconds});
    post(
        CHAT,
        &json!({"model": "m", "stream": true, "messages": messages, "test": test}),
    )
}

fn at(server: &str, mut request: Request<Body>) -> Request<Body> {
    request
        .headers_mut()
        .insert("x-astromesh-provider", server.parse().unwrap());
    request
}

/// Sends a request, and returns after its first token unless it has to wait.
async fn start(mesh: &Mesh, request: Request<Body>) -> JoinHandle<Answer> {
    let answer = send(mesh.gateways.first().unwrap_or(&mesh.nodes[0]), request);
    pause(0.15).await;
    answer
}

/// Lets a server show that its slots share their context.
async fn overfill(mesh: &Mesh, server: &str) {
    for word in ["one", "two"] {
        start(mesh, at(server, stream(word, &text(word, 18), 1))).await;
    }
    pause(10.0).await;
    assert_eq!(overflows(mesh, server), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_conversation_waits_for_room_at_its_cache_as_long_as_reading_it_again_would_take() {
    for (gateways, nodes, other) in LAYOUTS {
        for (seconds, expected) in [
            (3, "a after 3 s".to_owned()),
            (60, format!("{other} after 9 s")),
        ] {
            let mesh = Mesh::start(gateways, "", nodes).await;
            let task = text("task", 18);
            start(&mesh, at("a", stream("first", &task, seconds))).await;
            let now = Instant::now();
            succeeded(start(&mesh, stream("second", &next_turn(&task), 1)).await).await;
            assert_eq!(mesh.began("second", now).await, expected);
            assert_eq!(overflows(&mesh, "a"), 0);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_guess_holds_a_request_back_only_for_a_server_with_room() {
    for (gateways, nodes, other) in LAYOUTS {
        for has_room_at_first in [false, true] {
            let mesh = Mesh::start(gateways, "", nodes).await;
            let task = text("task", 18);
            start(&mesh, at("a", stream("first", &task, 60))).await;
            let mut requests = [
                at(other, stream("other", &text("other", 18), 60)),
                stream("second", &next_turn(&task), 1),
            ];
            if has_room_at_first {
                requests.reverse();
            }
            for request in requests {
                start(&mesh, request).await;
            }
            // The overflow shows that the server has got the request.
            assert_eq!(overflows(&mesh, "a"), usize::from(!has_room_at_first));
            pause(10.0).await;
            assert_eq!(overflows(&mesh, "a"), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_request_takes_the_first_server_that_has_room() {
    for (gateways, nodes, other) in LAYOUTS {
        let mesh = Mesh::start(gateways, "", nodes).await;
        overfill(&mesh, "a").await;
        overfill(&mesh, other).await;
        start(&mesh, at("a", stream("long", &text("task", 18), 25))).await;
        start(&mesh, at(other, stream("short", &text("other", 18), 2))).await;
        let now = Instant::now();
        succeeded(start(&mesh, stream("third", &text("task", 20), 1)).await).await;
        assert_eq!(mesh.began("third", now).await, format!("{other} after 2 s"));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_large_request_is_not_starved_and_overfills_nothing() {
    for server in [LLAMA[0], Server::LmStudio] {
        let mesh = Mesh::start(1, "", &[&[server]]).await;
        overfill(&mesh, "a").await;
        let now = Instant::now();
        for number in 0..12 {
            let name = number.to_string();
            let kib = if number == 1 { 27 } else { 8 };
            start(&mesh, stream(&name, &text(&name, kib), 3)).await;
            pause(1.0).await;
        }
        assert_eq!(mesh.began("1", now).await, "a after 3 s");
        assert_eq!(overflows(&mesh, "a"), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn after_one_overflow_requests_wait_for_room_and_none_fails() {
    let mesh = Mesh::start(1, "", &[LLAMA]).await;
    let mut answers = Vec::new();
    for name in ["0", "1", "2", "3"] {
        answers.push(start(&mesh, stream(name, &text(name, 18), 3)).await);
        pause(0.9).await;
    }
    for answer in answers {
        let text = String::from_utf8(succeeded(answer).await.body).unwrap();
        assert!(
            text.contains("\"29 \"") && !text.contains("error"),
            "{text}"
        );
    }
    assert_eq!(overflows(&mesh, "a"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_conversation_with_an_mlx_model_does_not_wait_for_room() {
    let mesh = Mesh::start(1, "", &[&[Server::LmStudioMlx], &[Server::LmStudioMlx]]).await;
    // Both prompts fit into one context, but not with the answers that a node assumes.
    let task = text("task", 15);
    start(&mesh, at("a", stream("first", &task, 60))).await;
    let now = Instant::now();
    succeeded(start(&mesh, stream("second", &next_turn(&task), 1)).await).await;
    assert_eq!(mesh.began("second", now).await, "a after 0 s");
}

#[tokio::test(start_paused = true)]
async fn a_request_moves_to_a_server_that_has_just_enough_room() {
    for (gateways, nodes, other) in LAYOUTS {
        let mesh = Mesh::start(gateways, "", nodes).await;
        let task = text("task", 16);
        start(&mesh, at("a", stream("first", &task, 60))).await;
        start(&mesh, at(other, stream("other", &text("other", 11), 60))).await;
        succeeded(start(&mesh, stream("second", &next_turn(&task), 1)).await).await;
        assert_eq!(overflows(&mesh, "a"), 0);
        assert_eq!(mesh.arrival("second").await.server, other);
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_without_a_queue_prefers_a_server_with_room() {
    let mesh = Mesh::start(1, "queued_requests: 0", &[LLAMA; 2]).await;
    let task = text("task", 18);
    start(&mesh, at("a", stream("first", &task, 60))).await;
    start(&mesh, stream("second", &next_turn(&task), 1)).await;
    assert_eq!(overflows(&mesh, "a"), 0);
    assert_eq!(mesh.arrival("second").await.server, "b");
}
