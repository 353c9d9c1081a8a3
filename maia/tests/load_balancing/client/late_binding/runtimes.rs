//! Reservations and held slots outlast the runtime that has made them.

use super::Workers;
use crate::load_balancing::client::runtimes::worker;
use crate::load_balancing::client::servers::{Handler, Reply, member, post, text};
use hyper::Request;
use hyper::body::Incoming;
use std::sync::Arc;
use tokio::runtime::Runtime;
use wait::eventually;

#[test]
fn a_request_gets_a_slot_although_the_runtime_that_has_reserved_it_stands_still() {
    let main = Runtime::new().expect("a runtime");
    let mut workers = main.block_on(Workers::start(100));
    let running = main.block_on(workers.occupy());
    let first = worker();
    first.block_on(async {
        tokio::select! {
            _ = workers.client().send(post("given up")) => panic!("no slot is free"),
            () = workers.until_reserved(1) => {}
        }
    });
    main.block_on(async {
        // Such a body is sent only after a reservation has got a slot.
        let body = "x".repeat(128 * 1_024);
        workers.spawn(post(&body));
        drop(running);
        assert_eq!(workers.next().await.body.len(), body.len());
    });
}

#[test]
fn a_held_slot_expires_after_the_end_of_the_runtime_that_has_granted_it() {
    let first = worker();
    let (ana, listener) = first.block_on(member("ana", None, None));
    let respond = |_: Request<Incoming>| async { Reply::Ok(text(String::new())) };
    let service = ana.limit(1, 1, Handler(respond));
    let limit = Arc::clone(service.concurrency_limit());
    first.block_on(async {
        tokio::spawn(ana.serve_with(listener, service.clone()));
        let request = Request::post("/v1/slots/reserve").body(String::new());
        let response = ana.client("ana").send(request.expect("valid")).await;
        assert!(
            response
                .expect("a response")
                .headers()
                .contains_key("maia-slot")
        );
    });
    drop(first);
    worker().block_on(eventually("the slot is free", || limit.running() == 0));
}
