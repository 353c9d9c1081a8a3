//! How much of a history is kept.
//!
//! A model server caches the beginning of a prompt. A full history that lost one turn for each new
//! one would never hit that cache, so it loses a third at once.

use crate::run::history_message::text_bytes;
use crate::sessions::turn_list::Turn;
use astromesh_core::config::settings::HttpLimits;

/// With room for fewer turns, each one matters more than the cache.
const MIN_TURNS_FOR_BLOCKS: usize = 6;

/// The most that a history may contain.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryLimit {
    messages: usize,
    bytes: usize,
}

impl HistoryLimit {
    pub(super) fn from_settings(limits: &HttpLimits) -> Self {
        Self {
            messages: limits.session_messages,
            bytes: limits.session_bytes,
        }
    }

    pub(super) fn from_bytes(bytes: usize) -> Self {
        Self {
            messages: usize::MAX,
            bytes,
        }
    }

    /// How many of the last turns a run keeps.
    pub(super) fn count_kept<'a>(
        self,
        turns: impl DoubleEndedIterator<Item = &'a Turn> + Clone,
    ) -> usize {
        let fitting = self.count_fitting(turns.clone());
        if fitting == turns.clone().count() || fitting < MIN_TURNS_FOR_BLOCKS {
            return fitting;
        }
        let lower = Self {
            messages: two_thirds(self.messages),
            bytes: two_thirds(self.bytes),
        };
        // One long turn must not push out all the short ones.
        lower.count_fitting(turns).max(two_thirds(fitting))
    }

    /// How many of the last turns are within the limit. Loading and merging keep all of these.
    pub(super) fn count_fitting<'a>(
        self,
        turns: impl DoubleEndedIterator<Item = &'a Turn>,
    ) -> usize {
        let mut messages = 0;
        let mut bytes = 0;
        let fits = |turn: &&Turn| {
            messages += turn.len();
            bytes += text_bytes(*turn);
            messages <= self.messages && bytes <= self.bytes
        };
        turns.rev().take_while(fits).count()
    }

    /// The turn, or only its question and answer if it is too long. `None` if these are, too.
    pub(super) fn shorten(self, turn: Turn) -> Option<Turn> {
        let ends = vec![turn.first()?.clone(), turn.last()?.clone()];
        [turn, ends]
            .into_iter()
            .find(|turn| self.count_fitting([turn].into_iter()) == 1)
    }
}

fn two_thirds(number: usize) -> usize {
    number - number / 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::history_message::HistoryMessage;

    #[test]
    fn a_full_history_loses_a_third_unless_it_has_few_turns() {
        for (messages, lengths, kept) in [
            (18, &[2; 9][..], 9),
            (18, &[2; 10], 6),
            (10, &[2; 6], 5),
            (18, &[9, 2, 2, 2, 2, 2, 2], 6),
            (40, &[2, 2, 2, 2, 2, 2, 30], 4),
        ] {
            let turn = |length: &usize| vec![HistoryMessage::new(&1); *length];
            let turns: Vec<_> = lengths.iter().map(turn).collect();
            let limit = HistoryLimit {
                messages,
                bytes: usize::MAX,
            };
            assert_eq!(limit.count_kept(turns.iter()), kept, "{lengths:?}");
        }
    }
}
