//! Removes secrets from what servers say.
//!
//! Test servers and proxies repeat the headers of a request, above all in errors. This protects against such accidents, not
//! against a server that gives a secret away on purpose.

use hyper::body::Bytes;
use secrecy::{ExposeSecret, SecretString};
use std::ops::Range;

/// Shorter secrets are placeholders such as `none`, for servers that want none. To remove them would garble texts.
const MIN_BYTES: usize = 12;

/// What a text has in place of a secret.
const REPLACEMENT: &[u8] = b"[key]";

/// The secrets that a server gets, without their backslashes: JSON within JSON has more of them, so they are not compared.
#[derive(Debug, Default)]
pub struct SecretFilter(Vec<SecretString>);

impl SecretFilter {
    /// Makes a filter for the words in these texts: of `Bearer abc`, a server may repeat only `abc`.
    pub fn new<'a>(texts: impl IntoIterator<Item = &'a str>) -> Self {
        let words = texts.into_iter().flat_map(str::split_whitespace);
        let words = words.map(|word| word.replace('\\', ""));
        let words = words.filter(|word| word.len() >= MIN_BYTES);
        Self(words.map(SecretString::from).collect())
    }

    /// Whether `text` contains a secret.
    pub fn is_in(&self, text: &[u8]) -> bool {
        self.find(text).is_some()
    }

    /// Returns `text` without the secrets. JSON remains valid.
    pub fn remove(&self, text: Bytes) -> Bytes {
        let Some(mut place) = self.find(&text) else {
            return text;
        };
        let (mut kept, mut rest) = (Vec::new(), &text[..]);
        loop {
            kept.extend_from_slice(&rest[..place.start]);
            kept.extend_from_slice(REPLACEMENT);
            rest = &rest[place.end..];
            match self.find(rest) {
                Some(next) => place = next,
                None => break,
            }
        }
        kept.extend_from_slice(rest);
        kept.into()
    }

    /// The place of the first secret.
    fn find(&self, text: &[u8]) -> Option<Range<usize>> {
        let mut start = 0;
        while !self.0.is_empty() && start < text.len() {
            let here = &text[start..];
            let secrets = self.0.iter().map(ExposeSecret::expose_secret);
            if let Some(rest) = secrets.filter_map(|secret| strip(here, secret)).next() {
                return Some(start..text.len() - rest.len());
            }
            // All backslashes at once, or a long row of them would take very long.
            start += (here.len() - without_backslashes(here).len()).max(1);
        }
        None
    }
}

/// Returns what follows `secret` at the beginning of `text`.
fn strip<'a>(text: &'a [u8], secret: &str) -> Option<&'a [u8]> {
    secret.bytes().try_fold(text, strip_byte)
}

/// Returns what follows `expected`, as it is or as JSON or a URL writes it: `\/`, `\u002f` or `%2F`.
fn strip_byte(text: &[u8], expected: u8) -> Option<&[u8]> {
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    match without_backslashes(text) {
        [first, rest @ ..] if *first == expected => Some(rest),
        [b'u', b'0', b'0', high, low, rest @ ..] | [b'%', high, low, rest @ ..]
            if digit(high)? * 16 + digit(low)? == u32::from(expected) =>
        {
            Some(rest)
        }
        _ => None,
    }
}

fn without_backslashes(text: &[u8]) -> &[u8] {
    let count = text.iter().take_while(|&&byte| byte == b'\\').count();
    &text[count..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clean(secret: &str, text: &str) -> String {
        let filter = SecretFilter::new([secret]);
        let text = filter.remove(Bytes::copy_from_slice(text.as_bytes()));
        String::from_utf8(text.to_vec()).expect("it is text")
    }

    #[test]
    fn secrets_are_removed_however_they_are_written() {
        let secret = "Bearer ab+c/d\"e=0123";
        for (text, expected) in [
            ("größe", "größe"),
            ("Bearer ab+c/d\"e=0123!", "Bearer [key]!"),
            (r#"{"a": "ab+c\/d\"e=0123"}"#, r#"{"a": "[key]"}"#),
            (
                r#"{"a": "ab\u002Bc/d\u0022e\u003d0123"}"#,
                r#"{"a": "[key]"}"#,
            ),
            (
                r#""{\"a\": \"ab+c\\/d\\\"e=0123\"}""#,
                r#""{\"a\": \"[key]\"}""#,
            ),
            ("?key=ab%2Bc%2fd%22e%3D0123&", "?key=[key]&"),
            (
                "ab+c/d\"e=012 ab+c/d\"e=0123ab+c/d\"e=0123",
                "ab+c/d\"e=012 [key][key]",
            ),
        ] {
            assert_eq!(clean(secret, text), expected, "{text}");
        }
        assert_eq!(clean(r"0123456789\ab", r#""0123456789\\ab""#), r#""[key]""#);
    }

    #[test]
    fn placeholders_and_other_bytes_remain() {
        for placeholder in ["Bearer none", "\\\\\\\\\\\\\\\\\\\\\\\\\\\\"] {
            assert_eq!(clean(placeholder, "none \\\\ of them"), "none \\\\ of them");
        }
        let compressed = Bytes::from_static(b"\x1f\x8b\xff");
        let filter = SecretFilter::new(["0123456789ab"]);
        assert_eq!(filter.remove(compressed.clone()), compressed);
        assert!(!filter.is_in(&compressed) && filter.is_in(b"x 0123456789ab"));
    }

    #[test]
    fn a_long_row_of_backslashes_is_read_once() {
        let filter = SecretFilter::new(["0123456789ab"]);
        assert!(!filter.is_in(&vec![b'\\'; 1_000_000]));
    }
}
