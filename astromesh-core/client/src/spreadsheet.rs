//! Tables for spreadsheets, as RFC 4180 describes them, with the line breaks of Unix.

use csv::WriterBuilder;

/// What a formula begins with.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Returns a table with these lines, in which no field is a formula.
pub fn to_csv<const N: usize>(lines: &[[String; N]]) -> String {
    // The writer quotes each field that contains the sign for comments. LibreOffice also splits a line at unquoted semicolons.
    let mut writer = WriterBuilder::new()
        .comment(Some(b';'))
        .from_writer(Vec::new());
    for line in lines {
        let written = writer.write_record(line.iter().map(|field| as_text(field)));
        written.expect("all lines have the same length");
    }
    let table = writer.into_inner().expect("it writes to memory");
    String::from_utf8(table).expect("all fields are text")
}

/// Whether a spreadsheet program would run a cell with this text. A plain number is no formula.
pub fn is_formula(text: &str) -> bool {
    let text = text.trim();
    let is_number = text.strip_prefix(['+', '-']).is_some_and(|digits| {
        let is_digit = |byte: u8| byte.is_ascii_digit() || byte == b'.';
        digits.bytes().all(is_digit) && digits.parse::<f64>().is_ok()
    });
    text.starts_with(FORMULA_SIGNS) && !is_number
}

/// Spreadsheet programs run a cell that begins like a formula, so an apostrophe marks it as text. In some countries, they begin a new cell
/// at each semicolon, whatever the quotes say.
fn as_text(text: &str) -> String {
    let (mut safe, mut begins_cell) = (String::with_capacity(text.len() + 2), true);
    for character in text.chars() {
        if begins_cell && FORMULA_SIGNS.contains(&character) {
            safe.push('\'');
        }
        let is_separator = matches!(character, ',' | ';' | '|' | '"');
        begins_cell =
            is_separator || (begins_cell && character.is_whitespace()) || character.is_control();
        safe.push(character);
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_one_cell_of_text() {
        for (text, expected) in [
            ("", ""),
            ("machine:desk", "machine:desk"),
            ("qwen3-coder:30b", "qwen3-coder:30b"),
            ("a, b", "\"a, b\""),
            ("an \"a\"", "\"an \"\"a\"\"\""),
            ("a;b", "\"a;b\""),
            ("a\rb", "\"a\rb\""),
            ("=1+1", "'=1+1"),
            (" \t@SUM(A1)", " \t'@SUM(A1)"),
            ("＝1", "'＝1"),
            ("x;=1", "\"x;'=1\""),
            ("x\"=1", "\"x\"\"'=1\""),
            ("x\n-1", "\"x\n'-1\""),
        ] {
            let table = to_csv(&[[text.to_owned(), "1".to_owned()]]);
            assert_eq!(table, format!("{expected},1\n"));
        }
    }
}
