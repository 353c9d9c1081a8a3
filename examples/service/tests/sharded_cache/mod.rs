//! Runs the example `sharded_cache` through a rolling restart, a crash, a partition and a wrong key.

mod deployment;

use super::{ask, send};
use deployment::{ALL, Deployment};
use hyper::StatusCode;
use lab::{VirtualNetwork, eventually, ok_if};
use maia::key::Key;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::sleep;

/// More than fit into one batch of a handover for each pair of owners.
const KEYS: usize = 500;

fn key(number: usize) -> String {
    format!("cart-{number}")
}

/// The first `count` keys of the test, and the leader's key `rates`.
fn keys(count: usize) -> Vec<String> {
    (0..count).map(key).chain(["rates".to_owned()]).collect()
}

async fn put(at: SocketAddr, number: usize, value: &str) {
    let (status, text) = send(at, "PUT", &format!("/keys/{}", key(number)), value).await;
    assert_eq!(status, StatusCode::OK, "{}: {text}", key(number));
}

async fn assert_value(at: SocketAddr, number: usize, value: &str) {
    let found = ask(at, "GET", &format!("/keys/{}", key(number))).await;
    assert_eq!(found, (StatusCode::OK, value.to_owned()), "{}", key(number));
}

/// Three instances that have [`KEYS`] keys with the value `first`.
async fn filled(network: Option<VirtualNetwork>) -> Deployment {
    let mut cache = Deployment::new(network);
    for place in ALL {
        cache.start(place).await;
    }
    for number in 0..KEYS {
        put(cache.addresses[number % ALL.len()], number, "first").await;
    }
    cache.wait_for_balance(&ALL, &keys(KEYS)).await;
    cache
}

/// The instances that a load balancer calls. A request holds the lock, so none is in flight at an instance that was removed.
type Backends = Mutex<Vec<SocketAddr>>;

/// Until no backend is left, checks a key, replaces it, and adds a new key to `values`, each at another instance.
async fn send_requests(backends: &Backends, values: &mut Vec<String>) {
    for round in 0.. {
        let backends = backends.lock().await;
        if backends.is_empty() {
            return;
        }
        let at = |step: usize| backends[(round + step) % backends.len()];
        let (number, value) = (round * 7 % values.len(), format!("round {round}"));
        assert_value(at(0), number, &values[number]).await;
        put(at(1), number, &value).await;
        assert_value(at(2), number, &value).await;
        put(at(3), values.len(), &value).await;
        values[number].clone_from(&value);
        values.push(value);
        drop(backends);
        sleep(Duration::from_millis(10)).await;
    }
}

/// Whether each line about a step of the leader's task says that it begins.
fn steps(cache: &Deployment) -> Vec<bool> {
    let log = cache.log();
    let lines = log.lines().filter(|line| line.contains("a refresh "));
    lines.map(|line| line.contains("begins")).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rolling_restart_fails_no_request_loses_no_key_and_cuts_no_step() {
    let mut cache = filled(None).await;
    let backends = Mutex::new(cache.addresses.to_vec());
    let mut values = vec!["first".to_owned(); KEYS];
    let rollout = async {
        for place in ALL.into_iter().rev() {
            let address = cache.addresses[place];
            let is_in_step = || steps(&cache).last() == Some(&true);
            eventually("the leader is in a step", is_in_step).await;
            backends.lock().await.retain(|other| *other != address);
            assert!(cache.take(place).stop().await.success());
            cache.start(place).await;
            backends.lock().await.push(address);
        }
        backends.lock().await.clear();
    };
    tokio::join!(rollout, send_requests(&backends, &mut values));

    cache.wait_for_balance(&ALL, &keys(values.len())).await;
    for (number, value) in values.iter().enumerate() {
        assert_value(cache.addresses[number % ALL.len()], number, value).await;
    }
    let steps = steps(&cache);
    let alternate = steps.windows(2).all(|pair| pair[0] != pair[1]);
    assert!(alternate, "a step was cut off, or ran beside another one");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_keys_and_the_task_survive_a_killed_leader() {
    let mut cache = filled(None).await;
    let killed = cache.leader(&ALL).await;
    let (_, rates) = ask(cache.addresses[killed], "GET", "/keys/rates").await;
    cache.take(killed).process.kill().await.expect("it runs");
    let others: Vec<usize> = ALL.into_iter().filter(|it| *it != killed).collect();
    let survivor = cache.addresses[others[0]];
    for number in 0..KEYS {
        assert_value(survivor, number, "first").await;
        put(survivor, number, "second").await;
    }
    cache.wait_for_balance(&others, &keys(KEYS)).await;
    eventually("the task runs in a new term", async || {
        let (status, newer) = ask(survivor, "GET", "/keys/rates").await;
        ok_if(status == StatusCode::OK && newer > rates, newer)
    })
    .await;

    cache.start(killed).await;
    cache.wait_for_balance(&ALL, &keys(KEYS)).await;
    for number in 0..KEYS {
        assert_value(cache.addresses[killed], number, "second").await;
    }
}

#[tokio::test]
#[ignore = "needs root, ip and iptables"]
async fn both_sides_of_a_partition_serve_and_their_writes_merge_when_it_heals() {
    let network = VirtualNetwork::create(ALL.len()).expect("a network");
    let cache = filled(Some(network)).await;
    let network = cache.network.as_ref().expect("it has one");
    let alone = cache.leader(&ALL).await;
    let majority: Vec<usize> = ALL.into_iter().filter(|it| *it != alone).collect();
    network.cut(&[alone + 1], &[majority[0] + 1, majority[1] + 1], "DROP");
    cache.wait_for_balance(&majority, &keys(KEYS)).await;
    let is_alone = async || cache.metric(alone, "mesh_members").await == 1;
    eventually("the last leader is alone", is_alone).await;
    cache.leader(&majority).await;
    assert_eq!(cache.metric(alone, "mesh_leader").await, 0);

    // Each side writes each key. The later write wins, and that is on each side for half of the keys.
    let sides = [alone, majority[0]].map(|place| cache.addresses[place]);
    for number in 0..KEYS {
        put(sides[number % 2], number, "earlier").await;
        put(sides[(number + 1) % 2], number, "later").await;
    }
    network.heal();
    cache.wait_for_balance(&ALL, &keys(KEYS)).await;
    for number in 0..KEYS {
        assert_value(cache.addresses[number % ALL.len()], number, "later").await;
    }
}

#[tokio::test]
async fn an_instance_with_a_wrong_key_is_not_ready_and_a_client_cannot_call_internal_routes() {
    let mut cache = Deployment::new(None);
    cache.start(0).await;
    cache.key = Key::generate();
    cache.spawn(1).await;
    let is_warning = |line: &str| line.contains("WARN") && line.contains("another key");
    eventually("it warns", || cache.log().lines().any(is_warning)).await;
    assert!(!cache.is_ready(1).await);
    for path in ["/internal/get", "/internal/merge"] {
        let (status, _) = ask(cache.addresses[0], "POST", path).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{path}");
    }
}
