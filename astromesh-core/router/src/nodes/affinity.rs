//! Session affinity: later requests of a session go to the node that ran the earlier ones.
//!
//! Every gateway computes the same node from the session's name (see [`session_id`]). A node that joins would change the result
//! for some sessions, and so does an ejection. So a gateway remembers where the recent ones ran, and asks for the others.

use crate::request::target::Session;
use astromesh_core::identity::session_id;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use maia::NodeId;
use maia::selector::{Candidate, Candidates, Health, Trust};
use maia::view::Member;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

/// At least so many sessions are remembered, and at most twice as many. A conversation with a model has one for each turn.
const CAPACITY: usize = 65_536;

/// So many nodes are asked for a session that a gateway does not know. It is on a later one only if all of them were ejected, or have
/// joined since it began.
const ASKED_NODES: usize = 4;

/// What a node is asked about a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionQuestion {
    /// Whether it has run the session since its start.
    HasRun,
    /// Whether it has that or a copy of the turns.
    HasHistory,
}

/// Where the recent sessions ran, by a hash of the session's key: clients choose the keys, so their length must not matter. The
/// younger half comes first.
#[derive(Debug, Default)]
pub struct RecentSessions {
    hasher: RandomState,
    halves: Mutex<[HashMap<u64, NodeId>; 2]>,
}

impl RecentSessions {
    /// Returns the node that ran the last request of the session.
    pub fn get(&self, key: &(impl Hash + ?Sized)) -> Option<NodeId> {
        let hash = self.hasher.hash_one(key);
        let halves = self.halves.lock();
        halves.iter().find_map(|half| half.get(&hash)).cloned()
    }

    /// Remembers that `node` ran a request of the session.
    pub fn insert(&self, key: &(impl Hash + ?Sized), node: NodeId) {
        let hash = self.hasher.hash_one(key);
        let mut halves = self.halves.lock();
        let [young, old] = &mut *halves;
        if young.len() >= CAPACITY {
            *old = std::mem::take(young);
        }
        young.insert(hash, node);
    }
}

/// Finds the node of each session.
#[derive(Debug, Default)]
pub struct SessionAffinity {
    recent_sessions: RecentSessions,
}

impl SessionAffinity {
    /// Returns the session with this key, and the node among `candidates` that should run it. A known session stays on its node. For an
    /// unknown one, `ask` finds out whether a node has it. A new session is placed by the hash of its key, and never on an ejected node.
    pub async fn session<F: Future<Output = bool>>(
        &self,
        key: String,
        name: &str,
        candidates: &Candidates,
        ask: impl Fn(Member, SessionQuestion) -> F,
    ) -> Session {
        let mut nodes: Vec<Candidate<'_>> = candidates.iter().filter(can_have_sessions).collect();
        let is_candidate = |id: &NodeId| nodes.iter().any(|node| node.id() == id);
        let mut node = self.recent_sessions.get(&key).filter(is_candidate);
        // A minted id names the node of its first run.
        if node.is_none() && nodes.len() > 1 && !session_id::is_minted(name) {
            node = find_earlier_node(name, &nodes, &ask).await;
        }
        while node.is_none() {
            let Some(index) = session_id::holder(name, nodes.iter().map(|node| node.id())) else {
                break;
            };
            let holder = nodes.swap_remove(index);
            let stays = !is_ejected(&holder)
                || session_id::is_minted(name)
                || nodes.iter().all(is_ejected)
                || ask(holder.member.clone(), SessionQuestion::HasHistory).await;
            node = stays.then(|| holder.id().clone());
        }
        Session {
            key: key.into(),
            node,
        }
    }

    /// Remembers that `node` ran a request of the session.
    pub fn remember_session(&self, session: &Session, node: NodeId) {
        self.recent_sessions.insert(&session.key, node);
    }
}

/// The node that has run the session for another gateway. The first nodes in the order of its name are asked at once.
async fn find_earlier_node<F: Future<Output = bool>>(
    name: &str,
    nodes: &[Candidate<'_>],
    ask: &impl Fn(Member, SessionQuestion) -> F,
) -> Option<NodeId> {
    let mut nodes = nodes.to_vec();
    nodes.retain(|node| node.load.health() != Health::Unreachable);
    nodes.sort_by_cached_key(|node| Reverse(session_id::rank(name, node.id())));
    nodes.truncate(ASKED_NODES);
    let mut answers = FuturesOrdered::new();
    for node in &nodes {
        answers.push_back(ask(node.member.clone(), SessionQuestion::HasRun));
    }
    for node in &nodes {
        if answers.next().await? {
            return Some(node.id().clone());
        }
    }
    None
}

/// Whether sessions can begin on that node. Nodes that are unreachable or about to leave get none.
pub fn can_have_sessions(node: &Candidate<'_>) -> bool {
    node.trust == Trust::Alive
}

/// A half-open node is not ejected: a new session may be its probe.
fn is_ejected(node: &Candidate<'_>) -> bool {
    matches!(node.health(), Health::Ejected | Health::Probing)
}

/// Whether `node` has the history of the session, and is alive, reachable and not full. An ejected node keeps its sessions: another one
/// would have to begin the conversation anew.
pub(crate) fn continues(session: &Session, node: &Candidate<'_>) -> bool {
    session.node.as_ref() == Some(node.id())
        && node.trust == Trust::Alive
        && node.load.health() != Health::Unreachable
        && !node.load.is_full()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_sessions_is_limited() {
        let sessions = RecentSessions::default();
        let node = NodeId::new("ana").expect("a plain id");
        for session in 0..3 * CAPACITY {
            sessions.insert(&session, node.clone());
        }
        assert_eq!(sessions.get(&0_usize), None);
        assert_eq!(sessions.get(&(3 * CAPACITY - 1)), Some(node));
        let remembered: usize = sessions.halves.lock().iter().map(HashMap::len).sum();
        assert!(remembered <= 2 * CAPACITY, "{remembered}");
    }
}
