//! A restart does not make a node forget which members, agents and models are missing.

use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, get, post, post_json, post_with, run,
    wait_for_members, write_agent,
};
use astromesh_core::api::CLIENT_HEADER;
use astromesh_core::clock;
use astromesh_core::config::settings::Environment;
use astromeshd::Daemon;
use hyper::HeaderMap;
use lab::servers::scripted::{MockServer, reply_json};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const GATEWAY: &str = "services: {agents: false, inference: false}";
const WORKER: &str = "services: {inference: false}";
const SAMPLES: [&str; 2] = [
    include_str!("../../../tests/released/0.1.7/node/last_seen.json"),
    include_str!("../../../tests/released/0.1.8/node/last_seen.json"),
];
const HOUR: u64 = 60 * 60;
const DAY: u64 = 24 * HOUR;

/// A machine with a folder, on which nodes are started.
struct Machine {
    name: &'static str,
    port: u16,
    node: TestNode,
    folder: TempDir,
}

impl Machine {
    fn alone(name: &'static str, spec: &str) -> Self {
        Self {
            name,
            port: lab::free_address().port(),
            node: TestNode::new(name).spec(spec),
            folder: TempDir::new().unwrap(),
        }
    }

    fn member(name: &'static str, seeds: &[&Self], spec: &str) -> Self {
        let mut machine = Self::alone(name, spec);
        let seeds = seeds.iter().map(|seed| seed.address());
        machine.node = machine.node.mesh(QUICK).seed_urls(seeds);
        machine
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder
            .path()
            .join(format!("own/node-{}/{name}", self.name))
    }

    fn store(&self, text: &str) {
        fs::create_dir_all(self.file("")).unwrap();
        fs::write(self.file("last_seen.json"), text).unwrap();
    }

    async fn start(&self) -> Daemon {
        let mut settings = self
            .node
            .clone()
            .folder(&self.folder)
            .port(self.port)
            .settings();
        settings.environment =
            Environment::empty().with_own_file(self.folder.path().join("own/runtime.yaml"));
        let node = Daemon::start(settings).await.unwrap();
        eventually("it is ready", async || {
            get(&node, "/readyz").await.status == 200
        })
        .await;
        node
    }

    async fn restart(&self, node: Daemon) -> Daemon {
        pass_timeouts().await;
        node.kill().await;
        pass_timeouts().await;
        self.start().await
    }
}

/// Afterwards, killed nodes are dead, and the others have exchanged and stored their lists.
async fn pass_timeouts() {
    sleep(Duration::from_secs(8)).await;
}

/// A llama.cpp, which answers for any name. Without a model, it is loading.
struct Llama {
    server: MockServer,
    model: Arc<Mutex<Option<&'static str>>>,
}

impl Llama {
    async fn start(name: &'static str) -> Self {
        let model = Arc::new(Mutex::new(Some(name)));
        let shared = Arc::clone(&model);
        let server = MockServer::with_list(move |request, _| {
            match (*shared.lock().unwrap(), request.path.as_str()) {
                (None, _) => reply_json(503, &json!({"error": {"message": "Loading model"}})),
                (Some(id), "/v1/models") => {
                    reply_json(200, &json!({"data": [{"id": id, "owned_by": "llamacpp"}]}))
                }
                (Some(id), _) => reply_json(200, &json!({"model": id})),
            }
        });
        Self {
            server: server.await,
            model,
        }
    }
}

fn providers(servers: &[&Llama]) -> String {
    let providers = servers.iter().enumerate().map(|(number, llama)| json!({"name": format!("p{number}"), "base_url": llama.server.url("/v1")}));
    format!("providers: {}", Value::from_iter(providers))
}

/// Asserts which model answers a chat and an embedding for `model`, or the status of the error.
async fn assert_answer(node: &Daemon, model: &str, expected: &str) {
    for path in [CHAT, "/v1/embeddings"] {
        let answer = post_json(node, path, &json!({"model": model})).await;
        let body: Value = answer.json().unwrap();
        let found = body["model"].as_str().unwrap_or(answer.status.as_str());
        assert_eq!(
            found,
            expected,
            "{model} by {path} at {}: {body}",
            node.name()
        );
    }
}

async fn is_target(node: &Daemon, address: &str) -> bool {
    node.get_text("/v1/mesh/targets").await.contains(address)
}

