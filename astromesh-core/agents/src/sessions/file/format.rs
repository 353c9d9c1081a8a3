//! The lines of the session file.
//!
//! | line | content |
//! | --- | --- |
//! | the first | when the file was written, and the tombstones of that time |
//! | `{"agent":…` | some turns of a session, as nodes send them to each other. The lines of a session are merged. |
//! | `{"deleted":…` | later tombstones |
//!
//! A line ends at its first zero byte. Zeros are what a power failure leaves of a page that was not written, and lines are erased with
//! them too. So a line whose writing or erasing was interrupted is either whole or skipped, in whatever order its pages have reached the
//! disk. Each line begins with its line break, so an incomplete last line cannot spoil a line before it.

use crate::run::session_key::SessionKey;
use crate::sessions::turn_list::{TurnId, TurnList};
use astromesh_core::clock;
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::storage::disk::OpenFile;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::io::{self, BufRead};
use std::ops::Range;
use std::time::Duration;

/// If the clock says that the node was off for longer, it is the clock that is wrong.
const LONGEST_OFF: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Bytes of the file.
pub(super) type Place = Range<u64>;

#[derive(Debug, Default, Deserialize, Serialize)]
struct Header {
    /// In milliseconds since 1970.
    written_at: u64,
    #[serde(default, skip_serializing_if = "Tombstones::is_empty")]
    deleted: Tombstones,
}

#[derive(Debug, Deserialize, Serialize)]
struct TurnsLine {
    #[serde(flatten)]
    session: SessionKey,
    turns: TurnList,
    /// Without it, the line is as old as the header.
    written_at: Option<u64>,
    /// Differs for a session that has begun again after it had expired or was evicted. The ids of its turns begin again too, so it must
    /// not be merged with earlier lines that are not erased yet.
    #[serde(default)]
    generation: u64,
}

#[derive(Debug, Deserialize, Serialize)]
struct TombstonesLine {
    deleted: Tombstones,
}

/// Where some turns of a session are, without the line break before them.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) place: Place,
    pub(super) turns: Vec<TurnId>,
}

/// A session in the file.
#[derive(Debug, Default)]
pub(super) struct StoredSession {
    pub(super) generation: u64,
    pub(super) turns: TurnList,
    pub(super) lines: Vec<Line>,
}

/// What a file has.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) tombstones: Tombstones,
    pub(super) sessions: HashMap<SessionKey, StoredSession>,
    /// Text that belongs to no session, such as the rest of an interrupted line.
    pub(super) obsolete: Vec<Place>,
    /// Only zeros and spaces.
    pub(super) blank: Vec<Place>,
    pub(super) length: u64,
    /// Whether the file ends in the middle of a line.
    pub(super) is_cut_off: bool,
    /// The first fault that no crash explains.
    pub(super) damage: Option<String>,
    written_at: u64,
}

pub(super) fn now() -> u64 {
    u64::try_from(clock::unix_time().as_millis()).unwrap_or_default()
}

pub(super) fn header(deleted: Tombstones) -> Vec<u8> {
    let written_at = now();
    with_json(
        Vec::new(),
        &Header {
            written_at,
            deleted,
        },
    )
}

pub(super) fn turns_line(key: &SessionKey, generation: u64, turns: TurnList) -> Vec<u8> {
    let line = TurnsLine {
        session: key.clone(),
        turns,
        written_at: Some(now()),
        generation,
    };
    with_json(vec![b'\n'], &line)
}

pub(super) fn tombstones_line(deleted: Tombstones) -> Vec<u8> {
    with_json(vec![b'\n'], &TombstonesLine { deleted })
}

fn with_json(mut bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    serde_json::to_writer(&mut bytes, value)
        .expect("text keys and finite numbers always make JSON");
    bytes
}

/// Reads all that can be read of a file. It holds one line at a time beside the sessions.
pub(super) fn read(file: io::Result<impl BufRead>) -> Contents {
    let (mut contents, mut later) = (Contents::default(), Vec::new());
    if let Err(error) = file.and_then(|file| contents.add_lines(file, &mut later)) {
        contents.damage.get_or_insert(error.to_string());
    }
    // Each merge looks at all tombstones, so there is only one.
    contents.tombstones.merge(later.into_iter().collect());
    contents
}

