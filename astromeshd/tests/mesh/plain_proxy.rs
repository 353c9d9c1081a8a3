//! Nobody is worse off behind a mesh than behind a plain proxy. Each scene runs twice on the paused clock, with the same links and servers.
//! After each random scene, `signals` checks what the nodes report.
//!
//! `SCENE=17,40 cargo test --test astromeshd random_scenes -- --ignored` runs only the scenes of these seeds.
//! `TEST_SEED` decides the choices of their nodes.

mod clients;
mod comparison;
mod faults;
mod mesh;
mod networks;
mod proxies;
mod queues;
mod scene;
mod signals;

use comparison::{Comparison, MAX_RATIO};
use scene::Scene;
use tokio::runtime::Builder;

/// How many times as long a single scene without pauses may take through a mesh.
const MAX_SINGLE_RATIO: f64 = 2.0;

fn compare(scene: &Scene, seed: u64) -> Comparison {
    // The end of the runtime ends all tasks of the scene.
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(async {
        let (mut comparison, mesh) = Comparison::of(scene).await;
        comparison
            .faults
            .extend(signals::check(scene, &mesh, seed).await);
        comparison
    })
}

#[test]
fn one_random_scene_loses_no_request() {
    const SEED: u64 = 6;
    lab::seed_scene(SEED);
    let scene = Scene::random(SEED);
    let faults = compare(&scene, SEED).faults;
    assert!(faults.is_empty(), "{}\n{scene}", faults[0]);
}

#[test]
#[expect(
    clippy::print_stderr,
    reason = "the failing and the worst scenes show where to look"
)]
#[ignore = "slow"]
fn random_scenes_lose_no_request_and_take_little_longer() {
    let seeds = match std::env::var("SCENE") {
        Ok(seeds) => seeds
            .split(',')
            .map(|it| it.parse().unwrap())
            .collect::<Vec<_>>(),
        Err(_) => lab::search_size(6..12, 0..100).collect(),
    };
    let mut failures = Vec::new();
    let mut timed = Vec::new();
    for seed in seeds {
        lab::seed_scene(seed);
        let scene = Scene::random(seed);
        let is_slow = |it: &Comparison| !scene.has_pause() && it.ratio() > MAX_SINGLE_RATIO;
        let mut comparison = compare(&scene, seed);
        if comparison.faults.is_empty() && is_slow(&comparison) {
            // One tie can decide a scene.
            comparison = compare(&scene, seed);
        }
        if let faults @ [first, ..] = &comparison.faults[..] {
            eprintln!("scene {seed} has {} faults: {first}\n{scene}", faults.len());
            failures.push(seed);
        } else if is_slow(&comparison) {
            eprintln!(
                "scene {seed} is too slow: {:.2}\n{scene}",
                comparison.ratio()
            );
            failures.push(seed);
        } else if !scene.has_pause() {
            timed.push((seed, comparison));
        }
    }
    timed.sort_by(|(_, one), (_, other)| other.ratio().total_cmp(&one.ratio()));
    for (seed, comparison) in timed.iter().take(5) {
        eprintln!(
            "scene {seed} takes {:.2} times as long:\n{}",
            comparison.ratio(),
            Scene::random(*seed)
        );
    }
    let mesh: f64 = timed.iter().map(|(_, it)| it.mesh.total_seconds()).sum();
    let plain: f64 = timed.iter().map(|(_, it)| it.plain.total_seconds()).sum();
    eprintln!(
        "{} scenes without pauses: {mesh:.0} s in a mesh, {plain:.0} s behind plain proxies",
        timed.len()
    );
    assert!(failures.is_empty(), "these scenes fail: {failures:?}");
    assert!(mesh <= MAX_RATIO * plain, "the mesh is too slow");
}
