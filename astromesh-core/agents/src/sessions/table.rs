//! The sessions in memory: which ones expire, which ones are evicted when the memory is full, and which ones have changed.
//!
//! Each run without a `session_id` begins a session, and few of those are continued. So a script with many questions must not evict
//! conversations: single runs are evicted first. They keep a quarter of the room, because a node that is full of old conversations would
//! otherwise let no new one reach its second turn. Apart from that, the least recently used session is evicted.

use crate::run::history_message::text_bytes;
use crate::run::session_key::SessionKey;
use crate::sessions::deletion_index::DeletionIndex;
use crate::sessions::last_use::LastUse;
use crate::sessions::turn_list::{TurnId, TurnList};
use astromesh_core::config::settings::HttpLimits;
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_id::is_minted;
use maia::NodeId;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The memory that a message or a session takes beside its text, about.
const OVERHEAD_BYTES: usize = 64;

/// How many evicted sessions are remembered, by a hash of their keys.
const REMEMBERED_EVICTIONS: usize = 50_000;

/// How many removed sessions are listed for the file between two syncs. After more, it compares all sessions.
const LISTED_REMOVALS: usize = 10_000;

/// A session in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    pub(super) turns: TurnList,
    /// The nodes that have copies of the last change.
    pub(super) copied_to: Vec<NodeId>,
    /// The last turn that this node ran, and when.
    pub(super) last_run: Option<(TurnId, Instant)>,
    /// The revision of the table at the last change.
    pub(super) revision: u64,
    /// The revision at the first change. It tells the session from an earlier one with the same key, whose turns had the same ids.
    pub(super) first_revision: u64,
}

/// A session with its key. It does not show later changes.
pub(crate) type Snapshot = (Arc<SessionKey>, Arc<Session>);

/// Sessions by their last use on any node, and then by their revision.
type UseOrder = BTreeMap<(LastUse, u64), Arc<SessionKey>>;

/// The sessions, within the limits of the settings.
#[derive(Debug)]
pub(super) struct SessionTable {
    /// The limit for the sum of all weights.
    capacity: usize,
    /// The least weight of a session, by which `capacity` limits their number too.
    share: usize,
    timeout: Duration,
    entries: HashMap<Arc<SessionKey>, Entry>,
    single_runs: Class,
    conversations: Class,
    by_revision: BTreeMap<u64, Arc<SessionKey>>,
    by_data: DeletionIndex,
    revision: u64,
    /// The sessions that were removed since [`take_removed`](Self::take_removed). `None` if nobody asks, or if there were too many.
    removed: Option<Vec<Arc<SessionKey>>>,
    /// The evicted sessions whose ids clients have chosen, and their order. The form of any other id says that it has had a turn.
    evicted: HashSet<u64>,
    eviction_order: VecDeque<u64>,
}

#[derive(Debug)]
struct Entry {
    session: Arc<Session>,
    last_use: LastUse,
    bytes: usize,
    is_single_run: bool,
}

#[derive(Debug, Default)]
struct Class {
    by_use: UseOrder,
    weight: usize,
}

impl SessionTable {
    pub(super) fn new(limits: &HttpLimits) -> Self {
        Self {
            capacity: limits.all_sessions_bytes,
            share: limits.all_sessions_bytes / limits.sessions.max(1),
            timeout: limits.session_timeout,
            entries: HashMap::new(),
            single_runs: Class::default(),
            conversations: Class::default(),
            by_revision: BTreeMap::new(),
            by_data: DeletionIndex::default(),
            revision: 0,
            removed: None,
            evicted: HashSet::new(),
            eviction_order: VecDeque::new(),
        }
    }

    pub(super) fn get(&self, key: &SessionKey) -> Option<Arc<Session>> {
        Some(Arc::clone(&self.entries.get(key)?.session))
    }