/// Calls `found` with the place and the text of each line that has one.
pub(super) fn for_each_line(
    file: impl BufRead,
    mut found: impl FnMut(Place, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut start = 0;
    for line in file.split(b'\n') {
        let line = line?;
        let text = text_of(&line);
        if !text.is_empty() {
            found(start..start + text.len() as u64, text)?;
        }
        start += line.len() as u64 + 1;
    }
    Ok(())
}

/// A line without what follows its text.
fn text_of(line: &[u8]) -> &[u8] {
    let zero = line.iter().position(|byte| *byte == 0);
    line[..zero.unwrap_or(line.len())].trim_ascii_end()
}

/// Overwrites these places with zeros, durably.
pub(super) fn erase(file: &dyn OpenFile, places: &[Place]) -> io::Result<()> {
    if places.is_empty() {
        return Ok(());
    }
    for place in places {
        file.write_at(place.start, &vec![0; (place.end - place.start) as usize])?;
    }
    file.sync()
}

impl Contents {
    fn add_lines(&mut self, mut file: impl BufRead, later: &mut Vec<Tombstones>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for number in 1.. {
            bytes.clear();
            file.read_until(b'\n', &mut bytes)?;
            let start = self.length;
            self.length += bytes.len() as u64;
            let is_last = bytes.pop_if(|last| *last == b'\n').is_none();
            let mut text = text_of(&bytes);
            match self.add_line(number, start, text, later) {
                Ok(()) => {}
                Err(error) if number == 1 => {
                    return Err(io::Error::other(format!("line 1: {error}")));
                }
                Err(error) => {
                    let is_incomplete = !error.is_data() && error.column() >= text.len();
                    if !is_incomplete || !is_last && !bytes.contains(&0) {
                        self.damage.get_or_insert(format!("line {number}: {error}"));
                    }
                    self.is_cut_off = is_last;
                    text = &[];
                }
            }
            self.add_rest(start + text.len() as u64, &bytes[text.len()..]);
            if is_last {
                break;
            }
        }
        Ok(())
    }

    fn add_line(
        &mut self,
        number: usize,
        start: u64,
        text: &[u8],
        later: &mut Vec<Tombstones>,
    ) -> serde_json::Result<()> {
        if number == 1 {
            let header: Header = serde_json::from_slice(text)?;
            self.written_at = header.written_at;
            self.tombstones.merge(header.deleted);
        } else if text.starts_with(br#"{"deleted":"#) {
            let line: TombstonesLine = serde_json::from_slice(text)?;
            later.push(line.deleted);
        } else if !text.is_empty() {
            self.add_turns(
                serde_json::from_slice(text)?,
                start..start + text.len() as u64,
            );
        }
        Ok(())
    }

    fn add_turns(&mut self, line: TurnsLine, place: Place) {
        let session = self.sessions.entry(line.session).or_default();
        if line.generation != session.generation {
            let earlier = std::mem::take(session).lines.into_iter();
            self.obsolete.extend(earlier.map(|line| line.place));
            session.generation = line.generation;
        }
        let age = now().saturating_sub(line.written_at.unwrap_or(self.written_at));
        // The sessions of a machine whose clock is wrong for some seconds after the boot stay.
        let age = Some(Duration::from_millis(age)).filter(|age| *age < LONGEST_OFF);
        let turns = line.turns.ids().collect();
        session.lines.push(Line { place, turns });
        session
            .turns
            .merge(line.turns.older_by(age.unwrap_or_default()));
    }

    /// Notes what follows the text of a line.
    fn add_rest(&mut self, start: u64, rest: &[u8]) {
        let place = start..start + rest.len() as u64;
        if rest
            .iter()
            .any(|byte| *byte != 0 && !byte.is_ascii_whitespace())
        {
            self.obsolete.push(place);
        } else if !place.is_empty() {
            self.blank.push(place);
        }
    }
}
