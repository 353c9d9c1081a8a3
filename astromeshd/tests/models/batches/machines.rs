//! Batches outlive their machines, and belong to a machine's key.

use super::{Mesh, form, id_in, lines_of, requests, results_file};
use crate::support::{Reports, client, eventually, get, kill_and_wait, post, wait_for_members};
use astromesh_core::api::UsageList;
use astromesh_core::http::full;
use astromesh_core::identity::client_name::{MachineClient, NameClaim};
use astromesh_core::report::mesh_summary::problems;
use astromeshd::Daemon;
use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request};
use lab::servers::scripted::{MockServer, text_response};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

async fn answering_mesh() -> Mesh {
    let mut mesh = Mesh::new(MockServer::new(|_, _| text_response("yes")).await);
    mesh.spec = "api: {trust_local: true}".to_owned();
    mesh
}

fn homes<const N: usize>() -> [TempDir; N] {
    [(); N].map(|()| TempDir::new().unwrap())
}

/// Submits a batch as a program on the machine of `node`, without a token, and waits until it is completed.
async fn complete_local_batch(node: &Daemon) -> String {
    let upload = Request::post("/v1/files").header(CONTENT_TYPE, "multipart/form-data; boundary=x");
    let upload = upload.body(full(form("", requests(2).as_bytes()))).unwrap();
    let file = id_in(&client().send_request(&node.url(), upload).await.unwrap());
    let batch = json!({"input_file_id": file, "endpoint": "/v1/chat/completions"});
    let batch = id_in(&post(node, "/v1/batches", &batch.to_string()).await);
    eventually("the batch is completed", async || {
        let state = get(node, &format!("/v1/batches/{batch}")).await;
        state.json::<Value>().unwrap()["status"] == "completed"
    })
    .await;
    batch
}

/// The batches that programs on the machine of `node` see.
async fn local_batches(node: &Daemon) -> Vec<String> {
    let list = node.get_json("/v1/batches").await;
    let batches = list["data"].as_array().unwrap().iter();
    batches
        .map(|it| it["id"].as_str().unwrap().to_owned())
        .collect()
}

