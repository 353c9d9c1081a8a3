//! Searches in the text of events, so that few of them have to be parsed.

use memchr::memmem::{self, Finder};

/// An event is parsed only if it contains one of these texts. Preparing a search takes longer than searching an event.
#[derive(Debug)]
pub(super) struct Markers(Vec<Finder<'static>>);

impl Markers {
    pub(super) fn new(markers: &[&'static str]) -> Self {
        Self(markers.iter().map(|marker| Finder::new(*marker)).collect())
    }

    /// A field without a value does not count: each token comes with `"finish_reason": null` or `"done": false`.
    pub(super) fn are_in(&self, text: &[u8]) -> bool {
        for marker in &self.0 {
            let mut rest = text;
            while let Some(start) = marker.find(rest) {
                rest = &rest[start + marker.needle().len()..];
                let value = rest
                    .strip_prefix(b":")
                    .unwrap_or_default()
                    .trim_ascii_start();
                if !matches!(value, [b'n' | b'f', ..] | [b'"', b'"', ..]) {
                    return true;
                }
            }
        }
        false
    }
}

/// Whether a text has a field with this quoted name and this value, on any level. Quotes in the text of a model are escaped.
pub(super) fn has_field(text: &[u8], name: &str, value: &str) -> bool {
    memmem::find_iter(text, name).any(|start| {
        let rest = text[start + name.len()..].trim_ascii_start();
        let rest = rest.strip_prefix(b":").unwrap_or_default();
        rest.trim_ascii_start().starts_with(value.as_bytes())
    })
}
