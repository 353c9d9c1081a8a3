//! A client with late binding, and members with a limited service.

mod changing_members;
mod runtimes;
mod selectors;

use super::servers::{Error, Handler, Reply, channel, member, post, read};
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming};
use hyper::{Request, Response, StatusCode, Version};
use maia::key::{Key, Keys};
use maia::selector::ConcurrencyLimit;
use maia::tokio::{ClientName, SendErrorKind};
use maia::{Client, Command, Mesh};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use wait::{PATIENCE, eventually};

/// A request that runs. Its response has begun, and ends when this is dropped.
struct Running {
    member: &'static str,
    body: String,
    _response: mpsc::UnboundedSender<Result<Frame<hyper::body::Bytes>, Error>>,
}

/// Two members with one slot each, and a third one that sends the requests.
struct Workers {
    front: Mesh,
    workers: Vec<(Mesh, Arc<ConcurrencyLimit>, JoinHandle<()>)>,
    running: mpsc::UnboundedReceiver<Running>,
}

impl Workers {
    async fn start(max_queued: usize) -> Self {
        let keys = Keys::from(Key::generate());
        let (front, listener) = member("front", None, Some(&keys)).await;
        tokio::spawn(front.serve(listener));
        let (begun, running) = mpsc::unbounded_channel();
        let mut workers = Vec::new();
        for name in ["ana", "bob"] {
            let (mesh, listener) = member(name, Some(&front), Some(&keys)).await;
            let begun = begun.clone();
            let respond = move |request: Request<Incoming>| {
                let begun = begun.clone();
                async move {
                    assert!(!request.headers().contains_key("maia-slot"));
                    assert!(!request.headers().contains_key("maia-service"));
                    let body = String::from_utf8(request.collect().await?.to_bytes().into())?;
                    let (response, parts) = channel();
                    drop(begun.send(Running {
                        member: name,
                        body,
                        _response: response,
                    }));
                    Reply::Ok(Response::new(parts.boxed_unsync()))
                }
            };
            let service = mesh.limit(1, max_queued, Handler(respond));
            let limit = Arc::clone(service.concurrency_limit());
            mesh.node()
                .tell(Command::Services(vec!["work".parse().expect("a label")]));
            let serving = tokio::spawn(mesh.serve_with(listener, service));
            workers.push((mesh, limit, serving));
        }
        let works = |it: &&maia::Member| {
            it.verified && it.services().iter().any(|it| it.as_str() == "work")
        };
        eventually("both work", || {
            front.members().iter().filter(works).count() == 2
        })
        .await;
        Self {
            front,
            workers,
            running,
        }
    }

    fn client(&self) -> Client {
        self.front
            .client("work")
            .late_binding()
            .retries(0)
            .timeout(PATIENCE)
    }

    fn spawn(&self, request: Request<String>) -> JoinHandle<String> {
        let response = self.client().send(request);
        tokio::spawn(async { read(response.await).await })
    }

    async fn next(&mut self) -> Running {
        let running = timeout(PATIENCE, self.running.recv()).await;
        running.expect("a request begins").expect("the members run")
    }

    /// Takes the slots of ana and bob.
    async fn occupy(&mut self) -> [Running; 2] {
        self.spawn(post("long"));
        self.spawn(post("long"));
        let mut both = [self.next().await, self.next().await];
        both.sort_by_key(|it| it.member);
        assert_eq!([both[0].member, both[1].member], ["ana", "bob"]);
        both
    }

    async fn until_reserved(&self, count: usize) {
        let all = || {
            self.workers
                .iter()
                .all(|(_, limit, _)| limit.reservations() == count)
        };
        eventually("each member has the reservations", all).await;
    }
}

#[tokio::test]
async fn requests_go_to_the_member_that_has_a_free_slot_first() {
    let long_body = "x".repeat(2 * 1_024 * 1_024);
    for (version, body) in [
        (Version::HTTP_11, "short"),
        (Version::HTTP_2, "short"),
        (Version::HTTP_11, &long_body),
    ] {
        let mut workers = Workers::start(100).await;
        let [ana, bob] = workers.occupy().await;
        let mut responses = Vec::new();
        for _ in 0..6 {
            let mut request = post(body);
            *request.version_mut() = version;
            responses.push(workers.spawn(request));
        }
        workers.until_reserved(1).await;
        drop(bob);
        for _ in 0..6 {
            let running = workers.next().await;
            assert_eq!((running.member, running.body.len()), ("bob", body.len()));
        }
        for response in responses {
            response.await.expect("it succeeds");
        }
        drop(ana);
        let is_idle = |limit: &ConcurrencyLimit| limit.running() + limit.reservations() == 0;
        eventually("no slot stays held", || {
            workers.workers.iter().all(|it| is_idle(&it.1))
        })
        .await;
    }
}