/// Waits until each of the nodes knows so many machines whose names have a tag.
async fn wait_for_tags(nodes: &[&Daemon], count: usize) {
    let knows = |node: &&Daemon| {
        let view = node.view().unwrap();
        let clients = view.members.iter().filter_map(MachineClient::of_member);
        clients.filter(|it| it.claim == NameClaim::Tagged).count() == count
    };
    eventually("the machines have their names", || nodes.iter().all(knows)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn answers_survive_the_replacement_of_all_machines() {
    let (mesh, homes) = (answering_mesh().await, homes::<6>());
    let mut nodes = vec![mesh.start("old0", &homes[0], &[]).await];
    for (number, home) in homes.iter().enumerate().take(3).skip(1) {
        nodes.push(
            mesh.start(&format!("old{number}"), home, &[&nodes[0]])
                .await,
        );
    }
    wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
    let batch = mesh.hand_in("ana", &nodes[0], 20).await;
    let state = mesh.wait_until_completed("ana", &nodes[0], &batch).await;
    let output = mesh.output("ana", &nodes[0], &state).await;

    for (number, home) in homes.iter().enumerate().skip(3) {
        nodes.remove(0).stop().await;
        nodes.push(
            mesh.start(&format!("new{number}"), home, &[&nodes[0]])
                .await,
        );
        wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
    }
    for node in &nodes {
        let state = mesh.wait_until_completed("ana", node, &batch).await;
        assert_eq!(mesh.output("ana", node, &state).await, output);
        let input = format!(
            "/v1/files/{}/content",
            state["input_file_id"].as_str().unwrap()
        );
        let input = mesh.call("ana", node, Method::GET, &input).await;
        assert_eq!(input.body, requests(20).as_bytes());
    }
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_stops_hands_its_batches_over_first() {
    let (mesh, homes) = (answering_mesh().await, homes::<5>());
    let mut nodes = vec![mesh.start("n0", &homes[0], &[]).await];
    for (number, home) in homes.iter().enumerate().skip(1) {
        nodes.push(mesh.start(&format!("n{number}"), home, &[&nodes[0]]).await);
    }
    wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
    let batch = mesh.hand_in("ana", &nodes[0], 5).await;
    mesh.wait_until_completed("ana", &nodes[0], &batch).await;

    // A group is scaled down to a node that has no replica.
    let has_replica =
        |number: usize| results_file(&homes[number], &format!("n{number}"), &batch).exists();
    let last = nodes.remove((0..5).rfind(|it| !has_replica(*it)).unwrap());
    let stops = nodes.into_iter().map(|node| tokio::spawn(node.stop()));
    for stop in stops.collect::<Vec<_>>() {
        stop.await.unwrap();
    }
    let state = mesh.wait_until_completed("ana", &last, &batch).await;
    assert_eq!(lines_of(&mesh.output("ana", &last, &state).await).len(), 5);
    last.kill().await;
}

#[tokio::test(start_paused = true)]
async fn the_status_says_what_only_this_machine_has() {
    let (mesh, homes) = (answering_mesh().await, homes::<2>());
    let desk = mesh.start("desk", &homes[0], &[]).await;
    complete_local_batch(&desk).await;
    let says_so = async || {
        let status = desk.status().await;
        let mut problems = problems(&status.mesh.unwrap()).into_iter();
        problems.any(|it| {
            it.text
                .starts_with("only this machine has 2 batches and files;")
        })
    };
    assert!(says_so().await);
    let pi = mesh.start("pi", &homes[1], &[&desk]).await;
    eventually("the other node has replicas", async || !says_so().await).await;
    pi.stop().await;
    eventually("the other node is gone", says_so).await;
    desk.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_running_at_three_crashes_fails_and_no_other_does() {
    let model = MockServer::new(|request, _| {
        let is_poison = request.json()["messages"][0]["content"] == 0;
        text_response("yes").filter(|_| !is_poison)
    });
    let (mesh, [home]) = (Mesh::new(model.await), homes());
    let mut node = mesh.start("solo", &home, &[]).await;
    let batch = mesh.hand_in("ana", &node, 4).await;
    let attempts = || {
        let requests = mesh.model.requests().into_iter();
        requests
            .filter(|it| it.json()["messages"][0]["content"] == 0)
            .count()
    };
    let path = format!("/v1/batches/{batch}");
    for crash in 1..=3 {
        eventually("only the poison request runs", async || {
            let state: Value = mesh
                .call("ana", &node, Method::GET, &path)
                .await
                .json()
                .unwrap();
            state["request_counts"]["completed"] == 3 && attempts() == crash
        })
        .await;
        kill_and_wait(node).await;
        node = mesh.start("solo", &home, &[]).await;
    }
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    let errors = format!(
        "/v1/files/{}/content",
        state["error_file_id"].as_str().unwrap()
    );
    let error: Value = mesh
        .call("ana", &node, Method::GET, &errors)
        .await
        .json()
        .unwrap();
    assert_eq!(
        (&error["custom_id"], &error["error"]["code"]),
        (&json!("0"), &json!("poison_request"))
    );
    assert_eq!(attempts(), 3);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_is_no_crash() {
    let model = MockServer::new(|_, earlier| text_response("yes").filter(|_| earlier >= 4));
    let (mesh, [home]) = (Mesh::new(model.await), homes());
    let start = async || {
        let mut settings = mesh.node("solo", &home, &[]).settings();
        settings.limits.stop_timeout = Duration::from_millis(500);
        Daemon::start(settings).await.unwrap()
    };
    let mut node = start().await;
    let batch = mesh.hand_in("ana", &node, 1).await;
    for attempt in 1..=4 {
        eventually("the request runs", || {
            mesh.model.requests().len() == attempt
        })
        .await;
        node.stop().await;
        node = start().await;
    }
    let state = mesh.wait_until_completed("ana", &node, &batch).await;
    assert_eq!(state["request_counts"]["completed"], 1);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_keeps_its_batches_and_its_usage_when_a_namesake_joins() {
    let (mesh, homes) = (answering_mesh().await, homes::<2>());
    let first = mesh.start("pi", &homes[0], &[]).await;
    let before = complete_local_batch(&first).await;
    let second = mesh.start("pi", &homes[1], &[&first]).await;
    wait_for_tags(&[&first, &second], 1).await;
    assert_eq!(local_batches(&first).await, [&*before]);
    assert_eq!(local_batches(&second).await, [""; 0]);
    complete_local_batch(&first).await;
    let usage: UsageList = get(&first, "/v1/mesh/usage").await.json().unwrap();
    let clients: Vec<_> = usage.totals().into_iter().map(|row| row.client).collect();
    assert_eq!(clients, ["machine:pi/batch"]);

    // The second machine does not take the name when the first one is off.
    first.stop().await;
    second.stop().await;
    let second = mesh.start("pi", &homes[1], &[]).await;
    assert_eq!(local_batches(&second).await, [""; 0]);
    second.kill().await;
}

#[tokio::test(start_paused = true)]
async fn namesakes_that_began_alone_each_keep_their_batches_and_their_usage() {
    let (mesh, homes) = (answering_mesh().await, homes::<2>());
    let one = mesh.start("pi", &homes[0], &[]).await;
    let of_one = complete_local_batch(&one).await;
    let mut settings = mesh.node("pi", &homes[1], &[]).settings();
    let usage_file = homes[1].path().join("usage.json");
    settings.usage_file = Some(usage_file.clone());
    let two = Daemon::start(settings).await.unwrap();
    let of_two = complete_local_batch(&two).await;
    two.stop().await;

    let mut settings = mesh.node("pi", &homes[1], &[&one]).settings();
    settings.usage_file = Some(usage_file);
    let two = Daemon::start(settings).await.unwrap();
    wait_for_tags(&[&one, &two], 1).await;
    assert_eq!(local_batches(&one).await, [of_one]);
    assert_eq!(local_batches(&two).await, [of_two]);
    eventually("each machine has a row", async || {
        let usage: UsageList = get(&one, "/v1/mesh/usage").await.json().unwrap();
        usage.totals().iter().map(|row| row.requests).eq([2, 2])
    })
    .await;
    for node in [one, two] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_container_that_replaces_one_with_its_name_finds_its_batches() {
    let (mesh, homes) = (answering_mesh().await, homes::<3>());
    let worker = mesh.start("worker", &homes[0], &[]).await;
    let old = mesh.start("gateway", &homes[1], &[&worker]).await;
    wait_for_members(&[&worker, &old]).await;
    let batch = complete_local_batch(&old).await;
    kill_and_wait(old).await;
    let new = mesh.start("gateway", &homes[2], &[&worker]).await;
    wait_for_members(&[&worker, &new]).await;
    assert_eq!(local_batches(&new).await, [batch]);
    for node in [worker, new] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_with_a_copied_disk_is_a_replica_and_a_client_of_its_own() {
    let (mesh, homes) = (answering_mesh().await, homes::<2>());
    let original = mesh.start("pi", &homes[0], &[]).await;
    let before = complete_local_batch(&original).await;
    let file = |home: &TempDir, name: &str| home.path().join("node-pi").join(name);
    fs::create_dir(file(&homes[1], "")).unwrap();
    for name in ["machine.key", "client.json"] {
        fs::copy(file(&homes[0], name), file(&homes[1], name)).unwrap();
    }
    // The node that has started earlier keeps the key, and the paused clock may not have moved since.
    sleep(Duration::from_secs(1)).await;
    let copy = mesh.start("pi", &homes[1], &[&original]).await;
    wait_for_tags(&[&original, &copy], 1).await;
    assert_eq!(local_batches(&original).await, [before]);
    assert_eq!(local_batches(&copy).await, [""; 0]);

    let batch = mesh.hand_in("ana", &original, 3).await;
    kill_and_wait(original).await;
    mesh.wait_until_completed("ana", &copy, &batch).await;
    copy.kill().await;
}
