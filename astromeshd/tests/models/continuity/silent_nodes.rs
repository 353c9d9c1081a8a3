//! A node that falls silent may have crashed, or may only pause. If it answers again, it gets one attempt beyond the limits.

use super::faulty_mesh::{
    FALLBACK, Fallback, Fault, FaultyMesh, LONG_PAUSE, SHORT_PAUSE, Scene, Stage,
};
use crate::models::bystanders::scene::with_trusted_tls;

const FREEZE: Fault = Fault::Pause(3_600);

/// Whether the request is answered, and the servers of its runs by their first appearance.
async fn play(faults: &[(Fault, Stage)]) -> (bool, Vec<usize>) {
    let end = FaultyMesh::new(None).await.play(&Scene::of(faults)).await;
    let servers: Vec<_> = end.runs.iter().map(|run| run.server).collect();
    let first_run = |server| servers.iter().position(|it| it == server).unwrap();
    (end.is_answered, servers.iter().map(first_run).collect())
}

#[tokio::test(start_paused = true)]
async fn a_request_outlasts_a_pause_and_a_crash_at_the_node_that_has_paused() {
    for stage in [Stage::Request, Stage::Head, Stage::Word] {
        let faults = [(LONG_PAUSE, stage), (Fault::NodeCrash, Stage::Request)];
        assert_eq!(play(&faults).await, (true, vec![0, 1, 0]), "{stage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_prompt_that_stalls_and_kills_its_machines_ends_two() {
    for stage in [Stage::Request, Stage::Head] {
        let faults = [(Fault::DeadlyPause, stage); 3];
        assert_eq!(play(&faults).await, (false, vec![0, 1]), "{stage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_client_may_retry_if_the_node_that_has_paused_is_full() {
    let faults = [SHORT_PAUSE, Fault::NodeCrash, Fault::RateLimit].map(|it| (it, Stage::Request));
    let end = FaultyMesh::new(None).await.play(&Scene::of(&faults)).await;
    assert_eq!((end.status, end.may_retry, end.runs.len()), (429, true, 3));
}

#[tokio::test(start_paused = true)]
async fn the_client_may_not_retry_if_only_the_fallback_of_that_node_is_left_and_full() {
    with_trusted_tls(async |tls| {
        let faults = [Fault::DeadlyPause, Fault::NodeCrash, Fault::RateLimit];
        let scene = Scene {
            machines: 2,
            fallback: Some(Fallback::AtMachines),
            ..Scene::of(&faults.map(|it| (it, Stage::Request)))
        };
        let end = FaultyMesh::new(Some(tls)).await.play(&scene).await;
        let last = end.runs.last().unwrap().server;
        assert_eq!(
            (end.status, end.may_retry, last),
            (502, false, FALLBACK),
            "{end:?}"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_stays_silent_counts_as_crashed() {
    for first_stage in [Stage::Request, Stage::Head, Stage::Word] {
        // Text would show that the request has not caused the first fault.
        for second_stage in [Stage::Request, Stage::Head] {
            let faults = [(FREEZE, first_stage), (Fault::NodeCrash, second_stage)];
            assert_eq!(play(&faults).await, (false, vec![0, 1]), "{faults:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_crashes_after_a_pause_end_a_request() {
    for first_stage in [Stage::Request, Stage::Head, Stage::Word] {
        for second_stage in [Stage::Request, Stage::Head] {
            for third_stage in [Stage::Request, Stage::Head] {
                let faults = [
                    (SHORT_PAUSE, first_stage),
                    (Fault::NodeCrash, second_stage),
                    (Fault::NodeCrash, third_stage),
                ];
                assert_eq!(play(&faults).await, (false, vec![0, 1, 0]), "{faults:?}");
            }
        }
    }
}
