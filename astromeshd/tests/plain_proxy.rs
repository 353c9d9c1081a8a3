//! Nobody is worse off behind a mesh than behind a plain proxy. Each scene runs twice on the paused clock, with the same links and servers.
//!
//! `SCENE=17` runs only the scene of that seed. Nodes draw their own random numbers, so two runs of a scene may differ.

mod clients;
mod mesh;
mod networks;
mod proxies;
mod queues;
mod scene;

use clients::{Results, play};
use mesh::Mesh;
use proxies::Proxies;
use scene::Scene;
use tokio::runtime::Builder;

/// How many times as long requests may take through a mesh.
const MAX_RATIO: f64 = 1.2;

/// The results of one scene.
struct Comparison {
    mesh: Results,
    plain: Results,
}

impl Comparison {
    /// Also returns the mesh, which still runs.
    async fn of(scene: &Scene) -> (Self, Mesh) {
        // The first node limits the steps of the clock, which the proxies need too.
        let daemons = Mesh::start(scene).await;
        let proxies = Proxies::start(scene).await;
        let (mesh, plain) = tokio::join!(play(scene, &daemons), play(scene, &proxies));
        assert_eq!(plain.failures(), [""; 0]);
        (Self { mesh, plain }, daemons)
    }

    fn ratio(&self) -> f64 {
        self.mesh.total_seconds() / self.plain.total_seconds()
    }

    #[track_caller]
    fn assert_no_worse(&self) {
        assert_eq!(self.mesh.failures(), [""; 0]);
        assert!(
            self.ratio() <= MAX_RATIO,
            "{:.2} times as long",
            self.ratio()
        );
    }
}

#[test]
#[expect(
    clippy::print_stderr,
    reason = "one tie can decide a scene, so people judge the worst ones"
)]
fn random_scenes_lose_no_request_and_take_little_longer() {
    let seeds = match std::env::var("SCENE") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => lab::search_size(6..12, 0..300).collect(),
    };
    let mut failures = Vec::new();
    let mut timed = Vec::new();
    for seed in seeds {
        let scene = Scene::random(seed);
        // The end of the runtime ends all tasks of the scene.
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        let comparison = runtime.block_on(async { Comparison::of(&scene).await.0 });
        if let lost @ [first, ..] = &comparison.mesh.failures()[..] {
            eprintln!("scene {seed} loses {}: {first}\n{scene}", lost.len());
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
    assert!(
        failures.is_empty(),
        "these scenes lose requests: {failures:?}"
    );
    assert!(mesh <= MAX_RATIO * plain, "the mesh is too slow");
}
