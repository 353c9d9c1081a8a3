//! Tests maintenance of a running mesh: draining nodes, the member history and explained routing decisions.

use crate::support::{
    PATIENCE, Reports, alive, eventually, get, header_map, member, node_that_ran, post, post_with,
    run, wait_for_members,
};
use astromesh_core::api::{ChoiceReason, Drained, History, MeshStatus};
use astromeshd::Daemon;
use lab::ok_if;
use percent_encoding::percent_decode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

/// Polls the mesh status of `daemon` until `holds` returns true.
async fn until(daemon: &Daemon, what: &str, holds: impl Fn(&MeshStatus) -> bool) -> MeshStatus {
    eventually(what, async || {
        let mesh = daemon.mesh_status().await;
        ok_if(holds(&mesh), mesh)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_gets_no_requests_and_stays_listed_after_it_leaves() {
    let gateway = member("gateway", &[], "agents: false").await;
    let one = member("one", &[&gateway], "").await;
    let two = member("two", &[&gateway], "").await;
    wait_for_members(&[&gateway, &one, &two]).await;

    let body = r#"{"node_id":"self","drain":true,"reason":"new disk"}"#;
    let drained: Drained = post(&one, "/v1/mesh/drain", body).await.json().unwrap();
    assert_eq!((&*drained.name, drained.drain), ("one", true));
    let drain = |mesh: &MeshStatus| {
        let mut members = mesh.members.iter();
        let one = members.find(|member| member.name == "one").cloned();
        one.and_then(|one| one.drain)
    };
    let mesh = until(&gateway, "node is drained", |mesh| drain(mesh).is_some()).await;
    let reason = drain(&mesh).unwrap();
    assert_eq!(reason.reason, "new disk");
    assert!(reason.since_seconds < PATIENCE.as_secs_f64());
    assert_eq!(get(&one, "/readyz").await.status, 503);
    for _ in 0..5 {
        assert_eq!(node_that_ran(&run(&gateway, "echo", "hello").await), "two");
        assert_eq!(node_that_ran(&run(&one, "echo", "hello").await), "two");
    }

    let body = r#"{"node_id":"self","drain":false}"#;
    assert_eq!(post(&one, "/v1/mesh/drain", body).await.status, 200);
    until(&gateway, "node is undrained", |mesh| drain(mesh).is_none()).await;
    assert_eq!(get(&one, "/readyz").await.status, 200);

    // The drain reason stays visible after the node stops.
    let body = r#"{"node_id":"self","drain":true,"reason":"kernel"}"#;
    assert_eq!(post(&one, "/v1/mesh/drain", body).await.status, 200);
    until(&gateway, "node is drained", |mesh| drain(mesh).is_some()).await;
    let id = one.id().to_string();
    one.stop().await;
    let mesh = until(&gateway, "node has left", |mesh| !mesh.departed.is_empty()).await;
    let departed = &mesh.departed[0];
    assert_eq!((&*departed.name, departed.status.as_str()), ("one", "left"));
    assert_eq!(departed.reason.as_deref(), Some("kernel"));
    let state = get(&gateway, "/v1/mesh/state").await;
    assert!(!String::from_utf8(state.body).unwrap().contains(&id));

    let history = get(&gateway, "/v1/mesh/history?since=600").await;
    let history: History = history.json().unwrap();
    let events = history.events.iter();
    let events = events.filter(|event| event.name == "one" && event.kind.as_str() != "leader");
    let kinds: Vec<&str> = events.map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["joined", "drained", "undrained", "drained", "left"]);
    assert_eq!(get(&gateway, "/v1/mesh/history?since=x").await.status, 400);

    // A restarted node has a new id.
    let one = member("one", &[&gateway], "").await;
    wait_for_members(&[&gateway, &one, &two]).await;
    until(&gateway, "node is back", |mesh| mesh.departed.is_empty()).await;
    for daemon in [one, two, gateway] {
        daemon.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_key_a_node_can_drain_only_itself() {
    let one = member("one", &[], "").await;
    let two = member("two", &[&one], "").await;
    wait_for_members(&[&one, &two]).await;
    let drain = async |body: &str| {
        let answer = post(&one, "/v1/mesh/drain", body).await;
        (answer.status.as_u16(), answer.detail())
    };
    let body = format!(r#"{{"node_id":"{}","drain":true}}"#, two.id());
    let (status, detail) = drain(&body).await;
    assert_eq!(status, 403);
    assert!(detail.starts_with("two is another node: "), "{detail}");
    let (status, detail) = drain(r#"{"node_id":"self","drain":true,"reason":"a\nb"}"#).await;
    assert_eq!(status, 400);
    assert!(detail.starts_with("reason: "), "{detail}");
    let (status, detail) = drain(r#"{"node_id":"self","drian":true}"#).await;
    assert_eq!(status, 400);
    assert!(detail.contains("drian"), "{detail}");
    assert_eq!(get(&one, "/readyz").await.status, 200);
    for daemon in [two, one] {
        daemon.kill().await;
    }
}

/// The sidecar of Istio forwards the connections of other machines from this address.
#[tokio::test(start_paused = true)]
async fn only_programs_on_its_machine_change_a_node_behind_a_sidecar() {
    let node = member("node", &[], "").await;
    let call = async |from: &str, path: &str, body: &str| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        let mut stream = socket.connect(node.address()).await.unwrap();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {}",
            body.len()
        );
        let request = format!("{head}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer[9..12].to_owned()
    };
    for (path, body, local) in [
        (
            "/v1/mesh/drain",
            r#"{"node_id":"self","drain":true}"#,
            "200",
        ),
        ("/v1/mesh/forget", r#"{"node_id":"x"}"#, "404"),
        ("/v1/system/log-level", r#"{"level":"loud"}"#, "400"),
        ("/v1/mesh/leave", r#"{"node_id":"self"}"#, "200"),
        ("/v1/mesh/join", r#"{"node_id":"self"}"#, "200"),
    ] {
        assert_eq!(call("127.0.0.6", path, body).await, "403", "{path}");
        assert_eq!(call("127.0.0.1", path, body).await, local, "{path}");
    }
    let run = call("127.0.0.6", "/v1/agents/echo/run", r#"{"query":"hello"}"#);
    assert_eq!(run.await, "200");
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn the_choice_of_a_node_is_explained_on_request() {
    let gateway = member("gateway", &[], "agents: false").await;
    let one = member("one", &[&gateway], "").await;
    let two = member("two", &[&gateway], "").await;
    wait_for_members(&[&gateway, &one, &two]).await;
    let ask = async |body: &'static str| {
        let headers = header_map(&[("x-astromesh-explain", "true")]);
        let answer = post_with(&gateway.url(), "/v1/agents/echo/run", body, headers).await;
        let header = answer.headers["x-astromesh-explain"].as_bytes();
        let json: Vec<u8> = percent_decode(header).collect();
        let choices: Vec<ChoiceReason> = serde_json::from_slice(&json).unwrap();
        (node_that_ran(&answer), choices)
    };
    let (node, choices) = ask(r#"{"query":"hello"}"#).await;
    let [choice] = choices.as_slice() else {
        panic!("{choices:?}")
    };
    assert_eq!(choice.node, node);
    assert!(choice.reason.contains("fewest requests in flight"));
    let states = choice
        .candidates
        .iter()
        .map(|candidate| (&*candidate.state, candidate.requests));
    assert_eq!(states.collect::<Vec<_>>(), [("healthy", 0), ("healthy", 0)]);
    let (_, choices) = ask(r#"{"query":"hello","session_id":"s"}"#).await;
    assert!(choices[0].reason.contains("history of the session"));
    let plain = run(&gateway, "echo", "hello").await;
    assert!(!plain.headers.contains_key("x-astromesh-explain"));
    eventually("nothing is in flight", || gateway.in_flight() == 0).await;
    assert_eq!(alive(&gateway), 3);
    for daemon in [one, two, gateway] {
        daemon.kill().await;
    }
}

#[tokio::test]
#[ignore = "needs root and strace"]
async fn the_end_of_a_stored_drain_is_synced() {
    let home = tempfile::TempDir::new().unwrap();
    let mut command = crate::program();
    command.env("HOME", home.path());
    // Each thread gets its own file, so the sync of another file cannot pass for this one.
    let output = format!("--output={}/trace", home.path().display());
    let command = lab::wrap(
        &[
            "strace",
            "-D",
            "-ff",
            "-y",
            "--trace=/unlink|fsync",
            &output,
        ],
        &command,
    );
    let address = lab::free_address();
    let api = format!("host: 127.0.0.1, port: {}", address.port());
    let spec = lab::spec("desk", &api, "", "", &[]);
    let node =
        lab::DaemonProcess::start(command, "desk", &format!("http://{address}"), &spec).await;
    for body in [
        r#"{"node_id": "self", "drain": true, "persist": true}"#,
        r#"{"node_id": "self", "drain": false}"#,
    ] {
        let answer = node.post("/v1/mesh/drain", body).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }
    let files = std::fs::read_dir(home.path()).unwrap().flatten();
    let mut traces = files.flat_map(|file| std::fs::read_to_string(file.path()));
    let trace = traces.find(|it| it.contains("drain.json")).unwrap();
    let mut calls = trace.lines().skip_while(|it| !it.contains("drain.json"));
    let next = calls.nth(1).unwrap_or_default();
    assert!(
        next.starts_with("fsync(") && next.contains("node-desk>"),
        "{trace}"
    );
}
