//! Sequences of faults meet one request, and one check counts its runs at the servers.
//!
//! `EXHAUSTIVE=1 cargo test --test astromeshd run_limits:: -- --include-ignored` runs all scenes.

use super::faulty_mesh::{
    End, FALLBACK, Fallback, Fault, FaultyMesh, LONG_PAUSE, Run, SHORT_PAUSE, Scene, Stage,
};
use crate::models::bystanders::scene::with_trusted_tls;
use astromesh_core::random;
use lab::{sample, search_size};
use std::collections::BTreeSet;
use std::process::Command;
use std::{env, thread};

const STAGES: [Stage; 4] = [Stage::Request, Stage::Head, Stage::Word, Stage::Paragraph];

/// What a request meets that fails wherever it is sent.
const LASTING: [(Fault, Stage); 8] = [
    (Fault::Error, Stage::Request),
    (Fault::DeadlyPause, Stage::Request),
    (Fault::ServerCrash, Stage::Request),
    (Fault::Error, Stage::Head),
    (Fault::DeadlyPause, Stage::Head),
    (Fault::Cut, Stage::Request),
    (Fault::Cut, Stage::Word),
    (Fault::Error, Stage::Paragraph),
];

/// Each fault at each stage at which it can happen.
fn all_faults() -> Vec<(Fault, Stage)> {
    let faults = [
        Fault::Error,
        Fault::Cut,
        Fault::ServerCrash,
        Fault::NodeCrash,
        SHORT_PAUSE,
        LONG_PAUSE,
        Fault::DeadlyPause,
    ];
    let staged = faults.into_iter().flat_map(|it| STAGES.map(|at| (it, at)));
    staged.chain([(Fault::RateLimit, Stage::Request)]).collect()
}

/// Which sentence of the manual these runs contradict: between two advances of the text, a request has at most four failed runs and two
/// crashed servers, and after that one attempt at a fallback.
fn violation(runs: &[Run]) -> Option<&'static str> {
    let (mut failures, mut crashed, mut has_used_fallback) = (0, BTreeSet::new(), false);
    for run in runs {
        if run.server == FALLBACK && (failures >= 4 || crashed.len() >= 2) {
            if has_used_fallback {
                return Some("a second attempt at the fallback");
            }
            has_used_fallback = true;
        } else if failures >= 4 {
            return Some("a run after four failures");
        } else if crashed.len() >= 2 {
            return Some("a run after two crashes");
        }
        let (fault, stage) = run.fault?;
        if stage >= Stage::Word {
            (failures, crashed, has_used_fallback) = (0, BTreeSet::new(), false);
        }
        if fault != Fault::RateLimit {
            failures += 1;
        }
        if fault.is_crash() {
            crashed.insert(run.server);
        }
    }
    None
}