    /// Changes a session, or begins one, and evicts others if it needs their room. A session without turns is removed, and so is an
    /// expired one.
    pub(super) fn change(&mut self, key: &SessionKey, change: impl FnOnce(&mut Session)) {
        let earlier = self.take(key);
        let before = earlier.as_ref().map(|(_, session)| clients(session));
        let (key, mut session) = earlier.unwrap_or_else(|| {
            let session = Session {
                first_revision: self.revision + 1,
                ..Session::default()
            };
            (Arc::new(key.clone()), Arc::new(session))
        });
        self.revision += 1;
        let changed = Arc::make_mut(&mut session);
        change(changed);
        changed.revision = self.revision;
        let bytes = memory(&key, &session.turns);
        if session.turns.is_empty() || session.turns.age() >= self.timeout || bytes > self.capacity
        {
            if let Some(before) = before {
                self.record_removal(&key, session.first_revision, &before);
            }
            return;
        }
        let after = clients(&session);
        (self.by_data).update(
            &key,
            session.first_revision,
            before.as_deref(),
            Some(&after),
        );
        let entry = Entry {
            last_use: session.turns.last_use(),
            bytes,
            is_single_run: session.turns.has_only_first_turn() && is_minted(&key.id),
            session,
        };
        let (revision, weight) = (self.revision, self.weight(&entry));
        let class = self.class(&entry);
        class.weight += weight;
        class
            .by_use
            .insert((entry.last_use, revision), Arc::clone(&key));
        self.by_revision.insert(revision, Arc::clone(&key));
        self.entries.insert(key, entry);
        self.evict();
    }

    pub(super) fn remove(&mut self, key: &SessionKey) {
        if let Some((key, session)) = self.take(key) {
            self.record_removal(&key, session.first_revision, &clients(&session));
        }
    }

    fn record_removal(
        &mut self,
        key: &Arc<SessionKey>,
        first_revision: u64,
        clients: &[ClientName],
    ) {
        self.by_data
            .update(key, first_revision, Some(clients), None);
        self.removed
            .take_if(|removed| removed.len() == LISTED_REMOVALS);
        if let Some(removed) = &mut self.removed {
            removed.push(Arc::clone(key));
        }
    }

    /// The sessions that were removed since the last call. They may have begun again. `None` if that is not known.
    pub(super) fn take_removed(&mut self) -> Option<Vec<Arc<SessionKey>>> {
        self.removed.replace(Vec::new())
    }

    /// The sessions by the ids with which they are deleted.
    pub(super) fn find(&self, tombstones: &Tombstones) -> Vec<Snapshot> {
        let keys = self.by_data.find(tombstones).into_iter();
        keys.map(|key| self.snapshot(&key)).collect()
    }

    /// How many sessions cannot be found by the name of a client.
    pub(super) fn unnamed(&self) -> u64 {
        self.by_data.unnamed()
    }

    fn snapshot(&self, key: &Arc<SessionKey>) -> Snapshot {
        (Arc::clone(key), Arc::clone(&self.entries[key].session))
    }

    /// Takes a session out for a change or a removal. It stays in `by_data`.
    fn take(&mut self, key: &SessionKey) -> Option<Snapshot> {
        let (key, entry) = self.entries.remove_entry(key)?;
        let (revision, weight) = (entry.session.revision, self.weight(&entry));
        let class = self.class(&entry);
        class.weight -= weight;
        class.by_use.remove(&(entry.last_use, revision));
        self.by_revision.remove(&revision);
        self.revision += 1;
        Some((key, entry.session))
    }

    /// Removes the sessions that no node has used within the timeout.
    pub(super) fn remove_expired(&mut self) {
        while let Some((last_use, key)) = self.least_recently_used()
            && last_use.age() >= self.timeout
        {
            self.remove(&key);
        }
    }

