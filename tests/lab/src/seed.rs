//! One seed decides the ids and the random choices of the nodes that a test starts in its process.
//!
//! It is the number in the variable `TEST_SEED`. Without that, it is 0, or random if `EXHAUSTIVE`
//! is set.

use astromesh_core::identity::session_id::hash;
use astromesh_core::random;
use maia::Rng;
use std::cell::Cell;
use std::sync::LazyLock;
use wait::search_size;

static SEED: LazyLock<u64> = LazyLock::new(|| match std::env::var("TEST_SEED") {
    Ok(seed) => seed.parse().expect("TEST_SEED must be a whole number"),
    Err(_) => search_size(0, Rng::random().draw()),
});

thread_local! {
    static IS_SEEDED: Cell<bool> = const { Cell::new(false) };
}

/// Seeds the nodes of the calling test. Further calls do nothing, so each node gets another id.
pub fn seed_nodes() {
    if !IS_SEEDED.get() {
        seed_scene(0);
    }
}

/// Seeds the nodes of one scene of a search, so that they do not depend on the scenes before it.
#[expect(clippy::print_stderr, reason = "a test that fails shows its seed")]
pub fn seed_scene(scene: u64) {
    if !IS_SEEDED.replace(true) {
        eprintln!("the nodes of this test have TEST_SEED={}", *SEED);
    }
    // The thread has the name of the test. Without it, all meshes would elect the same leader.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    random::seed_thread(hash(&format!("{test} {scene} {}", *SEED), 0));
}