/// Plays the `scenes`. Beside the limits, each must end so that `is_right` holds.
async fn sweep(mesh: &FaultyMesh, scenes: impl Iterator<Item = Scene>, is_right: fn(&End) -> bool) {
    let (mut count, mut wrong) = (0, Vec::new());
    for scene in scenes {
        lab::seed_scene(count);
        count += 1;
        let end = mesh.play(&scene).await;
        let has_answer = end.runs.last().is_some_and(|run| run.fault.is_none());
        let mut problem = violation(&end.runs);
        if end.runs.is_empty() || !is_right(&end) || has_answer && !end.is_answered {
            problem = problem.or(Some("the wrong end"));
        }
        if let Some(problem) = problem {
            wrong.push(format!("{problem}: {scene:?}: {end:?}"));
        }
    }
    assert!(
        count > 0 && wrong.is_empty(),
        "{} of {count} scenes are wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// Each fault, followed by each lasting one. Two machines make a request return to its servers, and five let it spread.
fn lasting_scenes() -> impl Iterator<Item = Scene> {
    let pairs = all_faults().into_iter();
    let pairs = pairs.flat_map(|first| LASTING.map(|lasting| (first, lasting)));
    pairs.flat_map(|(first, lasting)| {
        [2, 5].map(|machines| Scene {
            machines,
            faults: vec![first],
            lasting: Some(lasting),
            ..Scene::default()
        })
    })
}

#[tokio::test(start_paused = true)]
async fn a_malformed_tool_call_after_some_words_runs_four_times() {
    let scene = Scene {
        machines: 2,
        faults: vec![(Fault::Error, Stage::Paragraph)],
        lasting: Some((Fault::Error, Stage::Request)),
        ..Scene::default()
    };
    let end = FaultyMesh::new(None).await.play(&scene).await;
    assert_eq!((end.is_answered, end.runs.len()), (false, 4), "{end:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_request_that_fails_everywhere_stays_within_its_limits() {
    let mesh = FaultyMesh::new(None).await;
    sweep(&mesh, sample(lasting_scenes(), 29), |end| !end.is_answered).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn random_sequences_of_faults_stay_within_the_limits() {
    with_trusted_tls(async |tls| {
        lab::seed_nodes();
        let (mut rng, all) = (random::rng(), all_faults());
        let scenes = (0..search_size(10, 300)).map(|_| {
            let length = 2 + rng.below(4);
            Scene {
                machines: 2 + rng.below(4),
                faults: (0..length).map(|_| all[rng.below(all.len())]).collect(),
                lasting: LASTING.get(rng.below(LASTING.len() + 2)).copied(),
                fallback: [Fallback::AtGateway, Fallback::AtMachines]
                    .get(rng.below(3))
                    .copied(),
                is_asleep: false,
            }
        });
        let scenes: Vec<_> = scenes.collect();
        let mesh = FaultyMesh::new(Some(tls)).await;
        sweep(&mesh, scenes.into_iter(), |_| true).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_pause_and_one_fault_lose_nothing() {
    let mut scenes = Vec::new();
    for fault in all_faults() {
        for stage in [Stage::Request, Stage::Head, Stage::Word] {
            scenes.push(Scene::of(&[(SHORT_PAUSE, stage), fault]));
            scenes.push(Scene::of(&[(LONG_PAUSE, stage), fault]));
            scenes.push(Scene::of(&[fault, (LONG_PAUSE, stage)]));
        }
    }
    let mesh = FaultyMesh::new(None).await;
    sweep(&mesh, sample(scenes, 17), |end| end.is_answered).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_answer_that_advances_outlasts_any_number_of_crashes_and_pauses() {
    let faults = all_faults().into_iter();
    let faults = faults.filter(|(fault, stage)| {
        // A server that survives gets the answer again, and may end it only once.
        *stage == Stage::Paragraph && !matches!(fault, Fault::Error | Fault::Cut)
    });
    let scenes = faults.map(|fault| Scene::of(&[fault; 5]));
    let mesh = FaultyMesh::new(None).await;
    sweep(&mesh, sample(scenes, 3), |end| end.is_answered).await;
}

/// A node wakes a machine with a broadcast, so the test starts again in a network of its own.
#[tokio::test(start_paused = true)]
#[ignore = "needs root, ip and unshare"]
async fn a_request_that_wakes_its_machines_stays_within_its_limits() {
    const NETWORK: &str = "ip link set lo up && ip link add card type veth peer name wire \
        && ip address add 10.9.0.1/24 dev card && ip link set wire up && ip link set card up \
        && exec \"$@\"";
    if env::var_os(lab::CHILD_TEST).is_none() {
        let output = Command::new("unshare")
            .args(["--net", "--mount", "sh", "-c"])
            .args([&format!("mount -t sysfs none /sys && {NETWORK}"), "sh"])
            .arg(env::current_exe().unwrap())
            .args(["--exact", "--ignored", thread::current().name().unwrap()])
            .env(lab::CHILD_TEST, "1")
            .output()
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        assert!(text.contains(" 1 passed"), "{text}");
        return;
    }
    // A request that its only server has cut gets 503, as if its machine had not woken up yet.
    let scenes = all_faults().into_iter().flat_map(|first| {
        [(Fault::Cut, 1), (Fault::Error, 3), (Fault::ServerCrash, 3)].map(|(lasting, machines)| {
            Scene {
                machines,
                faults: vec![first],
                lasting: Some((lasting, Stage::Request)),
                is_asleep: true,
                ..Scene::default()
            }
        })
    });
    let mesh = FaultyMesh::new(None).await;
    let lost_node = Scene {
        is_asleep: true,
        lasting: Some((Fault::ServerCrash, Stage::Request)),
        machines: 3,
        ..Scene::of(&[(Fault::NodeCrash, Stage::Request)])
    };
    sweep(&mesh, sample(scenes, 20).chain([lost_node]), |_| true).await;
}
