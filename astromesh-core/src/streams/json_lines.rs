//! Streams with a JSON object a line, as Ollama sends them.

use super::event_splitter::{Delimiter, EventSplitter};
use hyper::body::Bytes;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;

/// The longest line.
const MAX_LINE_BYTES: usize = 64 * 1_024;

/// Splits a stream into its lines.
#[derive(Debug)]
pub struct JsonLines {
    splitter: EventSplitter,
    lines: VecDeque<Bytes>,
}

impl Default for JsonLines {
    fn default() -> Self {
        Self {
            splitter: EventSplitter::up_to(Delimiter::Newline, usize::MAX),
            lines: VecDeque::new(),
        }
    }
}

impl JsonLines {
    /// Adds what has arrived.
    pub fn add(&mut self, data: &[u8]) {
        let lines = self.splitter.take(Bytes::copy_from_slice(data)).whole;
        for line in Delimiter::Newline.split(&lines) {
            if !line.trim_ascii().is_empty() {
                self.lines.push_back(lines.slice_ref(line));
            }
        }
    }

    /// Takes the next line, if all of it has arrived. At the end of the stream, `has_ended` also takes one without a line break.
    ///
    /// # Errors
    /// If the line is too long or something else than expected. The text continues after the name of the sender.
    pub fn take<T: DeserializeOwned>(&mut self, has_ended: bool) -> Result<Option<T>, String> {
        if has_ended {
            self.add(b"\n");
        }
        match self.lines.pop_front() {
            Some(line) => serde_json::from_slice(&line)
                .map(Some)
                .map_err(|error| format!("sent something else: {error}")),
            None if self.splitter.held_bytes() > MAX_LINE_BYTES => {
                Err("sent too long a line".to_owned())
            }
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_taken_when_all_of_it_is_there() {
        let mut lines = JsonLines::default();
        lines.add(b"1\n\n2");
        assert_eq!(lines.take(false), Ok(Some(1)));
        assert_eq!(lines.take::<u32>(false), Ok(None));
        lines.add(b"3\r\n4");
        assert_eq!(lines.take(false), Ok(Some(23)));
        assert_eq!(lines.take::<u32>(false), Ok(None));
        assert_eq!(lines.take(true), Ok(Some(4)));
        assert_eq!(lines.take::<u32>(true), Ok(None));
        lines.add(b"<html>\n");
        assert!(lines.take::<u32>(false).is_err());
        lines.add(&[b'1'; MAX_LINE_BYTES + 1]);
        assert!(lines.take::<u32>(false).is_err());
    }
}
