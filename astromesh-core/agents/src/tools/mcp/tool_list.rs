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
    is_failing: bool,
    /// It stays after a recovery.
    last_error: Option<String>,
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
        self.state.borrow().is_failing
    }

    /// Why it is failing, or was so last.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.state.borrow().last_error.clone()
    }

    /// Has the server checked, because a call got no result.
    pub(crate) fn request_check(&self) {
        self.state.send_modify(|state| state.is_checked = false);
    }

    /// Lists the tools whenever the server is not known to work. Never ends.
    pub(crate) async fn keep_checking(self: &Arc<Self>) {
        let mut pause = FIRST_PAUSE;
        loop {
            // The pause comes first, because the server may start together with the node.
            sleep(pause).await;
            self.wait_until(|state| state.is_failing || !state.is_checked)
                .await;
            self.begin_listing(Trigger::HealthCheck);
            self.wait_until(|state| state.listing_since.is_none()).await;
            pause = if self.is_failing() {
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
                // The server may only be busy, and runs have their tools.
                Err(_) if state.tools.is_some() => {}
                Err(_) => self.record_failure(state, self.describe_timeout(LIST_TIMEOUT), trigger),
            }
            if state.is_failing || state.page_error.is_some() {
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
        if state.is_failing {
            log::info!(
                "agent {}: {}",
                self.agent,
                self.server.describe("lists its tools again")
            );
        }
        state.is_failing = false;
    }

    fn record_failure(&self, state: &mut ListState, error: String, trigger: Trigger) {
        if !state.is_failing {
            log::warn!(
                "agent {} cannot reach its tools: {}",
                self.agent,
                excerpt(&error)
            );
        }
        // Each new text makes all nodes request the list of this one, so runs do not change it.
        if !state.is_failing || trigger == Trigger::HealthCheck {
            state.last_error = Some(error);
        }
        state.is_failing = true;
    }

    fn describe_timeout(&self, limit: Duration) -> String {
        self.server
            .describe(format!("did not list its tools within {limit:?}"))
    }
}
