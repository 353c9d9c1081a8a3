//! Instances of the example `jobs` are killed while they work.

use super::{Instance, ask, send};
use hyper::StatusCode;
use lab::eventually;
use std::net::SocketAddr;

async fn start(folder: &tempfile::TempDir, name: &str, seed: Option<SocketAddr>) -> Instance {
    let folder = folder.path().join(name).to_string_lossy().into_owned();
    let args: Vec<_> = [folder]
        .into_iter()
        .chain(seed.map(|seed| seed.to_string()))
        .collect();
    Instance::start_program("jobs", &args, None).await
}

#[tokio::test]
async fn jobs_are_done_although_instances_are_killed() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut first = start(&folder, "first", None).await;
    let mut second = start(&folder, "second", Some(first.address)).await;
    let third = start(&folder, "third", Some(first.address)).await;
    eventually("there are three members", async || {
        let (_, state) = ask(first.address, "GET", "/v1/mesh/state").await;
        state.matches("jobs:reports").count() == 3
    })
    .await;
    let mut ids = Vec::new();
    for customer in 0..9 {
        let (status, id) = send(first.address, "POST", "/jobs", &customer.to_string()).await;
        assert_eq!(status, StatusCode::OK, "{id}");
        ids.push(id);
    }
    // `add` promises two replicas, and this test kills two instances.
    let has_job = |id: &String| folder.path().join(format!("third/{id}.job")).exists();
    eventually("there are three replicas", || ids.iter().all(has_job)).await;
    first.process.kill().await.expect("it runs");
    second.process.kill().await.expect("it runs");
    // If an instance had stalled for 5 s, its jobs were running on both. The last member of a mesh does not run such a job, which may be
    // the cause of two crashes. So an instance starts again, as under a supervisor.
    let replacement = start(&folder, "fourth", Some(third.address)).await;
    for (customer, id) in ids.iter().enumerate() {
        let (status, report) = ask(third.address, "GET", &format!("/jobs/{id}")).await;
        assert_eq!(
            (status, report),
            (StatusCode::OK, format!("report of {customer}\n"))
        );
    }
    let (status, _) = ask(third.address, "GET", "/jobs/1").await;
    assert_eq!(status, StatusCode::NOT_FOUND);
    // An instance that stops fails unless another one takes its jobs over.
    eventually("the replacement is a member", async || {
        let (_, state) = ask(third.address, "GET", "/v1/mesh/state").await;
        state.contains(&replacement.address.to_string())
    })
    .await;
    assert!(third.stop().await.success());
}
