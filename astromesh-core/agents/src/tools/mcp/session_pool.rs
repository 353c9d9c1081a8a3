//! The sessions that an agent has at one MCP server, one for each conversation.
//!
//! A session can be a whole browser, so few idle ones are kept. A session in use is never closed.

use crate::run::session_key::SessionKey;
use crate::tools::mcp::client::{McpServer, OwnSession};
use astromesh_core::identity::client_name::ClientName;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// How long a continued conversation has priority after its last run. Without an end, abandoned
/// ones would fill the pool, and no new one would last until its second run.
const PRIORITY_TIME: Duration = Duration::from_secs(15 * 60);

/// The owner of an MCP session. After a deletion, the same name stands for another conversation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Conversation {
    Session {
        key: SessionKey,
        last_deletion: u64,
    },
    Chat {
        client: ClientName,
        user: Vec<u8>,
        last_deletion: u64,
    },
}

/// The sessions at one server. Dropping the pool closes them.
#[derive(Debug)]
pub(crate) struct SessionPool {
    server: Arc<McpServer>,
    max_idle: usize,
    entries: Mutex<HashMap<Conversation, PoolEntry>>,
}

#[derive(Debug)]
struct PoolEntry {
    session: Arc<OwnSession>,
    active_runs: usize,
    is_continued: bool,
    last_use: Instant,
}

/// Keeps the session of a conversation open during one run.
#[derive(Debug)]
pub(crate) struct SessionLease {
    pool: Arc<SessionPool>,
    conversation: Conversation,
    pub(crate) session: Arc<OwnSession>,
    /// How often the session had been opened when the run began.
    openings: u64,
    has_calls_elsewhere: AtomicBool,
}

impl SessionPool {
    pub(crate) fn new(server: Arc<McpServer>, max_idle: usize) -> Self {
        Self {
            server,
            max_idle,
            entries: Mutex::default(),
        }
    }

    /// Begins a run. That sends nothing: the first call of a tool opens the session.
    pub(crate) fn lease(self: &Arc<Self>, conversation: &Conversation) -> SessionLease {
        let mut entries = self.entries.lock();
        let entry = entries
            .entry(conversation.clone())
            .and_modify(|entry| entry.is_continued = true)
            .or_insert_with(|| PoolEntry {
                session: Arc::default(),
                active_runs: 0,
                is_continued: false,
                last_use: Instant::now(),
            });
        entry.active_runs += 1;
        SessionLease {
            pool: Arc::clone(self),
            conversation: conversation.clone(),
            session: Arc::clone(&entry.session),
            openings: entry.session.openings(),
            has_calls_elsewhere: AtomicBool::new(false),
        }
    }

    /// Closes all sessions, and waits for the server.
    pub(crate) async fn close_all(&self) {
        let entries = take(&mut *self.entries.lock());
        join_all(
            entries
                .values()
                .map(|entry| self.server.close_own(&entry.session)),
        )
        .await;
    }

    /// Closes one idle session to make room at a full server. Returns whether it has.
    pub(crate) async fn close_one_idle(&self) -> bool {
        let Some((owner, entry)) = self.remove_one_idle() else {
            return false;
        };
        if self.server.try_close_own(&entry.session).await {
            return true;
        }
        // A server that refuses every request is not full, and may still have the state.
        self.entries.lock().entry(owner).or_insert(entry);
        false
    }

    fn remove_one_idle(&self) -> Option<(Conversation, PoolEntry)> {
        let mut entries = self.entries.lock();
        let idle = entries.iter().filter(|(_, entry)| entry.active_runs == 0);
        let (owner, _) = idle.min_by_key(|(_, entry)| (entry.has_priority(), entry.last_use))?;
        let owner = owner.clone();
        entries.remove_entry(&owner)
    }

    fn release(&self, conversation: &Conversation) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(conversation) else {
            return;
        };
        entry.active_runs = entry.active_runs.saturating_sub(1);
        entry.last_use = Instant::now();
        if entry.active_runs == 0 && entry.session.openings() == 0 {
            entries.remove(conversation);
            return;
        }
        let idle = entries.iter().filter(|(_, entry)| entry.active_runs == 0);
        if idle.clone().count() <= self.max_idle {
            return;
        }
        // The conversation that has just run has had no chance to be continued.
        let first = idle.min_by_key(|(owner, entry)| {
            (*owner == conversation, entry.has_priority(), entry.last_use)
        });
        if let Some(owner) = first.map(|(owner, _)| owner.clone())
            && let Some(entry) = entries.remove(&owner)
        {
            self.close_later(entry.session);
        }
    }

    fn close_later(&self, session: Arc<OwnSession>) {
        if let Ok(runtime) = Handle::try_current() {
            let server = Arc::clone(&self.server);
            runtime.spawn(async move { server.close_own(&session).await });
        }
    }
}

impl Drop for SessionPool {
    fn drop(&mut self) {
        for entry in take(self.entries.get_mut()).into_values() {
            self.close_later(entry.session);
        }
    }
}

impl PoolEntry {
    fn has_priority(&self) -> bool {
        self.is_continued && self.last_use.elapsed() < PRIORITY_TIME
    }
}

impl SessionLease {
    /// Records that this run has called the server from a node that is gone.
    pub(crate) fn record_call_elsewhere(&self) {
        self.has_calls_elsewhere.store(true, Ordering::Relaxed);
    }

    /// Whether the run has got a new session in place of an earlier one. The conversation then
    /// counts as continued. `has_earlier_calls` searches its history for calls of this server.
    pub(crate) fn check_for_loss(&self, has_earlier_calls: impl FnOnce() -> bool) -> bool {
        let openings = self.session.openings();
        if openings == self.openings {
            return false;
        }
        let is_lost =
            openings > 1 || self.has_calls_elsewhere.load(Ordering::Relaxed) || has_earlier_calls();
        if is_lost && let Some(entry) = self.pool.entries.lock().get_mut(&self.conversation) {
            entry.is_continued = true;
        }
        is_lost
    }
}

impl Drop for SessionLease {
    fn drop(&mut self) {
        self.pool.release(&self.conversation);
    }
}
