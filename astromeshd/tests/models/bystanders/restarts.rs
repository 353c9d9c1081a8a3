//! A proxy answers 502 while its server restarts. Beside a paid fallback, that costs no more than the restart itself.

use super::scene::{Form, LUCKY, Server, WORK, ask, ask_many, mesh, with_trusted_tls};
use crate::support::TestNode;
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::raw::{Step, answer};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// A node with these `providers`, alone or behind a gateway. The client calls the first node.
async fn start_nodes(providers: &[String], has_gateway: bool) -> Vec<Daemon> {
    let nodes = match has_gateway {
        true => mesh(&[&[], providers]).await,
        false => vec![TestNode::new("solo").providers(providers).start().await],
    };
    sleep(SECOND).await;
    assert_eq!(ask(&nodes[0], LUCKY, Form::Plain).await, "own");
    nodes
}

#[tokio::test(start_paused = true)]
async fn no_chat_is_paid_for_two_seconds_after_a_restart_behind_a_proxy() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        let providers = [own.provider.clone(), paid.provider.clone()];
        for has_gateway in [false, true] {
            let nodes = start_nodes(&providers, has_gateway).await;
            let chats = async |count| {
                let mut servers = Vec::new();
                for _ in 0..count {
                    let chat = ask(&nodes[0], LUCKY, Form::Plain);
                    servers.push(tokio::join!(chat, sleep(SECOND / 2)).0);
                }
                servers
            };
            let probes = own.probes();
            own.set_breakdown(Some(vec![answer(502, "bad gateway")]));
            assert_eq!(chats(4).await, ["paid"; 4]);
            assert!(own.probes() > probes);
            own.set_breakdown(None);
            assert_eq!(chats(10).await[4..], ["own"; 6], "gateway: {has_gateway}");
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_waits_for_a_restart_if_the_fallback_lacks_its_api() {
    with_trusted_tls(async |tls| {
        let (own, paid) = (Server::local("own").await, Server::paid(tls).await);
        let without_chats = paid
            .provider
            .replace("models:", "apis: [messages], models:");
        let providers = [own.provider.clone(), without_chats];
        for failure in [answer(502, "bad gateway"), Step::Cut] {
            for has_gateway in [false, true] {
                let nodes = start_nodes(&providers, has_gateway).await;
                let restart = async {
                    sleep(WORK / 2).await;
                    own.set_breakdown(Some(vec![failure.clone()]));
                    sleep(SECOND / 2).await;
                    own.set_breakdown(None);
                };
                let (got, ()) = tokio::join!(ask_many(&nodes[0], LUCKY, Form::Plain, 11), restart);
                // One request meets the restart.
                let answered = got.iter().filter(|server| *server == "own").count();
                assert_eq!(answered, 10, "gateway: {has_gateway}: {got:?}");
                join_all(nodes.into_iter().map(Daemon::kill)).await;
            }
        }
    })
    .await;
}
