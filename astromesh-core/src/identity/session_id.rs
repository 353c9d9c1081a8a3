//! Session ids, and the node that a session belongs to.
//!
//! An id that a node generates ends with a hash of the node's id, so every gateway finds the node. For an id that a client
//! chose, rendezvous hashing selects the node: gateways that know the same nodes select the same one, also after a restart.
//! If a node leaves, only its own sessions move. (Thaler and Ravishankar, “Using Name-Based Mappings to Increase Hit Rates”,
//! 1998.)

use crate::random;
use maia::NodeId;
use uuid::Uuid;

/// The hexadecimal digits of the node's hash in a session id. 48 bits are enough to distinguish the nodes of one mesh.
const DIGITS: usize = 12;

/// Generates the id of a new session on the node `id`.
pub fn mint(id: &NodeId) -> String {
    format!("{}-{}", random::uuid(), digits(id))
}

/// Whether a node generated the id. Then there has been a run in this session.
pub fn is_minted(session: &str) -> bool {
    uuid_and_digits(session).is_some_and(|(_, digits)| digits.len() == DIGITS)
}

/// Returns the index in `nodes` of the node that the session belongs to. `None` if there are no nodes.
pub fn holder<'a>(session: &str, nodes: impl Iterator<Item = &'a NodeId> + Clone) -> Option<usize> {
    minted_at(session, nodes.clone()).or_else(|| {
        let scored = nodes
            .enumerate()
            .map(|(index, id)| (score(session, id), index));
        scored.max().map(|(_, index)| index)
    })
}

/// Orders nodes by where the session goes: first to the node with the greatest rank, which is the [`holder`], and to the next one if
/// that is gone.
pub fn rank(session: &str, id: &NodeId) -> (bool, u64) {
    let is_home = uuid_and_digits(session).is_some_and(|(_, suffix)| suffix == digits(id));
    (is_home, score(session, id))
}

/// Returns the index of the node that generated the id, if it is among `nodes`.
fn minted_at<'a>(session: &str, mut nodes: impl Iterator<Item = &'a NodeId>) -> Option<usize> {
    let (_, suffix) = uuid_and_digits(session)?;
    nodes.position(|id| digits(id) == suffix)
}

fn uuid_and_digits(session: &str) -> Option<(Uuid, &str)> {
    let (uuid, suffix) = session.rsplit_once('-')?;
    Some((Uuid::try_parse(uuid).ok()?, suffix))
}

fn digits(id: &NodeId) -> String {
    let prefix = hash(id.as_str(), 0) >> (64 - 4 * DIGITS);
    format!("{prefix:0DIGITS$x}")
}

fn score(session: &str, id: &NodeId) -> u64 {
    hash(id.as_str(), hash(session, 0))
}

/// A hash that is the same on every node and in every version: FNV-1a, then the mixing steps of SplitMix64.
pub fn hash(text: &str, seed: u64) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325 ^ seed;
    for byte in text.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(count: usize) -> Vec<NodeId> {
        let id = |place: usize| NodeId::new(&format!("node-{place}")).expect("a plain id");
        (0..count).map(id).collect()
    }

    #[test]
    fn a_name_leads_back_to_where_it_was_made() {
        let ids = ids(100);
        for (place, id) in ids.iter().enumerate() {
            assert_eq!(holder(&mint(id), ids.iter()), Some(place));
            assert!(is_minted(&mint(id)));
        }
        for chosen in ["", "s", "2026-12", &Uuid::nil().to_string()] {
            assert!(!is_minted(chosen), "{chosen}");
        }
        assert_eq!(holder(&mint(&ids[0]), [].iter()), None);
    }

    #[test]
    fn sessions_go_to_the_nodes_in_the_order_of_their_rank() {
        let ids = ids(10);
        for session in [mint(&ids[3]), "chosen".to_owned()] {
            let mut left: Vec<&NodeId> = ids.iter().collect();
            left.sort_by_key(|id| std::cmp::Reverse(rank(&session, id)));
            while !left.is_empty() {
                assert_eq!(holder(&session, left.iter().copied()), Some(0), "{session}");
                left.remove(0);
            }
        }
    }

    #[test]
    fn names_of_clients_are_spread_evenly() {
        let ids = ids(10);
        let mut held = [0_u32; 10];
        for session in 0..10_000 {
            held[holder(&format!("session {session}"), ids.iter()).expect("there are ten")] += 1;
        }
        assert!(
            held.iter().all(|count| (850..1_150).contains(count)),
            "{held:?}"
        );
    }

    #[test]
    fn only_sessions_of_the_one_that_went_move() {
        let all = ids(10);
        for session in 0..1_000 {
            let session = session.to_string();
            let before = holder(&session, all.iter()).expect("there are ten");
            let left = all.iter().filter(|id| *id != &all[3]);
            let after = holder(&session, left.clone()).and_then(|place| left.clone().nth(place));
            if before != 3 {
                assert_eq!(after, Some(&all[before]), "{session}");
            }
        }
    }
}
