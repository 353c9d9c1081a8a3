//! Routing by what Ollama and llama.cpp really keep in their memory: the last prompts, a shared context, and the model itself.

use super::cost::{ask, begin, next_turn};
use super::mesh::{Mesh, Server, post, send};
use super::{LOADED, message, pause, succeeded};
use crate::support::chats::CHAT;
use serde_json::json;
use std::collections::BTreeSet;

const LLAMA: &[Server] = &[Server::LlamaCpp { is_sleeping: false }];

fn overflows(mesh: &Mesh, server: &str) -> usize {
    mesh.engine(server).context.get().unwrap().overflows()
}

#[tokio::test(start_paused = true)]
async fn conversations_that_take_turns_get_an_ollama_each() {
    let one_node = [LOADED[0]; 3];
    for (gateways, nodes) in [(1, &[LOADED; 3][..]), (0, &[&one_node[..]])] {
        let mesh = Mesh::start(gateways, "", nodes).await;
        let mut talks = ["ana", "bob", "cy"]
            .map(|name| vec![message("system", "rules", 6), message("user", name, 2)]);
        let mut rounds = Vec::new();
        for turn in 0..5 {
            let mut servers = Vec::new();
            for (number, talk) in talks.iter_mut().enumerate() {
                servers.push(ask(&mesh, &format!("{number} {turn}"), talk).await);
                *talk = next_turn(talk);
            }
            rounds.push(servers);
        }
        assert_eq!(BTreeSet::from_iter(&rounds[4]).len(), 3, "{rounds:?}");
        assert_eq!(rounds[3], rounds[4]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_does_not_wait_for_a_cache_that_another_prompt_has_replaced() {
    let mesh = Mesh::start(1, "", &[LOADED; 2]).await;
    let task = [message("user", "task", 64)];
    let home = ask(&mesh, "first", &task).await;
    mesh.occupy(&home, super::Model, 100.0).await;
    let start = tokio::time::Instant::now();
    assert_ne!(ask(&mesh, "second", &next_turn(&task)).await, home);
    assert_eq!(super::seconds_since(start), 0);
}

#[tokio::test(start_paused = true)]
async fn a_conversation_leaves_its_cache_if_it_would_overfill_the_context() {
    let mesh = Mesh::start(1, "", &[LLAMA; 2]).await;
    let task = [message("user", "task", 18)];
    let home = begin(&mesh, "first", &task).await;
    assert_ne!(ask(&mesh, "second", &next_turn(&task)).await, home);
    assert_eq!(overflows(&mesh, &home), 0);
}

#[tokio::test(start_paused = true)]
async fn after_one_overflow_requests_wait_for_room_and_none_fails() {
    let mesh = Mesh::start(1, "", &[LLAMA]).await;
    let mut answers = Vec::new();
    for number in 0..4 {
        let messages = [message("user", &number.to_string(), 18)];
        let body =
            json!({"model": "m", "stream": true, "messages": messages, "test": {"tokens": 30}});
        answers.push(send(&mesh.gateways[0], post(CHAT, &body)));
        pause(1.05).await;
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
async fn a_sleeping_llama_cpp_gets_no_request_beside_an_idle_one() {
    let mesh = Mesh::start(1, "", &[&[Server::LlamaCpp { is_sleeping: true }], LLAMA]).await;
    for number in 0..12 {
        let name = number.to_string();
        assert_eq!(ask(&mesh, &name, &[message("user", &name, 1)]).await, "b");
    }
}
