//! Tables for spreadsheets, as RFC 4180 describes them, with the line breaks of Unix.

/// What a formula begins with.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Adds a line with these fields.
pub fn add_line(table: &mut String, fields: &[String]) {
    let fields: Vec<String> = fields.iter().map(|text| field(text)).collect();
    table.push_str(&fields.join(","));
    table.push('\n');
}

fn field(text: &str) -> String {
    let safe = as_text(text);
    match safe.contains([',', ';', '"', '\n', '\r']) {
        true => format!("\"{}\"", safe.replace('"', "\"\"")),
        false => safe,
    }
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
            ("=1+1", "'=1+1"),
            (" \t@SUM(A1)", " \t'@SUM(A1)"),
            ("＝1", "'＝1"),
            ("x;=1", "\"x;'=1\""),
            ("x\"=1", "\"x\"\"'=1\""),
            ("x\n-1", "\"x\n'-1\""),
        ] {
            assert_eq!(field(text), expected);
        }
    }
}
