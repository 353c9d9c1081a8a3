//! What this node remembers for agents: the sessions, in its memory or on a server that nodes share, and the logs of runs.

use crate::run::error::RunError;
use crate::run::history_message::HistoryMessage;
use crate::run::session_key::SessionKey;
use crate::sessions::cache::{SessionCache, last_deleted_for};
use crate::sessions::copies::{self, SessionCopies, SessionReply, SessionUpdate};
use crate::sessions::run_logs;
use crate::sessions::store::SessionStore;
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
    pub(crate) sessions: Arc<SessionCache>,
    pub(crate) store: Option<SessionStore>,
    pub(crate) run_logs: Arc<SessionCache>,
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
        let store = settings.session_store.as_ref().map(SessionStore::new);
        Ok(Self {
            store: store.transpose()?,
            ..Self::without_store(&settings.limits)
        })
    }

    fn without_store(limits: &HttpLimits) -> Self {
        Self {
            sessions: Arc::new(SessionCache::new(limits)),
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
            self.sessions.share(copies(copies::ASK_TIMEOUT));
        }
    }

    /// Answers another node that asks for turns or for the log of a run, or sends some. `None` if this node has no copies.
    pub(crate) fn answer(&self, update: SessionUpdate) -> Option<SessionReply> {
        match run_logs::is_log(&update.session) {
            true => self.run_logs.answer(update),
            false => self.sessions.answer(update),
        }
    }

    /// Deletes the data for which there are tombstones, and deletes sessions on a server that nodes share.
    pub(crate) async fn delete(&self, request: DeletionRequest) -> NodeDeletion {
        let new = self.sessions.add_tombstones(request.tombstones);
        let mut deletion = NodeDeletion {
            sessions: self.sessions.remove_deleted(&new).await,
            runs: self.run_logs.remove_deleted(&new).await,
            ..NodeDeletion::default()
        };
        let Some(data) = request.data else {
            return deletion;
        };
        if let DataToDelete::Client(_) = data {
            deletion.unnamed_sessions = self.sessions.unnamed();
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
        self.sessions.remove_expired();
        self.run_logs.remove_expired();
    }

    /// The number of sessions and logs, and the bytes that they take. Expired ones are removed first.
    pub(crate) fn status(&self) -> SessionStatus {
        let ((sessions, bytes), (logs, log_bytes)) = (self.sessions.size(), self.run_logs.size());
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
        let mut list = self.sessions.turns(key);
        let last_deleted = last_deleted_for(deleted, key, &list, client);
        list.remove_to(last_deleted);
        let clients = list.clients().map(|(client, _)| client).chain([client]);
        let session = DataId::of_session(key.agent.as_str(), &key.stored_id);
        let data: Vec<_> = clients.map(DataId::of_client).chain([session]).collect();
        let tombstone = self
            .sessions
            .last_tombstone(&data)
            .max(deleted.last_number());
        let (ids, turns) = match &self.store {
            Some(store) => {
                let turns = store.read(key, self.sessions.limits.session_messages).await;
                let turns = turns.map_err(RunError::unavailable)?.into_iter();
                let clean = |turn: Turn| turn.into_iter().map(HistoryMessage::without_empty_fields);
                turns.map(|(id, turn)| (id, clean(turn).collect())).unzip()
            }
            None => {
                self.sessions.prolong(key);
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
        if self.sessions.last_tombstone(&session.data) > session.tombstone {
            let reason = "the session was deleted during this run";
            return Ok(vec![removal(session.turns.len() + 1, reason)]);
        }
        let limits = &self.sessions.limits;
        // Thoughts take at most half of a session, so they do not push out the conversation.
        let thoughts_bytes = limits.session_bytes / 2 / limits.session_messages.max(1);
        let turn = turn.into_iter();
        let turn: Turn = turn
            .map(|message| with_short_thoughts(message, thoughts_bytes))
            .collect();
        let (messages, mut steps) = (turn.len(), Vec::new());
        let Some(turn) = self.sessions.shorten(turn) else {
            let reason = format!("this question and its answer alone exceed {LIMITS}");
            return Ok(vec![removal(1, &reason)]);
        };
        if turn.len() < messages {
            let reason = format!("the tool calls for this question exceed {LIMITS}");
            steps.push(removal(0, &reason));
        }
        let (ids, turns) = (&session.ids, &session.turns);
        let accepted = turns.iter().skip(removed_turns);
        let kept = self.sessions.count_fitting(accepted.clone().chain([&turn])) - 1;
        if kept < accepted.len() {
            let reason = format!("the session exceeds {LIMITS}");
            steps.push(removal(accepted.len() - kept, &reason));
        }
        let removed = &ids[..turns.len() - kept];
        let (key, client) = (&session.key, &session.client);
        match &self.store {
            Some(store) => {
                let expiry = self.sessions.limits.session_timeout;
                let stored = store.append(key, client, &turn, removed, ids.last(), expiry);
                stored.await.map_err(RunError::bad_gateway)?;
            }
            None => {
                let removed = removed.last().max(Some(&session.last_deleted));
                self.sessions.add(key, client, turn, removed).await;
            }
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use maia::Label;
    use std::time::Duration;
    use tokio::time::sleep;

    fn history(change: impl FnOnce(&mut HttpLimits)) -> AgentMemory {
        let mut limits = HttpLimits::default();
        change(&mut limits);
        AgentMemory::without_store(&limits)
    }

    fn client() -> ClientName {
        "eve".into()
    }

    fn turn(texts: &[&str]) -> Turn {
        texts
            .iter()
            .map(|text| HistoryMessage::new(&text))
            .collect()
    }

    fn read(history: &AgentMemory, session: &str) -> StoredSession {
        let key = SessionKey::of_client(session);
        let read = history
            .read(&key, &client(), &Tombstones::default())
            .now_or_never();
        read.expect("memory answers at once")
            .expect("it never fails")
    }

    fn append(history: &AgentMemory, session: &str, turn: Turn, removed_turns: usize) {
        let session = read(history, session);
        let append = history.append(session, turn, removed_turns);
        let result = append.now_or_never().expect("memory answers at once");
        result.expect("it never fails");
    }

    fn texts(history: &AgentMemory, session: &str) -> Vec<String> {
        let messages = read(history, session).turns.into_iter().flatten();
        messages
            .map(|message| message.parse().expect("it is text"))
            .collect()
    }

    #[test]
    fn each_session_of_each_agent_has_its_own_history() {
        let history = history(|_| ());
        append(&history, "a", turn(&["hi", "hello"]), 0);
        append(&history, "a", turn(&["bye", "see you"]), 0);
        assert_eq!(texts(&history, "a"), ["hi", "hello", "bye", "see you"]);
        assert!(texts(&history, "b").is_empty());
        let other = SessionKey {
            agent: Label::new("bob").expect("a valid name"),
            ..SessionKey::of_client("a")
        };
        assert!(history.sessions.turns(&other).ids().next().is_none());
    }

    #[test]
    fn the_oldest_turns_are_removed_as_a_whole() {
        let history = history(|limits| limits.session_messages = 5);
        append(&history, "a", turn(&["1", "2", "3"]), 0);
        append(&history, "a", turn(&["4", "5"]), 0);
        assert_eq!(texts(&history, "a").len(), 5);
        append(&history, "a", turn(&["6", "7"]), 0);
        assert_eq!(texts(&history, "a"), ["4", "5", "6", "7"]);
    }

    #[test]
    fn question_and_answer_remain_of_a_turn_that_is_too_long() {
        let history = history(|limits| limits.session_bytes = 100);
        let long = "x".repeat(200);
        append(&history, "a", turn(&["1", &long, "2"]), 0);
        assert_eq!(texts(&history, "a"), ["1", "2"]);
        append(&history, "a", turn(&[&long, "4"]), 0);
        assert_eq!(texts(&history, "a"), ["1", "2"]);
    }

    #[test]
    fn the_least_recently_used_session_is_removed_first() {
        let history = history(|limits| limits.sessions = 2);
        append(&history, "a", turn(&["1"]), 0);
        append(&history, "b", turn(&["2"]), 0);
        assert_eq!(texts(&history, "a"), ["1"]);
        append(&history, "c", turn(&["3"]), 0);
        assert!(texts(&history, "b").is_empty());
        assert_eq!(texts(&history, "a"), ["1"]);
        assert_eq!(texts(&history, "c"), ["3"]);
    }

    #[test]
    fn the_memory_of_all_sessions_is_limited() {
        let history = history(|limits| limits.all_sessions_bytes = 10_000);
        for session in 0..1_000 {
            append(&history, &session.to_string(), turn(&["hello"]), 0);
            assert!(history.status().bytes <= 10_000);
        }
        let kept = history.status().kept;
        assert!(
            (20..100).contains(&kept),
            "more than the text counts: {kept}"
        );
        append(&history, &"n".repeat(20_000), turn(&["hello"]), 0);
        assert!(history.status().bytes <= 10_000, "the key counts too");
    }

    #[tokio::test]
    async fn unused_sessions_expire() {
        let history = history(|limits| limits.session_timeout = Duration::from_millis(100));
        append(&history, "a", turn(&["1"]), 0);
        assert_eq!(history.status().kept, 1);
        sleep(Duration::from_millis(200)).await;
        assert!(texts(&history, "a").is_empty());
        let status = history.status();
        assert_eq!((status.kept, status.bytes), (0, 0));
    }

    #[test]
    fn copies_do_not_prolong_a_session() {
        let minute = Duration::from_secs(60);
        let [one, two] = [(); 2].map(|()| history(|limits| limits.session_timeout = 60 * minute));
        append(&one, "a", turn(&["1"]), 0);
        let key = SessionKey::of_client("a");
        let copy = one.sessions.turns(&key);
        two.sessions.merge(&key, copy.clone().older_by(60 * minute));
        assert!(texts(&two, "a").is_empty(), "it has expired");
        two.sessions.merge(&key, copy.clone().older_by(59 * minute));
        for _ in 0..2 {
            assert!(two.sessions.turns(&key).age() >= 59 * minute);
            two.sessions.merge(&key, copy.clone().older_by(60 * minute));
        }
        assert_eq!(texts(&two, "a"), ["1"]);
        assert!(two.sessions.turns(&key).age() < minute, "a run has read it");
    }

    #[test]
    fn what_other_nodes_send_is_limited() {
        let history = history(|limits| limits.session_messages = 3);
        let key = SessionKey::of_client("a");
        let json = r#"{"removed":[0,0],"turns":[[[1,1],["1"]],[[2,1],[]],[[3,1],["3","x","4"]],[[4,1],["5"]]]}"#;
        history
            .sessions
            .merge(&key, serde_json::from_str(json).expect("a list"));
        assert_eq!(texts(&history, "a"), ["5"]);
        let none = r#"{"removed":[9,9],"turns":[]}"#;
        history
            .sessions
            .merge(&key, serde_json::from_str(none).expect("a list"));
        assert_eq!(
            history.status().kept,
            0,
            "a session without turns is removed"
        );
    }

    #[test]
    fn turns_that_the_model_did_not_accept_are_removed() {
        let history = history(|_| ());
        for text in ["1", "2", "3"] {
            append(&history, "a", turn(&[text]), 0);
        }
        append(&history, "a", turn(&["4"]), 2);
        assert_eq!(texts(&history, "a"), ["3", "4"]);
    }

    /// Has a node delete this data, and returns the tombstone for the others.
    fn delete(history: &AgentMemory, data: DataId) -> (u64, Tombstones) {
        let tombstone = history.sessions.tombstones().next(data);
        let new = history.sessions.add_tombstones(tombstone.clone());
        let removed = history.sessions.remove_deleted(&new).now_or_never();
        (removed.expect("memory answers at once"), tombstone)
    }

    #[test]
    fn what_was_deleted_stays_deleted() {
        let key = SessionKey::of_client("a");
        for data in [DataId::of_client(&client()), DataId::of_session("ana", "a")] {
            let [own, off] = [(); 2].map(|()| history(|_| ()));
            for node in [&own, &off] {
                append(node, "a", turn(&["old"]), 0);
                append(node, "a", turn(&["old", "too"]), 0);
            }
            let (removed, tombstone) = delete(&own, data);
            assert_eq!((removed, texts(&own, "a").len()), (1, 0));
            own.sessions.merge(&key, off.sessions.turns(&key));
            assert_eq!(own.status().kept, 0, "a copy does not bring it back");

            // The same person begins a new conversation.
            append(&own, "a", turn(&["new"]), 0);
            own.sessions.merge(&key, off.sessions.turns(&key));
            assert_eq!(texts(&own, "a"), ["new"]);
            off.sessions.merge(&key, own.sessions.turns(&key));
            assert_eq!(texts(&off, "a"), ["new"]);
            let new = off.sessions.add_tombstones(tombstone);
            assert_eq!(off.sessions.remove_deleted(&new).now_or_never(), Some(0));
            assert_eq!(texts(&off, "a"), ["new"]);
        }
    }

    #[tokio::test]
    async fn a_run_brings_the_tombstones_that_its_node_has_missed() {
        let key = SessionKey::of_client("a");
        for data in [DataId::of_client(&client()), DataId::of_session("ana", "a")] {
            let [gateway, worker] = [(); 2].map(|()| history(|_| ()));
            append(&worker, "a", turn(&["old"]), 0);
            let (_, tombstone) = delete(&gateway, data);
            let mut headers = hyper::HeaderMap::new();
            client().write(&mut headers);
            let session = |_: &_| Some("a".to_owned());
            crate::sessions::deleted_turns::write(
                &gateway.sessions,
                &key.agent,
                &mut headers,
                session,
            );
            let deleted = crate::sessions::deleted_turns::read(&headers);
            let session = worker.read(&key, &client(), &deleted).await;
            let session = session.expect("it never fails");
            assert!(session.turns.is_empty(), "the model sees nothing");

            // The tombstone arrives during the run.
            let request = DeletionRequest {
                tombstones: tombstone,
                data: None,
            };
            worker.delete(request).await;
            let steps = worker.append(session, turn(&["new"]), 0).await;
            assert!(steps.expect("it never fails").is_empty());
            assert_eq!(texts(&worker, "a"), ["new"]);
        }
    }

    #[test]
    fn only_the_sessions_of_the_client_are_deleted() {
        let history = history(|_| ());
        append(&history, "a", turn(&["1"]), 0);
        let (key, ben) = (SessionKey::of_client("b"), "ben".into());
        let add = |client, text| {
            let added = history.sessions.add(&key, client, turn(&[text]), None);
            added.now_or_never().expect("there are no other nodes");
        };
        add(&ben, "2");
        assert_eq!(delete(&history, DataId::of_client(&client())).0, 1);
        assert_eq!(texts(&history, "b"), ["2"]);
        // Clients without a token can share a session.
        add(&client(), "3");
        let shared = history.sessions.turns(&key);
        assert_eq!(delete(&history, DataId::of_client(&ben)).0, 1);
        assert!(texts(&history, "b").is_empty());
        append(&history, "b", turn(&["4"]), 0);
        history.sessions.merge(&key, shared);
        assert_eq!(texts(&history, "b"), ["4"], "another node was off");
    }

    #[test]
    fn an_answer_that_saw_a_deleted_session_is_not_stored() {
        let history = history(|_| ());
        append(&history, "a", turn(&["1"]), 0);
        let running = read(&history, "a");
        delete(&history, DataId::of_client(&client()));
        let steps = history.append(running, turn(&["2"]), 0).now_or_never();
        let steps = steps
            .expect("memory answers at once")
            .expect("it never fails");
        assert_eq!(
            steps,
            [removal(2, "the session was deleted during this run")]
        );
        assert!(texts(&history, "a").is_empty());
    }
}
