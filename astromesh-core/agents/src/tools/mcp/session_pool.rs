//! The sessions that an agent has at one MCP server, one for each conversation.
//!
//! A session can be a whole browser, and most runs without a name are never continued, so few of
//! their sessions are kept. Named conversations keep many, but only while they are recent. A
//! session in use is never closed.

use crate::run::session_key::SessionKey;
use crate::tools::call_context::ToolCallContext;
use crate::tools::mcp::client::{CallError, McpServer, McpTool, OwnSession};
use astromesh_core::identity::client_name::ClientName;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The default of `idle_sessions`.
const MANY_IDLE: usize = 256;

/// The default for conversations without a name, and for all at a server that limits its sessions.
const FEW_IDLE: usize = 16;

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
    /// The `idle_sessions` of the agent file.
    max_idle: Option<usize>,
    /// Whether the server was full while this pool had more than [`FEW_IDLE`] idle sessions.
    is_server_limited: AtomicBool,
    /// Whether the server opened the latest session only after another one was closed.
    has_needed_room: AtomicBool,
    entries: Mutex<HashMap<Conversation, PoolEntry>>,
}

#[derive(Debug)]
struct PoolEntry {
    session: Arc<OwnSession>,
    active_runs: usize,
    /// Whether a client has named the conversation, by a `session_id` or a `user`.
    is_named: bool,
    is_continued: bool,
    last_use: Instant,
}

/// Keeps the session of a conversation open during one run.
#[derive(Debug)]
pub(crate) struct SessionLease {
    pool: Arc<SessionPool>,
    conversation: Conversation,
    session: Arc<OwnSession>,
    /// How often the session had been opened when the run began.
    openings: u64,
    has_calls_elsewhere: AtomicBool,
}

impl SessionPool {
    pub(crate) fn new(server: Arc<McpServer>, max_idle: Option<usize>) -> Self {
        Self {
            server,
            max_idle,
            is_server_limited: AtomicBool::new(false),
            has_needed_room: AtomicBool::new(false),
            entries: Mutex::default(),
        }
    }

    /// Begins a run. That sends nothing: the first call of a tool opens the session.
    pub(crate) fn lease(
        self: &Arc<Self>,
        conversation: &Conversation,
        is_named: bool,
    ) -> SessionLease {
        let mut entries = self.entries.lock();
        let entry = entries
            .entry(conversation.clone())
            .and_modify(|entry| entry.is_continued = true)
            .or_insert_with(|| PoolEntry {
                session: Arc::default(),
                active_runs: 0,
                is_named,
                is_continued: false,
                last_use: Instant::now(),
            });
        entry.active_runs += 1;
        entry.is_named |= is_named;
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

    /// Closes one idle session at a server that may be full. Returns whether it has.
    async fn make_room(&self) -> bool {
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

    /// Other nodes and programs cannot close the sessions of this pool, so it must not keep a
    /// server full. Returns the tasks that close sessions, which also run if nothing waits for them.
    fn lower_default(&self) -> Vec<JoinHandle<()>> {
        if self.max_idle.is_some() {
            return Vec::new();
        }
        let excess = remove_excess(&mut self.entries.lock(), FEW_IDLE, None, |_| true);
        if !excess.is_empty() && !self.is_server_limited.swap(true, Ordering::Relaxed) {
            let warning = format!(
                "refused a session, so the node now keeps only {FEW_IDLE} idle ones there; to keep more, set idle_sessions in the agent file"
            );
            log::warn!("{}", self.server.describe(warning));
        }
        excess
            .into_iter()
            .filter_map(|session| self.close_later(session))
            .collect()
    }

    /// Records a new session. If two in a row have needed room, the server is full, whatever its status.
    fn record_opening(&self, has_needed_room: bool) {
        if self
            .has_needed_room
            .swap(has_needed_room, Ordering::Relaxed)
            && has_needed_room
        {
            self.lower_default();
        }
    }

    /// How many idle sessions stay open: in all, and of conversations without a name.
    fn limits(&self, entries: &HashMap<Conversation, PoolEntry>) -> (usize, usize) {
        match self.max_idle {
            Some(limit) => (limit, limit),
            None if self.is_server_limited.load(Ordering::Relaxed) => (FEW_IDLE, FEW_IDLE),
            None => {
                // Most conversations are abandoned, and would fill the server over days.
                let recent = entries.values().filter(|entry| {
                    entry.active_runs == 0 && entry.last_use.elapsed() < PRIORITY_TIME
                });
                (recent.count().clamp(FEW_IDLE, MANY_IDLE), FEW_IDLE)
            }
        }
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
        let (max_all, max_unnamed) = self.limits(&entries);
        let newest = Some(conversation);
        let mut excess = remove_excess(&mut entries, max_unnamed, newest, |entry| !entry.is_named);
        excess.extend(remove_excess(&mut entries, max_all, newest, |_| true));
        for session in excess {
            self.close_later(session);
        }
    }

    fn close_later(&self, session: Arc<OwnSession>) -> Option<JoinHandle<()>> {
        let runtime = Handle::try_current().ok()?;
        let server = Arc::clone(&self.server);
        Some(runtime.spawn(async move { server.close_own(&session).await }))
    }
}

/// Removes idle sessions of one kind until `limit` are left. The `newest` conversation goes last,
/// because it has had no chance to be continued.
fn remove_excess(
    entries: &mut HashMap<Conversation, PoolEntry>,
    limit: usize,
    newest: Option<&Conversation>,
    is_of_kind: fn(&PoolEntry) -> bool,
) -> Vec<Arc<OwnSession>> {
    let mut removed = Vec::new();
    loop {
        let idle = entries
            .iter()
            .filter(|(_, entry)| entry.active_runs == 0 && is_of_kind(entry));
        if idle.clone().count() <= limit {
            return removed;
        }
        let first = idle.min_by_key(|(owner, entry)| {
            (Some(*owner) == newest, entry.has_priority(), entry.last_use)
        });
        if let Some(owner) = first.map(|(owner, _)| owner.clone()) {
            removed.extend(entries.remove(&owner).map(|entry| entry.session));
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
    /// Calls a tool in the session of the conversation. At a full server, that takes the place of an idle session.
    pub(crate) async fn call(
        &self,
        tool: &McpTool,
        arguments: &Map<String, Value>,
        context: &ToolCallContext,
    ) -> Result<String, CallError> {
        let (pool, own) = (&self.pool, &*self.session);
        let openings = own.openings();
        let mut has_needed_room = false;
        let mut result = pool.server.call(Some(own), tool, arguments, context).await;
        if let Err(CallError::NoSession(status, _)) = result
            && pool.make_room().await
        {
            has_needed_room = true;
            // A rate limit or a proxy also refuses sessions for which the server has room.
            if !matches!(status.as_u16(), 429 | 502 | 504) {
                join_all(pool.lower_default()).await;
            }
            result = pool.server.call(Some(own), tool, arguments, context).await;
        }
        if own.openings() > openings {
            pool.record_opening(has_needed_room);
        }
        result
    }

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
