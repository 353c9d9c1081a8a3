//! A model server whose engine hangs while it passes its health checks is found, and a server that is silent for a harmless reason is not.

use crate::support::chats::{ask, ask_all, chat, is_whole};
use crate::support::provider_node::node;
use crate::support::{
    CHAT, Reports, STEADY, TestNode, eventually, open, post, settle, steady_member,
};
use astromesh_core::clock;
use astromesh_core::report::mesh_summary::problems;
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::engine::{Kind, SILENCE, Server, TOKEN_GAP};
use lab::{throughout, within};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

async fn is_stalled(node: &Daemon) -> bool {
    let trouble = node.status().await.providers.remove(0).trouble;
    trouble.is_some_and(|trouble| trouble.starts_with("has stalled"))
}

/// A node with only this server, which has listed its models.
pub(crate) async fn solo(server: &Server, more: &str) -> Daemon {
    let node = node(&[server.provider("p", more)], &[]).await;
    eventually("the models are listed", async || {
        node.status().await.providers[0].models > 0
    })
    .await;
    node
}

/// A member with only this server.
pub(crate) async fn worker(name: &str, gateway: &Daemon, server: &Server, more: &str) -> Daemon {
    let provider = server.provider("p", more);
    TestNode::new(name)
        .mesh(STEADY)
        .seed(gateway)
        .provider(&provider)
        .default_stop_delay()
        .start()
        .await
}

fn with_tools(mut chat: Value) -> Value {
    chat["tools"] = json!([{"type": "function", "function": {"name": "f"}}]);
    chat
}

