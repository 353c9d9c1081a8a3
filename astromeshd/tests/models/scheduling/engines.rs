//! Routing by what Ollama and llama.cpp really keep in their memory: the prompts and the model itself.

use super::cost::{ask, next_turn};
use super::mesh::{Mesh, Server, post, send};
use super::{LOADED, message, succeeded};
use crate::support::CHAT;
use serde_json::json;
use std::collections::BTreeSet;

pub(super) const LLAMA: &[Server] = &[Server::LlamaCpp { is_sleeping: false }];

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn conversations_that_take_turns_get_a_server_each() {
    let one_node = [LOADED[0]; 3];
    let current = &[Server::OllamaVersion("0.33.3")][..];
    for (gateways, nodes) in [
        (1, &[LOADED; 3][..]),
        (0, &[&one_node[..]]),
        (1, &[LLAMA; 3]),
        (1, &[current; 3]),
    ] {
        let mesh = Mesh::start(gateways, "", nodes).await;
        let mut talks = ["ana", "bob", "cy"]
            .map(|name| vec![message("system", "rules", 8), message("user", name, 2)]);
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
async fn a_turn_waits_for_its_cache_only_if_its_version_of_ollama_has_saved_that() {
    for (version, is_saved) in [
        ("0.24.0", false),
        ("0.9.6", false),
        ("0.30.0-rc1", true),
        ("0.0.0", true),
    ] {
        let mesh = Mesh::start(1, "", &[&[Server::OllamaVersion(version)][..]; 2]).await;
        let task = [message("user", "task", 64)];
        let home = ask(&mesh, "first", &task).await;
        mesh.occupy(&home, super::Model, 3.0).await;
        let start = tokio::time::Instant::now();
        let server = ask(&mesh, "second", &next_turn(&task)).await;
        assert_eq!(server == home, is_saved, "{version}");
        let seconds = if is_saved { 3 } else { 0 };
        assert_eq!(
            mesh.began("second", start).await,
            format!("{server} after {seconds} s")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_miss_of_one_client_costs_no_other_one_its_cache() {
    let mesh = Mesh::with_slots(1, &[4; 2]).await;
    let task = [message("user", "task", 64)];
    let home = ask(&mesh, "first", &task).await;
    for (text, cached) in [("one", 0), ("one", 2_000), ("two", 0), ("one", 0)] {
        let usage = json!({"prompt_tokens": 2_000, "completion_tokens": 1, "prompt_tokens_details": {"cached_tokens": cached}});
        let body = json!({"model": "m", "messages": [message("user", text, 8)], "test": {"seconds": 0.1, "usage": usage}});
        let mut request = post(CHAT, &body);
        request
            .headers_mut()
            .insert("x-astromesh-provider", home.parse().unwrap());
        succeeded(send(&mesh.gateways[0], request)).await;
    }
    mesh.occupy(&home, super::Model, 60.0).await;
    assert_eq!(ask(&mesh, "second", &next_turn(&task)).await, home);
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_llama_cpp_gets_no_request_beside_an_idle_one() {
    let mesh = Mesh::start(1, "", &[&[Server::LlamaCpp { is_sleeping: true }], LLAMA]).await;
    for number in 0..12 {
        let name = number.to_string();
        assert_eq!(ask(&mesh, &name, &[message("user", &name, 1)]).await, "b");
    }
}