#[tokio::test]
async fn clients_take_turns() {
    let mut workers = Workers::start(100).await;
    let [_ana, bob] = workers.occupy().await;
    for (count, (name, requests)) in [("many", 6), ("one", 1)].into_iter().enumerate() {
        for _ in 0..requests {
            let mut request = post(name);
            request.extensions_mut().insert(ClientName::new(name));
            workers.spawn(request);
        }
        workers.until_reserved(count + 1).await;
    }
    drop(bob);
    let first = workers.next().await.body;
    let second = workers.next().await.body;
    assert!(first == "one" || second == "one", "{first}, {second}");
}

#[tokio::test]
async fn a_request_that_finds_no_slot_in_time_has_not_run() {
    let mut workers = Workers::start(100).await;
    let _both = workers.occupy().await;
    let client = workers.client().timeout(Duration::from_millis(200));
    let error = client
        .send(Request::new(channel().1))
        .await
        .expect_err("no slot");
    assert_eq!(
        (error.kind(), error.may_have_run()),
        (SendErrorKind::Timeout, false)
    );
    assert!(
        error.to_string().contains("no member had a free slot"),
        "{error}"
    );
}

#[tokio::test]
async fn a_request_goes_on_waiting_if_a_member_dies() {
    let mut workers = Workers::start(100).await;
    let [_ana, bob] = workers.occupy().await;
    let response = workers.spawn(post("short"));
    workers.until_reserved(1).await;
    let (_, limit, serving) = workers.workers.remove(0);
    // Otherwise the end of its running request may grant a slot before all connections are closed.
    limit.set_slots(0);
    serving.abort();
    eventually("ana is gone", || limit.reservations() == 0).await;
    // The sender notices that long before bob has a slot, and the request stays out of bob's queue.
    sleep(Duration::from_secs(1)).await;
    let (_, limit, _) = &workers.workers[0];
    assert!(!response.is_finished());
    assert_eq!((limit.reservations(), limit.queued()), (1, 0));
    drop(bob);
    assert_eq!(workers.next().await.member, "bob");
    response.await.expect("it succeeds");
}

#[tokio::test]
async fn a_full_queue_sends_a_request_to_the_next_member() {
    let mut workers = Workers::start(0).await;
    let [_ana, bob] = workers.occupy().await;
    let response = workers
        .client()
        .send(post("short"))
        .await
        .expect("a response");
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert!(response.headers().contains_key("retry-after"));
    assert!(!response.headers().contains_key("maia-slot"));
    drop(bob);
    eventually("bob is idle", || workers.workers[1].1.running() == 0).await;
    let plain = workers
        .front
        .client("work")
        .selector(super::servers::InOrder);
    assert_eq!(super::responder(plain.send(post("short")).await), "bob");
}

#[tokio::test]
async fn a_client_without_the_key_cannot_reserve_a_slot() {
    let workers = Workers::start(100).await;
    let (ana, limit, _) = &workers.workers[0];
    let address = ([127, 0, 0, 1], ana.me().url().port()).into();
    let mut server = maia::identity("ana", address).expect("a valid name");
    server.services.push("work".parse().expect("a label"));
    let members = maia::StaticMembership::new([server]);
    let outsider = Client::new(
        maia::Balancer::new(members, maia::tokio::SystemClock::start()),
        "work",
    );
    let request = Request::post("/v1/slots/reserve").body(String::new());
    let response = outsider
        .send(request.expect("valid"))
        .await
        .expect("a response");
    assert_eq!(
        (response.status(), limit.running()),
        (StatusCode::FORBIDDEN, 0)
    );
}

#[tokio::test]
async fn a_grant_has_the_free_slots_that_its_reservation_asks_for() {
    for (wanted, more) in [
        (None, None),
        (Some(3), Some("2,3")),
        (Some(100), Some("2,3,4")),
    ] {
        let workers = Workers::start(100).await;
        workers
            .workers
            .iter()
            .for_each(|(_, limit, _)| limit.set_slots(4));
        let mut request = Request::post("/v1/slots/reserve");
        if let Some(wanted) = wanted {
            request = request.header("maia-slots-wanted", wanted);
        }
        let client = workers.front.client("work").timeout(PATIENCE);
        let grant = client
            .send(request.body(String::new()).expect("a path"))
            .await
            .expect("it answers");
        assert_eq!(grant.headers()["maia-slot"], "1");
        assert_eq!(
            grant
                .headers()
                .get("maia-more-slots")
                .map(|it| it.as_bytes()),
            more.map(str::as_bytes)
        );
    }
}
