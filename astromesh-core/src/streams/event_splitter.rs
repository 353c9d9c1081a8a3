//! Cuts a stream into whole events while it arrives: server-sent events, or one JSON object a line as Ollama sends them.
//!
//! No byte is looked at again with a later part, so the time grows with the length of the stream, however long its events are.

use hyper::body::Bytes;
use memchr::{memchr_iter, memrchr};

/// A longer event is not held until it is whole: it is a picture or a sound, and not text.
pub const MAX_HELD_BYTES: usize = 1_024 * 1_024;

/// What ends an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delimiter {
    /// An empty line, as in server-sent events.
    EmptyLine,
    /// The end of its line.
    Newline,
}

/// Finds the ends of events in a stream that arrives in parts.
#[derive(Debug)]
pub struct EventEnds {
    delimiter: Delimiter,
    /// Whether the present line has begun with anything but its end.
    has_text: bool,
}

/// Holds the beginning of an event until it is whole.
#[derive(Debug)]
pub struct EventSplitter {
    ends: EventEnds,
    held: Vec<u8>,
    max_held_bytes: usize,
    /// Whether the present event is too long to be held.
    is_long: bool,
}

/// What passes on after a part of a stream has arrived, in this order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SplitEvents {
    /// A part of an event that is too long to be held.
    pub long: Bytes,
    /// Whole events.
    pub whole: Bytes,
}

impl Delimiter {
    /// What follows the last line of an event.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::EmptyLine => "\n\n",
            Self::Newline => "\n",
        }
    }

    /// Returns each of these events with its end. The last one may lack that.
    pub fn split(self, mut events: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            if events.is_empty() {
                return None;
            }
            let end = EventEnds::new(self)
                .next_end(events)
                .unwrap_or(events.len());
            let (event, rest) = events.split_at(end);
            events = rest;
            Some(event)
        })
    }
}

impl EventEnds {
    /// The stream begins with an event.
    pub fn new(delimiter: Delimiter) -> Self {
        Self {
            delimiter,
            has_text: false,
        }
    }

    /// Returns where the first and the last event end that the next part of the stream completes.
    pub fn find(&mut self, part: &[u8]) -> Option<(usize, usize)> {
        let first = self.next_end(part)?;
        // The search for the last one goes backwards, so the events between are not looked at.
        let rest = &part[first..];
        let line_start = |end: usize| memrchr(b'\n', &rest[..end]).map_or(0, |newline| newline + 1);
        let mut last = line_start(rest.len());
        self.has_text = is_text(&rest[last..]);
        while last > 0 && self.delimiter == Delimiter::EmptyLine {
            let start = line_start(last - 1);
            if !is_text(&rest[start..last - 1]) {
                break;
            }
            last = start;
        }
        Some((first, first + last))
    }

    /// Reads `part` up to the end of the next event, and returns where that is.
    fn next_end(&mut self, part: &[u8]) -> Option<usize> {
        let mut start = 0;
        for newline in memchr_iter(b'\n', part) {
            let is_empty = !self.has_text && !is_text(&part[start..newline]);
            start = newline + 1;
            self.has_text = false;
            if is_empty || self.delimiter == Delimiter::Newline {
                return Some(start);
            }
        }
        self.has_text |= is_text(&part[start..]);
        None
    }
}

fn is_text(line: &[u8]) -> bool {
    line.iter().any(|byte| *byte != b'\r')
}

impl EventSplitter {
    /// The stream begins with an event.
    pub fn new(delimiter: Delimiter) -> Self {
        Self::up_to(delimiter, MAX_HELD_BYTES)
    }

    /// The same with another limit than [`MAX_HELD_BYTES`].
    pub fn up_to(delimiter: Delimiter, max_held_bytes: usize) -> Self {
        Self {
            ends: EventEnds::new(delimiter),
            max_held_bytes,
            held: Vec::new(),
            is_long: false,
        }
    }

    /// Adds the next part of the stream.
    pub fn take(&mut self, part: Bytes) -> SplitEvents {
        let Some((first, last)) = self.ends.find(&part) else {
            return SplitEvents {
                long: self.hold(part),
                whole: Bytes::new(),
            };
        };
        let long = match std::mem::take(&mut self.is_long) {
            true => part.slice(..first),
            false => Bytes::new(),
        };
        let mut whole = part.slice(long.len()..last);
        if !self.held.is_empty() {
            self.held.extend_from_slice(&whole);
            whole = std::mem::take(&mut self.held).into();
        }
        self.held.extend_from_slice(&part[last..]);
        SplitEvents { long, whole }
    }

