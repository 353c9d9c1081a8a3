//! Reads and writes the JSON of stored files, one value a line.

use serde_json::value::RawValue;
use std::io::{self, BufRead};

/// The same JSON on one line, as a file of JSON Lines needs it.
pub(crate) fn on_one_line(json: Box<RawValue>) -> Box<RawValue> {
    if !json.get().contains(['\n', '\r']) {
        return json;
    }
    // A string cannot contain a line break, so the space at the ends of a line is never part of one.
    let lines = json.get().split(['\n', '\r']).map(str::trim_ascii);
    RawValue::from_string(lines.collect()).expect("only space between tokens is removed")
}

/// Appends the next JSON object of a file to `text`, up to the end of its last line. Earlier releases stored the answers of servers
/// that indent their JSON on several lines.
pub(crate) fn read_object(file: &mut impl BufRead, text: &mut Vec<u8>) -> io::Result<()> {
    let mut depth = 0;
    loop {
        let start = text.len();
        if file.read_until(b'\n', text)? == 0 {
            return Ok(());
        }
        depth += opened_brackets(&text[start..]);
        if depth <= 0 {
            return Ok(());
        }
    }
}

/// How many more brackets a line opens than it closes.
fn opened_brackets(line: &[u8]) -> i64 {
    let (mut opened, mut is_in_string, mut bytes) = (0, false, line.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' if !is_in_string => opened += 1,
            b'}' | b']' if !is_in_string => opened -= 1,
            _ => {}
        }
    }
    opened
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indented_json_is_read_whole_and_written_on_one_line() {
        let first = "{\r\n  \"a\": \" }\\\"\\n \",\n\t\"b\": [\n 1,\n 2\n ]\n}\n";
        let (file, mut text) = (format!("{first}{{}}\n"), Vec::new());
        read_object(&mut file.as_bytes(), &mut text).expect("it is in memory");
        assert_eq!(text, first.as_bytes());
        let json = on_one_line(serde_json::from_slice(&text).expect("JSON"));
        assert_eq!(json.get(), r#"{"a": " }\"\n ","b": [1,2]}"#);
    }
}
