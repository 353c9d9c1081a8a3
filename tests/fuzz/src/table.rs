//! Reads a table for a batch, answers each prompt, and reads the result. No file may cause a panic. Each row must keep its cells, and
//! have its answer in the new column.
//!
//! The first byte of an input chooses the encoding, and the first line after it is the prompt. The rest is the file.

use astromesh_client::batch::table::Table;
use astromesh_client::batch::template::Template;
use astromesh_client::batch::text::FileText;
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
    let read = |file: &[u8], encoding, prompt: &str| {
        Table::read(FileText::decode(file, encoding)?, Template::read(prompt)?)
    };
    let Ok(table) = read(file, encoding, &prompt) else {
        return;
    };
    let prompts: BTreeMap<_, _> = table.prompts().collect();
    let answer = |row| prompts.contains_key(&row).then(|| ANSWER.to_owned());
    // The command line prints the table as a line.
    let output = table.with_answers(answer) + "\n";

    // A title with the name of the new column makes that name ambiguous. Control characters in a cell are escaped.
    let column = table.answer_column();
    let unanswered = table.with_answers(|_| None).to_lowercase();
    // Empty lines are not written, so a later line can become the first one.
    let gains_separator_line =
        output.trim_start_matches('\u{feff}').starts_with("sep=") && !file.starts_with(b"sep=");
    if unanswered.matches(&column).count() > 1 || output.contains("\\u") || gains_separator_line {
        return;
    }
    let answered = read(output.as_bytes(), None, &format!("{prompt} {{{column}}}"));
    let answered = answered.unwrap_or_else(|error| panic!("{output:?} {error}"));
    let found: Vec<_> = answered.prompts().map(|(_, text)| text).collect();
    let expected = prompts.into_values().map(|text| format!("{text} {ANSWER}"));
    assert_eq!(found, expected.collect::<Vec<_>>(), "in {output:?}");
}
