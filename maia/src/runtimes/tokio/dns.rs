//! Resolves the host names of members, also if name servers are slow or fail.
//!
//! If the first name server of a machine is off, each lookup takes 5 s, which is longer than a request to a member may take. So a lookup
//! goes on when its caller has given up, and the last addresses of each name are kept for the whole process.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How long a caller waits for the lookup that it has begun, if the name has earlier addresses.
const FRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// The most names that are kept. Peers choose them.
const MAX_NAMES: usize = 4_096;

static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
    Resolver::new(|name| {
        #[cfg(feature = "sim")]
        if let Some(addresses) = crate::runtimes::hosts::get(name) {
            return Ok(addresses);
        }
        Ok((name, 0).to_socket_addrs()?.map(|at| at.ip()).collect())
    })
});

/// Returns the addresses of the host `name`, as the system resolves it. If that fails or takes longer than 0.1 s, the last addresses are
/// returned instead, and a late answer serves the next call. Only the first call for a name waits for as long as the system needs.
///
/// # Errors
/// If the name has never been resolved, and cannot be now.
pub async fn resolve(name: &str) -> io::Result<Vec<IpAddr>> {
    SYSTEM.resolve(name).await
}

/// Returns the current addresses of the host `name`, however long the system needs. [`resolve`] uses them too, even if this future is
/// dropped.
///
/// # Errors
/// If the system cannot resolve the name.
pub async fn refresh(name: &str) -> io::Result<Vec<IpAddr>> {
    SYSTEM.refresh(name).await
}

type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// Keeps the results of a lookup function that blocks.
struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<Names>,
}

#[derive(Default)]
struct Names {
    entries: BTreeMap<String, Entry>,
    /// The number of calls so far.
    calls: u64,
}

struct Entry {
    /// The channel is open while a lookup runs.
    state: watch::Receiver<State>,
    last_call: u64,
}

#[derive(Clone, Default)]
struct State {
    /// The result of the last lookup that succeeded.
    addresses: Option<Vec<IpAddr>>,
    /// Why the latest lookup has failed.
    error: Option<Arc<io::Error>>,
    /// Whether the latest lookup has a result.
    has_run: bool,
}

impl Resolver {
    fn new(lookup: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static) -> Self {
        Self {
            lookup: Arc::new(lookup),
            names: Mutex::default(),
        }
    }

    async fn resolve(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let mut state = self.begin(name);
        if state.borrow().addresses.is_none() {
            self.finish(name, &mut state).await;
        } else {
            let _ = timeout(FRESH_TIMEOUT, ended(&mut state)).await;
        }
        let state = state.borrow();
        state.addresses.clone().ok_or_else(|| state.failure())
    }

    async fn refresh(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let mut state = self.begin(name);
        self.finish(name, &mut state).await;
        let state = state.borrow();
        let addresses = state.addresses.clone().filter(|_| state.error.is_none());
        addresses.ok_or_else(|| state.failure())
    }

    /// Waits for a lookup. If the runtime of another caller has ended before it ran the lookup,
    /// this runtime repeats it.
    async fn finish(&self, name: &str, state: &mut watch::Receiver<State>) {
        ended(state).await;
        if !state.borrow().has_run {
            *state = self.begin(name);
            ended(state).await;
        }
    }