    /// Holds a part without the end of an event, or returns what has become too long.
    fn hold(&mut self, part: Bytes) -> Bytes {
        if self.is_long {
            return part;
        }
        self.held.extend_from_slice(&part);
        self.is_long = self.held.len() > self.max_held_bytes;
        match self.is_long {
            true => std::mem::take(&mut self.held).into(),
            false => Bytes::new(),
        }
    }

    /// Whether the beginning of an event has passed on and its end has not.
    pub fn is_inside_event(&self) -> bool {
        self.is_long
    }

    /// The length of the unfinished event that is held.
    pub fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// Returns what remains at the end of the stream.
    pub fn finish(&mut self) -> Bytes {
        std::mem::take(&mut self.held).into()
    }
}

impl SplitEvents {
    /// Both parts in one piece.
    pub fn joined(self) -> Bytes {
        match (self.long.is_empty(), self.whole.is_empty()) {
            (true, _) => self.whole,
            (_, true) => self.long,
            _ => [self.long, self.whole].concat().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(0), ..ProptestConfig::default() })]

        #[test]
        fn the_ends_are_those_that_a_search_byte_by_byte_finds(
            parts in vec(vec(prop::sample::select(&b"\n\n\ra"[..]), 0..12), 1..6),
        ) {
            for delimiter in [Delimiter::EmptyLine, Delimiter::Newline] {
                let (mut ends, mut has_text) = (EventEnds::new(delimiter), false);
                for part in &parts {
                    let mut expected = Vec::new();
                    for (place, byte) in part.iter().enumerate() {
                        if *byte == b'\n' && (!has_text || delimiter == Delimiter::Newline) {
                            expected.push(place + 1);
                        }
                        has_text = *byte == b'a' || has_text && *byte == b'\r';
                    }
                    let expected = expected.first().copied().zip(expected.last().copied());
                    prop_assert_eq!(ends.find(part), expected);
                }
            }
        }
    }

    #[test]
    fn only_whole_events_pass() {
        for (delimiter, stream, rest) in [
            (Delimiter::EmptyLine, "data: 1\n\ndata: 2\n\nda", "da"),
            (
                Delimiter::EmptyLine,
                "event: a\r\ndata: 1\r\n\r\ndata: 2\r\n\r\n:",
                ":",
            ),
            (
                Delimiter::EmptyLine,
                "data: 1\ndata: 2\n",
                "data: 1\ndata: 2\n",
            ),
            (Delimiter::Newline, "1\n2\n{\"a\"", "{\"a\""),
        ] {
            for size in 1..=stream.len() {
                let (mut splitter, mut passed) = (EventSplitter::new(delimiter), Vec::new());
                for part in stream.as_bytes().chunks(size) {
                    let events = splitter.take(Bytes::copy_from_slice(part));
                    assert!(events.long.is_empty());
                    passed.extend_from_slice(&events.whole);
                }
                let whole = stream.strip_suffix(rest).expect("it ends like this");
                assert_eq!(passed, whole.as_bytes(), "in parts of {size}");
                assert_eq!(splitter.finish(), rest.as_bytes());
            }
        }
    }

    #[test]
    fn a_long_event_passes_while_it_arrives() {
        let picture = vec![b'x'; 3 * MAX_HELD_BYTES];
        let end = b"\n\ndata: 2\n\nda";
        let stream = [&b"data: "[..], &picture, end].concat();
        for size in [1_000, 64 * 1_024, MAX_HELD_BYTES + 1] {
            let mut splitter = EventSplitter::new(Delimiter::EmptyLine);
            let (mut long, mut whole) = (Vec::new(), Vec::new());
            for part in stream.chunks(size) {
                let events = splitter.take(Bytes::copy_from_slice(part));
                long.extend_from_slice(&events.long);
                whole.extend_from_slice(&events.whole);
                let (passed, held) = (long.len() + whole.len(), splitter.held.len());
                assert!(held <= MAX_HELD_BYTES, "{held} after {passed}");
                assert_eq!(splitter.is_inside_event(), passed > 0 && whole.is_empty());
            }
            assert_eq!(long.len(), stream.len() - b"data: 2\n\nda".len());
            assert_eq!(whole, b"data: 2\n\n");
            assert_eq!(splitter.finish(), &b"da"[..]);
        }
    }
}
