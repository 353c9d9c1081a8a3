//! The list of the tools of an MCP server, which all runs share, and whether the server works.
//!
//! A working server is asked once at the start, and after that only for runs, so it may sleep or
//! have a quota. A failing one is asked again and again, because its replica gets no runs.

use crate::tools::mcp::client::{Listing, MAX_TOOLS, McpServer, McpTool};
use astromesh_core::text::excerpt;
use maia::Label;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How long a list is used before a run asks again. It is also the longest pause between checks.
const LIST_TTL: Duration = Duration::from_secs(15);

/// How long after the start of a listing runs wait for it, without and with an earlier list.
const FIRST_WAIT: Duration = Duration::from_secs(5);
const REFRESH_WAIT: Duration = Duration::from_secs(1);

/// How long a listing goes on. Some servers do one thing at a time.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// After an outage of this length, the sessions at a server count as lost, so conversations move.
const LONG_OUTAGE: Duration = Duration::from_secs(30);

const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The tools of one server of an agent.
#[derive(Debug)]
pub(crate) struct ToolList {
    agent: Label,
    server: Arc<McpServer>,
    state: watch::Sender<ListState>,
}

#[derive(Debug, Default)]
struct ListState {
    /// The last good list.
    tools: Option<Vec<Arc<McpTool>>>,
    /// Why `tools` lacks some pages, as long as no listing has been complete.
    page_error: Option<String>,
    /// Until then, no run begins a listing.
    fresh_until: Option<Instant>,
    /// When the listing in flight began.
    listing_since: Option<Instant>,
    /// Whether a listing has ended since the start, and since the last failed call.
    is_checked: bool,
    health: ServerHealth,
    /// Whether the last good list came in a session.
    has_sessions: bool,
    active_calls: usize,
    /// Whether calls explain why the listing in flight is slow: the last call that ended meanwhile
    /// had a result, or none has ended and an earlier one still runs.
    is_busy: bool,
    /// It stays after a recovery.
    last_error: Option<String>,
}

/// What the listings say about a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ServerHealth {
    #[default]
    Working,
    /// It has been failing since then, and may come back with its sessions.
    Interrupted(Instant),
    /// It is failing, and has no sessions that are worth waiting for.
    Down,
}

impl ListState {
    fn is_failing(&self) -> bool {
        self.health != ServerHealth::Working
    }
}

/// A call in flight. If it is dropped without a result, as after a timeout, the server is checked.
pub(crate) struct ActiveCall<'a> {
    list: &'a ToolList,
    has_result: bool,
}

impl ActiveCall<'_> {
    pub(crate) fn end(mut self, has_result: bool) {
        self.has_result = has_result;
    }
}

impl Drop for ActiveCall<'_> {
    fn drop(&mut self) {
        self.list.state.send_modify(|state| {
            state.active_calls -= 1;
            state.is_busy = self.has_result;
            state.is_checked &= self.has_result;
        });
    }
}

/// What has begun a listing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Run,
    HealthCheck,
}

impl ToolList {
    pub(crate) fn new(agent: Label, server: Arc<McpServer>) -> Self {
        Self {
            agent,
            server,
            state: watch::Sender::new(ListState::default()),
        }
    }

    /// The tools for a run. Fails only if the server has never listed them.
    pub(crate) async fn get(self: &Arc<Self>) -> Result<Vec<Arc<McpTool>>, String> {
        let fresh_until = self.state.borrow().fresh_until;
        if fresh_until.is_none_or(|end| end <= Instant::now()) {
            let has_list = self.state.borrow().tools.is_some();
            let wait = if has_list { REFRESH_WAIT } else { FIRST_WAIT };
            let began = self.begin_listing(Trigger::Run);
            drop(
                timeout_at(
                    began + wait,
                    self.wait_until(|state| state.listing_since.is_none()),
                )
                .await,
            );
        }
        let state = self.state.borrow();
        match (&state.tools, &state.last_error) {
            (Some(tools), _) => Ok(tools.clone()),
            (None, Some(error)) => Err(error.clone()),
            (None, None) => Err(self.describe_timeout(FIRST_WAIT)),
        }
    }

    /// Why runs get only some of the tools.
    pub(crate) fn page_error(&self) -> Option<String> {
        self.state.borrow().page_error.clone()
    }

