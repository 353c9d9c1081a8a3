//! Where the logs of runs are kept: like sessions, with keys and limits of their own.

use crate::MAX_BODY;
use crate::run::session_key::SessionKey;
use crate::sessions::member_message::Provers;
use crate::sessions::replicated_store::ReplicatedStore;
use crate::sessions::turn_list::TurnList;
use astromesh_core::config::settings::HttpLimits;
use maia::Label;
use serde::Deserialize;
use std::time::Duration;

/// The most bytes of a log: more text than most models read at once.
pub(crate) const MAX_BYTES: usize = MAX_BODY.bytes;

/// How long they are kept if the node of the run is gone, and nobody has gone on with it.
pub(super) const LOST_TTL: Duration = Duration::from_secs(3_600);

/// The logs in the memory of this node. All of them may take as much as all sessions.
pub(crate) fn logs(limits: &HttpLimits) -> ReplicatedStore {
    ReplicatedStore::new(&HttpLimits {
        session_messages: usize::MAX,
        session_bytes: MAX_BYTES,
        all_sessions_bytes: limits.all_sessions_bytes,
        session_timeout: LOST_TTL,
        ..HttpLimits::default()
    })
}

/// Among nodes, a log is a session with the id of the run. No session of a client is stored under such an id.
pub(crate) fn key(agent: &Label, id: &str) -> SessionKey {
    SessionKey {
        agent: agent.clone(),
        id: id.to_owned(),
        stored_id: format!("run {id}"),
    }
}

/// The provers that the first entry of a log names, if it is among these `entries`.
pub(crate) fn provers(entries: &TurnList) -> Option<Provers> {
    #[derive(Deserialize)]
    enum FirstEntry {
        BeginAt(Provers),
    }
    entries.ids().next().filter(|id| id.0 == 1)?;
    let FirstEntry::BeginAt(provers) = entries.turns().flatten().next()?.parse()?;
    Some(provers)
}

/// Whether a session of another node is the log of a run.
pub(crate) fn is_log(session: &SessionKey) -> bool {
    *session == key(&session.agent, &session.id)
}
