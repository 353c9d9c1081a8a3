//! Makes the session file shorter without any free space: its last lines move into the places of erased ones, and its end is cut off.
//!
//! A compaction needs room for a second file. So without this, a file that has filled its disk would keep it full after any deletion.

use crate::sessions::file::format::{self, Place, erase};
use astromesh_core::deletion::spare_space;
use astromesh_core::storage::disk::{Folder, OpenFile};
use std::collections::{BTreeSet, HashMap};
use std::{io, slice};

/// Where the lines of a file go.
#[derive(Debug)]
pub(super) struct Layout {
    /// The new place of each line that moves, by its former start.
    pub(super) moved: HashMap<u64, Place>,
    /// What is still blank afterwards.
    pub(super) gaps: Vec<Place>,
    pub(super) length: u64,
}

/// Shrinks a file that has no obsolete line. The order of its lines then does not matter, and neither does a line that a crash leaves twice.
pub(super) fn shrink(folder: &dyn Folder, name: &str, file: &dyn OpenFile) -> io::Result<Layout> {
    let mut lines = Vec::new();
    format::for_each_line(folder.read(name)?, |place, _| {
        lines.push(place);
        Ok(())
    })?;
    let mut layout = Layout::new(&lines);
    // A line that is torn between spaces or line breaks would be damage, and one between zeros is not.
    let targets = layout
        .moved
        .values()
        .map(|place| place.start - 1..place.end);
    erase(file, &Vec::from_iter(targets))?;
    // Each line moves to a place that was read before.
    format::for_each_line(folder.read(name)?, |place, text| {
        match layout.moved.get(&place.start) {
            Some(new) => file.write_at(new.start - 1, &[b"\n", text].concat()),
            None => Ok(()),
        }
    })?;
    file.sync()?;
    // Another program may take all freed space, so the spare space for tombstones stays in the file.
    let end = layout.length + spare_space::SPACES.len() as u64;
    let spare = layout.length..end.min(folder.length(name)?);
    erase(file, slice::from_ref(&spare))?;
    layout.length = spare.end;
    layout.gaps.push(spare);
    file.truncate(layout.length)?;
    file.sync()?;
    Ok(layout)
}

impl Layout {
    /// Moves lines from the end into the gaps at the beginning, until one fits no gap before it. Each takes its line break along.
    fn new(lines: &[Place]) -> Self {
        let gaps = lines.windows(2).map(|pair| pair[0].end..pair[1].start - 1);
        let mut later_gaps = gaps.peekable();
        // By length and start. A gap is added only when no earlier one fits, so that the end of the file stays free.
        let mut open_gaps = BTreeSet::new();
        let (mut moved, mut length) = (HashMap::new(), 0);
        for line in lines.iter().rev() {
            let needed = line.end - line.start + 1;
            while open_gaps.range((needed, 0)..).next().is_none()
                && let Some(gap) = later_gaps.next_if(|gap| gap.end < line.start)
            {
                open_gaps.insert((gap.end - gap.start, gap.start));
            }
            let gap = open_gaps.range((needed, 0)..).next().copied();
            let Some((room, start)) = gap.filter(|_| line.start > length) else {
                length = length.max(line.end);
                break;
            };
            open_gaps.remove(&(room, start));
            open_gaps.insert((room - needed, start + needed));
            moved.insert(line.start, start + 1..start + needed);
            length = length.max(start + needed);
        }
        let open_gaps = open_gaps
            .into_iter()
            .map(|(room, start)| start..start + room);
        let gaps = open_gaps
            .chain(later_gaps)
            .filter(|gap| !gap.is_empty() && gap.end <= length);
        Self {
            gaps: gaps.collect(),
            moved,
            length,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::Rng;

    #[test]
    fn no_two_lines_or_gaps_share_a_byte_and_equal_lines_leave_no_gap() {
        let mut rng = Rng::from_seed(1);
        for round in 0..2_000 {
            let has_equal_lines = round % 2 == 0;
            let (mut lines, mut end) = (Vec::from_iter(Some(0..5)), 5);
            for _ in 0..rng.below(30) {
                let length = if has_equal_lines {
                    9
                } else {
                    1 + rng.below(20) as u64
                };
                if rng.below(2) == 0 {
                    lines.push(end + 1..end + 1 + length);
                }
                end += 1 + length;
            }
            let layout = Layout::new(&lines);
            let mut places = layout.gaps.clone();
            for line in &lines {
                let new = layout.moved.get(&line.start).unwrap_or(line);
                assert!(new.start <= line.start && new.end - new.start == line.end - line.start);
                places.push(new.start.saturating_sub(1)..new.end);
            }
            places.sort_by_key(|place| place.start);
            assert!(
                places.windows(2).all(|pair| pair[0].end == pair[1].start),
                "{lines:?}"
            );
            assert_eq!(places.last().map(|place| place.end), Some(layout.length));
            assert!(!has_equal_lines || layout.gaps.is_empty(), "{lines:?}");
        }
    }
}
