//! What this node remembers for agents: the sessions, in its memory or on a server that nodes share, and the logs of runs.

use crate::run::error::RunError;
use crate::run::history_message::HistoryMessage;
use crate::run::session_key::SessionKey;
use crate::sessions::copies::{self, SessionCopies, SessionReply, SessionUpdate};
use crate::sessions::redis_store::RedisStore;
use crate::sessions::replicated_store::{ReplicatedStore, last_deleted_for};
use crate::sessions::run_logs;
use crate::sessions::thoughts::with_short_thoughts;
use crate::sessions::turn_list::{Turn, TurnId};
use astromesh_core::api::{DataToDelete, DeletionRequest, NodeDeletion, SessionStatus};
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::{HttpLimits, Settings};
use astromesh_core::deletion::tombstones::{DataId, Tombstones};
use astromesh_core::identity::client_name::ClientName;
use astromesh_mesh::Membership;
use astromesh_router::Router;
use serde_json::{Value, json as value};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The sessions and the logs of runs.
#[derive(Debug)]
pub(crate) struct AgentMemory {
    /// Empty if there is a server.
    pub(crate) replicated: Arc<ReplicatedStore>,
    pub(crate) store: Option<RedisStore>,
    pub(crate) run_logs: Arc<ReplicatedStore>,
    /// How many runs continued a session without a history.
    lost: AtomicU64,
}

/// A session as a run found it.
#[derive(Debug)]
pub(crate) struct StoredSession {
    key: SessionKey,
    /// The turns, the oldest first.
    pub(crate) turns: VecDeque<Turn>,
    ids: Vec<TurnId>,
    /// The client of the run.
    client: ClientName,
    /// What deletes the session, if it is deleted: the session itself, and all data of each client that is known to have taken part.
    data: Vec<DataId>,
    /// The number of the last tombstone for these when the run began.
    tombstone: u64,
    /// The last turn that is deleted according to the first node of the run. This node may not have that tombstone yet.
    last_deleted: TurnId,
}

/// The step of an answer that says what the session or the model has lost.
pub(crate) fn removal(turns: usize, reason: &str) -> Value {
    value!({"type": "history", "removed_turns": turns, "reason": reason})
}

