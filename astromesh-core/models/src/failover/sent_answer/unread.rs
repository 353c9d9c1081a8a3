//! The events that a client has, until a failover needs what they say.
//!
//! Parsing an event costs several times as much as forwarding it, and few answers break off. So the events are kept instead. Most of an
//! event repeats the one before it, so they take little memory when they are compressed.

use hyper::body::Bytes;
use lz4_flex::block::{compress, decompress};
use std::collections::VecDeque;
use std::mem::take;

/// Events are compressed in blocks of this size. Short answers never are.
const BLOCK_BYTES: usize = 64 * 1_024;

/// The memory for packed events. Each of thousands of streams may take it, and events with `logprobs` hardly compress.
const MAX_PACKED_BYTES: usize = 128 * 1_024;

/// The length of the packed events. A failover reads them all at once, while the other requests of its thread wait.
const MAX_EVENT_BYTES: usize = 8 * 1_024 * 1_024;

/// A queue of whole events.
#[derive(Debug, Default)]
pub(super) struct UnreadEvents {
    blocks: VecDeque<Block>,
    /// The events after those of the blocks.
    recent: VecDeque<Bytes>,
    recent_bytes: usize,
    /// The sums for all blocks.
    packed_bytes: usize,
    event_bytes: usize,
}

/// Compressed events, and their length.
#[derive(Debug)]
struct Block {
    packed: Box<[u8]>,
    event_bytes: usize,
}

impl UnreadEvents {
    /// Adds whole events.
    pub(super) fn push(&mut self, events: Bytes) {
        self.recent_bytes += events.len();
        self.recent.push_back(events);
        if self.recent_bytes <= BLOCK_BYTES {
            return;
        }
        let block = Block {
            packed: compress(&self.recent.make_contiguous().concat()).into(),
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
        let events = decompress(&block.packed, block.event_bytes);
        Some(events.expect("this queue has compressed them").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Passes events through a queue as a stream does. Returns how many bytes had to be read before the end.
    fn pass(events: &[Vec<u8>]) -> usize {
        let (mut unread, mut read) = (UnreadEvents::default(), Vec::new());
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
    fn a_long_answer_is_not_read_although_several_fields_change() {
        let words = [" a", " \"lighthouse\"", "日本\n"].into_iter().cycle();
        let events = (0..2_000).zip(words).map(|(number, word)| {
            let event = json!({
                "created_at": format!("2026-01-01T00:00:{}Z", number * 7_919), "model": "a model with a long name",
                "delta": word, "item_id": "x".repeat(60), "sequence_number": number,
            });
            format!("data: {event}\n\n").into_bytes()
        });
        assert_eq!(pass(&events.collect::<Vec<_>>()), 0);
    }

    #[test]
    fn the_oldest_events_are_read_at_each_limit() {
        let mut rng = maia::Rng::from_seed(0);
        let random = |_| (0..6_000).flat_map(|_| rng.draw().to_le_bytes()).collect();
        let different: Vec<_> = (0..30).map(random).collect();
        assert!(pass(&different) > 0);
        let equal = vec![b"data: {\"content\":\"again\"}\n\n".repeat(2_400); 140];
        assert!(pass(&equal) > 0);
    }
}
