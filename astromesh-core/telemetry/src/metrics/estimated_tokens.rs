//! Estimates the tokens of a stream that ended before its server reported them, for example because the client hung up.
//!
//! Servers send an event for each token, and these events have nearly the same length. So the length of the stream, divided by the length
//! of its last events, gives their number, and the events between need not be read.

/// Each event with a token has one of these fields, in every API. The first one that occurs counts: a chat has the first two.
const FIELDS: [&[u8]; 3] = [b"\"delta\":", b"\"choices\":", b"\"done\":"];

/// Measures a stream from its first token on. The events before it may repeat the whole request.
#[derive(Debug, Default)]
pub(super) struct EstimatedTokens {
    /// The field by which the events with tokens are known, once there was one.
    field: Option<&'static [u8]>,
    bytes: usize,
}

impl EstimatedTokens {
    /// Adds the next part of the stream.
    pub(super) fn add(&mut self, part: &[u8]) {
        if self.field.is_some() {
            self.bytes += part.len();
            return;
        }
        let first = |field| Some((field, places(part, field).next()?));
        if let Some((field, place)) = FIELDS.into_iter().find_map(first) {
            (self.field, self.bytes) = (Some(field), part.len() - place);
        }
    }

    /// The tokens of the stream that ends with `last`. `None` if it has no text.
    pub(super) fn total(&self, last: &[u8]) -> Option<u64> {
        let places: Vec<usize> = places(last, self.field?).collect();
        let [first, .., latest] = places[..] else {
            return Some(1);
        };
        let length = (latest - first) as f64 / (places.len() - 1) as f64;
        let earlier_bytes = self.bytes.saturating_sub(last.len() - first);
        Some(places.len() as u64 + (earlier_bytes as f64 / length).round() as u64)
    }
}

/// Where `field` begins in `text`.
pub(super) fn places<'a>(text: &'a [u8], field: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    memchr::memmem::find_iter(text, field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_close_in_each_api_however_the_stream_arrives() {
        let request = format!(
            "data: {{\"instructions\":\"{}\"}}\n\n",
            "long ".repeat(5_000)
        );
        for event in [
            r#"data: {"id":"c","model":"m","choices":[{"index":0,"delta":{"content":"WORD"}}]}"#,
            r#"data: {"id":"c","model":"m","choices":[{"index":0,"text":"WORD"}]}"#,
            r#"data: {"type":"content_block_delta","index":0,"delta":{"text":"WORD"}}"#,
            r#"data: {"type":"response.output_text.delta","item_id":"i","delta":"WORD"}"#,
            r#"{"model":"m","created_at":"2026-01-01T00:00:00Z","response":"WORD","done":false}"#,
        ] {
            for (tokens, part_bytes) in
                [(1, 100_000), (7, 100_000), (1_000, 1_000), (1_000, 100_000)]
            {
                let words = ["a", " lighthouse", " is"].into_iter().cycle().take(tokens);
                let events: String = words
                    .map(|word| event.replace("WORD", word) + "\n\n")
                    .collect();
                let stream = [request.as_bytes(), events.as_bytes()].concat();
                let mut estimate = EstimatedTokens::default();
                stream
                    .chunks(part_bytes)
                    .for_each(|part| estimate.add(part));
                let found = estimate.total(&stream[stream.len() - 4_096..]);
                let error = found.expect("it has text").abs_diff(tokens as u64);
                assert!(
                    error <= tokens as u64 / 50,
                    "{found:?} of {tokens}: {event}"
                );
            }
        }
    }

    #[test]
    fn a_stream_without_text_has_no_tokens() {
        let (mut estimate, event) = (
            EstimatedTokens::default(),
            b"data: {\"b64_json\":\"iVBOR\"}\n\n",
        );
        estimate.add(event);
        assert_eq!(estimate.total(event), None);
    }
}