    fn evict(&mut self) {
        while self.single_runs.weight + self.conversations.weight > self.capacity {
            let oldest_single_run = self.single_runs.by_use.values().next().filter(|key| {
                let rest = self.single_runs.weight - self.weight(&self.entries[*key]);
                rest >= self.capacity / 4
            });
            let oldest = || Some(self.least_recently_used()?.1);
            let Some(key) = oldest_single_run.cloned().or_else(oldest) else {
                return;
            };
            self.remove(&key);
            self.remember_eviction(&key);
        }
    }

    fn remember_eviction(&mut self, key: &SessionKey) {
        let hash = self.entries.hasher().hash_one(key);
        if is_minted(&key.id) || !self.evicted.insert(hash) {
            return;
        }
        self.eviction_order.push_back(hash);
        if self.eviction_order.len() > REMEMBERED_EVICTIONS
            && let Some(oldest) = self.eviction_order.pop_front()
        {
            self.evicted.remove(&oldest);
        }
    }

    /// Whether this process has evicted a session whose id a client has chosen.
    pub(super) fn has_evicted(&self, key: &SessionKey) -> bool {
        self.evicted.contains(&self.entries.hasher().hash_one(key))
    }

    fn least_recently_used(&self) -> Option<(LastUse, Arc<SessionKey>)> {
        let classes = [&self.single_runs, &self.conversations].into_iter();
        let oldest = classes.filter_map(|class| class.by_use.first_key_value());
        let ((last_use, _), key) = oldest.min_by_key(|(order, _)| **order)?;
        Some((*last_use, Arc::clone(key)))
    }

    fn class(&mut self, entry: &Entry) -> &mut Class {
        match entry.is_single_run {
            true => &mut self.single_runs,
            false => &mut self.conversations,
        }
    }

    fn weight(&self, entry: &Entry) -> usize {
        entry.bytes.max(self.share)
    }

