//! What a node has acknowledged is never lost, and what it has deleted stays deleted.

use super::{Mesh, id_in};
use crate::support::{
    PATIENCE, QUICK, STEADY, TestNode, client, eventually, kill_and_wait, post_with,
    wait_for_members,
};
use astromesh_core::api::HOPS_HEADER;
use astromesh_core::http::{Client, empty, full};
use astromeshd::Daemon;
use hyper::{Method, Request};
use lab::servers::scripted::{MockServer, reply_json, text_response};
use maia::tokio::Tls;
use maia::wire::{NODE_ID_HEADER, RECIPIENT_HEADER};
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const RUN: &str = r#"{"query": "hi", "background": true}"#;

/// Starts `N` nodes that know each other. With `STEADY`, a node that is killed stays a member.
async fn start<const N: usize>(timeouts: &'static str) -> (Mesh, [TempDir; N], Vec<Daemon>) {
    let mut mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    mesh.timeouts = timeouts;
    let (homes, mut nodes) = ([(); N].map(|()| TempDir::new().unwrap()), Vec::new());
    for (number, home) in homes.iter().enumerate() {
        let seeds = Vec::from_iter(nodes.first());
        let node = mesh.start(&format!("n{number}"), home, &seeds).await;
        nodes.push(node);
    }
    wait_for_members(&Vec::from_iter(&nodes)).await;
    (mesh, homes, nodes)
}

fn has_replica(homes: &[TempDir], number: usize, path: &str) -> bool {
    let (_, id) = path.rsplit_once(['_', '-']).unwrap();
    let head = format!("node-n{number}/batches/{id}/head.json");
    homes[number].path().join(head).exists()
}

