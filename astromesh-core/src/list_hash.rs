//! The hash by which nodes compare a list that all of them must have, such as the deletions.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How long members may still show a hash after a change that has reached them too. Each publishes its new hash within a second, and in
/// a large mesh, gossip takes some rounds more.
const RECENT: Duration = Duration::from_secs(15);

/// The most earlier hashes that are kept.
const MAX_EARLIER: usize = 1_024;

/// The current hash of a list, and its recent hashes. The hash of an empty list is empty.
#[derive(Clone, Debug, Default)]
pub struct ListHash {
    current: String,
    /// Each with the time at which it was replaced, the latest last.
    earlier: VecDeque<(String, Instant)>,
}

impl ListHash {
    /// Sets the hash. Call this after each change of the list.
    pub fn set(&mut self, hash: String) {
        self.earlier.retain(|(_, end)| end.elapsed() < RECENT);
        if hash == self.current {
            return;
        }
        if self.earlier.len() == MAX_EARLIER {
            self.earlier.pop_front();
        }
        let replaced = std::mem::replace(&mut self.current, hash);
        self.earlier.push_back((replaced, Instant::now()));
    }

    /// Returns the hash of the list as it is now.
    pub fn current(&self) -> &str {
        &self.current
    }

    /// Whether the list had this hash some seconds ago.
    pub fn is_recent(&self, hash: &str) -> bool {
        let mut earlier = self.earlier.iter();
        earlier.any(|(other, end)| other == hash && end.elapsed() < RECENT)
    }
}

impl From<String> for ListHash {
    /// A hash without earlier ones.
    fn from(current: String) -> Self {
        Self {
            current,
            earlier: VecDeque::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_hash_is_recent_for_a_while_after_it_was_replaced() {
        let mut hash = ListHash::default();
        hash.set("a".to_owned());
        advance(100 * RECENT).await;
        hash.set("b".to_owned());
        hash.set("c".to_owned());
        assert_eq!(hash.current(), "c");
        assert!(hash.is_recent("a") && hash.is_recent("b") && !hash.is_recent("d"));
        advance(RECENT).await;
        assert!(!hash.is_recent("a") && !hash.is_recent("b"));
    }
}
