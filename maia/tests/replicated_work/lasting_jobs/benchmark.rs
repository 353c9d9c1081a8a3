//! The processor time for a new job, by the number of open ones.

use super::Folders;
use crate::load_balancing::client::servers::member;
use maia::{Jobs, Mesh};
use std::fs;
use std::future::pending;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use wait::eventually;

const GROUPS: u32 = 9;
const JOBS_PER_GROUP: u32 = 10;

#[tokio::test]
#[ignore = "a benchmark for Linux, which must run alone"]
#[expect(clippy::print_stdout, reason = "it prints a table")]
async fn adding_a_job_takes_as_long_with_ten_thousand_open_jobs_as_with_a_hundred() {
    println!("| members | limit | 100 open jobs | 10,000 open jobs | an idle second with 10,000 |");
    for (count, limit) in [(1, None), (1, Some(8)), (3, None), (3, Some(8))] {
        let folders = Folders::new("benchmark");
        let members = start(count, limit, &folders).await;
        let (_, jobs) = &members[0];
        add(jobs, 100 - GROUPS * JOBS_PER_GROUP).await;
        let few = time_per_job(jobs).await;
        add(jobs, 9_900 - GROUPS * JOBS_PER_GROUP).await;
        let many = time_per_job(jobs).await;
        let before = processor_time();
        sleep(Duration::from_secs(3)).await;
        let idle = processor_time().saturating_sub(before) / 3;
        println!("| {count} | {limit:?} | {few:.2?} | {many:.2?} | {idle:.0?} |");
        assert!(many < 3 * few);
    }
}

/// Members whose jobs never end.
async fn start(count: usize, limit: Option<usize>, folders: &Folders) -> Vec<(Mesh, Jobs)> {
    let mut members: Vec<(Mesh, Jobs)> = Vec::new();
    for name in &["ana", "bob", "eve"][..count] {
        let (mesh, listener) = member(name, members.first().map(|(seed, _)| seed), None).await;
        tokio::spawn(mesh.serve(listener));
        let mut builder = mesh.jobs_builder("slow", folders.0.join(name));
        if let Some(limit) = limit {
            builder = builder.concurrency_limit(limit);
        }
        let jobs = builder.run(|_| pending::<Vec<u8>>()).await;
        members.push((mesh, jobs.expect("the folder can be written")));
    }
    for (mesh, _) in &members {
        let keeps_jobs = |member: &&maia::Member| member.metadata().get("jobs:slow").is_some();
        eventually("all keep jobs", || {
            mesh.members().iter().filter(keeps_jobs).count() == count
        })
        .await;
    }
    members
}

/// Adds up to 100 jobs at once, because each may wait a tenth of a second for its replica.
async fn add(jobs: &Jobs, count: u32) {
    let mut adding = JoinSet::new();
    for _ in 0..count {
        let jobs = jobs.clone();
        adding.spawn(async move { jobs.add("job").await.expect("it is stored") });
        if adding.len() == 100 {
            std::mem::take(&mut adding).join_all().await;
        }
    }
    adding.join_all().await;
}

/// The time in the cheapest group. That leaves out the heartbeats, which come also without new jobs.
async fn time_per_job(jobs: &Jobs) -> Duration {
    // The last jobs may still be copied or started.
    sleep(Duration::from_secs(2)).await;
    let mut least = Duration::MAX;
    for _ in 0..GROUPS {
        let before = processor_time();
        add(jobs, JOBS_PER_GROUP).await;
        least = least.min(processor_time().saturating_sub(before) / JOBS_PER_GROUP);
    }
    least
}

/// The time of all threads of this process.
fn processor_time() -> Duration {
    let mut nanos = 0;
    for thread in fs::read_dir("/proc/self/task").expect("Linux").flatten() {
        let counters = fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
        if let Some((running, _)) = counters.split_once(' ') {
            nanos += running.parse::<u64>().expect("a number");
        }
    }
    Duration::from_nanos(nanos)
}
