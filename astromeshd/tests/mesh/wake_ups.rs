//! How often a node wakes up. That is most of its processor time, unless it is busy.

use crate::support::chats::chat;
use crate::support::{CHAT, TestNode, eventually, post_with, say_hello};
use astromeshd::Daemon;
use hyper::HeaderMap;
use lab::servers::scripted::{MockServer, text_response};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const SECOND: Duration = Duration::from_secs(1);

thread_local! {
    /// The instants of the paused clock at which the runtime of this test has worked.
    static AWAKE: RefCell<BTreeSet<Instant>> = const { RefCell::new(BTreeSet::new()) };
}

/// The wake-ups during ten periods of four seconds, each of which begins with `action`.
///
/// The paused clock of the tests also stops each 10 ms. These stops would hide timers that begin at one, so `action` begins between two.
async fn wake_ups(start: Instant, action: impl AsyncFn()) -> usize {
    let begin = start + SECOND * (start.elapsed().as_secs() as u32 + 1) + Duration::from_millis(5);
    for period in 0..10 {
        sleep_until(begin + 4 * period * SECOND).await;
        action().await;
    }
    sleep_until(begin + 40 * SECOND).await;
    AWAKE.with_borrow(|awake| awake.range(begin..).count())
}

/// The wake-ups of all nodes for one chat with `node`.
async fn wake_ups_of_a_chat(start: Instant, node: &Daemon) -> usize {
    sleep(15 * SECOND).await;
    let idle = wake_ups(start, async || ()).await;
    let chat = async || assert_eq!(say_hello(node, "m").await.status, 200);
    wake_ups(start, chat).await.saturating_sub(idle) / 10
}

#[test]
fn a_request_starts_no_quick_timers_on_the_node_that_runs_it() {
    let mut runtime = Builder::new_current_thread();
    runtime.on_thread_park(|| {
        AWAKE.with_borrow_mut(|awake| awake.insert(Instant::now()));
    });
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let server = MockServer::new(|_, _| text_response("yes")).await;
        let start = Instant::now();
        let worker = TestNode::new("worker").in_mesh().model_server(&server);
        let worker = worker.start().await;
        let alone = wake_ups_of_a_chat(start, &worker).await;
        let gateway = TestNode::new("gateway").seed(&worker).start().await;
        let with_gateway = wake_ups_of_a_chat(start, &gateway).await;
        // Twelve are samples of the lag. The gateway takes as many, and reviews the health of the worker eleven times.
        assert!((1..=16).contains(&alone), "{alone}");
        assert!(with_gateway <= 40, "{with_gateway}");
    });
}

/// On the paused clock, work takes no time, so tasks with their own sleeps would not drift apart. A busy machine only merges wake-ups.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow"]
async fn the_periodic_tasks_of_an_idle_node_share_their_wake_ups() {
    let address = lab::free_address();
    let api = format!("host: 127.0.0.1, port: {}", address.port());
    let spec = lab::spec("idle", &api, "", "", &[]);
    let program = lab::program(env!("CARGO_BIN_EXE_astromeshd"));
    let node =
        lab::DaemonProcess::start(program, "idle", &format!("http://{address}"), &spec).await;
    // Of the main thread, which runs these tasks.
    let wake_ups = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:").unwrap();
        rest.split_whitespace()
            .next()
            .unwrap()
            .parse::<u32>()
            .unwrap()
    };
    sleep(10 * SECOND).await;
    let (start, before) = (Instant::now(), wake_ups());
    sleep(10 * SECOND).await;
    let each_second = f64::from(wake_ups() - before) / start.elapsed().as_secs_f64();
    assert!(each_second <= 9.0, "{each_second}");
}

/// Requests begin at all times of a round, and also just before its end.
#[tokio::test(start_paused = true)]
async fn each_round_of_gossip_has_the_current_number_of_requests() {
    let server = MockServer::new(|_, _| None).await;
    let worker = TestNode::new("worker").in_mesh().model_server(&server);
    let worker = worker.start().await;
    sleep(15 * SECOND).await;
    let mut requests = JoinSet::new();
    let next_round = async || {
        let version = worker.view().unwrap().version;
        eventually("a round", || worker.view().unwrap().version > version).await;
    };
    for tenths in 0..18 {
        next_round().await;
        sleep(tenths * SECOND / 10).await;
        let (url, body) = (worker.url(), chat("m", "hello").to_string());
        requests.spawn(async move { post_with(&url, CHAT, &body, HeaderMap::new()).await });
        next_round().await;
        let reported = worker.view().unwrap().me().unwrap().load.active_requests();
        assert_eq!(reported, 1, "{tenths}");
        requests.shutdown().await;
    }
}
