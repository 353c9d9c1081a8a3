//! The threads that serve connections.
//!
//! Each has a runtime of its own, so that a request never changes its thread, and no thread wakes another one for it. All accept
//! from one listener: a second process on the same port must fail to start.

use std::io;
use std::sync::Arc;
use std::thread;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The threads that serve connections. Dropping this ends all of them except the thread that started the others.
#[derive(Debug)]
pub struct Threads(Vec<Thread>);

#[derive(Debug)]
struct Thread {
    runtime: Handle,
    /// Each connection holds a clone.
    connections: Arc<()>,
    /// Dropping this ends the thread. `None` for the thread that started the others.
    _running: Option<oneshot::Sender<()>>,
}

impl Threads {
    /// The runtime of the caller, and so many new threads that there are `count`.
    ///
    /// # Errors
    /// If the system has no more threads.
    pub fn start(count: usize) -> io::Result<Self> {
        let mut threads = vec![Thread {
            runtime: Handle::current(),
            connections: Arc::default(),
            _running: None,
        }];
        for number in 1..count {
            // New connections arrive in the global queue. By default, a busy runtime takes one of them for 30 other tasks, so they
            // would wait there unseen until their clients have left.
            let runtime = Builder::new_current_thread()
                .global_queue_interval(1)
                .enable_all()
                .build()?;
            let (running, ended) = oneshot::channel::<()>();
            threads.push(Thread {
                runtime: runtime.handle().clone(),
                connections: Arc::default(),
                _running: Some(running),
            });
            let thread = thread::Builder::new().name(format!("serve-{number}"));
            thread.spawn(move || runtime.block_on(async { drop(ended.await) }))?;
        }
        Ok(Self(threads))
    }

    /// The thread with the fewest connections, and a value to be held as long as it serves another one.
    pub(crate) fn next(&self) -> (&Handle, Arc<()>) {
        let threads = self.0.iter();
        let idlest = threads.min_by_key(|thread| Arc::strong_count(&thread.connections));
        let thread = idlest.expect("there is at least one");
        (&thread.runtime, Arc::clone(&thread.connections))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn each_thread_gets_its_share_of_the_connections() {
        let threads = Threads::start(3).expect("the system has threads");
        let mut connections = Vec::new();
        for _ in 0..9 {
            let (runtime, connection) = threads.next();
            let name = async { thread::current().name().map(str::to_owned) };
            connections.push((runtime.spawn(name), connection));
        }
        let mut names = Vec::new();
        for (name, _connection) in connections {
            names.push(name.await.expect("it ends").unwrap_or_default());
        }
        names.sort();
        names.dedup_by_key(|name| name.clone());
        assert_eq!(names.len(), 3, "{names:?}");
    }

    #[tokio::test]
    async fn new_connections_do_not_wait_behind_the_work_of_a_busy_thread() {
        let threads = Threads::start(2).expect("the system has threads");
        let runtime = &threads.0[1].runtime;
        let (began, order) = mpsc::channel();
        let (resume, paused) = mpsc::channel();
        let old = began.clone();
        runtime.spawn(async move {
            for _ in 0..100 {
                let old = old.clone();
                tokio::spawn(async move { old.send("old") });
            }
            paused.recv()
        });
        for _ in 0..10 {
            let began = began.clone();
            runtime.spawn(async move { began.send("new") });
        }
        resume.send(()).expect("the thread waits");
        assert_eq!(order.iter().take(10).collect::<Vec<_>>(), ["new"; 10]);
    }
}
