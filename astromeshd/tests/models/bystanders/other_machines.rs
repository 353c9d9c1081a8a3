//! The fallback of one node, beside the server of another machine.

use super::scene::{
    Form, LUCKY, Place, Scene, Server, UNLUCKY, WORK, ask, ask_many, broken_stream, mesh,
    with_trusted_tls,
};
use crate::support::{Reports, TestNode, eventually, header_map, post_json, post_with, settle};
use astromeshd::Daemon;
use futures_util::future::{join, join_all};
use lab::Link;
use lab::servers::known_errors::KnownError;
use lab::servers::raw::{Step, answer};
use serde_json::json;
use std::ops::Range;
use std::slice::from_ref;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

/// The providers of a node whose first server lacks the model.
async fn with_fallback(paid: &Server) -> [String; 2] {
    [
        Server::local("empty").await.without_model(),
        paid.provider.clone(),
    ]
}

/// A gateway, a node with only the fallback for the model, and a node with its server.
async fn start(tls: &TlsAcceptor) -> Scene {
    let (own, second) = (Server::local("own").await, Server::paid(tls).await);
    let nodes = mesh(&[&[], &with_fallback(&second).await, from_ref(&own.provider)]).await;
    Scene { nodes, own, second }
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_the_other_machine_until_it_is_gone() {
    with_trusted_tls(async |tls| {
        let mut scene = start(tls).await;
        for node in &scene.nodes {
            assert_eq!(
                ask_many(node, LUCKY, Form::Plain, 6).await,
                ["own"; 6],
                "{}",
                node.name()
            );
        }
        scene.nodes.pop().unwrap().kill().await;
        for node in &scene.nodes {
            assert_eq!(
                ask_many(node, LUCKY, Form::Plain, 6).await,
                ["paid"; 6],
                "{}",
                node.name()
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_fallback_of_one_machine_answers_also_when_the_retry_budget_is_empty() {
    with_trusted_tls(async |tls| {
        let servers = [Server::local("own").await, Server::local("other").await];
        let paid = Server::paid(tls).await;
        let with_fallback = [servers[0].provider.clone(), paid.provider.clone()];
        let nodes = mesh(&[&[], &with_fallback, from_ref(&servers[1].provider)]).await;
        servers[0].set_breakdown(Some(vec![answer(503, r#"{"error":"full"}"#)]));
        servers[1].set_breakdown(Some(vec![answer(500, r#"{"error":"failed"}"#)]));
        for _ in 0..20 {
            assert_eq!(
                ask_many(&nodes[0], LUCKY, Form::Plain, 10).await,
                ["paid"; 10]
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_second_fallback_answers_however_many_machines_have_failed() {
    with_trusted_tls(async |tls| {
        let event = Place::FirstEvent.steps(KnownError::with("Failed to parse input"));
        let firsts = [
            ("500", error(500)),
            ("503", error(503)),
            ("event", event.unwrap()),
        ];
        for machines in 2..=4 {
            for (kind, own) in [("error", error(500)), ("crash", vec![Step::Cut])] {
                for (trouble, first) in firsts.clone() {
                    let got = ask_two_fallbacks(tls, &vec![0..2; machines], &own, first).await;
                    assert_eq!(
                        got,
                        ("paid".to_owned(), 1),
                        "{machines} machines, {kind}, {trouble}"
                    );
                }
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_second_fallback_answers_after_two_crashes_and_a_broken_stream() {
    with_trusted_tls(async |tls| {
        let got = ask_two_fallbacks(tls, &[0..2, 0..2], &[Step::Cut], broken_stream()).await;
        assert_eq!(got, ("paid".to_owned(), 1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_only_fallback_gets_two_runs_however_many_machines_have_failed() {
    with_trusted_tls(async |tls| {
        for machines in 2..=4 {
            let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
            own.set_trouble(error(500));
            paid.set_trouble(error(500));
            let both = [own.provider.clone(), paid.provider.clone()];
            let mut all = vec![&both[..]; machines];
            all.insert(0, &[]);
            let nodes = mesh(&all).await;
            ask(&nodes[0], UNLUCKY, Form::Plain).await;
            assert_eq!(paid.unlucky_runs(), 2, "{machines} machines");
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_broken_streams_of_own_servers_take_no_run_from_the_fallbacks() {
    with_trusted_tls(async |tls| {
        let (own, failing) = (Server::local("own").await, Server::paid(tls).await);
        let next = Server::paid(tls).await;
        own.set_trouble(error(500));
        failing.set_trouble(broken_stream());
        let machine = [
            own.provider.clone(),
            failing.provider.clone(),
            next.provider.replace("name: paid", "name: next"),
        ];
        let nodes = mesh(&[&[], &machine, &machine, &machine]).await;
        let (answer, ()) = join(ask(&nodes[0], UNLUCKY, Form::Plain), async {
            sleep(WORK / 2).await;
            own.set_trouble(broken_stream());
        })
        .await;
        assert_eq!(answer, "paid");
        let runs = [&own, &failing, &next].map(Server::unlucky_runs);
        assert_eq!(runs, [3, 1, 1]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_paid_stream_that_always_breaks_runs_three_times() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        own.set_trouble(error(503));
        paid.set_trouble(broken_stream());
        let both = [own.provider.clone(), paid.provider.clone()];
        let nodes = mesh(&[&[], &both, &both]).await;
        ask(&nodes[0], UNLUCKY, Form::Plain).await;
        assert_eq!(paid.unlucky_runs(), 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_fallback_of_each_crashed_machine_is_asked() {
    with_trusted_tls(async |tls| {
        // Chance decides which machine is asked first.
        for lists in [[0..1, 1..2], [1..2, 0..1]].iter().cycle().take(8) {
            let got = ask_two_fallbacks(tls, lists, &[Step::Cut], error(503)).await;
            assert_eq!(got, ("paid".to_owned(), 1), "{lists:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn after_two_crashes_the_crash_or_the_refusal_of_a_fallback_ends_the_request() {
    with_trusted_tls(async |tls| {
        let (lists, cut) = ([0..2, 0..2, 0..2], vec![Step::Cut]);
        assert_eq!(ask_two_fallbacks(tls, &lists, &cut, cut.clone()).await.1, 0);
        for status in [400, 403] {
            let refusal = vec![answer(status, r#"{"error":"blocked"}"#)];
            let (text, runs) = ask_two_fallbacks(tls, &lists, &cut, refusal).await;
            assert!(
                text.contains("blocked") && runs == 0,
                "{status}: {text}, {runs} runs"
            );
        }
    })
    .await;
}

fn error(status: u16) -> Vec<Step> {
    vec![answer(status, r#"{"error":"failed"}"#)]
}

/// Sends one chat through a gateway to machines whose `own` servers fail it. There are two fallbacks, and `lists` says which of them
/// each machine has. The `first` fallback fails the chat too. Returns the answer, and the runs at the second fallback.
async fn ask_two_fallbacks(
    tls: &TlsAcceptor,
    lists: &[Range<usize>],
    own: &[Step],
    first: Vec<Step>,
) -> (String, usize) {
    let (local, failing) = (Server::local("own").await, Server::paid(tls).await);
    let second = Server::paid(tls).await;
    local.set_trouble(own.to_vec());
    failing.set_trouble(first);
    let fallbacks = [
        failing.provider.clone(),
        second.provider.replace("name: paid", "name: next"),
    ];
    let machine =
        |list: &Range<usize>| [from_ref(&local.provider), &fallbacks[list.clone()]].concat();
    let machines: Vec<_> = lists.iter().map(machine).collect();
    let mut all: Vec<_> = machines.iter().map(Vec::as_slice).collect();
    all.insert(0, &[]);
    let nodes = mesh(&all).await;
    let answer = ask(&nodes[0], UNLUCKY, Form::Plain).await;
    join_all(nodes.into_iter().map(Daemon::kill)).await;
    (answer, second.unlucky_runs())
}

#[tokio::test(start_paused = true)]
async fn a_request_that_a_held_fallback_answers_does_not_count_as_unavailable() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        own.set_trouble(vec![answer(500, r#"{"error":"failed"}"#)]);
        let both = [own.provider.clone(), paid.provider.clone()];
        let nodes = mesh(&[&[], &both, &both]).await;
        assert_eq!(ask(&nodes[0], UNLUCKY, Form::Plain).await, "paid");
        let count = async |outcome| {
            nodes[0]
                .metric_sum(&["requests_ended_total", outcome])
                .await
        };
        assert_eq!(
            (count("unavailable").await, count("forwarded").await),
            (0, 1)
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_does_not_work_comes_after_the_fallback() {
    with_trusted_tls(async |tls| {
        let (own, late) = (Server::local("own").await, Server::local("late").await);
        let paid = Server::paid(tls).await;
        let both = [own.provider.clone(), paid.provider.clone()];
        let nodes = mesh(&[&[], &both, &both, from_ref(&late.provider)]).await;
        own.set_trouble(vec![answer(500, r#"{"error":"failed"}"#)]);
        late.set_breakdown(Some(vec![answer(401, r#"{"error":"wrong key"}"#)]));
        eventually("the late server has failed a chat", async || {
            ask_many(&nodes[0], LUCKY, Form::Plain, 3).await;
            late.lucky_runs() > 0
        })
        .await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(ask(&nodes[0], UNLUCKY, Form::Plain).await, "paid");
        assert_eq!(late.unlucky_runs(), 0);

        paid.set_trouble(vec![answer(503, r#"{"error":"down"}"#)]);
        assert_eq!(ask(&nodes[0], UNLUCKY, Form::Plain).await, "late");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_list_of_models_has_the_entry_of_the_own_server() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("workstation").await, Server::paid(tls).await);
        let nodes = mesh(&[&[], &[own.provider.clone(), paid.provider.clone()]]).await;
        for node in &nodes {
            let list = node.get_json("/v1/models").await;
            assert_eq!(list["data"][0]["owned_by"], "workstation", "{list}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_fallback_answers_what_the_other_machine_fails() {
    with_trusted_tls(async |tls| {
        let mut troubles = vec![vec![Step::Cut]];
        for words in [
            "Failed to parse input",
            "context window",
            "does not support tools",
        ] {
            for place in [Place::Status, Place::FirstEvent] {
                troubles.extend(place.steps(KnownError::with(words)));
            }
        }
        for (number, trouble) in troubles.into_iter().enumerate() {
            let scene = start(tls).await;
            scene.own.set_trouble(trouble);
            for node in &scene.nodes {
                assert_eq!(
                    ask(node, UNLUCKY, Form::Tools).await,
                    "paid",
                    "{number}, {}",
                    node.name()
                );
            }
            scene.stop().await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_fallback_answers_for_a_silent_machine() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        let desk = mesh(&[&with_fallback(&paid).await]).await.remove(0);
        let (link, address) = (
            Link::new(Duration::from_millis(1), 1_000),
            lab::free_address(),
        );
        let mini = TestNode::new("mini").seed(&desk).provider(&own.provider);
        let mini = mini.host(&address.ip().to_string()).port(address.port());
        let mini = mini
            .advertise(&format!("http://{}", link.relay_to(address)))
            .start()
            .await;
        settle(&[&desk, &mini]).await;
        ask(&desk, LUCKY, Form::Plain).await;

        link.pause(Duration::from_secs(600));
        mini.kill().await;
        let start = Instant::now();
        assert_eq!(ask_many(&desk, LUCKY, Form::Plain, 3).await, ["paid"; 3]);
        assert!(start.elapsed().as_secs() < 10, "{:?}", start.elapsed());
        eventually("the machine is suspect", async || {
            desk.get_text("/v1/mesh/state")
                .await
                .contains("\"suspect\"")
        })
        .await;
        let start = Instant::now();
        assert_eq!(ask(&desk, LUCKY, Form::Plain).await, "paid");
        assert!(start.elapsed().as_millis() < 200, "{:?}", start.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_http_fallback_and_a_node_with_only_a_paid_service_keep_their_shares() {
    with_trusted_tls(async |tls| {
        let (own, other) = (Server::local("own").await, Server::local("other").await);
        let paid = Server::paid(tls).await;
        let behind_service = [paid.without_model(), other.provider];
        let nodes = mesh(&[&[own.provider], &behind_service, &[paid.provider]]).await;
        let mut got = ask_many(&nodes[0], LUCKY, Form::Plain, 12).await;
        got.sort();
        got.dedup();
        assert_eq!(got, ["other", "own", "paid"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_response_that_the_fallback_has_stored_is_continued_there() {
    with_trusted_tls(async |tls| {
        let scene = start(tls).await;
        let (gateway, path) = (&scene.nodes[0], "/v1/responses");
        let only_paid = header_map(&[("x-astromesh-provider", "paid")]);
        post_with(&gateway.url(), path, r#"{"model":"m","input":"hi"}"#, only_paid).await;
        for turn in 0..10 {
            let body = json!({"model": "m", "input": turn.to_string(), "previous_response_id": "resp_paid"});
            let answer = post_json(gateway, path, &body).await;
            assert_eq!(answer.headers["x-astromesh-provider"], "paid");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_voice_has_its_home_at_a_fallback() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        let nodes = mesh(&[&with_fallback(&paid).await, &[own.provider, paid.provider]]).await;
        for voice in 0..12 {
            let body = json!({"model": "m", "input": "Hello.", "voice": format!("v{voice}")});
            let answer = post_json(&nodes[0], "/v1/audio/speech", &body).await;
            assert_eq!(answer.headers["x-astromesh-provider"], "own");
        }
    })
    .await;
}
