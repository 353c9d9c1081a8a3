//! Tests how models come to machines, with stand-ins for Ollama.

use crate::support::{
    QUICK, Reports, STEADY, TestNode, client, eventually, get, post, wait_for_members,
};
use astromesh_core::api::PullProgress;
use astromesh_core::http::Answer;
use astromesh_core::streams::json_lines::JsonLines;
use astromeshd::Daemon;
use hyper::Method;
use lab::{Ollama, OllamaLibrary};
use maia::key::Key;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

const MB: u64 = 1_000_000;

/// A machine with an Ollama and a node beside it.
struct Machine {
    ollama: Ollama,
    node: Daemon,
}

impl Machine {
    /// `models` is that section of the settings. Without a `key`, other machines cannot manage this one.
    async fn start(
        name: &str,
        library: &OllamaLibrary,
        models: &str,
        key: &str,
        seeds: &[&Self],
    ) -> Self {
        Self::with(Ollama::start(library).await, name, models, key, seeds).await
    }

    async fn with(ollama: Ollama, name: &str, models: &str, key: &str, seeds: &[&Self]) -> Self {
        let node = node(&ollama.url(), name, models, key, seeds).await;
        eventually("the node knows its server", async || {
            node.servers().await.nodes[0].storage.is_some()
        })
        .await;
        Self { ollama, node }
    }

    /// Has the mesh pull a model, and returns the lines.
    async fn pull(&self, body: &Value) -> Vec<PullProgress> {
        lines(&post(&self.node, "/api/pull", &body.to_string()).await)
    }
}

/// A node with the Ollama at `url`.
async fn node(url: &str, name: &str, models: &str, key: &str, seeds: &[&Machine]) -> Daemon {
    let times = if lab::is_paused() { QUICK } else { STEADY };
    TestNode::new(name)
        .mesh(times)
        .seed_urls(seeds.iter().map(|it| it.node.url()))
        .api("trust_local: true")
        .provider(&format!(
            "{{name: ollama, type: ollama, base_url: '{url}'}}"
        ))
        .spec(&format!("models: {{{models}}}"))
        .key(key)
        .start()
        .await
}

fn lines(answer: &Answer) -> Vec<PullProgress> {
    let mut lines = JsonLines::default();
    lines.add(&answer.body);
    std::iter::from_fn(|| lines.take(true).unwrap()).collect()
}

/// Why a pull has failed, and which machines a person could choose.
fn refusal(lines: &[PullProgress]) -> (&str, Vec<&str>) {
    let last = lines.last().unwrap();
    let undecided = last.undecided.iter().map(String::as_str).collect();
    (last.error.as_deref().unwrap(), undecided)
}

fn is_success(lines: &[PullProgress]) -> bool {
    lines.last().is_some_and(|line| line.status == "success")
}

fn library() -> OllamaLibrary {
    let library = OllamaLibrary::new(Duration::ZERO);
    library.add("fox", &[2 * MB, 100]);
    library.add("bear:7b", &[5 * MB]);
    library
}

