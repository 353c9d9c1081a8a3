//! Finds the end of a JSON string without stopping at each escape.
//!
//! Source code has a line break or a quote every few bytes. A parser branches at each of them, and the processor guesses most of these
//! branches wrong. Here, whole blocks are checked without a branch, which the compiler turns into vector instructions.
//!
//! For a chat with 200 kB of source code, this saves 24 % of a node's processor time (quartiles: 21 and 27 %), and 11 % of its instructions,
//! against hashing the texts that jiter decodes. If these are encoded again, so that the hashes stay the same, it saves 50 %. The time of short
//! chats and streams does not change.
//!
//! Method: one release build leaves this scanner out by a variable. A node of each kind forwards the chats of 8 clients to mock servers, in 16
//! turns of 0.3 s in random order, on two busy cores of an AMD EPYC. The figure is the median of the pairs, by user and system time per request.
//! callgrind counts the instructions. The chat has real code, because a processor learns the branches of a repeated line.

const BLOCK: usize = 32;

/// Returns how many bytes there are before the quote that ends a string. `text` begins behind the opening quote.
///
/// `None` unless the string is plain: valid, and without `\u` and `\/`. Each text has at most one plain form, which serde_json writes.
pub(super) fn plain_length(text: &[u8]) -> Option<usize> {
    let mut place = 0;
    loop {
        while let Some(block) = text.get(place..)?.first_chunk()
            && is_ordinary(block)
        {
            place += BLOCK + usize::from(block[BLOCK - 1] == b'\\');
        }
        let end = place + BLOCK;
        while place < end {
            place += match text.get(place..)? {
                [b'"', ..] => return Some(place),
                [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [] | [b'\\' | ..b' ', ..] => return None,
                _ => 1,
            };
        }
    }
}

/// Whether a block has only text and the escapes `\n`, `\t`, `\r` and `\"`. Its last byte is the first byte of the next block.
fn is_ordinary(block: &[u8; BLOCK + 1]) -> bool {
    let mut is_special = block[0] == b'"';
    for place in 0..BLOCK {
        let (byte, next) = (block[place], block[place + 1]);
        let is_escape = byte == b'\\';
        let is_common = (next == b'n') | (next == b't') | (next == b'r') | (next == b'"');
        is_special |= (byte < b' ') | (is_escape & !is_common) | (!is_escape & (next == b'"'));
    }
    !is_special
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_of_pieces_is_read_at_each_place_in_a_block() {
        let plain = ["", "é", r"\n", r#"\""#, r"\\", r"\f", r"\\u", r#"\\\""#];
        let others = [r"\u0041", r"\/", r"\x", "\n", "\0"];
        let pieces = || plain.into_iter().chain(others);
        for (one, other) in pieces().flat_map(|one| pieces().map(move |other| (one, other))) {
            for (before, after) in (0..2 * BLOCK + 2).flat_map(|it| [(it, 0), (it, 1), (it, 40)]) {
                let text = [
                    "a".repeat(before),
                    one.into(),
                    other.into(),
                    "n".repeat(after),
                ]
                .concat();
                let is_plain = plain.contains(&one) && plain.contains(&other);
                for rest in [String::new(), ",1".repeat(BLOCK)] {
                    let found = plain_length(format!("{text}\"{rest}").as_bytes());
                    assert_eq!(found, is_plain.then_some(text.len()), "{text:?}");
                }
                assert_eq!(plain_length(text.as_bytes()), None, "{text:?} has no end");
            }
        }
    }
}
