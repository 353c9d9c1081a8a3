//! The driver without an async runtime: each node has its own thread, and messages are passed in memory.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test uses real time and threads"
)]

use maia::message::{MeshRequest, Sender};
use maia::selector::{Candidate, RequestInfo, Selector};
use maia::view::Status;
use maia::{
    Clock, Command, Config, Driver, Handle, Identity, Instant, Load, Request, Rng, Transport,
    UnixTime, Url,
};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use wait::eventually_blocking;

/// The handles of all nodes, by address.
type Network = Arc<Mutex<BTreeMap<Url, Handle>>>;

fn in_memory(network: &Network) -> impl Transport + use<> {
    let network = Arc::clone(network);
    move |to: Url, request: Request| {
        let network = network.lock().expect("no panic");
        let handle = network.get(&to).cloned();
        async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let response = handle.ok_or_else(refused)?.answer(request).await;
            response.ok_or_else(refused)
        }
    }
}

/// Real time. Each timer is a thread that sleeps.
struct RealTime(std::time::Instant);

impl Clock for RealTime {
    fn now(&self) -> Instant {
        Instant::after_start(self.0.elapsed())
    }

    fn wall(&self) -> UnixTime {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        UnixTime::from_unix_millis(since.expect("after 1970").as_millis() as u64)
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        let (start, mut has_thread) = (self.0, false);
        poll_fn(move |context| {
            let left = deadline.since(Instant::after_start(start.elapsed()));
            if left.is_zero() {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut has_thread, true) {
                let waker = context.waker().clone();
                std::thread::spawn(move || {
                    std::thread::sleep(left);
                    waker.wake();
                });
            }
            Poll::Pending
        })
    }
}

/// Wakes a thread that blocks on a future.
struct ThreadWaker(mpsc::SyncSender<()>);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        // If the channel is full, the thread wakes up anyway.
        let _ = self.0.try_send(());
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let (sender, receiver) = mpsc::sync_channel(1);
    let waker = Waker::from(Arc::new(ThreadWaker(sender)));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        let _ = receiver.recv_timeout(Duration::from_secs(20));
    }
}

fn start(network: &Network, name: &str, seeds: &[&str], events: &mpsc::Sender<String>) -> Handle {
    let interval = Duration::from_millis(50);
    let config = Config {
        seeds: seeds
            .iter()
            .map(|seed| seed.parse().expect("a URL"))
            .collect(),
        gossip_interval: interval,
        failure_timeout: 6 * interval,
        dead_timeout: 12 * interval,
        stable_after: 2 * interval,
        ..Config::default()
    };
    let url: Url = format!("http://{name}:8000").parse().expect("a URL");
    let (id, node_name) = (name.parse().expect("an id"), name.parse().expect("a name"));
    let me = Identity::new(id, node_name, url.clone());
    let timer = RealTime(std::time::Instant::now());
    let rng = Rng::from_seed(1);
    let (driver, handle) =
        Driver::new(config, me, in_memory(network), timer, rng).expect("valid settings");
    let (events, by) = (events.clone(), name.to_owned());
    let driver = driver.on_event(move |event| drop(events.send(format!("{by}: {event}"))));
    network
        .lock()
        .expect("no panic")
        .insert(url, handle.clone());
    std::thread::spawn(move || block_on(driver.run()));
    handle
}

fn status(by: &Handle, of: &str) -> Option<Status> {
    let id = of.parse().expect("an id");
    by.view().member(&id).map(|seen| seen.status)
}

#[test]
fn two_nodes_join_exchange_load_and_leave() {
    let network = Network::default();
    let (events, reported) = mpsc::channel();
    let ana = start(&network, "ana", &[], &events);
    let bob = start(&network, "bob", &["http://ana:8000"], &events);
    eventually_blocking("both nodes see each other as alive", || {
        status(&ana, "bob") == Some(Status::Alive) && status(&bob, "ana") == Some(Status::Alive)
    });

    bob.tell(Command::Load(Load::new(1.0, 2.0, 7).expect("in range")));
    eventually_blocking("ana receives the load of bob", || {
        let view = ana.view();
        let seen = view.member(&"bob".parse().expect("an id"));
        seen.is_some_and(|seen| seen.load.active_requests() == 7)
    });

    block_on(bob.leave());
    eventually_blocking("ana removes bob", || status(&ana, "bob").is_none());
    // The view changes before the event is reported.
    eventually_blocking("ana reports that bob left", || {
        let expected = "ana: bob left (id bob, at http://bob:8000)";
        reported.try_iter().any(|line| line == expected)
    });
    network.lock().expect("no panic").clear();
}

