//! Jobs of members that leave, are drained or join later.

use super::{Folders, Log, Member, TIMEOUT, all_know_each_other};
use std::io::ErrorKind;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use wait::{drop_after, eventually};

async fn two_members(folders: &Folders, log: &Log) -> (Member, Member) {
    let ana = Member::start("ana", folders, None, log).await;
    let bob = Member::start("bob", folders, Some(ana.mesh.me().url()), log).await;
    all_know_each_other(&[&ana, &bob]).await;
    (ana, bob)
}

#[tokio::test]
async fn each_job_that_a_leaving_member_accepts_runs() {
    let (folders, log) = (Folders::new("last-adds"), Log::default());
    let (ana, bob) = two_members(&folders, &log).await;
    let (mut clients, (added, mut ids)) = (JoinSet::new(), mpsc::unbounded_channel());
    for _ in 0..4 {
        let (jobs, added) = (ana.jobs.clone(), added.clone());
        clients.spawn(async move {
            loop {
                match jobs.add("1 0").await {
                    Ok(id) => added.send(id).expect("the test waits"),
                    Err(error) => return error.kind(),
                }
            }
        });
    }
    let first = ids.recv().await.expect("one is accepted");
    ana.mesh.try_leave().await.expect("bob has all jobs");
    assert_eq!(clients.join_all().await, [ErrorKind::NotConnected; 4]);
    let late = ana.jobs.add("2 0").await.expect_err("it has left");
    assert_eq!(late.kind(), ErrorKind::NotConnected);
    ana.kill().await;
    for id in std::iter::from_fn(|| ids.try_recv().ok()).chain([first]) {
        assert_eq!(bob.result(&id).await, "1 done");
    }
}

#[tokio::test]
async fn a_member_leaves_although_the_call_is_cancelled() {
    for is_checked in [false, true] {
        for awaits in 0.. {
            let folders = Folders::new(&format!("cancelled-{is_checked}-{awaits}"));
            let (ana, bob) = two_members(&folders, &Log::default()).await;
            let id = ana.add("1 0 bob").await;
            let has_ended = if is_checked {
                drop_after(awaits, ana.mesh.try_leave()).await
            } else {
                drop_after(awaits, ana.mesh.leave()).await
            };
            eventually("ana has left", || ana.mesh.node().view().left).await;
            ana.kill().await;
            assert_eq!(bob.result(&id).await, "1 done");
            if has_ended {
                break;
            }
        }
    }
}

#[tokio::test]
async fn waiting_for_a_result_ends_when_the_member_has_left() {
    let (folders, log) = (Folders::new("last-result"), Log::default());
    let (ana, _bob) = two_members(&folders, &log).await;
    let id = ana.jobs.add("1 600000").await.expect("it is stored");
    let (waited, ()) = tokio::join!(timeout(TIMEOUT, ana.jobs.result(&id)), ana.mesh.leave());
    let error = waited.expect("it returns").expect_err("the job still runs");
    assert_eq!(error.kind(), ErrorKind::NotConnected);
}

#[tokio::test]
async fn the_last_member_says_that_it_could_not_hand_its_jobs_over() {
    let (folders, log) = (Folders::new("last-member"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    ana.jobs.add("1 600000").await.expect("it is stored");
    let error = ana.mesh.try_leave().await.expect_err("it is alone");
    assert!(error.to_string().contains("taken over: 1;"), "{error}");
    assert!(ana.mesh.node().view().left);
}

#[tokio::test]
async fn a_job_is_not_unknown_while_a_member_does_not_answer() {
    let (folders, log) = (Folders::new("unknown"), Log::default());
    let (ana, bob) = two_members(&folders, &log).await;
    let id = "7".repeat(32);
    let error = ana.jobs.result(&id).await.expect_err("nobody has it");
    assert_eq!(error.kind(), ErrorKind::NotFound);
    bob.kill().await;
    let error = ana.jobs.result(&id).await.expect_err("bob may have it");
    assert_eq!(error.kind(), ErrorKind::NotConnected);
}

#[tokio::test]
async fn a_drained_member_starts_no_job() {
    let (folders, log) = (Folders::new("drained"), Log::default());
    let (ana, _bob) = two_members(&folders, &log).await;
    ana.drain().await;
    for _ in 0..6 {
        let id = ana.jobs.add("1 0").await.expect("it is stored");
        assert_eq!(ana.result(&id).await, "1 done");
    }
    let log = log.lock().expect("no panic");
    assert!(log.iter().all(|(member, _)| member == "bob"), "{log:?}");
}

#[tokio::test]
async fn a_new_member_shares_a_backlog() {
    let (folders, log) = (Folders::new("backlog"), Log::default());
    let (ana, bob) = two_members(&folders, &log).await;
    // The first job occupies the only place of ana until the end.
    let gate = Arc::new(Semaphore::new(0));
    let closed = Arc::clone(&gate);
    let stuck = ana.mesh.jobs_builder("q", folders.0.join("ana-q"));
    let stuck = stuck.concurrency_limit(1).run(move |_| {
        let closed = Arc::clone(&closed);
        async move {
            drop(closed.acquire().await);
            "ana"
        }
    });
    let (jobs, mut ids) = (stuck.await.expect("a folder"), Vec::new());
    for _ in 0..6 {
        ids.push(jobs.add("").await.expect("it is stored"));
    }
    let free = bob.mesh.jobs_builder("q", folders.0.join("bob-q"));
    let _free = free.concurrency_limit(1).run(async |_| "bob").await;
    for id in &ids[1..] {
        let result = timeout(TIMEOUT, jobs.result(id)).await.expect("it is done");
        assert_eq!(result.expect("it has a result"), b"bob");
    }
    gate.close();
    jobs.result(&ids[0]).await.expect("it has a result");
}

#[tokio::test]
async fn a_second_queue_with_the_same_name_does_not_stop_the_first() {
    let (folders, log) = (Folders::new("same-name"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let owner = || std::fs::read(folders.0.join("ana/member.json")).expect("a file");
    let before = owner();
    let again = ana
        .mesh
        .jobs("naps", folders.0.join("ana"), async |job| job);
    let error = again.await.expect_err("the name is taken");
    assert_eq!((error.kind(), owner()), (ErrorKind::AlreadyExists, before));
    let id = ana.jobs.add("1 0").await.expect("it is stored");
    assert_eq!(ana.result(&id).await, "1 done");
}
