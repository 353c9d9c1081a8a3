//! A remaining machine fails at each step of a removal. `desk` removes `laptop`, and calls `server` through a relay.

use crate::support::{
    PATIENCE, TestNode, bearer, eventually, get_with, run_with_headers, wait_for_members,
};
use astromesh_core::http::{CallError, Client};
use astromeshd::Daemon;
use maia::key::{Key, Keys, Scope};
use maia::tokio::Tls;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

const TIMES: &str = "gossip_interval: 1, heartbeat_interval: 1, failure_timeout: 4, dead_timeout: 6, stable_after: 1";

/// In this time, a node remembers the other machines, or finds a member dead.
const SETTLE_TIME: Duration = Duration::from_secs(8);

/// The calls of a removal in their order, and its end. A fault begins just before one of them.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Probe,
    AddKey,
    RevokeKey,
    End,
}

const STEPS: [Step; 4] = [Step::Probe, Step::AddKey, Step::RevokeKey, Step::End];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    LostCalls,
    /// This machine cannot replace this file.
    FailedWrite(&'static str, &'static str),
}

/// Forwards connections to `server`. Each call of a removal first asks `calls` whether it may pass.
async fn relay(
    listener: TcpListener,
    server: SocketAddr,
    calls: mpsc::Sender<oneshot::Sender<bool>>,
) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        let calls = calls.clone();
        connections.spawn(async move {
            let mut hello = [0; 1_024];
            client.peek(&mut hello).await.ok()?;
            if String::from_utf8_lossy(&hello).contains("machine.maia.invalid") {
                let (verdict, may_pass) = oneshot::channel();
                drop(calls.send(verdict).await);
                if may_pass.await == Ok(false) {
                    return None;
                }
            }
            let mut server = TcpStream::connect(server).await.ok()?;
            server.set_nodelay(true).ok()?;
            client.set_nodelay(true).ok()?;
            copy_bidirectional(&mut client, &mut server).await.ok()
        });
    }
}

/// The folders of the machines.
struct Homes(TempDir);

impl Homes {
    fn file(&self, machine: &str, name: &str) -> PathBuf {
        self.0.path().join(machine).join(name)
    }

    fn node(&self, machine: &str, keys: &Keys) -> TestNode {
        let (home, file) = (self.0.path().join(machine), self.file(machine, "mesh.key"));
        fs::create_dir(&home).unwrap();
        fs::write(&file, keys.expose()).unwrap();
        let node = TestNode::new(machine).mesh(TIMES).home(home);
        node.api(&format!("key_file: '{}'", file.display()))
    }

    fn keys(&self, machine: &str) -> Keys {
        let text = fs::read_to_string(self.file(machine, "mesh.key"));
        text.unwrap().parse().unwrap()
    }

    async fn remove_laptop(&self, desk: &Daemon) -> Result<Value, CallError> {
        let client = Client::with_key(PATIENCE, Some(Tls::new(&self.keys("desk"))));
        let request = json!({"who": "laptop", "confirmed": true});
        client.post(&desk.url(), "/v1/mesh/remove", &request).await
    }
}

/// Whether the node accepts a key, and whether it accepts a token of that key.
async fn accepts(node: &Daemon, keys: &Keys) -> [bool; 2] {
    let member = Client::with_key(PATIENCE, Some(Tls::new(keys)));
    let by_key = member.get::<Value>(&node.url(), "/v1/models").await;
    let token = keys.sign_token("app", [Scope::Models]).unwrap();
    let by_token = get_with(node, "/v1/models", bearer(&token)).await;
    [by_key.is_ok(), by_token.status == 200]
}

fn unconfirmed(removal: &Value) -> Vec<&str> {
    let machines = removal["machines"].as_array().unwrap().iter();
    let machines = machines.filter(|it| it["unconfirmed"].is_string());
    machines.map(|it| it["name"].as_str().unwrap()).collect()
}