impl AgentMemory {
    /// Fails if the URL of the session store is wrong.
    pub(crate) fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let store = settings.session_store.as_ref().map(RedisStore::new);
        Ok(Self {
            store: store.transpose()?,
            ..Self::without_store(&settings.limits)
        })
    }

    fn without_store(limits: &HttpLimits) -> Self {
        Self {
            replicated: Arc::new(ReplicatedStore::new(limits)),
            store: None,
            run_logs: Arc::new(run_logs::logs(limits)),
            lost: AtomicU64::new(0),
        }
    }

    /// Keeps copies on other nodes from now on, if the settings permit it.
    pub(crate) fn share(&self, settings: &Settings, router: &Arc<Router>, mesh: &Arc<Membership>) {
        let copies = |ask_timeout| SessionCopies::new(settings, router, mesh, ask_timeout);
        self.run_logs.share(copies(run_logs::ASK_TIMEOUT));
        if self.store.is_none() {
            self.replicated.share(copies(copies::ASK_TIMEOUT));
        }
    }

    /// Answers another node that asks for turns or for the log of a run, or sends some. `None` if this node has no copies.
    pub(crate) fn answer(&self, update: SessionUpdate) -> Option<SessionReply> {
        match run_logs::is_log(&update.session) {
            true => self.run_logs.answer(update),
            false => self.replicated.answer(update),
        }
    }

    /// Deletes the data for which there are tombstones, and deletes sessions on a server that nodes share.
    pub(crate) async fn delete(&self, request: DeletionRequest) -> NodeDeletion {
        let new = self.replicated.add_tombstones(request.tombstones);
        let mut deletion = NodeDeletion {
            sessions: self.replicated.remove_deleted(&new).await,
            runs: self.run_logs.remove_deleted(&new).await,
            ..NodeDeletion::default()
        };
        let Some(data) = request.data else {
            return deletion;
        };
        if let DataToDelete::Client(_) = data {
            deletion.unnamed_sessions = self.replicated.unnamed();
        }
        if let Some(store) = &self.store {
            match store.delete(&data).await {
                Ok((deleted, unnamed)) => {
                    deletion.sessions += deleted;
                    deletion.unnamed_sessions = unnamed;
                }
                Err(error) => deletion.trouble = Some(error),
            }
        }
        deletion
    }

    /// Frees the memory of expired sessions and logs. It does not look at the others.
    pub(crate) fn remove_expired(&self) {
        self.replicated.remove_expired();
        self.run_logs.remove_expired();
    }

    /// The number of sessions and logs, and the bytes that they take. Expired ones are removed first.
    pub(crate) fn status(&self) -> SessionStatus {
        let ((sessions, bytes), (logs, log_bytes)) = (self.replicated.size(), self.run_logs.size());
        SessionStatus {
            kept: sessions + logs,
            bytes: bytes + log_bytes,
            lost: self.lost.load(Ordering::Relaxed),
        }
    }

    /// Reads the turns of a session for a run of this client. Without such a session there are none. `deleted` are the
    /// tombstones that came with the run.
    pub(crate) async fn read(
        &self,
        key: &SessionKey,
        client: &ClientName,
        deleted: &Tombstones,
    ) -> Result<StoredSession, RunError> {
        let mut list = self.replicated.turns(key);
        let last_deleted = last_deleted_for(deleted, key, &list, client);
        list.remove_to(last_deleted);
        let clients = list.clients().map(|(client, _)| client).chain([client]);
        let session = DataId::of_session(key.agent.as_str(), &key.stored_id);
        let data: Vec<_> = clients.map(DataId::of_client).chain([session]).collect();
        let tombstone = self
            .replicated
            .last_tombstone(&data)
            .max(deleted.last_number());
        let (ids, turns) = match &self.store {
            Some(store) => {
                let turns = store
                    .read(key, self.replicated.limits.session_messages)
                    .await;
                let turns = turns.map_err(RunError::unavailable)?.into_iter();
                let clean = |turn: Turn| turn.into_iter().map(HistoryMessage::without_empty_fields);
                turns.map(|(id, turn)| (id, clean(turn).collect())).unzip()
            }
            None => {
                self.replicated.prolong(key);
                list.ids().zip(list.turns().cloned()).unzip()
            }
        };
        Ok(StoredSession {
            key: key.clone(),
            turns,
            ids,
            client: client.clone(),
            data,
            tombstone,
            last_deleted,
        })
    }

    /// Counts a run whose session has lost its history. Returns a step that says so.
    pub(crate) fn record_loss(&self) -> Value {
        self.lost.fetch_add(1, Ordering::Relaxed);
        let reason = match self.store {
            Some(_) => "the session store has no history of this session",
            None => {
                "no node has a history of the session: the nodes that had it have stopped, or the session was unused for longer than spec.limits.session_timeout"
            }
        };
        removal(1, reason)
    }

    /// Adds a turn to a session, after removing this number of its oldest turns and what exceeds the limits. Returns a step of
    /// the answer for each thing that exceeds them.
    pub(crate) async fn append(
        &self,
        session: StoredSession,
        turn: Turn,
        removed_turns: usize,
    ) -> Result<Vec<Value>, RunError> {
        const LIMITS: &str = "spec.limits.session_messages or spec.limits.session_bytes";
        if self.replicated.last_tombstone(&session.data) > session.tombstone {
            let reason = "the session was deleted during this run";
            return Ok(vec![removal(session.turns.len() + 1, reason)]);
        }
        let limits = &self.replicated.limits;
        // Thoughts take at most half of a session, so they do not push out the conversation.
        let thoughts_bytes = limits.session_bytes / 2 / limits.session_messages.max(1);
        let turn = turn.into_iter();
        let turn: Turn = turn
            .map(|message| with_short_thoughts(message, thoughts_bytes))
            .collect();
        let (messages, mut steps) = (turn.len(), Vec::new());
        let Some(turn) = self.replicated.shorten(turn) else {
            let reason = format!("this question and its answer alone exceed {LIMITS}");
            return Ok(vec![removal(1, &reason)]);
        };
        if turn.len() < messages {
            let reason = format!("the tool calls for this question exceed {LIMITS}");
            steps.push(removal(0, &reason));
        }
        let (ids, turns) = (&session.ids, &session.turns);
        let accepted = turns.iter().skip(removed_turns);
        let kept = self
            .replicated
            .count_fitting(accepted.clone().chain([&turn]))
            - 1;
        if kept < accepted.len() {
            let reason = format!("the session exceeds {LIMITS}");
            steps.push(removal(accepted.len() - kept, &reason));
        }
        let removed = &ids[..turns.len() - kept];
        let (key, client) = (&session.key, &session.client);
        match &self.store {
            Some(store) => {
                let expiry = self.replicated.limits.session_timeout;
                let stored = store.append(key, client, &turn, removed, ids.last(), expiry);
                stored.await.map_err(RunError::bad_gateway)?;
            }
            None => {
                let removed = removed.last().max(Some(&session.last_deleted));
                self.replicated.add(key, client, turn, removed).await;
            }
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests;
