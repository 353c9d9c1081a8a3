//! Where the review of the batches stands, and what it has found.

use super::state::ListId;
use std::collections::BTreeSet;

/// While so many batches are unsettled, the cursor goes on only slowly.
const MAX_UNSETTLED: usize = 500;

/// How many unsettled batches a round looks at. A message has no room for more, and requests wait for the round.
const MAX_PER_ROUND: usize = 2_000;

/// The state of the review.
#[derive(Debug, Default)]
pub(super) struct Review {
    /// The batches without lines to run that are not settled, and the offers that this machine will take.
    pub(super) unsettled: BTreeSet<ListId>,
    /// The id from which the next round takes unsettled batches.
    turn: u128,
    /// The batches that no other member has.
    pub(super) only_here: BTreeSet<ListId>,
    /// How often the cursor has passed all batches, and the smallest id that it has not passed since.
    pub(super) cursor: (u64, u128),
    /// Until the cursor is here, it goes quickly.
    urgent_until: (u64, u128),
    /// Whether the machines that did not answer after the start have had their time.
    pub(super) has_waited: bool,
}

impl Review {
    /// Has the cursor pass all batches quickly.
    pub(super) fn hurry(&mut self) {
        let (passes, id) = self.cursor;
        self.urgent_until = (passes + 1, id);
    }

    /// Whether some batches have not been looked at since the machines have changed.
    pub(super) fn is_urgent(&self) -> bool {
        self.cursor < self.urgent_until
    }

    pub(super) fn unsettled(&self) -> impl Iterator<Item = ListId> {
        self.unsettled.iter().copied()
    }

    /// The unsettled batches for one round. If there are many, they take turns.
    ///
    /// The cursor of another machine does not wait for this one, so its updates can unsettle all batches within seconds.
    pub(super) fn next_unsettled(&mut self) -> Vec<ListId> {
        let turn = ListId(self.turn);
        let all = self
            .unsettled
            .range(turn..)
            .chain(self.unsettled.range(..turn));
        let ids: Vec<_> = all.copied().take(MAX_PER_ROUND).collect();
        self.turn = ids.last().map_or(0, |last| last.0.wrapping_add(1));
        ids
    }

    pub(super) fn may_hurry(&self) -> bool {
        self.is_urgent() && self.unsettled.len() < MAX_UNSETTLED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_unsettled(ids: impl IntoIterator<Item = u128>) -> Review {
        Review {
            unsettled: ids.into_iter().map(ListId).collect(),
            ..Review::default()
        }
    }

    #[test]
    fn a_few_unsettled_batches_are_in_each_round() {
        for ids in [[0, 5, 9], [0, 5, u128::MAX]] {
            let mut review = with_unsettled(ids);
            for _ in 0..3 {
                assert_eq!(review.next_unsettled(), ids.map(ListId));
            }
        }
    }

    #[test]
    fn many_unsettled_batches_take_turns_although_none_settles() {
        let (mut review, mut seen) = (with_unsettled(0..9_000), BTreeSet::new());
        for _ in 0..5 {
            let round = review.next_unsettled();
            assert_eq!(round.len(), MAX_PER_ROUND);
            seen.extend(round);
        }
        assert_eq!(seen, review.unsettled);
    }
}
