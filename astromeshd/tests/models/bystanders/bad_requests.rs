//! Several requests in a row fail at a server that has a paid fallback. Beside a healthy server, no good chat is paid for. Beside a broken
//! one, all are answered, and it is used again when it has healed.

use super::scene::{
    Form, LUCKY, Place, Server, UNLUCKY, WORK, ask, ask_exactly, mesh, slowly, unique,
    with_trusted_tls,
};
use crate::support::{CHAT, TestNode, chats, open, post};
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::sample;
use lab::servers::engine::{self, Kind};
use lab::servers::known_errors::KnownError;
use lab::servers::raw::{Step, answer, end, part, stream};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

const SECOND: Duration = Duration::from_secs(1);

/// How many nodes with a server and the fallback are behind a gateway. With none, the client calls the only node.
const WORKERS: [usize; 3] = [0, 1, 2];

/// Each way in which a server can fail a request.
fn failures() -> Vec<(&'static str, Vec<Step>)> {
    let error = |place: Place, words| place.steps(KnownError::with(words)).unwrap();
    let garbled = |place| error(place, "Failed to parse input");
    let word = part("data: {\"choices\":[{\"delta\":{\"content\":\"One \"}}]}\n\n");
    vec![
        ("slow 500", slowly(garbled(Place::Status))),
        ("quick 500", garbled(Place::Status)),
        ("failed load", slowly(error(Place::Status, "cudaMalloc"))),
        ("slow 502", slowly(vec![answer(502, "bad gateway")])),
        ("quick 502", vec![answer(502, "bad gateway")]),
        ("closed connection", vec![Step::Cut]),
        ("error event", garbled(Place::FirstEvent)),
        ("unfinished stream", vec![stream(), word.clone(), end()]),
        (
            "cut stream",
            vec![stream(), word, Step::Wait(WORK), Step::Cut],
        ),
    ]
}

/// The client calls the first node.
async fn start_nodes(workers: usize, own: &[String], paid: &Server) -> Vec<Daemon> {
    let with_fallback = |own: &String| [own.clone(), paid.provider.clone()];
    let lists: Vec<_> = own.iter().map(with_fallback).collect();
    let mut providers: Vec<&[String]> = vec![&[]];
    providers.extend(lists[..workers].iter().map(|list| &list[..]));
    let nodes = match workers {
        0 => vec![TestNode::new("solo").providers(&lists[0]).start().await],
        _ => mesh(&providers).await,
    };
    sleep(SECOND).await;
    nodes
}

struct Servers {
    own: [Server; 2],
    paid: Server,
}

impl Servers {
    async fn start(tls: &TlsAcceptor) -> Self {
        Self {
            own: [Server::local("own").await, Server::local("own").await],
            paid: Server::paid(tls).await,
        }
    }

    async fn start_nodes(&self, workers: usize) -> Vec<Daemon> {
        let own = self.own.each_ref().map(|it| it.provider.clone());
        start_nodes(workers, &own, &self.paid).await
    }
}

fn assert_all_right(wrong: &[String]) {
    let (count, scenes) = (wrong.len(), wrong.join("\n"));
    assert!(wrong.is_empty(), "{count} scenes are wrong:\n{scenes}");
}

