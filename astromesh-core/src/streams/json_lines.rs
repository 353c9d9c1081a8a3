//! Streams with a JSON object a line, as Ollama sends them.

use serde::de::DeserializeOwned;

/// The longest line.
const MAX_LINE_BYTES: usize = 64 * 1_024;

/// Splits a stream into its lines.
#[derive(Debug, Default)]
pub struct JsonLines {
    received: Vec<u8>,
}

impl JsonLines {
    /// Adds what has arrived.
    pub fn add(&mut self, data: &[u8]) {
        self.received.extend_from_slice(data);
    }

    /// Takes the next line, if all of it has arrived. At the end of the stream, `has_ended` also takes one without a line break.
    ///
    /// # Errors
    /// If the line is too long or something else than expected. The text continues after the name of the sender.
    pub fn take<T: DeserializeOwned>(&mut self, has_ended: bool) -> Result<Option<T>, String> {
        loop {
            let end = self.received.iter().position(|byte| *byte == b'\n');
            let end = match end {
                Some(end) => end + 1,
                None if has_ended => self.received.len(),
                None if self.received.len() > MAX_LINE_BYTES => {
                    return Err("sent too long a line".to_owned());
                }
                None => return Ok(None),
            };
            let line: Vec<u8> = self.received.drain(..end).collect();
            if !line.trim_ascii().is_empty() {
                let line = serde_json::from_slice(&line);
                return line
                    .map(Some)
                    .map_err(|error| format!("sent something else: {error}"));
            }
            if self.received.is_empty() {
                return Ok(None);
            }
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