    /// Grows with each change and each removal.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// The sessions that have changed after this revision, in that order.
    pub(super) fn changed_after(&self, revision: u64) -> Vec<Snapshot> {
        let keys = self.by_revision.range(revision + 1..);
        keys.map(|(_, key)| self.snapshot(key)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of sessions, and the bytes that they take.
    pub(super) fn size(&self) -> (usize, usize) {
        let bytes = self.entries.values().map(|entry| entry.bytes);
        (self.entries.len(), bytes.sum())
    }
}

fn clients(session: &Session) -> Vec<ClientName> {
    let clients = session.turns.clients();
    clients.map(|(client, _)| client.clone()).collect()
}

/// The memory that a session takes, about. Keys and small messages count too, or many of them would exceed the limit.
fn memory(key: &SessionKey, turns: &TurnList) -> usize {
    let messages = turns.turns().flatten();
    let parts = messages.clone().count() + turns.turns().count() + 4;
    let clients = turns.clients();
    let clients: usize = clients.map(|(client, _)| client.as_str().len()).sum();
    text_bytes(messages) + key.id.len() + key.stored_id.len() + clients + parts * OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::history_message::HistoryMessage;
    use astromesh_core::deletion::tombstones::DataId;
    use maia::Rng;

    fn table(sessions: usize) -> SessionTable {
        SessionTable::new(&HttpLimits {
            sessions,
            ..HttpLimits::default()
        })
    }

    fn named(number: usize) -> SessionKey {
        SessionKey::of_client(&format!("trip-{number}"))
    }

    fn unnamed(number: usize) -> SessionKey {
        let id = format!("00000000-0000-4000-8000-{number:012}-0123456789ab");
        assert!(is_minted(&id));
        SessionKey::of_client(&id)
    }

    fn add_turn(table: &mut SessionTable, key: &SessionKey) {
        table.change(key, |session| {
            let (client, turn) = (ClientName::default(), vec![HistoryMessage::new(&"text")]);
            session.turns.push(1, &client, TurnId::default(), turn);
        });
    }

    /// The numbers below 100 whose sessions the table has.
    fn kept(table: &SessionTable, key: fn(usize) -> SessionKey) -> Vec<usize> {
        (0..100)
            .filter(|it| table.get(&key(*it)).is_some())
            .collect()
    }

    #[test]
    fn the_index_and_the_removals_follow_each_change() {
        let (mut table, mut rng) = (table(6), Rng::from_seed(1));
        let clients = ["ana", "ben", "eve"].map(ClientName::from);
        assert_eq!(table.take_removed(), None);
        for _ in 0..2_000 {
            let (before, key) = (kept(&table, named), named(rng.below(10)));
            match rng.below(4) {
                0 => table.remove(&key),
                1 => table.change(&key, |session| session.turns.keep_last(rng.below(2))),
                _ => table.change(&key, |session| {
                    let (client, turn) =
                        (&clients[rng.below(3)], vec![HistoryMessage::new(&"text")]);
                    session.turns.push(1, client, TurnId::default(), turn);
                }),
            }
            let removed = table.take_removed().expect("they are few");
            let gone = before
                .into_iter()
                .map(named)
                .filter(|key| table.get(key).is_none());
            assert!(gone.eq(removed.iter().map(|key| (**key).clone())));

            let found = |data| {
                let found = table.find(&Tombstones::default().next(data)).into_iter();
                HashSet::<_>::from_iter(found.map(|(key, _)| key))
            };
            let all = table.changed_after(0);
            let own = all.iter().filter(|(other, _)| **other == key);
            let own = own.map(|(key, _)| Arc::clone(key)).collect();
            assert_eq!(found(DataId::of_session("ana", &key.id)), own);
            for client in &clients {
                let own = all
                    .iter()
                    .filter(|(_, it)| super::clients(it).contains(client));
                let own = own.map(|(key, _)| Arc::clone(key)).collect();
                assert_eq!(found(DataId::of_client(client)), own);
            }
        }
        (0..=LISTED_REMOVALS + 6).for_each(|number| add_turn(&mut table, &unnamed(number)));
        assert_eq!(table.take_removed(), None);
    }

    #[test]
    fn single_runs_evict_no_session_that_was_named_or_continued() {
        let mut table = table(8);
        for key in [named(0), unnamed(0), unnamed(0)] {
            add_turn(&mut table, &key);
        }
        (1..100).for_each(|number| add_turn(&mut table, &unnamed(number)));
        assert_eq!(kept(&table, named), [0]);
        assert_eq!(kept(&table, unnamed), [0, 94, 95, 96, 97, 98, 99]);
        (1..5).for_each(|number| add_turn(&mut table, &named(number)));
        assert_eq!(kept(&table, named), [0, 1, 2, 3, 4]);
        assert_eq!(kept(&table, unnamed), [0, 98, 99]);
    }

    #[test]
    fn single_runs_keep_a_quarter_of_a_table_that_is_full_of_conversations() {
        for (sessions, single_runs) in [(1, 1), (2, 1), (4, 1), (5, 2), (8, 2), (64, 16)] {
            let mut table = table(sessions);
            (0..sessions).for_each(|number| add_turn(&mut table, &named(number)));
            (0..100).for_each(|number| add_turn(&mut table, &unnamed(number)));
            assert_eq!(
                kept(&table, unnamed),
                Vec::from_iter(100 - single_runs..100)
            );
            assert_eq!(kept(&table, named), Vec::from_iter(single_runs..sessions));
            let evicted = (0..100).filter(|number| table.has_evicted(&named(*number)));
            assert!(evicted.eq(0..single_runs), "{sessions}");
        }
    }

    #[test]
    fn an_old_single_run_is_evicted_before_a_newer_conversation() {
        let mut table = table(8);
        add_turn(&mut table, &unnamed(0));
        (0..8).for_each(|number| add_turn(&mut table, &named(number)));
        assert_eq!(kept(&table, named), Vec::from_iter(0..8));
    }
}
