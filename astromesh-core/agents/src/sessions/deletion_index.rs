//! Finds the sessions that a tombstone may delete. A tombstone has only a hash, so a search would hash each session.

use crate::run::session_key::SessionKey;
use astromesh_core::deletion::tombstones::{DataId, Tombstones};
use astromesh_core::identity::client_name::ClientName;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The sessions by their own ids, and by those of their clients.
#[derive(Debug, Default)]
pub(super) struct DeletionIndex {
    /// The number tells the sessions of one client apart.
    sessions: BTreeMap<(DataId, u64), Arc<SessionKey>>,
    unnamed: u64,
}

/// The clients of a session, or `None` if it does not exist.
pub(super) type Clients<'a> = Option<&'a [ClientName]>;

impl DeletionIndex {
    /// Follows a session that begins, changes or ends. No other session has its `number`.
    pub(super) fn update(
        &mut self,
        key: &Arc<SessionKey>,
        number: u64,
        before: Clients<'_>,
        after: Clients<'_>,
    ) {
        for data in only_in(key, before, after) {
            self.sessions.remove(&(data, number));
        }
        for data in only_in(key, after, before) {
            self.sessions.insert((data, number), Arc::clone(key));
        }
        let is_unnamed = |clients: Clients<'_>| u64::from(clients.is_some_and(<[_]>::is_empty));
        self.unnamed = self.unnamed + is_unnamed(after) - is_unnamed(before);
    }

    /// The sessions for which these tombstones are, each once.
    pub(super) fn find(&self, tombstones: &Tombstones) -> Vec<Arc<SessionKey>> {
        let mut found = BTreeMap::new();
        for data in tombstones.ids() {
            let sessions = (self.sessions).range((data.clone(), 0)..=(data.clone(), u64::MAX));
            found.extend(sessions.map(|((_, number), key)| (*number, Arc::clone(key))));
        }
        found.into_values().collect()
    }

    /// How many sessions cannot be found by the name of a client.
    pub(super) fn unnamed(&self) -> u64 {
        self.unnamed
    }
}

/// The ids that a session has in one state, and lacks in the other.
fn only_in(key: &SessionKey, one: Clients<'_>, other: Clients<'_>) -> Vec<DataId> {
    let Some(clients) = one else {
        return Vec::new();
    };
    let clients = clients
        .iter()
        .filter(|it| other.is_none_or(|other| !other.contains(it)));
    let session = other
        .is_none()
        .then(|| DataId::of_session(key.agent.as_str(), &key.stored_id));
    clients.map(DataId::of_client).chain(session).collect()
}