async fn check(fault: Fault, step: Step) {
    let scene = format!("{fault:?} before {step:?}");
    let (homes, old) = (Homes(TempDir::new().unwrap()), Keys::from(Key::generate()));
    let (listener, address) = (lab::listen(), lab::free_address());
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, mut calls) = mpsc::channel(1);
    let relay = tokio::spawn(relay(listener, address, sender));
    let desk = homes.node("desk", &old).start().await;
    let laptop = homes.node("laptop", &old).seed(&desk).start().await;
    let server_node = homes
        .node("server", &old)
        .seed(&desk)
        .advertise(&url)
        .port(address.port());
    let server = server_node.clone().start().await;
    sleep(SETTLE_TIME).await;
    wait_for_members(&[&desk, &laptop, &server]).await;

    // Not even root can write a file whose temporary name is a folder.
    let obstacle = |machine, file| homes.file(machine, file).with_extension("next");
    let mut server = Some(server);
    let mut begin_fault = async || match fault {
        Fault::Kill => server.take().unwrap().kill().await,
        Fault::LostCalls => {}
        Fault::FailedWrite(machine, file) => fs::create_dir(obstacle(machine, file)).unwrap(),
    };
    let (mut steps, mut has_begun) = (STEPS.into_iter(), false);
    let outcome = {
        let mut removal = pin!(homes.remove_laptop(&desk));
        loop {
            let call = tokio::select! {
                outcome = &mut removal => break outcome,
                call = calls.recv() => call.unwrap(),
            };
            if steps.next() == Some(step) {
                begin_fault().await;
                has_begun = true;
            }
            call.send(!has_begun || matches!(fault, Fault::FailedWrite(..)))
                .unwrap();
        }
    };
    if step == Step::End {
        begin_fault().await;
    }
    sleep(SETTLE_TIME).await;

    drop(calls);
    let mut failed = "server";
    if let Fault::FailedWrite(machine, file) = fault {
        fs::remove_dir(obstacle(machine, file)).unwrap();
        failed = machine;
    }
    let server = match server {
        Some(server) => server,
        None => server_node.start().await,
    };
    let assert_replaced = async || {
        for node in [&desk, &server] {
            let what = format!("{scene}: {} refuses the old key", node.name());
            eventually(&what, async || accepts(node, &old).await == [false; 2]).await;
            assert_eq!(
                accepts(node, &homes.keys("desk")).await,
                [true; 2],
                "{scene}"
            );
        }
        assert!(homes.keys("laptop").ids().eq(old.ids()), "{scene}");
        wait_for_members(&[&desk, &server]).await;
    };
    if step == Step::End {
        assert!(unconfirmed(&outcome.unwrap()).is_empty(), "{scene}");
    } else {
        if step == Step::RevokeKey {
            assert_eq!(unconfirmed(&outcome.expect(&scene)), [failed], "{scene}");
            assert_replaced().await;
        } else {
            let error = outcome.expect_err(&scene).to_string();
            let has_way_out = error.contains("--anyway") || error.contains("stop that node");
            assert!(error.contains(failed) && has_way_out, "{scene}: {error}");
            for machine in ["desk", "server"] {
                assert!(homes.keys(machine).ids().eq(old.ids()), "{scene}");
            }
            wait_for_members(&[&desk, &laptop, &server]).await;
        }
        let repeated = homes.remove_laptop(&desk).await.expect(&scene);
        assert!(unconfirmed(&repeated).is_empty(), "{scene}");
    }
    assert_replaced().await;
    relay.abort();
    for node in [desk, laptop, server] {
        node.kill().await;
    }
}

async fn check_each_step(fault: Fault) {
    for step in STEPS.into_iter().rev() {
        Box::pin(check(fault, step)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_killed_machine_is_named_and_drops_the_old_key() {
    check_each_step(Fault::Kill).await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_misses_a_call_is_named_and_drops_the_old_key() {
    check_each_step(Fault::LostCalls).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_machine_that_cannot_write_is_named_and_drops_the_old_key() {
    for machine in ["server", "desk"] {
        check_each_step(Fault::FailedWrite(machine, "mesh.key")).await;
        // Only the last call writes this file.
        Box::pin(check(
            Fault::FailedWrite(machine, "revoked.keys"),
            Step::RevokeKey,
        ))
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_on_a_connection_with_the_old_key_reaches_its_only_node() {
    let (homes, old) = (Homes(TempDir::new().unwrap()), Keys::from(Key::generate()));
    let desk = homes
        .node("desk", &old)
        .services("agents: false")
        .start()
        .await;
    let laptop = homes.node("laptop", &old).services("agents: false");
    let laptop = laptop.seed(&desk).start().await;
    let server = homes.node("server", &old).seed(&desk).start().await;
    sleep(SETTLE_TIME).await;
    wait_for_members(&[&desk, &laptop, &server]).await;
    let assert_runs = async || {
        let token = homes.keys("desk").sign_token("app", [Scope::Run]).unwrap();
        let answer = run_with_headers(&desk, "echo", "s", "hi", bearer(&token)).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
    };
    assert_runs().await;
    homes.remove_laptop(&desk).await.unwrap();
    assert_runs().await;
}