#[tokio::test(start_paused = true)]
async fn each_run_that_a_stopping_node_accepts_is_on_another_one() {
    let (mesh, _homes, mut nodes) = start::<3>(STEADY).await;
    let leaving = nodes.remove(2);
    let (url, stop) = (leaving.url(), tokio::spawn(leaving.stop()));
    let mut accepted = Vec::new();
    while !stop.is_finished() {
        let mut request = Request::post("/v1/agents/ana/run").body(full(RUN)).unwrap();
        *request.headers_mut() = mesh.headers("ana");
        match client().send_request(&url, request).await {
            Ok(answer) if answer.status == 200 => accepted.push(id_in(&answer)),
            Ok(answer) => assert_eq!(answer.status, 503, "{}", answer.detail()),
            Err(_) => {}
        }
        sleep(Duration::from_millis(20)).await;
    }
    assert!(!accepted.is_empty());
    for id in &accepted {
        let state = mesh.end_of(&nodes[0], &format!("/v1/runs/{id}")).await;
        assert_eq!(state["answer"], "yes", "{state}");
    }
    assert_eq!(mesh.model.requests().len(), accepted.len());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_accepts_no_run() {
    let (mesh, _homes, nodes) = start::<2>(STEADY).await;
    mesh.administer(&nodes[1], "/v1/mesh/leave", r#"{"node_id": "self"}"#)
        .await;
    let refused = post_with(
        &nodes[1].url(),
        "/v1/agents/ana/run",
        RUN,
        mesh.headers("ana"),
    )
    .await;
    assert_eq!(refused.status, 503, "{}", refused.detail());
}

#[tokio::test(start_paused = true)]
async fn a_run_is_refused_and_does_not_run_while_the_other_members_are_silent() {
    let (mesh, _homes, mut nodes) = start::<2>(STEADY).await;
    kill_and_wait(nodes.remove(1)).await;
    let refused = post_with(
        &nodes[0].url(),
        "/v1/agents/ana/run",
        RUN,
        mesh.headers("ana"),
    )
    .await;
    assert_eq!(refused.status, 503, "{}", refused.detail());
    sleep(Duration::from_secs(2)).await;
    assert!(mesh.model.requests().is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stored_object_is_not_missing_while_its_replicas_are_absent() {
    for timeouts in [STEADY, QUICK] {
        let (mesh, homes, mut nodes) = start::<4>(timeouts).await;
        let file = format!("/v1/files/{}", mesh.upload("ana", &nodes[0], "a\n").await);
        let others = || (0..4).filter(|it| !has_replica(&homes, *it, &file));
        eventually("it has three replicas", || others().count() == 1).await;
        let gateway = nodes.remove(others().next().unwrap());
        let status = async |path: &str| mesh.call("ana", &gateway, Method::GET, path).await.status;
        assert_eq!(status(&file).await, 200);
        assert_eq!(status(&format!("/v1/files/file-{:032}", 7)).await, 404);
        for node in nodes {
            kill_and_wait(node).await;
        }
        // With `QUICK`, they are alive, suspect and dead meanwhile.
        for _ in 0..8 {
            assert_eq!(status(&file).await, 503);
            sleep(Duration::from_millis(600)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_deletion_holds_on_each_node_also_on_one_that_was_off() {
    let (mesh, homes, mut nodes) = start::<3>(STEADY).await;
    let file = format!("/v1/files/{}", mesh.upload("ana", &nodes[0], "a\n").await);
    eventually("all have it", || {
        (0..3).all(|it| has_replica(&homes, it, &file))
    })
    .await;
    nodes.remove(2).stop().await;
    let first = nodes.remove(0);
    assert_eq!(
        mesh.call("ana", &first, Method::DELETE, &file).await.status,
        200
    );
    first.kill().await;
    let back = mesh.start("n2", &homes[2], &[&nodes[0]]).await;
    for node in [&back, &nodes[0]] {
        assert_eq!(mesh.call("ana", node, Method::GET, &file).await.status, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_completed_run_is_not_in_progress_after_a_restart() {
    let (mesh, homes, mut nodes) = start::<2>(STEADY).await;
    let run = mesh.begin_run(&nodes[0], "hi").await;
    let completed = mesh.end_of(&nodes[0], &run).await;
    kill_and_wait(nodes.remove(1)).await;
    let back = mesh.start("n1", &homes[1], &[&nodes[0]]).await;
    let state = mesh.call("ana", &back, Method::GET, &run).await;
    assert_eq!(state.json::<Value>().unwrap(), completed);
}

#[tokio::test(start_paused = true)]
async fn a_stored_object_is_not_missing_at_a_node_that_the_replicas_no_longer_list() {
    let (mesh, homes, nodes) = start::<4>(STEADY).await;
    let id = mesh.upload("ana", &nodes[0], "a\n").await;
    let file = format!("/v1/files/{id}");
    let others = || (0..4).filter(|it| !has_replica(&homes, *it, &file));
    eventually("it has three replicas", || others().count() == 1).await;
    let gateway = &nodes[others().next().unwrap()];
    mesh.administer(gateway, "/v1/mesh/leave", r#"{"node_id": "self"}"#)
        .await;
    for method in [Method::GET, Method::DELETE] {
        let answer = mesh.call("ana", gateway, method, &file).await;
        assert_eq!(answer.status, 503, "{}", answer.detail());
    }

    // This is what a replica gets from such a node.
    let member = Client::with_key(PATIENCE, Some(Tls::new(&mesh.keys)));
    let request = Request::get(&file)
        .header(HOPS_HEADER, 1)
        .header(NODE_ID_HEADER, "a-former-member")
        .header(RECIPIENT_HEADER, "a-replica");
    let request = request.body(empty()).unwrap();
    let answer = member.send_request(&nodes[0].url(), request).await.unwrap();
    assert_eq!(answer.status, 503, "{}", answer.detail());
}

#[tokio::test(start_paused = true)]
async fn a_list_says_that_it_is_incomplete_while_members_are_silent() {
    let (mesh, _homes, mut nodes) = start::<3>(STEADY).await;
    let id = mesh.upload("ana", &nodes[0], "a\n").await;
    let gateway = nodes.remove(0);
    let list = async || {
        let answer = mesh.call("ana", &gateway, Method::GET, "/v1/files").await;
        let list: Value = answer.json().unwrap();
        assert_eq!(list["data"][0]["id"], id);
        list["incomplete"].as_bool()
    };
    assert_eq!(list().await, None);
    for node in nodes {
        kill_and_wait(node).await;
    }
    assert_eq!(list().await, Some(true));
}

fn background_response(model: &str) -> String {
    json!({"model": model, "input": "hi", "background": true}).to_string()
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_has_just_started_stores_a_background_response_or_refuses_it() {
    let (mesh, _homes, nodes) = start::<1>(STEADY).await;
    let home = TempDir::new().unwrap();
    let mut settings = mesh.node("gateway", &home, &[&nodes[0]]).settings();
    settings.providers.clear();
    let gateway = Daemon::start(settings).await.unwrap();
    let (url, body) = (gateway.url(), background_response("m"));
    let mut path = String::new();
    eventually("it is accepted", async || {
        let answer = post_with(&url, "/v1/responses", &body, mesh.headers("ana")).await;
        if answer.status != 200 {
            assert_eq!(answer.status, 503, "{}", answer.detail());
            return false;
        }
        path = format!("/v1/responses/{}", id_in(&answer));
        true
    })
    .await;
    let stored = mesh.call("ana", &gateway, Method::GET, &path).await;
    assert_eq!(stored.status, 200, "{}", stored.detail());
}

#[tokio::test(start_paused = true)]
async fn a_background_response_of_a_model_that_no_list_names_is_stored() {
    let server = MockServer::with_list(|request, _| match request.method {
        // llama.cpp takes any name.
        Method::GET => reply_json(200, &json!({"data": [{"id": "m", "owned_by": "llamacpp"}]})),
        _ => reply_json(200, &json!({"id": "resp_1", "status": "completed"})),
    });
    let mut mesh = Mesh::new(server.await);
    mesh.provider = format!("{{name: p, base_url: '{}'}}", mesh.model.url("/v1"));
    let home = TempDir::new().unwrap();
    let node = mesh.start("desk", &home, &[]).await;
    let body = background_response("another-name");
    let response = mesh.respond_in_background(&node, &body).await;
    assert_ne!(response["id"], "resp_1");
}

#[tokio::test(start_paused = true)]
async fn a_background_response_that_cannot_be_stored_reaches_no_model_server() {
    let (mesh, _homes, nodes) = start::<1>(STEADY).await;
    let send = async |node: &Daemon, model: &str| {
        let body = background_response(model);
        post_with(&node.url(), "/v1/responses", &body, mesh.headers("ana")).await
    };
    assert_eq!(send(&nodes[0], "a-typo").await.status, 404);

    let without_folder = TestNode::new("bare")
        .provider(&mesh.provider)
        .folder(&mesh.agents)
        .start()
        .await;
    let refused = send(&without_folder, "m").await;
    assert_eq!(refused.status, 503, "{}", refused.detail());
    assert!(mesh.model.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unknown_id_is_not_missing_while_one_member_may_only_be_cut_off() {
    let (mesh, homes, mut nodes) = start::<3>(QUICK).await;
    kill_and_wait(nodes.remove(2)).await;
    let gateway = &nodes[0];
    let path = format!("/v1/files/file-{:032}", 7);
    let status = async |node: &Daemon| mesh.call("ana", node, Method::GET, &path).await.status;
    // It is dead after 3 s.
    sleep(Duration::from_secs(5)).await;
    assert_eq!(status(gateway).await, 503);

    // This one has never heard of it.
    let home = TempDir::new().unwrap();
    let new = mesh.start("new", &home, &[gateway]).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(status(&new).await, 503);

    let _back = mesh.start("n2", &homes[2], &[gateway]).await;
    eventually("the id is unknown", async || status(&new).await == 404).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_unknown_id_is_missing_on_all_nodes_once_the_dead_member_is_forgotten() {
    // The member list has a dead member for a minute.
    for seconds in [5, 90] {
        let (mesh, _homes, mut nodes) = start::<3>(QUICK).await;
        let request = json!({"node_id": nodes[2].id().as_str()}).to_string();
        kill_and_wait(nodes.remove(2)).await;
        let path = format!("/v1/files/file-{:032}", 7);
        let status = async |node: &Daemon| mesh.call("ana", node, Method::GET, &path).await.status;
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(status(&nodes[1]).await, 503);

        mesh.administer(&nodes[0], "/v1/mesh/forget", &request)
            .await;
        for node in &nodes {
            eventually("the id is unknown", async || status(node).await == 404).await;
        }
    }
}
