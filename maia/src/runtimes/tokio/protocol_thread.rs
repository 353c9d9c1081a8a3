//! The thread on which the protocol runs.
//!
//! A task that computes without a pause occupies a worker thread of its runtime, and in a container with one processor that is
//! the only one. Heartbeats must not wait for it: the other members would take the node for dead, and start its jobs again.
//!
//! Tasks that the callers of several runtimes share run here too, because this runtime never ends.

use std::sync::OnceLock;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

/// The runtime for the protocol of all meshes in this process. If the system refuses it, this is the caller's runtime.
pub(super) fn runtime() -> Handle {
    static RUNTIME: OnceLock<Option<Runtime>> = OnceLock::new();
    let runtime = RUNTIME.get_or_init(|| {
        let mut builder = Builder::new_multi_thread();
        let builder = builder.worker_threads(1).thread_name("maia");
        builder.enable_all().build().ok()
    });
    let own = runtime.as_ref().map(|runtime| runtime.handle().clone());
    own.unwrap_or_else(Handle::current)
}

/// Runs `future` on `runtime` for as long as the caller waits for it. `None` if it panics, or the runtime shuts down.
pub(super) async fn run_on<F>(runtime: &Handle, future: F) -> Option<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut task = JoinSet::new();
    task.spawn_on(future, runtime);
    task.join_next().await?.ok()
}
