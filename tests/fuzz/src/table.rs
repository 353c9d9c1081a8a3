//! Reads a table for a batch, answers each prompt, and reads the result. No file may cause a panic. Each row must keep its cells, and
//! have its answer in the column `answer`.
//!
//! The first byte of an input chooses the encoding, and the first line after it is the prompt. The rest is the file.

use astromesh_client::batch::table::{Table, Template};
use std::collections::BTreeMap;

const ENCODINGS: [Option<&str>; 4] = [
    None,
    Some("windows-1252"),
    Some("utf-16le"),
    Some("shift_jis"),
];

/// Needs quotes with each separator, and is no formula.
const ANSWER: &str = "a,b;c\td|\"e\"\r\nf";

/// Checks one input.
pub fn run(input: &[u8]) {
    let [choice, rest @ ..] = input else {
        return;
    };
    let encoding = ENCODINGS[usize::from(*choice) % ENCODINGS.len()];
    let mut lines = rest.splitn(2, |byte| *byte == b'\n');
    let prompt = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let file = lines.next().unwrap_or_default();
    let Ok(template) = Template::read(&prompt) else {
        return;
    };
    let Ok(table) = Table::read(file, encoding, &template) else {
        return;
    };
    let prompts = table.prompts(&template);
    let answers = prompts.iter().map(|(row, _)| (*row, ANSWER)).collect();
    // The command line prints the table as a line.
    let output = table.with_answers(&answers) + "\n";

    // A cell of the user with the name of the new column makes that name ambiguous. A byte order mark in a cell is not read again.
    let unanswered = table.with_answers(&BTreeMap::new()).to_lowercase();
    let has_inner_mark = unanswered
        .chars()
        .skip(1)
        .any(|letter| letter == '\u{feff}');
    // Empty lines are not written, so a later line can become the first one.
    let gains_separator_line =
        output.trim_start_matches('\u{feff}').starts_with("sep=") && !file.starts_with(b"sep=");
    if unanswered.matches("answer").count() > 1 || has_inner_mark || gains_separator_line {
        return;
    }
    let template = Template::read(&format!("{prompt}{{answer}}")).expect("one more column");
    let answered = Table::read(output.as_bytes(), None, &template);
    let answered = answered.unwrap_or_else(|error| panic!("{output:?} {error}"));
    let found: Vec<_> = answered
        .prompts(&template)
        .into_iter()
        .map(|(_, text)| text)
        .collect();
    let expected: Vec<_> = prompts.into_iter().map(|(_, text)| text + ANSWER).collect();
    assert_eq!(found, expected, "in {output:?}");
}