    /// Whether the last listing has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.state.borrow().is_failing()
    }

    /// Why it is failing, or was so last.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.state.borrow().last_error.clone()
    }

    /// Whether conversations may have state at the server. Before the first listing, they may.
    pub(crate) fn may_have_sessions(&self) -> bool {
        let state = self.state.borrow();
        state.health != ServerHealth::Down && (state.has_sessions || state.tools.is_none())
    }

    /// Counts a call of a tool until the result is dropped.
    pub(crate) fn begin_call(&self) -> ActiveCall<'_> {
        self.state.send_modify(|state| state.active_calls += 1);
        ActiveCall {
            list: self,
            has_result: false,
        }
    }

    /// Lists the tools whenever the server is not known to work. Never ends.
    pub(crate) async fn keep_checking(self: &Arc<Self>) {
        let mut pause = FIRST_PAUSE;
        loop {
            // The pause comes first, because the server may start together with the node.
            sleep(pause).await;
            self.wait_until(|state| state.is_failing() || !state.is_checked)
                .await;
            self.begin_listing(Trigger::HealthCheck);
            self.wait_until(|state| state.listing_since.is_none()).await;
            pause = if self.state.borrow().health == ServerHealth::Down {
                LIST_TTL.min(2 * pause)
            } else {
                FIRST_PAUSE
            };
        }
    }

    async fn wait_until(&self, condition: fn(&ListState) -> bool) {
        drop(self.state.subscribe().wait_for(condition).await);
    }

    /// Begins a listing unless one is in flight. Returns when that has begun.
    fn begin_listing(self: &Arc<Self>, trigger: Trigger) -> Instant {
        let mut began = Instant::now();
        self.state.send_modify(|state| match state.listing_since {
            Some(since) => began = since,
            None => {
                state.listing_since = Some(began);
                state.is_busy = state.active_calls > 0;
                tokio::spawn(Arc::clone(self).list(trigger));
            }
        });
        began
    }

    async fn list(self: Arc<Self>, trigger: Trigger) {
        let began = Instant::now();
        let result = timeout(LIST_TIMEOUT, self.server.list()).await;
        self.state.send_modify(|state| {
            match result {
                Ok(Ok(listing)) => self.record_success(state, listing),
                Ok(Err(error)) => self.record_failure(state, error, trigger),
                Err(_) if state.is_busy => {}
                Err(_) => self.record_failure(state, self.describe_timeout(LIST_TIMEOUT), trigger),
            }
            if state.is_failing() || state.page_error.is_some() {
                // A server that fails at once may only restart, and costs a run no time.
                state.fresh_until = Some(Instant::now() + LIST_TTL.min(3 * began.elapsed()));
            } else if trigger == Trigger::Run {
                // A check may have met a server that has just started, and lacks some tools.
                state.fresh_until = Some(Instant::now() + LIST_TTL);
            }
            state.listing_since = None;
            state.is_checked = true;
        });
    }

    fn record_success(&self, state: &mut ListState, listing: Listing) {
        let mut tools = listing.tools;
        let had_all_pages = state.tools.is_some() && state.page_error.is_none();
        if let Some(error) = &listing.page_error {
            if state.page_error.is_none() {
                log::warn!("agent {}: {}", self.agent, excerpt(error));
            }
            let mut earlier = state.tools.take().unwrap_or_default();
            earlier.retain(|old| tools.iter().all(|new| new.name != old.name));
            tools.extend(earlier);
        }
        if !had_all_pages {
            state.page_error = listing.page_error;
        }
        tools.truncate(MAX_TOOLS);
        state.tools = Some(tools);
        if state.is_failing() {
            log::info!(
                "agent {}: {}",
                self.agent,
                self.server.describe("lists its tools again")
            );
        }
        state.health = ServerHealth::Working;
        state.has_sessions = listing.has_session;
    }

    fn record_failure(&self, state: &mut ListState, error: String, trigger: Trigger) {
        if !state.is_failing() {
            log::warn!(
                "agent {} cannot reach its tools: {}",
                self.agent,
                excerpt(&error)
            );
        }
        // Each new text makes all nodes request the list of this one, so runs do not change it.
        if !state.is_failing() || trigger == Trigger::HealthCheck {
            state.last_error = Some(error);
        }
        state.health = match state.health {
            // Such a server has usually stopped, and its sessions have ended with its process.
            _ if self.server.endpoint.is_unreachable() => ServerHealth::Down,
            ServerHealth::Working if state.has_sessions => {
                ServerHealth::Interrupted(Instant::now())
            }
            ServerHealth::Interrupted(since) if since.elapsed() < LONG_OUTAGE => state.health,
            _ => ServerHealth::Down,
        };
    }

    fn describe_timeout(&self, limit: Duration) -> String {
        self.server
            .describe(format!("did not list its tools within {limit:?}"))
    }
}
