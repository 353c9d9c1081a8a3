//! Requests that wait while members come, change and go.

use super::{Running, Workers};
use crate::load_balancing::client::servers::{Handler, Reply, member, post, read, text};
use hyper::body::Incoming;
use hyper::{Request, StatusCode, Version};
use maia::selector::{ConcurrencyLimit, SLOTS_KEY};
use maia::{AffinityKey, Command, Mesh};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use wait::{PATIENCE, eventually, throughout};

impl Workers {
    /// Only ana offers the service, and her slot is in use.
    async fn with_busy_ana(max_queued: usize) -> (Self, Running) {
        let mut workers = Self::start(max_queued).await;
        workers.set_draining(1, true).await;
        workers.spawn(post("long"));
        let running = workers.next().await;
        (workers, running)
    }

    fn ana(&self) -> &Mesh {
        &self.workers[0].0
    }

    fn limit_of_ana(&self) -> &ConcurrencyLimit {
        &self.workers[0].1
    }

    async fn set_draining(&self, place: usize, is_draining: bool) {
        let worker = &self.workers[place].0;
        worker.node().tell(if is_draining {
            Command::Drain
        } else {
            Command::Undrain
        });
        let knows = |by: &Mesh| {
            let view = by.node().view();
            let member = view.member(worker.me().id());
            member.is_some_and(|it| {
                it.verified
                    && it.is_draining() == is_draining
                    && it.services().iter().all(|name| name.as_str() == "work")
            })
        };
        eventually("the others know it", || {
            knows(&self.front) && knows(self.ana())
        })
        .await;
    }
}

#[tokio::test]
async fn a_new_member_shares_the_backlog_of_the_only_one() {
    // The backlog is longer than the queue.
    let (mut workers, _ana) = Workers::with_busy_ana(2).await;
    let responses = [(); 10].map(|()| workers.spawn(post("short")));
    let limit = workers.limit_of_ana();
    eventually("they wait", || limit.reservations() + limit.queued() > 0).await;
    assert_eq!(limit.queued(), 0);
    workers.set_draining(1, false).await;
    for _ in &responses {
        assert_eq!(workers.next().await.member, "bob");
    }
    for response in responses {
        response.await.expect("it succeeds");
    }
}

#[tokio::test]
async fn a_member_that_leaves_returns_its_queue_beyond_retries_and_their_budget() {
    let long_body = "x".repeat(512 * 1_024);
    for (version, body, count, binds_late) in [
        (Version::HTTP_11, "short", 40, false),
        (Version::HTTP_2, "short", 40, true),
        (Version::HTTP_11, &long_body, 2, true),
    ] {
        let (mut workers, _ana) = Workers::with_busy_ana(100).await;
        let mut client = workers.front.client("work").retries(0).timeout(PATIENCE);
        if binds_late {
            client = client.late_binding();
        }
        let mut responses = Vec::new();
        for _ in 0..count {
            let mut request = post(body);
            *request.version_mut() = version;
            request.extensions_mut().insert(AffinityKey::new("key"));
            responses.push(tokio::spawn(client.send(request)));
        }
        eventually("they wait at ana", || {
            workers.limit_of_ana().queued() == count
        })
        .await;
        workers.set_draining(1, false).await;
        workers.ana().leave().await;
        for _ in 0..count {
            let running = workers.next().await;
            assert_eq!((running.member, running.body.len()), ("bob", body.len()));
        }
        for response in responses {
            let response = response.await.expect("no panic").expect("a response");
            assert_eq!(response.status(), StatusCode::OK);
        }
    }
}

#[tokio::test]
async fn the_last_member_works_off_its_queue_after_it_has_left() {
    let (mut workers, ana) = Workers::with_busy_ana(100).await;
    let client = workers.front.client("work").timeout(PATIENCE);
    let response = tokio::spawn(client.send(post("short")));
    eventually("it waits at ana", || workers.limit_of_ana().queued() == 1).await;
    workers.ana().leave().await;
    // A slot that is free at once would reach the request before the shutdown does.
    throughout(Duration::from_millis(200), "it waits at ana", async || {
        workers.limit_of_ana().queued() == 1
    })
    .await;
    drop(ana);
    assert_eq!(workers.next().await.member, "ana");
    read(response.await.expect("no panic")).await;
}

#[tokio::test]
async fn the_last_member_gets_the_requests_that_have_waited_for_it_when_it_drains() {
    let (mut workers, ana) = Workers::with_busy_ana(100).await;
    let response = workers.spawn(post("short"));
    eventually("it waits at the sender", || {
        workers.limit_of_ana().reservations() == 1
    })
    .await;
    workers.set_draining(0, true).await;
    eventually("it has moved", || {
        workers.limit_of_ana().queued() == 1 || response.is_finished()
    })
    .await;
    assert!(!response.is_finished());
    drop(ana);
    assert_eq!(workers.next().await.member, "ana");
    response.await.expect("it succeeds");
}

#[tokio::test]
async fn a_request_that_gets_no_slot_before_the_end_of_a_shutdown_is_rejected() {
    let (ana, listener) = member("ana", None, None).await;
    let respond = |_: Request<Incoming>| async { Reply::Ok(text(String::new())) };
    let service = ana.limit(0, 1, Handler(respond));
    let limit = Arc::clone(service.concurrency_limit());
    let server = ana.serve_until_signal(listener, service).signal(pending());
    tokio::spawn(
        server
            .response_timeout(Duration::from_secs(2))
            .into_future(),
    );
    let response = tokio::spawn(ana.client("ana").timeout(PATIENCE).send(post("short")));
    eventually("it waits", || limit.queued() == 1).await;
    ana.leave().await;
    let response = response.await.expect("no panic").expect("a response");
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert!(!response.headers().contains_key("maia-returned"));
}

#[tokio::test]
async fn a_new_number_of_slots_is_published() {
    let workers = Workers::start(100).await;
    for (slots, published) in [(16, "16"), (0, "1")] {
        workers.limit_of_ana().set_slots(slots);
        eventually("the sender knows the number", || {
            let view = workers.front.node().view();
            let ana = view.member(workers.ana().me().id());
            ana.is_some_and(|it| it.metadata().get(SLOTS_KEY) == Some(published))
        })
        .await;
    }
}
