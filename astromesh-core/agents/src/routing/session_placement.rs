//! Finds the node for a session. A new session does not begin on an ejected replica, and one with a history there stays.
//!
//! Other gateways may have had the earlier runs, so a gateway that does not know the session asks the nodes.

use crate::Agents;
use crate::run::session_key::SessionKey;
use crate::sessions::copies::{HistoryQuery, SESSION_PATH};
use astromesh_core::identity::session_owner::SessionOwner;
use astromesh_router::{Session, SessionQuestion, json_post};
use hyper::HeaderMap;
use maia::Label;
use maia::selector::Candidates;
use maia::view::Member;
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
        &self,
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
        self.router.session(key, name, nodes, ask).await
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
        let answer = self.router.ask(&node, request, MAX_ANSWER_BYTES, timeout);
        answer.await.unwrap_or(default)
    }
}
