//! An own server that its node lists after a paid service is a fallback too. Its place among the last attempts.

use super::scene::{
    Form, LUCKY, Server, UNLUCKY, WORK, ask, broken_stream, mesh, with_trusted_tls,
};
use astromeshd::Daemon;
use futures_util::future::{join, join_all};
use lab::servers::raw::{Step, answer};
use std::slice::from_ref;
use tokio::time::sleep;

/// Chance decides which machines are asked first.
const ROUNDS: usize = 12;

/// Starts a node for each list of providers, and sends one chat to the first one.
async fn ask_new_mesh(providers: &[&[String]]) -> String {
    let nodes = mesh(providers).await;
    let answer = ask(&nodes[0], UNLUCKY, Form::Plain).await;
    join_all(nodes.into_iter().map(Daemon::kill)).await;
    answer
}

#[tokio::test(start_paused = true)]
async fn it_answers_when_the_paid_services_before_it_are_down() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        paid.set_trouble(broken_stream());
        let paid_first = [paid.provider.clone(), own.provider.clone()];
        let own_first = [own.provider.clone(), paid.provider.clone()];
        for _ in 0..ROUNDS {
            let answer = ask_new_mesh(&[&[], &paid_first, &paid_first, &own_first]).await;
            assert_eq!(answer, "own");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn it_answers_when_the_paid_fallback_has_no_credit() {
    with_trusted_tls(async |tls| {
        let (own, third) = (Server::local("own").await, Server::local("third").await);
        let paid = Server::paid(tls).await;
        own.set_trouble(vec![Step::Cut]);
        paid.set_trouble(vec![answer(402, r#"{"error":"Insufficient credits"}"#)]);
        let usual = [own.provider.clone(), paid.provider.clone()];
        let behind_service = [paid.without_model(), third.provider.clone()];
        for _ in 0..ROUNDS {
            let answer = ask_new_mesh(&[&[], &usual, &usual, &behind_service]).await;
            assert_eq!(answer, "third");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn after_its_broken_stream_a_server_of_the_same_name_answers() {
    with_trusted_tls(async |tls| {
        let (broken, sound) = (Server::local("own").await, Server::local("own").await);
        broken.set_trouble(broken_stream());
        let service = Server::paid(tls).await;
        let behind_service = [service.without_model(), broken.provider.clone()];
        let (broken, sound) = (from_ref(&broken.provider), from_ref(&sound.provider));
        for _ in 0..ROUNDS {
            let answer = ask_new_mesh(&[&[], broken, sound, &behind_service]).await;
            assert_eq!(answer, "own");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_own_server_takes_the_last_attempt_from_a_paid_fallback() {
    with_trusted_tls(async |tls| {
        for is_behind_service in [false, true].repeat(ROUNDS / 2) {
            let own = join_all([(); 3].map(|()| Server::local("own"))).await;
            let paid = Server::paid(tls).await;
            for server in &own {
                server.set_trouble(vec![Step::Cut]);
            }
            let usual = |place: usize| [own[place].provider.clone(), paid.provider.clone()];
            let third = match is_behind_service {
                true => vec![paid.without_model(), own[2].provider.clone()],
                false => vec![own[2].provider.replace("name: own", "name: paid")],
            };
            let nodes = mesh(&[&[], &usual(0), &usual(1), &third]).await;
            let answer = ask(&nodes[0], UNLUCKY, Form::Plain).await;
            let crashed = own.iter().filter(|it| it.unlucky_runs() > 0);
            assert_eq!(crashed.count(), 2, "{third:?}");
            assert_eq!(answer, "paid", "{third:?}");
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_behind_a_service_does_not_use_up_the_paid_fallback() {
    with_trusted_tls(async |tls| {
        for _ in 0..ROUNDS {
            let own = join_all([(); 2].map(|()| Server::local("own"))).await;
            let paid = Server::paid(tls).await;
            for server in &own {
                server.set_trouble(vec![Step::Cut]);
            }
            let usual = [own[0].provider.clone(), paid.provider.clone()];
            let behind_service = [paid.without_model(), own[1].provider.clone()];
            let nodes = mesh(&[&[], &usual, &behind_service]).await;
            // The first chat keeps one machine busy, so the second begins at the other.
            let (_, answer) = join(ask(&nodes[0], LUCKY, Form::Plain), async {
                sleep(WORK / 5).await;
                ask(&nodes[0], UNLUCKY, Form::Plain).await
            })
            .await;
            assert_eq!((answer.as_str(), paid.unlucky_runs()), ("paid", 1));
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_request_crashes_only_two_own_servers_behind_a_service() {
    with_trusted_tls(async |tls| {
        let own = join_all(["a", "b", "c"].map(Server::local)).await;
        let mut providers = vec![Server::paid(tls).await.without_model()];
        for server in &own {
            server.set_trouble(vec![Step::Cut]);
            providers.push(server.provider.clone());
        }
        let nodes = mesh(&[&providers]).await;
        ask(&nodes[0], UNLUCKY, Form::Plain).await;
        let mut runs: Vec<_> = own.iter().map(Server::unlucky_runs).collect();
        runs.sort();
        // A connection may only have been stale, so the request is sent again on a new one.
        assert_eq!(runs, [0, 2, 2]);
    })
    .await;
}
