//! Text of other programs, files and people, for terminals, logs and web pages.
//!
//! Control characters could send commands to a terminal, and some format characters reorder the text around them. Both are
//! written as in JSON, for example `\u001b`, so JSON keeps its meaning.

pub mod secret_filter;
pub mod suggest;
pub mod text_file;
pub mod words;

use std::fmt::Write;

/// Escapes text that may have several lines. It keeps its line breaks and tabs, and the marks of Arabic and Hebrew text.
pub fn printable(text: &str) -> String {
    // Before a line break a carriage return means nothing, and elsewhere it would let the terminal overwrite the line.
    escape(&text.replace('\r', ""), |c| {
        matches!(c, '\n' | '\t') || is_mark(c)
    })
}

/// Escapes text for use within a line, also its line breaks and tabs.
pub fn one_line(text: &str) -> String {
    escape(text, |_| false)
}

/// Escapes text for use within a line, and cuts it after 300 characters.
pub fn excerpt(text: &str) -> String {
    const LONGEST: usize = 300;
    let text = text.trim();
    match text.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{}…", one_line(&text[..end])),
        None => one_line(text),
    }
}

/// The numbers in a version, by which 0.1.10 comes after 0.1.9.
pub fn version_numbers(version: &str) -> Vec<u32> {
    let parts = version.split(|letter: char| !letter.is_ascii_digit());
    parts.filter_map(|part| part.parse().ok()).collect()
}

fn escape(text: &str, is_kept: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if (c.is_control() || changes_direction(c)) && !is_kept(c) {
            let written = write!(escaped, "\\u{:04x}", u32::from(c));
            written.expect("writing to a string never fails");
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Whether `c` is a line or paragraph separator, or a mark, embedding, override or isolate of writing direction.
fn changes_direction(c: char) -> bool {
    is_mark(c) || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether `c` is an invisible letter that gives the characters beside it a writing direction.
fn is_mark(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_is_bounded() {
        assert_eq!(excerpt(" short\n"), "short");
        assert_eq!(excerpt(&"ä".repeat(1_000)).chars().count(), 301);
    }

    #[test]
    fn text_cannot_control_a_terminal() {
        for (text, line, lines) in [
            (
                "größe 名前 🚀 שלום",
                "größe 名前 🚀 שלום",
                "größe 名前 🚀 שלום",
            ),
            ("a\u{1b}[2Jb", "a\\u001b[2Jb", "a\\u001b[2Jb"),
            ("\u{9b}31m\u{7f}", "\\u009b31m\\u007f", "\\u009b31m\\u007f"),
            ("\u{202e}x\u{2066}", "\\u202ex\\u2066", "\\u202ex\\u2066"),
            ("a\u{200f}b", "a\\u200fb", "a\u{200f}b"),
            ("a\r\n\tb\rc", "a\\u000d\\u000a\\u0009b\\u000dc", "a\n\tbc"),
        ] {
            assert_eq!(one_line(text), line);
            assert_eq!(printable(text), lines);
        }
    }

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let json = "{\r\n \"a\": \"\u{9b}31m \u{202e} \u{7f} ü\"}";
        let escaped = printable(json);
        assert_eq!(escaped, "{\n \"a\": \"\\u009b31m \\u202e \\u007f ü\"}");
        let value = |json: &str| serde_json::from_str::<serde_json::Value>(json).expect("JSON");
        assert_eq!(value(&escaped), value(json));
    }
}