    /// Begins a lookup of `name`, unless one is running.
    fn begin(&self, name: &str) -> watch::Receiver<State> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.calls += 1;
        let last_call = names.calls;
        let state = match names.entries.get(name).map(|entry| &entry.state) {
            Some(running) if running.has_changed().is_ok() => running.clone(),
            last => self.spawn(
                name,
                last.and_then(|state| state.borrow().addresses.clone()),
            ),
        };
        let entry = Entry {
            state: state.clone(),
            last_call,
        };
        names.entries.insert(name.to_owned(), entry);
        if names.entries.len() > MAX_NAMES {
            let oldest = names.entries.iter().min_by_key(|(_, it)| it.last_call);
            let oldest = oldest.map(|(name, _)| name.clone());
            oldest.and_then(|name| names.entries.remove(&name));
        }
        state
    }

    fn spawn(&self, name: &str, addresses: Option<Vec<IpAddr>>) -> watch::Receiver<State> {
        let (sender, state) = watch::channel(State {
            addresses,
            error: None,
            has_run: false,
        });
        let (lookup, name) = (Arc::clone(&self.lookup), name.to_owned());
        spawn_blocking(move || {
            let found = lookup(&name);
            sender.send_modify(|state| {
                state.has_run = true;
                match found {
                    Ok(addresses) => state.addresses = Some(addresses),
                    Err(error) => state.error = Some(Arc::new(error)),
                }
            });
        });
        state
    }
}

impl State {
    fn failure(&self) -> io::Error {
        match &self.error {
            Some(error) => io::Error::new(error.kind(), error.to_string()),
            None => io::Error::other("the runtime has ended during the lookup"),
        }
    }
}

async fn ended(state: &mut watch::Receiver<State>) {
    while state.changed().await.is_ok() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    const OLD: [u8; 4] = [10, 0, 0, 1];
    const NEW: [u8; 4] = [10, 0, 0, 2];

    /// A resolver whose lookups last until the test sends their results.
    fn resolver() -> (Resolver, mpsc::Sender<io::Result<Vec<IpAddr>>>) {
        let (answers, results) = mpsc::channel();
        let results = Mutex::new(results);
        let next = move |_: &str| {
            results
                .lock()
                .expect("unpoisoned")
                .recv()
                .map_err(io::Error::other)?
        };
        (Resolver::new(next), answers)
    }

    async fn wait_for_lookup(resolver: &Resolver) {
        let mut state = resolver.names.lock().expect("unpoisoned").entries["seed"]
            .state
            .clone();
        ended(&mut state).await;
    }

    #[tokio::test]
    async fn a_late_answer_serves_the_next_call() {
        let (resolver, answers) = resolver();
        for address in [OLD, NEW] {
            let _ = timeout(Duration::from_millis(1), resolver.resolve("seed")).await;
            answers
                .send(Ok(vec![address.into()]))
                .expect("the resolver exists");
            wait_for_lookup(&resolver).await;
            let found = resolver.resolve("seed").await.expect("it has an address");
            assert_eq!(found, [IpAddr::from(address)]);
        }
    }

    #[tokio::test]
    async fn the_last_addresses_outlive_a_failed_lookup() {
        let (resolver, answers) = resolver();
        let fail = || {
            let error = io::Error::other("no name server");
            answers.send(Err(error)).expect("the resolver exists");
        };
        fail();
        let error = resolver
            .resolve("seed")
            .await
            .expect_err("it has no address");
        assert_eq!(error.to_string(), "no name server");
        answers
            .send(Ok(vec![OLD.into()]))
            .expect("the resolver exists");
        resolver.resolve("seed").await.expect("it has an address");
        fail();
        assert!(resolver.refresh("seed").await.is_err());
        fail();
        assert_eq!(
            resolver.resolve("seed").await.expect("it has an address"),
            [IpAddr::from(OLD)]
        );
    }

    #[tokio::test]
    async fn a_lookup_that_another_runtime_has_dropped_is_repeated() {
        let resolver = Resolver::new(|_| Ok(vec![OLD.into()]));
        let (lookup, state) = watch::channel(State::default());
        let entry = Entry {
            state,
            last_call: 0,
        };
        resolver
            .names
            .lock()
            .expect("no panic")
            .entries
            .insert("ana".to_owned(), entry);
        let (found, ()) = tokio::join!(biased; resolver.resolve("ana"), async { drop(lookup) });
        assert_eq!(found.expect("an address"), [IpAddr::from(OLD)]);
    }
}