/// A node without seeds, and its driver.
fn single_node() -> (Driver<impl Transport, RealTime>, Handle) {
    let timer = RealTime(std::time::Instant::now());
    let me = Identity::new(
        "ana".parse().expect("an id"),
        "ana".parse().expect("a name"),
        "http://ana:8000".parse().expect("a URL"),
    );
    let transport = in_memory(&Network::default());
    let me = Identity {
        services: vec!["cache".parse().expect("a label")],
        ..me
    };
    Driver::new(Config::default(), me, transport, timer, Rng::from_seed(1)).expect("valid settings")
}

#[test]
fn the_driver_ends_with_its_last_handle() {
    let (driver, handle) = single_node();
    let other = handle.clone();
    let _limit = handle.limit(1, 0);
    let thread = std::thread::spawn(move || block_on(driver.run()));
    drop(handle);
    block_on(other.leave());
    assert!(
        other.view().left,
        "the driver stopped before its last handle was dropped"
    );
    drop(other);
    thread.join().expect("no panic");
}

#[test]
fn shutdown_ends_a_driver_whose_hooks_own_a_handle() {
    let (driver, handle) = single_node();
    let (in_event, in_view) = (handle.clone(), handle.clone());
    let driver = driver
        .on_event(move |_| drop(in_event.view()))
        .on_view(move |_| drop(in_view.view()));
    let thread = std::thread::spawn(move || block_on(driver.run()));
    assert!(!handle.has_ended());
    handle.shutdown();
    thread.join().expect("no panic");
    assert!(handle.has_ended());
    // Without a driver this returns at once.
    block_on(handle.leave());
}

/// Records the first random number that each request gets.
struct Draws(mpsc::Sender<u64>);

impl Selector for Draws {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        _: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        self.0.send(rng.draw()).expect("the test reads them");
        None
    }
}

#[test]
fn the_same_seed_gives_the_same_choices() {
    let draws = || {
        let (_driver, handle) = single_node();
        let (sender, draws) = mpsc::channel();
        let members = handle.balancer().with_selector(Draws(sender));
        [(); 2].map(|()| {
            block_on(members.choose_service("cache").next());
            draws.try_recv().expect("the selector was asked")
        })
    };
    let [first, second] = draws();
    assert_ne!(first, second);
    assert_eq!(draws(), [first, second]);
}

/// The transport may need other tasks on the thread of the driver.
#[test]
fn queued_requests_do_not_keep_the_driver_on_its_thread() {
    let url = "http://ana:8000".parse().expect("a URL");
    let me = Identity::new(
        "ana".parse().expect("an id"),
        "ana".parse().expect("a name"),
        url,
    );
    let (config, transport) = (Config::default(), in_memory(&Network::default()));
    let from = Sender {
        id: "bob".parse().expect("an id"),
        mesh: config.mesh.clone(),
        recipient: None,
    };
    let clock = RealTime(std::time::Instant::now());
    let (driver, handle) =
        Driver::new(config, me, transport, clock, Rng::from_seed(1)).expect("valid settings");
    let call = || Box::pin(handle.answer(Request::new(from.clone(), MeshRequest::State)));
    let (mut calls, mut driver) = (vec![call(), call(), call()], pin!(driver.run()));
    let context = &mut Context::from_waker(Waker::noop());
    for waiting in [3, 2, 1, 0] {
        calls.retain_mut(|call| call.as_mut().poll(context).is_pending());
        assert_eq!(calls.len(), waiting);
        assert!(driver.as_mut().poll(context).is_pending());
    }
}
