//! Limits the nesting of a YAML file before it is parsed. The parser has the same limit, but applies it only after it has read the
//! whole file, in a time that grows with the square of the depth.

/// How many brackets may be open at once.
const MAX_DEPTH: usize = 128;

/// Checks that lists and maps in brackets are not nested too deeply. Brackets in texts and comments do not count.
///
/// # Errors
/// A message with the line.
pub(crate) fn check(text: &str) -> Result<(), String> {
    let mut scanner = Scanner::default();
    for (line, number) in text.lines().zip(1..) {
        if !scanner.read_line(line.as_bytes()) {
            return Err(format!(
                "line {number} is nested more than {MAX_DEPTH} levels deep: if its brackets are text, put it in quotes"
            ));
        }
    }
    Ok(())
}

#[derive(Default)]
struct Scanner {
    depth: usize,
    /// The quotation mark of the text that is open.
    quote: Option<u8>,
    block: Option<BlockText>,
}

/// A text that begins with `|` or `>`.
#[derive(Clone, Copy)]
enum BlockText {
    /// It has no line yet. The line that announces it has this indentation.
    Announced(usize),
    /// Its lines have this indentation.
    Indented(usize),
}

impl Scanner {
    /// Returns whether the nesting stays within the limit.
    fn read_line(&mut self, line: &[u8]) -> bool {
        let indentation = line.len() - line.trim_ascii_start().len();
        if indentation == line.len() || self.continues_block(indentation) {
            return true;
        }
        let is_blank = |place: usize| line.get(place).is_none_or(u8::is_ascii_whitespace);
        let (mut place, mut is_in_word) = (indentation, false);
        while let Some(&byte) = line.get(place) {
            let is_syntax = self.depth > 0 || !is_in_word;
            match (self.quote, byte) {
                (Some(b'"'), b'\\') => place += 1,
                (Some(quote), _) => self.quote = (byte != quote).then_some(quote),
                (None, b' ' | b'\t') => {}
                (None, b'#') if place == 0 || is_blank(place - 1) => break,
                (None, b':') if is_blank(place + 1) || !is_in_word => is_in_word = false,
                (None, b'-' | b'?') if !is_in_word && is_blank(place + 1) => {}
                (None, b'"' | b'\'') if !is_in_word => self.quote = Some(byte),
                // An anchor or a tag stands before its value.
                (None, b'&' | b'!') if !is_in_word => {
                    while !is_blank(place + 1) && !b",[]{}".contains(&line[place + 1]) {
                        place += 1;
                    }
                }
                (None, b'|' | b'>') if !is_in_word && self.depth == 0 => {
                    self.block = Some(BlockText::Announced(indentation));
                    break;
                }
                (None, b'[' | b'{') if is_syntax => {
                    (self.depth, is_in_word) = (self.depth + 1, false);
                }
                (None, b']' | b'}') if self.depth > 0 => {
                    (self.depth, is_in_word) = (self.depth - 1, false);
                }
                (None, b',') if self.depth > 0 => is_in_word = false,
                (None, _) => is_in_word = true,
            }
            if self.depth > MAX_DEPTH {
                return false;
            }
            place += 1;
        }
        true
    }

    fn continues_block(&mut self, indentation: usize) -> bool {
        self.block = match self.block {
            Some(BlockText::Announced(outer)) if indentation > outer => {
                Some(BlockText::Indented(indentation))
            }
            Some(BlockText::Indented(least)) if indentation >= least => self.block,
            _ => None,
        };
        self.block.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_brackets_are_refused_with_their_line() {
        for nested in ["[", "{a: ", "[\"]\", ", "{\"a\":", "[a, ", "&x ["] {
            let text = format!("a: it's\nb: |\n  \"\nc:\n  - {}", nested.repeat(200));
            let error = check(&text).expect_err(nested);
            assert!(error.starts_with("line 5 is nested"), "{error}");
        }
        assert!(check(&"[\n".repeat(200)).is_err());
    }

    #[test]
    fn brackets_in_texts_do_not_count() {
        let brackets = "[".repeat(200);
        for form in [
            "a: \"\\\"@\"",
            "a: 'it''s @'",
            "a: \"one\n  @\"",
            "a: see @",
            "a: 1 # @",
            "a: |\n  one\n\n  @\nb: 1",
            "- a: >-\n    @",
        ] {
            let text = form.replace('@', &brackets);
            assert!(serde_yaml::from_str::<serde_yaml::Value>(&text).is_ok());
            assert_eq!(check(&text), Ok(()), "{form}");
        }
        assert_eq!(check(&format!("a: [{}]", "{b: [c]}, ".repeat(200))), Ok(()));
    }
}