#[tokio::test(start_paused = true)]
async fn a_program_on_the_machine_pulls_as_from_ollama() {
    let machine = Machine::start("alone", &library(), "", "", &[]).await;
    let seen = machine.pull(&json!({"model": "", "name": "fox"})).await;
    assert!(is_success(&seen), "{seen:?}");
    let half = |line: &PullProgress| {
        let completed = line.completed.unwrap_or_default();
        line.total == Some(2 * MB) && (1..2 * MB).contains(&completed)
    };
    assert!(seen.iter().any(half), "{seen:?}");
    assert!(seen[0].status.starts_with("alone: pulling"), "{seen:?}");
    // Everybody can use the model at once.
    let list = get(&machine.node, "/v1/models").await;
    assert!(String::from_utf8_lossy(&list.body).contains("fox:latest"));
    let size = machine.node.servers().await.nodes[0].model_size("fox");
    assert_eq!(size, Some(2 * MB + 200));
    assert_eq!(machine.ollama.models(), ["fox:latest"]);

    let again = machine
        .pull(&json!({"model": "fox", "stream": false}))
        .await;
    assert!(again.len() == 1 && is_success(&again), "{again:?}");
    for (model, status) in [("wolf", 200), ("../wolf", 400), ("", 400)] {
        let body = json!({ "model": model }).to_string();
        let answer = post(&machine.node, "/api/pull", &body).await;
        assert_eq!(answer.status, status, "{model}");
        assert!(lines(&answer).last().unwrap().error.is_some(), "{model}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_never_gets_more_than_its_owner_permits() {
    let slow = OllamaLibrary::new(Duration::from_millis(200));
    slow.add("fox", &[MB, 100]);
    slow.add("bear:7b", &[100, 5 * MB]);
    let machine = Machine::start("small", &slow, "disk: 3MB", "", &[]).await;
    // Also if a person at the machine wants it.
    let body = json!({"model": "bear:7b", "on": ["small"]});
    let refused = machine.pull(&body).await;
    let (reason, undecided) = refusal(&refused);
    assert!(
        reason.contains("needs 5.0 MB") && reason.contains("small has room for 3.0 MB"),
        "{reason}"
    );
    assert!(undecided.is_empty());
    assert!(machine.ollama.models().is_empty());
    assert!(machine.ollama.bytes() < 2 * MB, "the download has stopped");
    assert!(is_success(&machine.pull(&json!({"model": "fox"})).await));
    let storage = machine.node.servers().await.nodes[0].storage.unwrap();
    assert_eq!(storage.limit_bytes, Some(3 * MB));
}

#[tokio::test(start_paused = true)]
async fn the_mesh_takes_the_machine_with_the_most_room_that_is_permitted() {
    let (library, key) = (library(), Key::generate().expose());
    let desk = Machine::start("desk", &library, "disk: 4MB", &key, &[]).await;
    let tower = Machine::start("tower", &library, "disk: 20MB", &key, &[&desk]).await;
    let laptop = Machine::start("laptop", &library, "", &key, &[&desk]).await;
    wait_for_members(&[&desk.node, &tower.node, &laptop.node]).await;
    let seen = laptop.pull(&json!({"model": "bear:7b"})).await;
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(tower.ollama.models(), ["bear:7b"]);
    let seen = laptop.pull(&json!({"model": "bear:7b"})).await;
    assert_eq!(seen[0].status, "tower: has bear:7b");

    // A machine without a limit is only taken by a person: at the machine, or by its name.
    desk.node.stop().await;
    tower.node.stop().await;
    drop((desk.ollama, tower.ollama));
    let gateway = TestNode::new("gate")
        .mesh(QUICK)
        .seed(&laptop.node)
        .api("trust_local: true")
        .key(&key)
        .start()
        .await;
    wait_for_members(&[&gateway, &laptop.node]).await;
    let refused = lines(&post(&gateway, "/api/pull", r#"{"model": "fox"}"#).await);
    let (reason, undecided) = refusal(&refused);
    assert!(
        reason.contains("astromeshctl pull fox --on laptop"),
        "{reason}"
    );
    assert_eq!(undecided, ["laptop"]);
    assert!(laptop.ollama.models().is_empty());
    let body = json!({"model": "fox", "on": ["laptop"]}).to_string();
    let seen = lines(&post(&gateway, "/api/pull", &body).await);
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(laptop.ollama.models(), ["fox:latest"]);
    let body = json!({"model": "fox", "on": ["lapdog"]}).to_string();
    let refused = lines(&post(&gateway, "/api/pull", &body).await);
    assert!(refusal(&refused).0.contains("these have one: laptop"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_machine_gets_one_model_at_a_time_and_none_for_a_client_that_is_gone() {
    let slow = OllamaLibrary::new(Duration::from_millis(50));
    slow.add("fox", &[100 * MB]);
    slow.add("bear:7b", &[MB]);
    let machine = Machine::start("box", &slow, "", "", &[]).await;
    let first = crate::support::open(&machine.node, "/api/pull", r#"{"model": "fox"}"#).await;
    assert_eq!(first.status(), 200);
    let body = json!({"model": "bear:7b"});
    let second = machine.pull(&body);
    let leave = async {
        eventually("the download has begun", || machine.ollama.bytes() > MB).await;
        assert_eq!(machine.ollama.calls().len(), 1);
        drop(first);
    };
    let (seen, ()) = tokio::join!(second, leave);
    assert!(seen[0].status.contains("waits until"), "{seen:?}");
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(machine.ollama.models(), ["bear:7b"]);
}

/// Starts two machines of a mesh with a key. The first one has models that are not in the library.
async fn two_machines(library: &OllamaLibrary, models: &str) -> [Machine; 2] {
    let key = Key::generate().expose();
    let ollama = Ollama::start(library).await;
    ollama.add("own", &[3 * MB, 0, MB / 4]);
    ollama.add("own2", &[2 * MB]);
    ollama.add("own3", &[MB, 4 * MB]);
    ollama.add("hf.co/ana/wolf:Q4_K_M", &[MB]);
    let first = Machine::with(ollama, "desk", "", &key, &[]).await;
    let second = Machine::start("laptop", library, models, &key, &[&first]).await;
    wait_for_members(&[&first.node, &second.node]).await;
    eventually("the other node knows the model", async || {
        let nodes = second.node.servers().await.nodes;
        // The first list of a node that has just started may lack its storage, and such a node is no source of models.
        nodes[0].storage.is_some() && nodes[0].model_size("own").is_some()
    })
    .await;
    [first, second]
}

#[tokio::test(start_paused = true)]
async fn a_model_comes_from_a_machine_that_has_it() {
    let library = library();
    let [desk, laptop] = two_machines(&library, "disk: 4MB").await;
    let body = json!({"model": "own", "on": ["laptop"]});
    let seen = laptop.pull(&body).await;
    assert!(is_success(&seen), "{seen:?}");
    let is_named = |line: &PullProgress| line.status.ends_with("from desk");
    assert!(seen.iter().any(is_named), "{seen:?}");
    // No name of the transfer is left.
    assert_eq!(laptop.ollama.models(), ["own:latest"]);
    assert_eq!(desk.ollama.models().len(), 4);
    assert_eq!(laptop.ollama.bytes(), 3 * MB + MB / 4 + 100);
    assert_eq!(laptop.ollama.digest("own"), desk.ollama.digest("own"));
    let calls = laptop.ollama.calls();
    let layers = calls
        .iter()
        .filter(|call| call.starts_with("POST /api/blobs/"));
    assert_eq!(layers.count(), 4, "{calls:?}");

    // Another person cannot replace a model of the desk by one from the library that has the same name.
    library.add("own", &[MB]);
    let before = desk.ollama.digest("own");
    let seen = laptop.pull(&json!({"model": "own", "on": ["desk"]})).await;
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(desk.ollama.digest("own"), before);

    // The limit counts for neighbours, too.
    let refused = laptop
        .pull(&json!({"model": "own2", "on": ["laptop"]}))
        .await;
    assert!(
        refusal(&refused).0.contains("laptop has room for"),
        "{refused:?}"
    );
    eventually("the name of the broken transfer is removed", || {
        desk.ollama.models().len() == 4
    })
    .await;
    assert_eq!(laptop.ollama.models(), ["own:latest"]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_has_the_digest_of_the_model_whatever_registry_it_came_from() {
    let [desk, laptop] = two_machines(&library(), "").await;
    let model = "hf.co/ana/wolf:Q4_K_M";
    let body = json!({"model": model, "on": ["laptop"]});
    let seen = laptop.pull(&body).await;
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(laptop.ollama.digest(model), desk.ollama.digest(model));
}

#[tokio::test(start_paused = true)]
async fn a_model_with_a_list_of_manifests_comes_from_a_machine_that_has_it() {
    let [desk, laptop] = two_machines(&library(), "").await;
    desk.ollama.push_lists();
    let body = json!({"model": "own2", "on": ["laptop"]});
    // The second time, the server still has the manifest as a layer, so no upload shows its size at first.
    for _ in 0..2 {
        let seen = laptop.pull(&body).await;
        assert!(is_success(&seen), "{seen:?}");
        assert_eq!(laptop.ollama.digest("own2"), desk.ollama.digest("own2"));
        laptop.ollama.delete("own2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_broken_transfer_goes_on_with_the_layer_that_was_broken() {
    let [_desk, laptop] = two_machines(&library(), "").await;
    laptop.ollama.fail_once_after(3 * MB, "input/output error");
    let seen = laptop
        .pull(&json!({"model": "own3", "on": ["laptop"]}))
        .await;
    assert!(is_success(&seen), "{seen:?}");
    let says_why = |line: &PullProgress| line.status.contains("input/output error");
    assert!(seen.iter().any(says_why), "{seen:?}");
    let calls = laptop.ollama.calls();
    let layers = calls
        .iter()
        .filter(|call| call.starts_with("POST /api/blobs/"));
    // The first one, the second one twice, and the configuration.
    assert_eq!(layers.count(), 4, "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_is_not_filled_again() {
    let [_desk, laptop] = two_machines(&library(), "").await;
    laptop
        .ollama
        .fail_once_after(3 * MB, "no space left on device");
    let body = json!({"model": "own3", "on": ["laptop"]});
    let refused = laptop.pull(&body).await;
    assert!(refusal(&refused).0.contains("no space left"), "{refused:?}");
    let calls = laptop.ollama.calls();
    assert!(!calls.contains(&"POST /api/pull".to_owned()), "{calls:?}");
}

// On the real clock: on a paused one, the transfer would take no time.
#[tokio::test]
#[ignore = "slow"]
async fn a_server_that_stops_during_a_transfer_keeps_no_name_of_it() {
    let [mut desk, laptop] = two_machines(&library(), "").await;
    desk.ollama.add("long", &[60 * MB]);
    // A request for an unknown model has the node look again.
    post(&desk.node, "/api/show", r#"{"model": "unknown"}"#).await;
    eventually("the laptop knows the model", async || {
        let nodes = laptop.node.servers().await.nodes;
        nodes[0].model_size("long").is_some()
    })
    .await;
    let body = json!({"model": "long", "on": ["laptop"]});
    let stop = async {
        eventually("the transfer has begun", || laptop.ollama.bytes() > MB).await;
        desk.ollama.stop().await;
    };
    let (refused, ()) = tokio::join!(laptop.pull(&body), stop);
    // The library does not have it either.
    let (reason, _) = refusal(&refused);
    assert!(
        reason.contains("file does not exist; and from another machine: ollama: does not answer"),
        "{reason}"
    );
    let is_left = |names: Vec<String>| names.iter().any(|name| name.contains("/astromesh/"));
    assert!(is_left(desk.ollama.models()));
    desk.ollama.start_again().await;
    eventually("the name is removed", || !is_left(desk.ollama.models())).await;
}

#[tokio::test(start_paused = true)]
async fn names_that_a_killed_node_has_left_behind_are_removed() {
    let ollama = Ollama::start(&library()).await;
    let left = format!("127.0.0.1:9/astromesh/{}", "0f".repeat(16));
    ollama.add(&left, &[MB]);
    ollama.add("127.0.0.1:5000/library/fox", &[MB]);
    let machine = Machine::with(ollama, "box", "", "", &[]).await;
    eventually("the name is removed", || machine.ollama.models().len() == 1).await;
    assert_eq!(
        machine.ollama.models(),
        ["127.0.0.1:5000/library/fox:latest"]
    );
    let list = get(&machine.node, "/v1/models").await;
    assert!(!String::from_utf8_lossy(&list.body).contains("astromesh/"));
}

#[tokio::test(start_paused = true)]
async fn two_machines_get_a_model_by_one_command_and_the_second_one_from_the_first() {
    let (library, key) = (library(), Key::generate().expose());
    let desk = Machine::start("desk", &library, "", &key, &[]).await;
    let tower = Machine::start("tower", &library, "disk: 6MB", &key, &[&desk]).await;
    wait_for_members(&[&desk.node, &tower.node]).await;
    eventually("both nodes can be managed", async || {
        let nodes = desk.node.servers().await.nodes;
        nodes.len() == 2 && nodes.iter().all(|node| node.storage.is_some())
    })
    .await;
    let seen = desk.pull(&json!({"model": "bear:7b", "copies": 2})).await;
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(
        [desk.ollama.models(), tower.ollama.models()],
        [["bear:7b"], ["bear:7b"]]
    );
    let from_internet = |machine: &Machine| {
        machine
            .ollama
            .calls()
            .contains(&"POST /api/pull".to_owned())
    };
    assert!(
        from_internet(&tower)
            && !seen
                .iter()
                .any(|line| line.status.contains("desk: pulling manifest"))
    );

    // The node says at the beginning of the download that the second machine has no room.
    library.add("whale", &[100, 20 * MB]);
    let refused = desk.pull(&json!({"model": "whale", "copies": 2})).await;
    let (reason, _) = refusal(&refused);
    assert!(reason.contains("whale needs 20.0 MB, and"), "{reason}");
    assert!(desk.ollama.bytes() < 7 * MB, "the download has stopped");
    let refused = desk.pull(&json!({"model": "fox", "copies": 3})).await;
    assert!(
        refusal(&refused)
            .0
            .starts_with("3 copies of fox need as many Ollama machines, and 2 can hold one")
    );
    assert_eq!(
        [desk.ollama.models().len(), tower.ollama.models().len()],
        [1, 1]
    );
}

#[tokio::test(start_paused = true)]
async fn a_model_that_a_person_has_deleted_does_not_come_back_by_itself() {
    let (library, key) = (library(), Key::generate().expose());
    let desk = Machine::start("desk", &library, "disk: 9MB", &key, &[]).await;
    assert!(is_success(&desk.pull(&json!({"model": "fox"})).await));
    desk.ollama.delete("fox");
    let laptop = Machine::start("laptop", &library, "disk: 3MB", &key, &[&desk]).await;
    eventually("the laptop knows the room of the desk", async || {
        // A request for an unknown model has the node look again.
        post(&desk.node, "/api/show", r#"{"model": "unknown"}"#).await;
        let nodes = laptop.node.servers().await.nodes;
        nodes[0].storage.is_some() && nodes[0].model_size("fox").is_none()
    })
    .await;
    let seen = laptop.pull(&json!({"model": "fox"})).await;
    assert!(is_success(&seen), "{seen:?}");
    assert!(desk.ollama.models().is_empty());
    assert_eq!(laptop.ollama.models(), ["fox:latest"]);
    // But a person may change their mind.
    let seen = laptop.pull(&json!({"model": "fox", "on": ["desk"]})).await;
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(desk.ollama.models(), ["fox:latest"]);
}

#[tokio::test(start_paused = true)]
async fn a_model_that_has_answered_is_known_to_be_in_memory() {
    let mut library = library();
    // The node looks twice a second what a busy server has in memory.
    library.loading = Duration::from_millis(1_500);
    let ollama = Ollama::start(&library).await;
    ollama.add("own", &[MB]);
    let machine = Machine::with(ollama, "box", "", "", &[]).await;
    let body = json!({"model": "own", "prompt": "hi", "stream": false});
    let answer = post(&machine.node, "/api/generate", &body.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let nodes = machine.node.servers().await.nodes;
    let server = &nodes[0].models[0];
    assert!(server.unloaded.is_empty() && server.loaded.contains_key("own:latest"));
    let list = machine.node.get_json("/api/ps").await;
    assert_eq!(list["models"][0]["context_length"], 4_096, "{list}");
}

/// With one of these loading times, the response to `GET /api/ps` is in flight when the model answers.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_list_from_before_a_model_was_loaded_does_not_count_after_its_answer() {
    for millis in (100..1_500).step_by(200) {
        let mut library = library();
        library.loading = Duration::from_millis(millis);
        library.listing = Duration::from_millis(300);
        let ollama = Ollama::start(&library).await;
        ollama.add("own", &[MB]);
        let machine = Machine::with(ollama, "box", "", "", &[]).await;
        let unloaded = async || {
            let nodes = machine.node.servers().await.nodes;
            nodes[0].models[0].unloaded.len()
        };
        eventually("the node has a list", async || unloaded().await == 1).await;
        let body = json!({"model": "own", "prompt": "hi", "stream": false});
        let answer = post(&machine.node, "/api/generate", &body.to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        sleep(library.listing).await;
        assert_eq!(unloaded().await, 0, "after loading for {millis} ms");
        machine.node.stop().await;
    }
}

/// Has a machine load the model by a request, and kills it. Waits until the other machine has loaded the model.
async fn check_warm_copy(model: &str, path: &str, request: &Value) {
    let (library, key) = (library(), Key::generate().expose());
    let [first, second] = [Ollama::start(&library).await, Ollama::start(&library).await];
    for server in [&first, &second] {
        server.add(model, &[MB]);
        server.add("own2", &[MB]);
    }
    let desk = Machine::with(first, "desk", "", &key, &[]).await;
    let laptop = Machine::with(second, "laptop", "", &key, &[&desk]).await;
    wait_for_members(&[&desk.node, &laptop.node]).await;
    let loaded = post(&desk.node, path, &request.to_string()).await;
    assert_eq!(loaded.status, 200, "{}", loaded.detail());
    let mut machines = [desk, laptop];
    machines.sort_by_key(|machine| machine.ollama.loaded().is_empty());
    let [with, without] = machines;
    assert!(with.ollama.loaded().len() == 1 && without.ollama.loaded().is_empty());
    eventually("the other node knows it", async || {
        let nodes = without.node.servers().await.nodes;
        let servers = nodes.iter().flat_map(|node| &node.models);
        servers.map(|server| server.unloaded.len()).sum::<usize>() == 3
    })
    .await;
    with.node.kill().await;
    drop(with.ollama);
    eventually("the other machine has loaded the model", || {
        without.ollama.loaded().len() == 1
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn another_machine_loads_a_model_before_somebody_asks() {
    let request = json!({"model": "own"});
    check_warm_copy("own", "/api/generate", &request).await;
}

#[tokio::test(start_paused = true)]
async fn another_machine_loads_a_model_for_vectors_before_somebody_asks() {
    let request = json!({"model": "embedder", "input": "hello"});
    check_warm_copy("embedder", "/api/embed", &request).await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_has_just_joined_can_be_named() {
    let (library, key) = (library(), Key::generate().expose());
    let desk = Machine::start("desk", &library, "", &key, &[]).await;
    let ollama = Ollama::start(&library).await;
    let slow = lab::listen();
    let url = format!("http://{}", slow.local_addr().unwrap());
    let target = ollama.url().replace("http://", "");
    let relay = tokio::spawn(async move {
        // The node joins before its server has answered.
        sleep(Duration::from_secs(1)).await;
        loop {
            let mut client = slow.accept().await.unwrap().0;
            let mut server = lab::connect(&target).await;
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let laptop = node(&url, "laptop", "", &key, &[&desk]).await;
    wait_for_members(&[&desk.node, &laptop]).await;
    let seen = desk.pull(&json!({"model": "fox", "on": ["laptop"]})).await;
    assert!(is_success(&seen), "{seen:?}");
    assert_eq!(ollama.models(), ["fox:latest"]);
    relay.abort();
}

/// Relays one request for each connection: a pull to the second address, and everything else to the first.
async fn divert_pulls(listener: TcpListener, usual: SocketAddr, for_pulls: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        let mut client = BufReader::new(listener.accept().await.unwrap().0);
        connections.spawn(async move {
            let mut line = String::new();
            client.read_line(&mut line).await?;
            let is_pull = line.starts_with("POST /api/pull ");
            let mut server = TcpStream::connect(if is_pull { for_pulls } else { usual }).await?;
            let head = format!("{line}connection: close\r\n");
            server.write_all(head.as_bytes()).await?;
            copy_bidirectional(&mut client, &mut server).await
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_pull_is_not_obeyed_by_another_machine_at_the_address() {
    let library = library();
    let desk = Machine::start("desk", &library, "", "", &[]).await;
    let other = Machine::start("other", &library, "disk: 1GB", "", &[&desk]).await;
    let relay = lab::listen();
    let ollama = Ollama::start(&library).await;
    let laptop = TestNode::new("laptop")
        .mesh(QUICK)
        .seed(&desk.node)
        .advertise(&format!("http://{}", relay.local_addr().unwrap()))
        .provider(&format!(
            "{{name: ollama, type: ollama, base_url: '{}'}}",
            ollama.url()
        ))
        .start()
        .await;
    let relay = tokio::spawn(divert_pulls(relay, laptop.address(), other.node.address()));
    wait_for_members(&[&desk.node, &other.node, &laptop]).await;
    eventually("desk knows all servers", async || {
        let nodes = desk.node.servers().await.nodes;
        nodes.len() == 3 && nodes.iter().all(|node| node.storage.is_some())
    })
    .await;

    let seen = desk.pull(&json!({"model": "fox", "on": ["laptop"]})).await;
    assert!(other.ollama.models().is_empty(), "{seen:?}");
    let (reason, _) = refusal(&seen);
    assert!(
        reason.contains("the node at this address is now"),
        "{reason}"
    );
    relay.abort();
}

#[tokio::test(start_paused = true)]
async fn the_lists_are_whole_when_a_server_starts_after_its_node() {
    let mut ollama = Ollama::start(&library()).await;
    ollama.add("own", &[MB]);
    ollama.stop().await;
    let mut machine = Machine::with(ollama, "box", "", "", &[]).await;
    // This makes the node ask its server, which does not run yet.
    get(&machine.node, "/v1/models").await;
    machine.ollama.start_again().await;
    let size = async |model: &str| {
        let list = machine.node.get_json("/api/tags").await;
        let mut models = list["models"].as_array().unwrap().iter();
        models.find(|it| it["name"] == model)?["size"].as_u64()
    };
    // A list is used for a minute, which is longer than this waits.
    eventually("the size is there", async || {
        size("own:latest").await.is_some_and(|size| size > MB)
    })
    .await;
    let body = json!({"model": "mine", "from": "own"});
    let made = change(&machine.node, Method::POST, "/api/create", &body).await;
    assert_eq!(made.status, 200, "{}", made.detail());
    assert_eq!(size("mine:latest").await, size("own:latest").await);
}

/// Sends one of the calls by which Ollama's programs change models.
async fn change(node: &Daemon, method: Method, path: &str, body: &Value) -> Answer {
    let body = Some(body.to_string().into_bytes());
    client()
        .send(&node.url(), method, path, body)
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn commands_of_ollama_work_through_the_mesh() {
    let (library, key) = (library(), Key::generate().expose());
    let ollama = Ollama::start(&library).await;
    ollama.add("own", &[MB]);
    let desk = Machine::with(ollama, "desk", "", &key, &[]).await;
    let laptop = Machine::start("laptop", &library, "", &key, &[&desk]).await;
    wait_for_members(&[&desk.node, &laptop.node]).await;
    let has = async |node: &Daemon, name: &str, copies| {
        eventually("the node knows who has the model", async || {
            let nodes = node.servers().await.nodes;
            nodes
                .iter()
                .filter(|node| node.model_size(name).is_some())
                .count()
                == copies
        })
        .await;
    };
    has(&laptop.node, "own", 1).await;
    let seen = desk.pull(&json!({"model": "own", "on": ["laptop"]})).await;
    assert!(is_success(&seen), "{seen:?}");
    // The next command knows it.
    let nodes = desk.node.servers().await.nodes;
    assert!(nodes.iter().all(|node| node.model_size("own").is_some()));

    // `ollama cp`
    let names = json!({"source": "own", "destination": "mine"});
    let copied = change(&desk.node, Method::POST, "/api/copy", &names).await;
    assert_eq!(copied.status, 200, "{}", copied.detail());
    for machine in [&desk, &laptop] {
        assert_eq!(machine.ollama.models(), ["mine:latest", "own:latest"]);
    }
    // `ollama stop`
    for machine in [&desk, &laptop] {
        machine.ollama.load("own");
    }
    let body = json!({"model": "own", "prompt": "", "keep_alive": "0s"});
    let stopped = change(&desk.node, Method::POST, "/api/generate", &body).await;
    assert_eq!(stopped.status, 200, "{}", stopped.detail());
    assert!(desk.ollama.loaded().is_empty() && laptop.ollama.loaded().is_empty());
    // The clients of Ollama require these fields.
    let body = json!({"model": "own", "messages": [], "keep_alive": 0});
    let stopped: Value = change(&desk.node, Method::POST, "/api/chat", &body)
        .await
        .json()
        .unwrap();
    assert_eq!(
        stopped["message"],
        json!({"role": "assistant", "content": ""})
    );
    assert!(stopped["created_at"].is_string(), "{stopped}");

    // `ollama rm` on the laptop: the model of the desk was there before the mesh.
    let body = json!({"model": "", "name": "own"});
    let kept = change(&laptop.node, Method::DELETE, "/api/delete", &body).await;
    let reason =
        "own is deleted on laptop, but desk keeps own, because a person has installed it there";
    assert!(
        kept.status == 409 && kept.detail().contains(reason),
        "{}",
        kept.detail()
    );
    assert_eq!(laptop.ollama.models(), ["mine:latest"]);
    assert_eq!(desk.ollama.models(), ["mine:latest", "own:latest"]);
    // On the desk it deletes the copy, too.
    let seen = desk.pull(&json!({"model": "own", "on": ["laptop"]})).await;
    assert!(is_success(&seen), "{seen:?}");
    has(&desk.node, "own", 2).await;
    let deleted = change(&desk.node, Method::DELETE, "/api/delete", &body).await;
    assert_eq!(deleted.status, 200, "{}", deleted.detail());
    for machine in [&desk, &laptop] {
        assert_eq!(machine.ollama.models(), ["mine:latest"]);
    }
    let again = change(&desk.node, Method::DELETE, "/api/delete", &body).await;
    assert_eq!(again.status, 404, "{}", again.detail());
}

#[tokio::test(start_paused = true)]
async fn a_file_for_a_new_model_goes_to_the_server_beside_the_node() {
    const HELLO: &str =
        "/api/blobs/sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
    let library = library();
    let machine = Machine::start("box", &library, "disk: 1MB", "", &[]).await;
    let send = async |method, path, body: &[u8]| {
        let (client, url, body) = (client(), machine.node.url(), Some(body.to_vec()));
        let sent = client.send(&url, method, path, body).await;
        sent.unwrap().status.as_u16()
    };
    assert_eq!(send(Method::HEAD, HELLO, b"").await, 404);
    assert_eq!(send(Method::POST, HELLO, b"hello").await, 201);
    assert_eq!(send(Method::HEAD, HELLO, b"").await, 200);
    // A program that makes the model again sends the file again, and reads the answer only if the connection does not break before.
    let mut stream = lab::connect(machine.node.address()).await;
    let length = 20 * MB;
    let head = format!("POST {HELLO} HTTP/1.1\r\nHost: box\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![0; length as usize]).await.unwrap();
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 200");
    let other = HELLO.replace("2cf2", "2cf3");
    assert_eq!(send(Method::POST, &other, b"hello").await, 400);
    let before = machine.ollama.bytes();
    let long = vec![0; 2 * MB as usize];
    assert_eq!(send(Method::POST, &other, &long).await, 500);
    eventually("nothing of the long file is left", || {
        machine.ollama.bytes() == before
    })
    .await;
}
