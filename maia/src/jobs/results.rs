//! Which lines of a list have a result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Identifies a process. Choose it at random at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct RunId(pub u64);

/// Identifies a result among all that a line could have. Of two, the smaller one stays: a good answer replaces a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
pub struct ResultId {
    /// Whether the line has failed.
    pub is_failure: bool,
    /// The process that has run the line. It gives each line at most one result.
    pub run: RunId,
}

/// The results of a list, without their texts.
///
/// Keepers tell each other all of it when they meet. It is short, because neighbouring lines mostly have a result of the same process, or
/// none. So it has only the first line of each range with the same entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "wire", serde(transparent))]
pub struct Results(BTreeMap<u32, Option<ResultId>>);

impl Results {
    /// The result of a line.
    pub fn get(&self, line: u32) -> Option<ResultId> {
        let (_, result) = self.0.range(..=line).next_back()?;
        *result
    }

    /// How many of the lines below `end` have a good result, and how many have failed.
    pub fn count(&self, end: u32) -> (u32, u32) {
        let ends = self.0.keys().skip(1).copied().chain([end]);
        let ranges = self.0.iter().zip(ends);
        let ranges = ranges.filter_map(|((start, result), next)| {
            Some((
                result.as_ref()?.is_failure,
                next.min(end).saturating_sub(*start),
            ))
        });
        ranges.fold(
            (0, 0),
            |(good, failed), (is_failure, lines)| match is_failure {
                true => (good, failed + lines),
                false => (good + lines, failed),
            },
        )
    }

    /// The lines around this one that have the same result, or none as well.
    fn range_at(&self, line: u32) -> Range<u32> {
        let start = self.0.range(..=line).next_back();
        let next = line.checked_add(1);
        let end = next.and_then(|next| self.0.range(next..).next());
        start.map_or(0, |(start, _)| *start)..end.map_or(u32::MAX, |(end, _)| *end)
    }

    /// Adds the result of a line, unless the line has a better one. Returns whether it stays.
    pub fn add(&mut self, line: u32, result: ResultId) -> bool {
        let before = self.get(line);
        if line == u32::MAX || before.is_some_and(|before| before <= result) {
            return false;
        }
        let next = line + 1;
        self.0.entry(next).or_insert(before);
        self.0.insert(line, Some(result));
        for line in [next, line] {
            let previous = line.checked_sub(1).and_then(|previous| self.get(previous));
            if self.0.get(&line) == Some(&previous) {
                self.0.remove(&line);
            }
        }
        true
    }

    /// The first `most` of the lines below `end` whose result in `other` is missing here, or better than here.
    pub(super) fn lacking(&self, other: &Self, end: u32, most: usize) -> Vec<u32> {
        let (mut own, mut theirs) = (self.0.iter().peekable(), other.0.iter().peekable());
        let (mut start, mut own_result, mut their_result) = (0, None, None);
        let mut lines = Vec::new();
        while start < end && lines.len() < most {
            if let Some((_, result)) = own.next_if(|(line, _)| **line == start) {
                own_result = *result;
            }
            if let Some((_, result)) = theirs.next_if(|(line, _)| **line == start) {
                their_result = *result;
            }
            let next = [own.peek(), theirs.peek()].into_iter().flatten();
            let next = next.fold(end, |next, (line, _)| next.min(**line));
            if their_result.is_some_and(|theirs| own_result.is_none_or(|own| theirs < own)) {
                lines.extend((start..next).take(most - lines.len()));
            }
            start = next;
        }
        lines
    }
}

/// Finds a line below `end` that has a result in none of `known` and is in none of `skipped`: the first one, or the last one.
pub(super) fn next_line(
    known: &[&Results],
    skipped: &[&BTreeSet<u32>],
    end: u32,
    from_end: bool,
) -> Option<u32> {
    let mut line = if from_end { end.checked_sub(1)? } else { 0 };
    while line < end {
        let has_result = known.iter().find(|results| results.get(line).is_some());
        let passed = match has_result {
            Some(results) => results.range_at(line),
            None if skipped.iter().any(|lines| lines.contains(&line)) => line..line + 1,
            None => return Some(line),
        };
        line = match from_end {
            true => passed.start.checked_sub(1)?,
            false => passed.end,
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::rng::Rng;

    const LINES: u32 = 30;

    fn result(rng: &mut Rng) -> ResultId {
        ResultId {
            is_failure: rng.below(4) == 0,
            run: RunId(rng.below(3) as u64),
        }
    }

    /// Adds random results, and the same ones to a plain table.
    fn fill(rng: &mut Rng) -> (Results, Vec<Option<ResultId>>) {
        let (mut results, mut table) = (Results::default(), vec![None; LINES as usize]);
        for _ in 0..rng.below(60) {
            let (line, result) = (rng.below(LINES as usize), result(rng));
            let better = table[line].is_none_or(|before| result < before);
            assert_eq!(results.add(line as u32, result), better);
            if better {
                table[line] = Some(result);
            }
        }
        (results, table)
    }

    #[test]
    fn ranges_have_the_same_results_as_a_table() {
        for seed in 0..500 {
            let mut rng = Rng::from_seed(seed);
            let (results, table) = fill(&mut rng);
            let read: Vec<_> = (0..LINES).map(|line| results.get(line)).collect();
            assert_eq!(read, table, "seed {seed}");
            let has = |is_failure| {
                let results = table.iter().flatten();
                results
                    .filter(|result| result.is_failure == is_failure)
                    .count() as u32
            };
            assert_eq!(results.count(LINES), (has(false), has(true)), "seed {seed}");
            let changes = table.windows(2).filter(|pair| pair[0] != pair[1]).count();
            assert!(results.0.len() <= changes + 2, "seed {seed}: {results:?}");
        }
    }

    #[test]
    fn two_keepers_find_what_they_lack() {
        for seed in 0..500 {
            let mut rng = Rng::from_seed(seed);
            let ((mut one, _), (mut other, _)) = (fill(&mut rng), fill(&mut rng));
            for line in one.lacking(&other, LINES, usize::MAX) {
                one.add(line, other.get(line).expect("the other one has it"));
            }
            for line in other.lacking(&one, LINES, usize::MAX) {
                other.add(line, one.get(line).expect("the other one has it"));
            }
            assert_eq!(one, other, "seed {seed}");
        }
    }

    #[test]
    fn lines_are_found_from_both_ends() {
        for seed in 0..500 {
            let mut rng = Rng::from_seed(seed);
            let ((one, table), (other, more)) = (fill(&mut rng), fill(&mut rng));
            let running = BTreeSet::from([rng.below(LINES as usize) as u32]);
            let is_free = |line: &u32| {
                let place = *line as usize;
                table[place].is_none() && more[place].is_none() && !running.contains(line)
            };
            let find = |from_end| next_line(&[&one, &other], &[&running], LINES, from_end);
            assert_eq!(find(false), (0..LINES).find(is_free), "seed {seed}");
            assert_eq!(find(true), (0..LINES).rev().find(is_free), "seed {seed}");
        }
        assert_eq!(next_line(&[], &[], 0, true), None);
    }
}
