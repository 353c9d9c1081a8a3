//! Finds the node for a session. A new session does not begin on an ejected replica, and one with a history there stays.
//!
//! Other gateways may have had the earlier runs, so a gateway that does not know the session asks the nodes.

use crate::Agents;
use crate::routing::target::{AgentRun, RunAttempt};
use crate::run::session_key::SessionKey;
use crate::sessions::member_message::{HistoryQuery, SESSION_PATH};
use astromesh_core::api::AgentServer;
use astromesh_core::identity::session_id::is_minted;
use astromesh_core::identity::session_owner::SessionOwner;
use astromesh_router::{Session, SessionQuestion, json_post};
use hyper::HeaderMap;
use maia::Label;
use maia::selector::Candidates;
use maia::view::Member;
use std::sync::Arc;
use std::time::Duration;

/// How long a run waits for the answer of an ejected node.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for asking other nodes whether they have a session. A frozen node delays each new session by this time.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

/// The answer is `true` or `false`.
const MAX_ANSWER_BYTES: usize = 64;

impl Agents {
    /// Returns the session with this `name` of the client whose run has these headers, and its node among `nodes`.
    pub(crate) async fn place_session(
        self: &Arc<Self>,
        agent: &Label,
        name: &str,
        headers: &HeaderMap,
        nodes: &Candidates,
    ) -> Session {
        let stored_id = SessionOwner::of_run(headers).session_key(name);
        let key = format!("{agent}/{stored_id}");
        let ask = |node, question| {
            let session = SessionKey {
                agent: agent.clone(),
                id: name.to_owned(),
                stored_id: stored_id.clone(),
            };
            // Few runs get here, and the others need no memory for this.
            Box::pin(self.ask_about(node, session, question))
        };
        let mut session = self.router.affinity.session(key, name, nodes, &ask).await;
        // A replica keeps its sessions through an outage of tools, but a new one has nothing to lose.
        let run = AgentRun::new(self, agent, RunAttempt::Only);
        let has_outage = |server: &AgentServer| {
            server.failing_tool_servers.is_some() && server.has_tool_sessions
        };
        let holder = nodes
            .iter()
            .find(|node| Some(node.id()) == session.node.as_ref());
        if let Some(holder) = holder
            && run.has_replica(&holder, has_outage)
            && !is_minted(name)
            && !ask(holder.member.clone(), SessionQuestion::HasHistory).await
        {
            session.node = None;
        }
        session
    }

    /// A node that does not answer may have the history, but is not known to have run the session.
    async fn ask_about(
        &self,
        node: Member,
        session: SessionKey,
        question: SessionQuestion,
    ) -> bool {
        let query = HistoryQuery {
            history_of: session,
            without_copies: question == SessionQuestion::HasRun,
        };
        if node.is_local {
            return self.hosted.has_history(&query);
        }
        let (timeout, default) = match question {
            SessionQuestion::HasRun => (SEARCH_TIMEOUT, false),
            SessionQuestion::HasHistory => (TIMEOUT, true),
        };
        let request = json_post(SESSION_PATH, &query);
        let answer = self
            .router
            .network
            .ask(&node, request, MAX_ANSWER_BYTES, timeout);
        answer.await.unwrap_or(default)
    }
}
