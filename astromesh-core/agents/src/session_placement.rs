//! Finds the node for a session. A new session does not begin on an ejected replica, and one with a history there stays.
//!
//! Other gateways may have had the earlier runs, so a gateway that does not know the session asks the ejected node.

use crate::session_copies::{HistoryQuery, SESSION_PATH};
use crate::{Agents, SessionKey};
use astromesh_core::session_owner::SessionOwner;
use astromesh_router::{Session, json_post};
use hyper::HeaderMap;
use maia::Label;
use maia::selector::Candidates;
use maia::view::Member;
use std::time::Duration;

/// How long a run waits for the answer, which is `true` or `false`.
const TIMEOUT: Duration = Duration::from_secs(1);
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
        let has_history = |node| {
            let session = SessionKey {
                agent: agent.clone(),
                id: name.to_owned(),
                stored_id: stored_id.clone(),
            };
            // Few runs get here, and the others need no memory for this.
            Box::pin(self.has_history(node, session))
        };
        self.router.session(key, name, nodes, has_history).await
    }

    /// A node that does not say it, such as one of an earlier release, may have the history.
    async fn has_history(&self, node: Member, session: SessionKey) -> bool {
        if node.is_local {
            return self.hosted.has_history(&session);
        }
        let query = HistoryQuery {
            history_of: session,
        };
        let request = json_post(SESSION_PATH, &query);
        let answer = self.router.ask(&node, request, MAX_ANSWER_BYTES, TIMEOUT);
        answer.await.unwrap_or(true)
    }
}
