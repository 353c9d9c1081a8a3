//! Session affinity: later requests of a session go to the node that ran the earlier ones.
//!
//! Every gateway computes the same node from the session's name (see [`session_id`]). A node that joins would change the result
//! for some sessions, so a gateway also remembers where the recent ones ran.

use crate::Router;
use astromesh_core::session_id;
use maia::NodeId;
use maia::selector::{Candidate, Candidates, Health, Trust};
use maia::view::Member;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

/// At least so many sessions are remembered, and at most twice as many. A conversation with a model has one for each turn.
const CAPACITY: usize = 65_536;

/// The session of a request.
#[derive(Clone, Debug)]
pub struct Session {
    /// Identifies the session among those of all agents.
    pub key: Arc<str>,
    /// The node that should run the request, if one is better than others.
    pub node: Option<NodeId>,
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

impl Router {
    /// Returns the session with this key, and the node among `candidates` that should run it. An ejected node keeps only the sessions that
    /// it has run before. If this node does not know that, `has_history` asks the ejected one.
    pub async fn session<F: Future<Output = bool>>(
        &self,
        key: String,
        name: &str,
        candidates: &Candidates,
        has_history: impl Fn(Member) -> F,
    ) -> Session {
        let mut nodes: Vec<Candidate<'_>> = candidates.iter().filter(can_have_sessions).collect();
        let is_candidate = |id: &NodeId| nodes.iter().any(|node| node.id() == id);
        let mut node = self.recent_sessions.get(&key).filter(is_candidate);
        while node.is_none() {
            let Some(index) = session_id::holder(name, nodes.iter().map(|node| node.id())) else {
                break;
            };
            let holder = nodes.swap_remove(index);
            let stays = !is_ejected(&holder)
                || session_id::is_minted(name)
                || nodes.iter().all(is_ejected)
                || has_history(holder.member.clone()).await;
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

/// Whether sessions can begin on that node. Nodes that are unreachable or about to leave get none.
pub fn can_have_sessions(node: &Candidate<'_>) -> bool {
    node.trust == Trust::Alive
}

/// A half-open node is not ejected: a new session may be its probe.
fn is_ejected(node: &Candidate<'_>) -> bool {
    matches!(node.health(), Health::Ejected | Health::Probing)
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