async fn forget(node: &Daemon, who: &str) {
    let answer = post_json(node, "/v1/mesh/forget", &json!({"node_id": who})).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    pass_timeouts().await;
}

#[tokio::test(start_paused = true)]
async fn no_other_model_answers_for_an_own_server_that_is_loading_at_the_start() {
    let (wanted, other) = (Llama::start("wanted").await, Llama::start("other").await);
    let mut machine = Machine::alone("desk", &providers(&[&other, &wanted]));
    machine.store("{\"providers\": [damaged");
    let mut node = machine.start().await;
    assert_answer(&node, "wanted", "wanted").await;
    *wanted.model.lock().unwrap() = None;
    for _ in 0..2 {
        node = machine.restart(node).await;
        assert_answer(&node, "wanted", "503").await;
    }

    // A newer list ends the memory of a name, and so does the removal of the provider.
    *wanted.model.lock().unwrap() = Some("newer");
    eventually("the list is read", async || {
        get(&node, "/v1/models/newer").await.status == 200
    })
    .await;
    *wanted.model.lock().unwrap() = None;
    let node = machine.restart(node).await;
    pass_timeouts().await;
    let stored = fs::read_to_string(machine.file("last_seen.json")).unwrap();
    assert!(!stored.contains("wanted"), "{stored}");
    assert_answer(&node, "newer", "503").await;
    machine.node = TestNode::new(machine.name).spec(&providers(&[&other]));
    assert_answer(&machine.restart(node).await, "newer", "other").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_other_model_answers_for_a_stopped_member_also_through_a_new_gateway() {
    let (wanted, other) = (Llama::start("wanted").await, Llama::start("other").await);
    let attic = Machine::member("attic", &[], &providers(&[&other]));
    let node = attic.start().await;
    let desk = Machine::member("desk", &[&attic], &providers(&[&wanted]))
        .start()
        .await;
    pass_timeouts().await;
    desk.stop().await;
    let node = attic.restart(node).await;
    let gateway = Machine::member("gateway", &[&attic], GATEWAY).start().await;
    wait_for_members(&[&node, &gateway]).await;
    // Until the gateway has the last list of `attic`, it passes on the 503 from there.
    let status = post(&gateway, CHAT, r#"{"model": "wanted"}"#).await.status;
    assert!(status == 503 || status == 404, "{status}");
    pass_timeouts().await;
    // The new gateway has never seen the name.
    for (node, status) in [(&node, "503"), (&gateway, "404")] {
        assert_answer(node, "wanted", status).await;
        assert_answer(node, "never-listed", "404").await;
        let error = post(node, CHAT, r#"{"model": "wanted"}"#).await.body;
        let error = String::from_utf8(error).unwrap();
        assert!(error.contains("mesh forget desk on attic"), "{error}");
    }

    // It returns without its folder, and its server is not ready.
    *wanted.model.lock().unwrap() = None;
    let desk = Machine::member("desk", &[&attic], &providers(&[&wanted]))
        .start()
        .await;
    pass_timeouts().await;
    assert_answer(&node, "wanted", "503").await;
    desk.stop().await;
    let node = attic.restart(node).await;
    forget(&node, "desk").await;
    assert_answer(&node, "wanted", "other").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_dead_member_stays_dead_until_one_node_forgets_it_for_all() {
    let one = Machine::member("one", &[], GATEWAY);
    let two = Machine::member("two", &[&one], GATEWAY);
    let lost = Machine::member("lost", &[&one], "");
    write_agent(
        lost.folder.path(),
        "coder",
        "model: {primary: {provider: echo}}",
    );
    let (first, second, worker) = (one.start().await, two.start().await, lost.start().await);
    let id = worker.id().to_string();
    for node in [worker, second] {
        pass_timeouts().await;
        node.kill().await;
    }
    // It becomes ready although all its stored members are dead.
    let nodes = [one.restart(first).await, two.start().await];
    pass_timeouts().await;
    for node in &nodes {
        assert!(is_target(node, &lost.address()).await);
        assert_eq!(run(node, "coder", "hi").await.status, 503);
    }
    forget(&nodes[0], &id).await;
    for node in &nodes {
        assert!(!is_target(node, &lost.address()).await, "{}", node.name());
        assert_eq!(run(node, "coder", "hi").await.status, 404);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_member_returns_at_a_new_address_and_its_namesake_does_not_stand_in() {
    let machine = Machine::member("gateway", &[], GATEWAY);
    let [twin, lost, moved] = ["pi"; 3].map(|name| Machine::member(name, &[&machine], ""));
    write_agent(
        lost.folder.path(),
        "coder",
        "model: {primary: {provider: echo}}",
    );
    let (gateway, twin, worker) = (
        machine.start().await,
        twin.start().await,
        lost.start().await,
    );
    pass_timeouts().await;
    worker.kill().await;
    let gateway = machine.restart(gateway).await;
    wait_for_members(&[&gateway, &twin]).await;
    let remembered = async || {
        pass_timeouts().await;
        let addresses = fs::read_to_string(machine.file("members.json")).unwrap();
        [
            is_target(&gateway, &lost.address()).await,
            addresses.contains(&lost.address()),
            run(&gateway, "coder", "hi").await.status == 503,
        ]
    };
    assert_eq!(remembered().await, [true; 3]);
    let _worker = moved.start().await;
    assert_eq!(remembered().await, [false; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_released_file_keeps_the_dead_for_a_day_and_names_for_30_days() {
    let (loading, other) = (Llama::start("own").await, Llama::start("other").await);
    *loading.model.lock().unwrap() = None;
    let ages = [
        (DAY / 2, true, "503"),
        (29 * DAY, false, "503"),
        (31 * DAY, false, "other"),
    ];
    let cases = SAMPLES
        .iter()
        .flat_map(|sample| ages.map(|age| (sample, age)));
    for (sample, (age, is_dead, answer)) in cases {
        let machine = Machine::member("attic", &[], &providers(&[&other, &loading]));
        let sample = sample.replace("http://127.0.0.1:8080", &loading.server.url(""));
        let mut file: Value = serde_json::from_str(&sample).unwrap();
        for time in ["/dead/0/died", "/members/0/seen", "/providers/0/seen"] {
            *file.pointer_mut(time).unwrap() = (clock::unix_time().as_secs() - age).into();
        }
        machine.store(&file.to_string());
        let node = machine.start().await;
        pass_timeouts().await;
        assert_eq!(is_target(&node, "127.0.0.1:8001").await, is_dead, "{age}");
        for model in ["own", "wanted", "its-alias"] {
            assert_answer(&node, model, answer).await;
        }
    }
}

/// The file of a node that remembers so many pods with the agent `coder` and the model `wanted`. `pod-0` was the last one, at `seen`.
fn file_with_pods(count: u64, seen: u64) -> String {
    let pods = (0..count).map(|number| {
        let (name, server) = (format!("pod-{number}"), json!({"name": "p", "models": ["wanted"]}));
        json!({"node_id": format!("id-{number}"), "name": name, "seen": seen - 2 * number, "agents": ["coder"], "servers": [server]})
    });
    let mut file: Value = serde_json::from_str(SAMPLES[0]).unwrap();
    json!({"mesh": file["mesh"].take(), "members": Value::from_iter(pods)}).to_string()
}

#[tokio::test(start_paused = true)]
async fn after_a_day_an_agent_is_not_found_unless_another_model_would_answer() {
    const RUN: &str = "/v1/agents/coder/run";
    // The llama.cpp lacks the model of the pods, and so takes no unknown name. A server without a list does.
    let (llama, without_list) = (Llama::start("other").await, Llama::start("other").await);
    *without_list.model.lock().unwrap() = None;
    for (age, servers, expected) in [
        (23 * HOUR, &[][..], [503, 503, 503]),
        (25 * HOUR, &[], [404, 404, 503]),
        (25 * HOUR, &[&llama], [404, 404, 503]),
        (25 * HOUR, &[&without_list], [404, 503, 503]),
    ] {
        let machine = Machine::member("attic", &[], &providers(servers));
        // An odd time is not midnight, which stands for a whole day.
        machine.store(&file_with_pods(
            10,
            (clock::unix_time().as_secs() - age) | 1,
        ));
        let node = machine.restart(machine.start().await).await;
        let worker = Machine::member("worker", &[&machine], WORKER);
        let _other = worker.start().await;
        pass_timeouts().await;
        let of_cli = HeaderMap::from_iter([(CLIENT_HEADER, "astromeshctl/0.1.7".parse().unwrap())]);
        let answers = [
            run(&node, "coder", "hi").await,
            post_with(&node.url(), RUN, r#"{"query": "hi"}"#, of_cli).await,
            post(&node, CHAT, r#"{"model": "wanted"}"#).await,
        ];
        for (answer, status) in answers.into_iter().zip(expected) {
            let text = String::from_utf8(answer.body).unwrap();
            assert_eq!(answer.status, status, "{age}: {text}");
            let advice = if status == 404 {
                "last seen 1d ago on pod-0"
            } else {
                "mesh forget pod-0 on attic"
            };
            assert!(
                text.contains(advice) && text.contains("7 more") && !text.contains("pod-3"),
                "{text}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_time_that_a_release_has_rounded_down_does_not_shorten_the_day() {
    let machine = Machine::member("attic", &[], "");
    machine.store(&file_with_pods(
        10,
        ((clock::unix_time().as_secs() + HOUR) / DAY - 1) * DAY,
    ));
    let node = machine.start().await;
    let worker = Machine::member("worker", &[&machine], WORKER);
    let _other = worker.start().await;
    pass_timeouts().await;
    assert_eq!(run(&node, "coder", "hi").await.status, 503);
}

#[tokio::test(start_paused = true)]
async fn machines_that_are_off_for_a_weekend_are_still_expected() {
    for (count, other, of_agent) in [
        (2, Some(WORKER), 503),
        (3, None, 503),
        (3, Some(GATEWAY), 503),
        (3, Some(WORKER), 404),
    ] {
        let machine = Machine::member("attic", &[], "");
        let friday = clock::unix_time().as_secs() - 3 * DAY;
        machine.store(&file_with_pods(count, friday));
        let node = machine.start().await;
        let second = other.map(|spec| Machine::member("second", &[&machine], spec));
        let _second = match &second {
            Some(second) => Some(second.start().await),
            None => None,
        };
        pass_timeouts().await;
        let statuses = [
            run(&node, "coder", "hi").await.status,
            post(&node, CHAT, r#"{"model": "wanted"}"#).await.status,
        ];
        assert_eq!(statuses, [of_agent, 503], "{count} off, beside {other:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn former_members_that_shared_an_address_can_each_be_forgotten() {
    let machine = Machine::member("attic", &[], "");
    let url = format!(r#""url":"http://{}","agents""#, lab::free_address());
    machine.store(&file_with_pods(10, clock::unix_time().as_secs()).replace(r#""agents""#, &url));
    let node = machine.start().await;
    for name in ["pod-0", "pod-1"] {
        forget(&node, name).await;
    }
}

/// The file of a node whose provider at `server` has listed the model `wanted`.
fn file_with_wanted(server: &MockServer) -> String {
    let provider = json!({"base_url": server.url("/v1"), "seen": clock::unix_time().as_secs(), "models": ["wanted"]});
    json!({"providers": [provider]}).to_string()
}

#[tokio::test(start_paused = true)]
async fn a_stored_name_does_not_hide_the_server_that_has_got_the_model() {
    let (former, next) = (Llama::start("wanted").await, Llama::start("other").await);
    let machine = Machine::alone("desk", &providers(&[&former, &next]));
    machine.store(&file_with_wanted(&former.server));
    *former.model.lock().unwrap() = None;
    let node = machine.start().await;
    sleep(Duration::from_secs(3)).await;
    *next.model.lock().unwrap() = Some("wanted");
    assert_answer(&node, "wanted", "wanted").await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_name_of_a_silent_server_does_not_delay_its_replica() {
    let silent = Llama {
        server: MockServer::with_list(|_, _| None).await,
        model: Arc::default(),
    };
    let replica = Llama::start("wanted").await;
    let machine = Machine::alone("desk", &providers(&[&silent, &replica]));
    machine.store(&file_with_wanted(&silent.server));
    let node = machine.start().await;
    for round in 0..30 {
        sleep(Duration::from_millis(500)).await;
        let start = tokio::time::Instant::now();
        assert_answer(&node, "wanted", "wanted").await;
        // The first request finds no list at all, and waits a second for those of both servers.
        assert_eq!(start.elapsed().as_secs(), u64::from(round == 0), "{round}");
    }
}
