//! What runs need from the place that keeps their sessions.

use crate::run::session_key::SessionKey;
use crate::sessions::attempt::Attempt;
use crate::sessions::copies::SessionCopies;
use crate::sessions::turn_list::{StoredTurn, Turn, TurnId};
use astromesh_core::api::DataToDelete;
use astromesh_core::identity::client_name::ClientName;
use futures_util::future::BoxFuture;
use secrecy::SecretString;
use std::fmt::Debug;

/// Keeps the turns of sessions.
pub(super) trait SessionStore: Debug + Send + Sync {
    /// The turns of a session, the oldest first. Tombstones have deleted the replicated turns up to
    /// `last_deleted`. Fails if the run should not begin.
    fn read<'a>(
        &'a self,
        key: &'a SessionKey,
        last_deleted: TurnId,
    ) -> StoreResult<'a, Vec<StoredTurn>>;

    /// Adds a turn to a session, and removes old ones.
    fn append<'a>(&'a self, turn: NewTurn<'a>) -> StoreResult<'a, ()>;

    /// Deletes those of the data that tombstones do not reach.
    fn delete<'a>(&'a self, data: &'a DataToDelete) -> StoreResult<'a, Deletion>;

    /// Why a session that has had a run can be empty.
    fn loss_reason(&self) -> &'static str;

    /// Keeps copies on other nodes from now on, if the store needs any.
    fn share(&self, _copies: SessionCopies) {}

    /// Uses this password for new connections, if the store has a server.
    fn set_password(&self, _password: Option<&SecretString>) {}
}

/// An error is a message for the client, which names the store and the cause.
pub(super) type StoreResult<'a, T> = BoxFuture<'a, Result<T, String>>;

/// A turn for a session.
pub(super) struct NewTurn<'a> {
    pub(super) key: &'a SessionKey,
    pub(super) client: &'a ClientName,
    pub(super) messages: Turn,
    pub(super) attempt: Option<Attempt>,
    /// The oldest turns, for which there is no room any more.
    pub(super) trimmed: &'a [TurnId],
    /// The last turn that the run has read.
    pub(super) last_read: Option<TurnId>,
    /// The same as for [`SessionStore::read`].
    pub(super) last_deleted: TurnId,
}

/// What a store has deleted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Deletion {
    pub(super) sessions: u64,
    /// How many sessions remain whose clients are not known.
    pub(super) unnamed_sessions: u64,
}