#[tokio::test(start_paused = true)]
async fn no_good_chat_is_paid_for_beside_a_healthy_server() {
    with_trusted_tls(async |tls| {
        let (servers, mut scenes, mut wrong) = (Servers::start(tls).await, Vec::new(), Vec::new());
        for failure in failures() {
            for count in (1..=6).rev() {
                scenes.extend(WORKERS.map(|workers| (failure.clone(), count, workers)));
            }
        }
        for ((name, steps), count, workers) in sample(scenes, 19) {
            for server in &servers.own {
                server.set_trouble(steps.clone());
            }
            let nodes = servers.start_nodes(workers).await;
            // The bad requests are neighbours in the queue, and the good ones wait behind them.
            let texts = [vec![UNLUCKY; count], vec![LUCKY; 8]].concat();
            let chats = (0..).zip(texts).map(async |(place, text)| {
                sleep(WORK / 10 * place).await;
                ask(&nodes[0], text, Form::Tools).await
            });
            let mut got = join_all(chats).await.split_off(count);
            got.push(ask(&nodes[0], LUCKY, Form::Tools).await);
            if got.iter().any(|server| server != "own") {
                wrong.push(format!("{count} x {name}, {workers} workers: {got:?}"));
            }
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
        assert!(servers.own[0].unlucky_runs() > 0);
        assert_all_right(&wrong);
    })
    .await;
}

/// Sends a chat up to three times, as an SDK does. Returns whether it is answered, and whether it has waited or was sent again.
async fn ask_until_answered(node: &Daemon) -> (bool, bool) {
    let (question, start) = (unique(LUCKY), Instant::now());
    for tries in 1..=3 {
        if ask_exactly(node, &question, Form::Plain).await == "paid" {
            return (true, tries > 1 || start.elapsed() > SECOND * 3 / 2);
        }
    }
    (false, true)
}

#[tokio::test(start_paused = true)]
async fn all_chats_are_answered_beside_a_broken_server_which_is_used_again_when_it_has_healed() {
    with_trusted_tls(async |tls| {
        let (servers, mut wrong) = (Servers::start(tls).await, Vec::new());
        let scenes = failures().into_iter();
        let scenes = scenes.flat_map(|failure| WORKERS.map(|workers| (failure.clone(), workers)));
        for ((name, steps), workers) in sample(scenes, 10) {
            let nodes = servers.start_nodes(workers).await;
            for server in &servers.own {
                server.set_breakdown(Some(steps.clone()));
            }
            let chats = (0..30).map(async |second| {
                sleep(SECOND * second).await;
                ask_until_answered(&nodes[0]).await
            });
            let got = join_all(chats).await;
            let answered = got.iter().filter(|(is_answered, _)| *is_answered).count();
            let harmed = got.iter().filter(|(_, is_harmed)| *is_harmed).count();

            for server in &servers.own {
                server.set_breakdown(None);
            }
            sleep(30 * SECOND).await;
            let later = ask(&nodes[0], LUCKY, Form::Plain).await;
            if answered < 30 || harmed > 12 || later != "own" {
                wrong.push(format!(
                    "{name}, {workers} workers: {answered} answered, {harmed} harmed, then {later}"
                ));
            }
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
        assert_all_right(&wrong);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_prompt_moves_no_chat_and_a_hung_engine_does() {
    with_trusted_tls(async |tls| {
        // A server that has read a long prompt quickly does not need long for the next one.
        let long = |word: &str| format!("{word} ").repeat(2_000);
        let short = || "write".to_owned();
        let scenes = [
            (short(), long("read"), false),
            (short(), short(), true),
            (long("write"), long("more"), true),
        ];
        let scenes = scenes.iter().flat_map(|scene| [(scene, 0), (scene, 1)]);
        for ((earlier, prompt, is_hung), workers) in sample(scenes, 2) {
            let (own, paid) = (
                engine::Server::start(Kind::LlamaCpp, 4).await,
                Server::paid(tls).await,
            );
            let nodes = start_nodes(workers, &[own.provider("own", "")], &paid).await;
            assert_eq!(chats::ask_all(&nodes[0], &[earlier]).await, 1);
            if *is_hung {
                own.engine.block();
            }
            let later = async {
                sleep(40 * SECOND).await;
                let body = chats::chat("m", "greet").to_string();
                post(&nodes[0], CHAT, &body).await.status
            };
            let body = chats::chat("m", prompt).to_string();
            let (_first, status) = tokio::join!(open(&nodes[0], CHAT, &body), later);
            assert_eq!(
                (status.as_u16(), paid.lucky_runs() > 0),
                (200, *is_hung),
                "{workers} workers"
            );
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_long_prompt_explains_a_silence_for_twice_its_usual_time() {
    with_trusted_tls(async |tls| {
        // The server has needed a minute for half of the prompt.
        for (seconds, is_paid) in [(200, false), (270, true)] {
            let own = engine::Server::start(Kind::LlamaCpp, 4).await;
            let paid = Server::paid(tls).await;
            let nodes = start_nodes(0, &[own.provider("own", "")], &paid).await;
            assert_eq!(chats::ask_all(&nodes[0], &["write"]).await, 1);
            let earlier = "read ".repeat(2_000);
            assert_eq!(chats::ask_all(&nodes[0], &[&earlier]).await, 1);
            own.engine.block();
            let later = async {
                sleep(seconds * SECOND).await;
                let body = chats::chat("m", "greet").to_string();
                drop(timeout(10 * SECOND, post(&nodes[0], CHAT, &body)).await);
            };
            let body = chats::chat("m", &"more ".repeat(4_000)).to_string();
            let first = timeout((seconds + 20) * SECOND, open(&nodes[0], CHAT, &body));
            drop(tokio::join!(first, later));
            assert_eq!(paid.lucky_runs() > 0, is_paid, "after {seconds} s");
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn chats_behind_a_long_prompt_do_not_delay_the_fallback_of_a_hung_engine() {
    with_trusted_tls(async |tls| {
        for (seconds, is_paid) in [(80, false), (95, true)] {
            let own = engine::Server::start(Kind::LlamaCpp, 4).await;
            let paid = Server::paid(tls).await;
            let nodes = start_nodes(0, &[own.provider("own", "")], &paid).await;
            assert_eq!(chats::ask_all(&nodes[0], &["write"]).await, 1);
            own.engine.block();
            let send = async |after: u32, prompt: &str| {
                sleep(after * SECOND).await;
                let body = chats::chat("m", prompt).to_string();
                let left = (seconds + 3 - after) * SECOND;
                timeout(left, open(&nodes[0], CHAT, &body)).await
            };
            let long = "more ".repeat(4_000);
            let _open = tokio::join!(send(0, &long), send(15, "write"), send(seconds, "greet"));
            assert_eq!(paid.lucky_runs() > 0, is_paid, "after {seconds} s");
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_chat_is_paid_for_because_others_have_left_an_ollama_that_another_program_uses() {
    with_trusted_tls(async |tls| {
        let own = engine::Server::start(Kind::Ollama, 1).await;
        let paid = Server::paid(tls).await;
        let nodes = start_nodes(0, &[own.provider("own", "")], &paid).await;
        assert_eq!(chats::ask_all(&nodes[0], &["write"; 2]).await, 2);
        own.engine.block();
        for person in ["ana", "bob"] {
            let body = chats::chat("m", &format!("greet {person}")).to_string();
            let answer = timeout(12 * SECOND, post(&nodes[0], CHAT, &body)).await;
            assert!(answer.is_err());
        }
        sleep(15 * SECOND).await;
        let other_program = async {
            sleep(10 * SECOND).await;
            own.engine.unblock();
        };
        let body = chats::chat("m", "greet eve").to_string();
        let (answer, ()) = tokio::join!(post(&nodes[0], CHAT, &body), other_program);
        assert_eq!((answer.status.as_u16(), paid.lucky_runs()), (200, 0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_a_node_with_a_paid_fallback_sends_a_probe_and_not_for_one_error() {
    with_trusted_tls(async |tls| {
        let Servers { own, paid } = Servers::start(tls).await;
        let second = Server::local("second").await;
        own[0].set_trouble(failures().remove(0).1);
        for (next, probes) in [
            (second.without_model(), 0),
            (paid.without_model(), 0),
            (paid.provider.clone(), 1),
        ] {
            let node = TestNode::new("solo").providers(&[own[0].provider.clone(), next]);
            let node = node.start().await;
            sleep(SECOND).await;
            for expected in [0, probes] {
                ask(&node, UNLUCKY, Form::Plain).await;
                sleep(SECOND).await;
                assert_eq!((own[0].probes(), paid.probes()), (expected, 0));
            }
            node.kill().await;
        }
    })
    .await;
}