/// Runs `clients`, and checks that the server of `node` is not taken for stalled meanwhile.
async fn without_alarm<T>(node: &Daemon, clients: impl Future<Output = T>) -> T {
    let watch = async {
        loop {
            assert!(!is_stalled(node).await, "a false alarm");
            sleep(SECOND / 2).await;
        }
    };
    tokio::select! {
        result = clients => result,
        () = watch => unreachable!(),
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_streams_of_a_stalled_engine_are_finished_elsewhere_and_the_mesh_reports_it() {
    let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
    let (hangs, works) = (
        Server::start(Kind::Unknown, 16).await,
        Server::start(Kind::Unknown, 16).await,
    );
    let ana = worker("ana", &gateway, &hangs, "parallel: 16").await;
    let bob = worker("bob", &gateway, &works, "parallel: 16").await;
    settle(&[&gateway, &ana, &bob]).await;
    let is_reported = async || {
        let mesh = gateway.status().await.mesh.unwrap();
        let mut problems = problems(&mesh).into_iter();
        problems.any(|problem| problem.text.starts_with("ana/p: has stalled: model \"m\""))
    };
    let stall = async {
        sleep(4 * SECOND).await;
        hangs.engine.block();
        let (before, start) = (works.streams(), Instant::now());
        assert!(hangs.streams() >= 2);
        within(15 * SECOND, "its streams go on elsewhere", async || {
            works.streams() == before + hangs.streams()
        })
        .await;
        assert!(start.elapsed() >= 9 * SECOND, "the probe gets its time");
    };
    let (whole, ()) = tokio::join!(ask_all(&gateway, &["write"; 6]), stall);
    assert_eq!(whole, 6);
    assert_eq!((hangs.probes(), works.probes()), (1, 0));

    eventually("the gateway reports the stall", is_reported).await;
    let before = hangs.streams();
    assert_eq!(ask_all(&gateway, &["write again"; 4]).await, 4);
    assert_eq!(hangs.streams(), before);
    throughout(SILENCE, "it stays reported without requests", is_reported).await;
    hangs.engine.unblock();
    within(3 * SECOND, "it recovers", async || !is_stalled(&ana).await).await;
    eventually("the gateway knows that", async || !is_reported().await).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_full_server_has_stalled_if_three_streams_stop_together() {
    let server = Server::start(Kind::Unknown, 3).await;
    let node = solo(&server, "").await;
    let stall = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
        sleep(SILENCE).await;
        server.engine.unblock();
    };
    let (whole, ()) = tokio::join!(ask_all(&node, &["write"; 3]), stall);
    // No other server could have finished them, so they have waited.
    assert_eq!((whole, server.streams()), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn the_only_server_is_given_up_two_minutes_after_its_stall() {
    let server = Server::start(Kind::Unknown, 4).await;
    let node = solo(&server, "parallel: 4").await;
    let stall = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        Instant::now()
    };
    let (whole, start) = tokio::join!(ask_all(&node, &["write"]), stall);
    assert_eq!(whole, 0);
    // The search for another server takes half a minute.
    assert!(
        (160..170).contains(&start.elapsed().as_secs()),
        "{:?}",
        start.elapsed()
    );
    let answer = post(&node, CHAT, &chat("m", "write").to_string()).await;
    assert_eq!(answer.status, 503);
    assert!(String::from_utf8_lossy(&answer.body).contains("p has stalled"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_that_arrive_during_a_stall_do_not_hide_it() {
    let server = Server::start(Kind::Unknown, 64).await;
    let node = solo(&server, "parallel: 64").await;
    let stall = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
    };
    let long = chat("m", &"write ".repeat(10_000));
    let later = (6..16).map(|second| ask(&node, second * SECOND, long.clone()));
    tokio::select! {
        _ = async { tokio::join!(ask_all(&node, &["write"; 2]), join_all(later)) } => unreachable!(),
        () = stall => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_silent_while_the_engine_works_is_no_stall() {
    let server = Server::start(Kind::Unknown, 4).await;
    let node = solo(&server, "parallel: 4").await;
    let whole = without_alarm(&node, ask_all(&node, &["buffer"; 3])).await;
    assert_eq!((whole, server.streams()), (3, 3));
    assert_eq!(server.probes(), 2, "after 5 s, and 30 s later");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_server_whose_only_slot_is_busy_gets_no_probe() {
    for setting in ["parallel: 1", ""] {
        let server = Server::start(Kind::Unknown, 1).await;
        let node = solo(&server, setting).await;
        let whole = without_alarm(&node, ask_all(&node, &["buffer", "write"])).await;
        assert_eq!((whole, server.probes()), (2, 0), "{setting}");
    }
}

#[tokio::test(start_paused = true)]
async fn equal_requests_that_fill_a_server_may_fall_silent_together() {
    let server = Server::start(Kind::Unknown, 4).await;
    let node = solo(&server, "parallel: 4").await;
    let chats = [(); 4].map(|()| ask(&node, Duration::ZERO, chat("m", "buffer")));
    assert_eq!(without_alarm(&node, join_all(chats)).await, [true; 4]);
    assert_eq!(server.streams(), 4);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_long_prompt_or_a_load_that_blocks_the_engine_is_no_stall() {
    for blocking in [chat("m", &"read ".repeat(2_000)), chat("other", "load")] {
        let server = Server::start(Kind::Unknown, 8).await;
        let node = solo(&server, "parallel: 8").await;
        let clients = async {
            tokio::join!(
                ask_all(&node, &["write"; 3]),
                ask(&node, 4 * SECOND, blocking)
            )
        };
        assert_eq!(without_alarm(&node, clients).await, (3, true));
        assert_eq!(server.streams(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_request_may_wait_for_its_model() {
    let server = Server::start(Kind::Unknown, 8).await;
    let node = solo(&server, "parallel: 8").await;
    let whole = without_alarm(&node, ask_all(&node, &["load"])).await;
    assert_eq!((whole, server.probes()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_waits_for_a_slow_client_has_not_stalled() {
    let server = Server::start(Kind::Unknown, 8).await;
    let node = solo(&server, "parallel: 8").await;
    let slow = async {
        let unread = open(&node, CHAT, &chat("m", "flood").to_string()).await;
        sleep(SILENCE / 2).await;
        assert_eq!(*server.engine.obstacles.borrow(), 1, "the engine waits");
        is_whole(unread).await
    };
    let clients = async { tokio::join!(ask_all(&node, &["write"; 3]), slow) };
    assert_eq!(without_alarm(&node, clients).await, (3, true));
    assert_eq!(server.probes(), 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_prompt_may_block_the_engine_after_its_client_has_left() {
    // In the second case, the server is idle when the client leaves, and the same client asks again.
    for streams in [1, 0, 3] {
        let server = Server::start(Kind::LlamaCpp, 4).await;
        let node = solo(&server, "").await;
        let stop = async {
            let long = ask(&node, 4 * SECOND, chat("m", &"read ".repeat(2_000)));
            assert!(timeout(7 * SECOND, long).await.is_err());
            ask(&node, SECOND, chat("m", "greet")).await
        };
        let prompts = vec!["write"; streams];
        let clients = async { tokio::join!(ask_all(&node, &prompts), stop) };
        assert_eq!(without_alarm(&node, clients).await, (streams, true));
    }
}

/// Without a GPU, llama.cpp needs two thirds of a gap for each token of such a prompt, and a sixth for a short one.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_token_of_a_long_prompt_may_take_longer() {
    let server = Server::start(Kind::LlamaCpp, 4).await;
    let node = solo(&server, "").await;
    let prompt = chat("m", &format!("read {}", "7".repeat(6_000)));
    let prefill = async {
        sleep(5 * SECOND).await;
        server.engine.block();
        sleep(6_000 * TOKEN_GAP * 2 / 3).await;
        server.engine.unblock();
    };
    let long = ask(&node, 4 * SECOND, prompt);
    let clients = async { tokio::join!(ask_all(&node, &["write"]), long, prefill) };
    assert_eq!(without_alarm(&node, clients).await, (1, true, ()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_short_prompt_may_have_many_tokens() {
    let numbers = chat("m", &format!("read {}", "7".repeat(2_000)));
    let mut picture = chat("m", "read");
    let part = json!({"type": "image_url", "image_url": {"url": "https://example.com/a.png"}});
    picture["messages"] = json!([picture["messages"][0], {"role": "user", "content": [part]}]);
    for blocking in [numbers, picture] {
        let server = Server::start(Kind::LlamaCpp, 4).await;
        let node = solo(&server, "").await;
        let long = ask(&node, 4 * SECOND, blocking);
        let clients = async { tokio::join!(ask_all(&node, &["write"]), long) };
        assert_eq!(without_alarm(&node, clients).await, (1, true));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stall_is_found_after_a_client_has_left_during_its_prompt() {
    let server = Server::start(Kind::LlamaCpp, 4).await;
    let node = solo(&server, "").await;
    let long = ask(&node, Duration::ZERO, chat("m", &"read ".repeat(2_000)));
    assert!(timeout(3 * SECOND, long).await.is_err());
    let stall = async {
        sleep(SILENCE + 2 * SECOND).await;
        server.engine.block();
        within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
    };
    tokio::select! {
        _ = ask_all(&node, &["write"]) => unreachable!(),
        () = stall => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_probe_makes_ollama_load_nothing() {
    let server = Server::start(Kind::Ollama, 4).await;
    let node = solo(&server, "parallel: 4").await;
    let mut body = chat("m", "buffer");
    body["options"] = json!({"use_mmap": false});
    let client = async { is_whole(open(&node, "/api/chat", &body.to_string()).await).await };
    assert!(without_alarm(&node, client).await);
    sleep(5 * SECOND).await;
    assert_eq!((server.probes(), server.engine.loads()), (2, 1));
}

/// Ollama runs one request at a time for some families of models, whatever its settings say.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_silent_request_may_have_the_only_slot_of_ollama_whatever_parallel_says() {
    let server = Server::start(Kind::Ollama, 1).await;
    let node = solo(&server, "parallel: 4").await;
    let call = ask(&node, Duration::ZERO, with_tools(chat("m", "buffer")));
    assert!(without_alarm(&node, call).await);
    let mut whole = chat("m", "think");
    whole["stream"] = false.into();
    let whole = async { open(&node, CHAT, &whole.to_string()).await };
    let clients = async { tokio::join!(whole, ask(&node, SECOND, chat("m", "greet"))) };
    let (whole, is_greeted) = without_alarm(&node, clients).await;
    assert_eq!((whole.status().as_u16(), is_greeted), (200, true));
    assert_eq!(server.probes(), 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stall_of_ollama_is_found_and_concerns_one_model() {
    let plain = ("parallel: 4", chat("m", "write"));
    // With tools, only the slots count that the node has seen in use.
    for (setting, body) in [plain, ("", with_tools(chat("m", "write")))] {
        let server = Server::start(Kind::Ollama, 4).await;
        let node = solo(&server, setting).await;
        if setting.is_empty() {
            assert_eq!(ask_all(&node, &["write"; 2]).await, 2);
        }
        let stall = async {
            sleep(4 * SECOND).await;
            server.engine.block();
            within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
            let list = node.servers().await;
            let listed = &list.nodes[0].models[0];
            assert!(listed.outage_of("m").is_some());
            assert_eq!(listed.outage().or(listed.outage_of("other")), None);
        };
        tokio::select! {
            _ = ask(&node, Duration::ZERO, body) => unreachable!(),
            () = stall => {}
        }
    }
}

/// A node with two default Ollama servers that have loaded the model.
async fn with_two_ollamas() -> (Daemon, [Server; 2]) {
    let servers = [
        Server::start(Kind::Ollama, 1).await,
        Server::start(Kind::Ollama, 1).await,
    ];
    let providers = [servers[0].provider("a", ""), servers[1].provider("b", "")];
    let node = node(&providers, &[]).await;
    sleep(2 * SECOND).await;
    assert_eq!(ask_all(&node, &["write"; 4]).await, 4);
    assert!(servers.iter().all(|server| server.streams() > 0));
    (node, servers)
}

/// Two people ask at once, and wait for 12 s. Returns how many leave without an answer.
async fn ask_pair(node: &Daemon, prompt: &str) -> usize {
    let person = async |name| {
        let body = with_tools(chat("m", &format!("{prompt} {name}")));
        timeout(12 * SECOND, ask(node, Duration::ZERO, body)).await != Ok(true)
    };
    let have_left = join_all(["ana", "bob"].map(person)).await;
    sleep(2 * SECOND).await;
    have_left.into_iter().filter(|has_left| *has_left).count()
}

#[tokio::test(start_paused = true)]
async fn a_hung_ollama_gets_no_questions_after_two_clients_have_left_it() {
    let (node, [hung, _other]) = with_two_ollamas().await;
    hung.engine.block();
    let mut lost = Vec::new();
    for round in 0..6 {
        lost.push(ask_pair(&node, &format!("greet {round}")).await);
    }
    assert_eq!(lost, [1, 1, 0, 0, 0, 0]);
    assert!(!is_stalled(&node).await, "other programs may be using it");

    hung.engine.unblock();
    sleep(2 * SECOND).await;
    let before = hung.streams();
    assert_eq!(ask_pair(&node, "greet again").await, 0);
    assert_eq!(hung.streams(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn clients_that_give_up_long_prompts_cause_no_probe() {
    let (node, servers) = with_two_ollamas().await;
    servers.iter().for_each(|server| server.engine.block());
    for round in 0..4 {
        let prompt = format!("greet {round} {}", "code ".repeat(1_000));
        assert_eq!(ask_pair(&node, &prompt).await, 2);
    }
    assert_eq!(servers.map(|server| server.probes()), [0, 0]);
}

/// An Ollama whose engine has hung for over two minutes, and whose client has left. Its runner expires after `keep_alive`.
async fn hung_ollama(keep_alive: Duration) -> (Server, Daemon) {
    let server = Server::start(Kind::Ollama, 4).await;
    let node = solo(&server, "parallel: 4").await;
    let end = clock::text(clock::now() + 130 * SECOND + keep_alive);
    server.engine.expires_at.set(end).unwrap();
    let hang = async {
        sleep(4 * SECOND).await;
        server.engine.block();
        within(15 * SECOND, "it is found", async || is_stalled(&node).await).await;
    };
    tokio::select! {
        _ = ask_all(&node, &["write"]) => unreachable!(),
        () = hang => {}
    }
    sleep(130 * SECOND).await;
    (server, node)
}

#[tokio::test(start_paused = true)]
async fn probes_do_not_pause_if_ollama_keeps_its_runner() {
    let (server, node) = hung_ollama(3_600 * SECOND).await;
    server.engine.unblock();
    sleep(2 * SECOND).await;
    assert!(!is_stalled(&node).await);
}

#[tokio::test(start_paused = true)]
async fn probes_pause_so_that_ollama_can_end_a_hung_runner() {
    let (server, node) = hung_ollama(300 * SECOND).await;
    let probes = server.probes();
    sleep(310 * SECOND).await;
    assert_eq!((server.probes(), is_stalled(&node).await), (probes, true));

    // A refused request ends the pause, so its retry is answered.
    server.engine.unblock();
    let body = chat("m", "greet");
    assert_eq!(post(&node, CHAT, &body.to_string()).await.status, 503);
    assert!(ask(&node, 5 * SECOND, body).await);
    assert_eq!(server.engine.loads(), 1);
}

/// Lets the HTTP front of a server stand still for so many seconds, from four seconds on.
async fn pause_front(server: &Server, seconds: u32) {
    sleep(4 * SECOND).await;
    server.engine.pause_front(true);
    sleep(seconds * SECOND).await;
    server.engine.pause_front(false);
}

#[tokio::test(start_paused = true)]
async fn the_streams_of_the_only_server_outlast_a_pause_of_its_front() {
    for seconds in [6, 100] {
        let server = Server::start(Kind::Vllm, 8).await;
        let node = solo(&server, "").await;
        let (whole, ()) =
            tokio::join!(ask_all(&node, &["write"; 4]), pause_front(&server, seconds));
        assert_eq!((whole, server.streams()), (4, 4), "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn failed_health_checks_end_only_the_answers_that_another_server_can_continue() {
    let mut structured = chat("m", "write");
    structured["response_format"] = json!({"type": "json_object"});
    for (body, is_other_alive, is_moved) in [
        (chat("m", "write"), true, true),
        (with_tools(chat("m", "write")), true, true),
        (chat("m", "write"), false, false),
        (structured, true, false),
        (with_tools(chat("m", "call")), true, false),
    ] {
        let gateway = steady_member("gateway", &[], "agents: false, inference: false").await;
        let pauses = Server::start(Kind::Vllm, 8).await;
        let other = Server::start(Kind::Vllm, 8).await;
        let ana = worker("ana", &gateway, &pauses, "").await;
        settle(&[&gateway, &ana]).await;
        let bob = async {
            let bob = worker("bob", &gateway, &other, "").await;
            settle(&[&gateway, &ana, &bob]).await;
            if !is_other_alive {
                let drain = r#"{"node_id": "self", "drain": true}"#;
                assert_eq!(post(&bob, "/v1/mesh/drain", drain).await.status, 200);
            }
            pause_front(&pauses, 8).await;
            bob
        };
        let (is_whole, _bob) = tokio::join!(ask(&gateway, Duration::ZERO, body.clone()), bob);
        let streams = (pauses.streams(), other.streams());
        assert_eq!(
            (is_whole, streams),
            (true, (1, usize::from(is_moved))),
            "{body}"
        );
    }
}
