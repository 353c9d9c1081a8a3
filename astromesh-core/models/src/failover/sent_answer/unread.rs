//! The events that a client has, until a failover needs what they say.
//!
//! Parsing an event costs several times as much as forwarding it, and few answers break off. So the events are kept instead. Most of an
//! event repeats the one before it, and only the rest is stored: 10 to 30 bytes for a token.

use astromesh_core::streams::event_splitter::{Delimiter, MAX_HELD_BYTES};
use hyper::body::Bytes;
use memchr::memchr_iter;
use std::collections::VecDeque;
use std::mem::take;

/// Events are packed when there are so many bytes. Short answers never are.
const BLOCK_BYTES: usize = 64 * 1_024;

/// The memory for packed events.
const MAX_PACKED_BYTES: usize = MAX_HELD_BYTES;

/// The length of the packed events. A failover reads them all at once, while the other requests of its thread wait.
const MAX_EVENT_BYTES: usize = 8 * 1_024 * 1_024;

/// A queue of whole events.
#[derive(Debug)]
pub(super) struct UnreadEvents {
    delimiter: Delimiter,
    blocks: VecDeque<Block>,
    /// The events after those of the blocks.
    recent: VecDeque<Bytes>,
    recent_bytes: usize,
    /// The sums for all blocks.
    packed_bytes: usize,
    event_bytes: usize,
}

/// Packed events. Each has its length, and then in turn a part that the event before has too, and a part of its own. A part is written as
/// its length, which only the bytes of an own part follow.
#[derive(Debug)]
struct Block {
    packed: Box<[u8]>,
    event_bytes: usize,
}

impl UnreadEvents {
    pub(super) fn new(delimiter: Delimiter) -> Self {
        Self {
            delimiter,
            blocks: VecDeque::new(),
            recent: VecDeque::new(),
            recent_bytes: 0,
            packed_bytes: 0,
            event_bytes: 0,
        }
    }

    /// Adds whole events.
    pub(super) fn push(&mut self, events: Bytes) {
        self.recent_bytes += events.len();
        self.recent.push_back(events);
        if self.recent_bytes <= BLOCK_BYTES {
            return;
        }
        let parts = self.recent.iter();
        let block = Block {
            packed: pack(parts.flat_map(|part| self.delimiter.split(part))).into(),
            event_bytes: take(&mut self.recent_bytes),
        };
        self.recent.clear();
        self.packed_bytes += block.packed.len();
        self.event_bytes += block.event_bytes;
        self.blocks.push_back(block);
    }

    /// Whether the oldest events must be read now.
    pub(super) fn is_over_limit(&self) -> bool {
        self.packed_bytes > MAX_PACKED_BYTES || self.event_bytes > MAX_EVENT_BYTES
    }

    /// Removes some of the oldest events.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        let Some(block) = self.blocks.pop_front() else {
            let events = self.recent.pop_front()?;
            self.recent_bytes -= events.len();
            return Some(events);
        };
        self.packed_bytes -= block.packed.len();
        self.event_bytes -= block.event_bytes;
        Some(block.unpack().into())
    }
}

fn pack<'a>(events: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let (mut packed, mut last) = (Vec::new(), &[][..]);
    for mut event in events {
        let mut before = std::mem::replace(&mut last, event);
        write_length(&mut packed, event.len());
        while !event.is_empty() {
            let common = common_length(event, before);
            (event, before) = (&event[common..], &before[common..]);
            before = &before[value_length(before)..];
            let own;
            (own, event) = match before {
                [] => (event, &[][..]),
                _ => event.split_at(value_length(event)),
            };
            write_length(&mut packed, common);
            write_length(&mut packed, own.len());
            packed.extend_from_slice(own);
        }
    }
    packed
}

impl Block {
    fn unpack(&self) -> Vec<u8> {
        let (mut events, mut packed) = (Vec::with_capacity(self.event_bytes), &*self.packed);
        let mut last_start = 0;
        while !packed.is_empty() {
            let start = events.len();
            let end = start + read_length(&mut packed);
            let mut before = std::mem::replace(&mut last_start, start);
            while events.len() < end {
                let common = read_length(&mut packed);
                events.extend_from_within(before..before + common);
                before += common;
                before += value_length(&events[before..start]);
                let length = read_length(&mut packed);
                let own;
                (own, packed) = packed.split_at(length);
                events.extend_from_slice(own);
            }
        }
        events
    }
}

