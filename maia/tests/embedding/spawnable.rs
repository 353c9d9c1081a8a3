//! Programs await these futures in spawned tasks. This file does not compile if one of them is not `Send`, which no signature says.

#![expect(dead_code, reason = "it only has to compile")]

use crate::support::spawnable;
use http_body_util::Full;
use hyper::body::Bytes;
use maia::selector::{
    Candidates, ConcurrencyLimit, HeldSlots, LeastConnections, Permit, QueueKey, RequestInfo,
    Reservation, Selection, WaitingList,
};
use maia::tokio::{GracefulServer, LimitedService, SystemClock};
use maia::{Client, Jobs, Mesh};
use std::sync::Arc;
use std::time::Duration;
use tower_service::Service;

fn of_a_mesh(mesh: &Mesh, server: GracefulServer) {
    drop(spawnable(mesh.set_metadata("zone", "a")));
    drop(spawnable(mesh.remove_metadata("zone")));
    drop(spawnable(mesh.node().set_metadata("zone", "a")));
    drop(spawnable(mesh.node().remove_metadata("zone")));
    drop(spawnable(mesh.try_leave()));
    drop(spawnable(server.into_future()));
}

fn of_jobs(mesh: &Mesh, jobs: &Jobs) {
    drop(spawnable(mesh.jobs(
        "copy",
        "folder",
        |job: Vec<u8>| async { job },
    )));
    drop(spawnable(jobs.add("tea")));
    drop(spawnable(jobs.result("1")));
}

fn of_a_limit(limit: &Arc<ConcurrencyLimit>, permit: Permit, mut service: LimitedService<Client>) {
    drop(spawnable(limit.acquire("ana")));
    drop(spawnable(limit.acquire_after("ana", Duration::ZERO)));
    drop(spawnable(limit.reserve("ana", Duration::ZERO)));
    let (_, expiry) = HeldSlots::default().hold(permit, &SystemClock::start());
    drop(spawnable(expiry));
    let request = http::Request::new(Full::<Bytes>::default());
    drop(spawnable(service.call(request)));
}

fn of_a_waiting_list(
    list: &WaitingList<()>,
    key: QueueKey<'_>,
    mut selection: Selection<LeastConnections>,
) {
    drop(spawnable(list.acquire("ana", Duration::ZERO, Vec::new)));
    drop(spawnable(list.reserve("ana", Duration::ZERO, Vec::new)));
    let start = |reservation: Reservation<()>| {
        tokio::spawn(reservation.keep_many(|_: &str, _, _| async { Some(()) }));
    };
    let request = RequestInfo::default();
    let waiting = selection.wait_as(list, key, Candidates::default, &request, |_| true, start);
    drop(spawnable(waiting));
}