/// How many bytes there are before the next quote of the JSON. Two events that differ in a value are alike again from there.
fn value_length(text: &[u8]) -> usize {
    let is_unescaped = |quote: &usize| text[..*quote].last() != Some(&b'\\');
    memchr_iter(b'"', text)
        .find(is_unescaped)
        .unwrap_or(text.len())
}

/// The length of the common beginning.
fn common_length(one: &[u8], other: &[u8]) -> usize {
    fn count<T: PartialEq>(one: &[T], other: &[T]) -> usize {
        one.iter().zip(other).take_while(|(a, b)| a == b).count()
    }
    const WORD: usize = size_of::<u64>();
    let whole = WORD * count(one.as_chunks::<WORD>().0, other.as_chunks().0);
    whole + count(&one[whole..], &other[whole..])
}

/// Writes a number as bytes that add up to it. All but the last one are 255.
fn write_length(packed: &mut Vec<u8>, length: usize) {
    let full = usize::from(u8::MAX);
    packed.resize(packed.len() + length / full, u8::MAX);
    packed.push((length % full) as u8);
}

fn read_length(packed: &mut &[u8]) -> usize {
    let mut length = 0;
    while let Some(&byte) = packed.split_off_first() {
        length += usize::from(byte);
        if byte < u8::MAX {
            break;
        }
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::Rng;
    use serde_json::json;

    /// Passes events through a queue as a stream does. Returns how many bytes had to be read before the end.
    fn pass(delimiter: Delimiter, events: &[Vec<u8>]) -> usize {
        let (mut unread, mut read) = (UnreadEvents::new(delimiter), Vec::new());
        for event in events {
            unread.push(event.clone().into());
            while unread.is_over_limit() {
                read.extend_from_slice(&unread.pop().expect("it has events"));
            }
            let blocks = unread.blocks.iter().map(|block| block.packed.len());
            let held = blocks.sum::<usize>() + unread.recent_bytes;
            assert!(held <= MAX_PACKED_BYTES + BLOCK_BYTES, "{held}");
        }
        let early = read.len();
        while let Some(events) = unread.pop() {
            read.extend_from_slice(&events);
        }
        assert!(read == events.concat(), "each byte comes back");
        assert!(read.len() - early <= MAX_EVENT_BYTES + BLOCK_BYTES);
        early
    }

    #[test]
    fn any_events_come_back_as_they_were() {
        let (long, full) = ("x".repeat(600), "y".repeat(255));
        let pieces = ["\"", "\\", "\\\"", "a", "é", "\n", "\r", "", &long, &full];
        for seed in 0..2_000 {
            let mut rng = Rng::from_seed(seed);
            let mut event: Vec<&str> = vec![""; 1 + rng.below(12)];
            let events: Vec<_> = (0..20)
                .map(|_| {
                    for piece in &mut event {
                        if rng.below(3) == 0 {
                            *piece = pieces[rng.below(pieces.len())];
                        }
                    }
                    event.concat().into_bytes()
                })
                .collect();
            let block = Block {
                packed: pack(events.iter().map(Vec::as_slice)).into(),
                event_bytes: 0,
            };
            assert!(block.unpack() == events.concat(), "seed {seed}");
        }
    }

    #[test]
    fn a_long_answer_is_not_read_although_several_fields_change() {
        let words = [" a", " \"lighthouse\"", "日本\n"].into_iter().cycle();
        let events = (0..10_000).zip(words).map(|(number, word)| {
            let event = json!({
                "created_at": format!("2026-01-01T00:00:{}Z", number * 7_919), "model": "a model with a long name",
                "delta": word, "item_id": "x".repeat(60), "sequence_number": number,
            });
            format!("data: {event}\n\n").into_bytes()
        });
        assert_eq!(pass(Delimiter::EmptyLine, &events.collect::<Vec<_>>()), 0);
    }

    #[test]
    fn the_oldest_events_are_read_at_each_limit() {
        let line = |letter: u8| [vec![letter; 50_000], vec![b'\n']].concat();
        let different: Vec<_> = (b'A'..b'z').map(line).collect();
        assert!(pass(Delimiter::Newline, &different) > 0);
        let equal = vec![b"data: {\"content\":\"again\"}\n\n".repeat(2_400); 140];
        assert!(pass(Delimiter::EmptyLine, &equal) > 0);
    }
}
