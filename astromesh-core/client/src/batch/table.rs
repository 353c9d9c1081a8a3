//! Tables as spreadsheet programs save them, and the prompt for each row.
//!
//! The prompt names columns, so the row with these names is the header, and the separator is the one that makes it so. Titles above it and
//! empty rows stay as they are.

use astromesh_core::spreadsheet::as_text;
use astromesh_core::suggest::did_you_mean;
use astromesh_core::text::one_line;
use astromesh_core::text_file::decode;
use csv::{ReaderBuilder, Terminator, WriterBuilder};
use encoding_rs::Encoding;
use std::collections::BTreeMap;

/// What spreadsheet programs put between cells, depending on the country.
const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// The header is among so many first rows.
const TITLES: usize = 50;

/// The name of the new column.
const ANSWER: &str = "answer";

/// The only column of a text.
const PROMPT: &str = "prompt";

/// A prompt with the names of columns in braces.
#[derive(Debug)]
pub struct Template(Vec<Part>);

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Column(String),
}

/// The rows of a file, and how it was written.
#[derive(Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
    /// The place of the header among them.
    header: usize,
    separator: u8,
    /// Whether the file begins with a byte order mark. Excel reads UTF-8 only with one.
    has_mark: bool,
    /// Whether lines end as on Windows.
    has_returns: bool,
}

/// A row, and the header that names its cells.
#[derive(Clone, Copy, Debug)]
struct Row<'a> {
    header: &'a [String],
    cells: &'a [String],
}

impl Row<'_> {
    fn cell(&self, column: &str) -> &str {
        let place = self.header.iter().position(|name| is_same(name, column));
        let cell = place.and_then(|place| self.cells.get(place));
        cell.map_or("", |cell| cell.trim())
    }
}

fn is_same(one: &str, other: &str) -> bool {
    one.trim().to_lowercase() == other.trim().to_lowercase()
}

impl Template {
    /// Reads a prompt such as `Translate {name}`. The error says why it is not valid.
    pub fn read(prompt: &str) -> Result<Self, String> {
        let (mut parts, mut rest) = (Vec::new(), prompt);
        while let Some((text, after)) = rest.split_once('{') {
            let Some((column, after)) = after.split_once('}') else {
                return Err(format!("{{{after} has no closing brace"));
            };
            parts.extend([Part::Text(text.to_owned()), Part::Column(column.to_owned())]);
            rest = after;
        }
        if parts.is_empty() {
            let why = "expected the name of a column in braces, as in 'Translate {name}'";
            return Err(why.to_owned());
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self(parts))
    }

    fn columns(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Column(name) => Some(name.as_str()),
            Part::Text(_) => None,
        })
    }

    fn fill(&self, row: Row<'_>) -> String {
        let parts = self.0.iter().map(|part| match part {
            Part::Text(text) => text,
            Part::Column(name) => row.cell(name),
        });
        parts.collect()
    }
}

impl Table {
    /// Reads a table that has the columns of a prompt.
    pub fn read(bytes: &[u8], encoding: Option<&str>, template: &Template) -> Result<Self, String> {
        let (text, has_mark) = text_of(bytes, encoding)?;
        // Excel writes and reads this line.
        let named = text
            .strip_prefix("sep=")
            .and_then(|rest| rest.bytes().next())
            .filter(|separator| separator.is_ascii() && !b"\"\r\n".contains(separator));
        let separators = named.map_or(SEPARATORS.to_vec(), |separator| vec![separator]);
        let has_all = |row: &Vec<String>| {
            let has = |column| row.iter().any(|cell| is_same(cell, column));
            template.columns().all(has)
        };
        let tables = separators
            .into_iter()
            .map(|separator| (separator, rows(&text, separator)));
        let tables: Vec<_> = tables.collect();
        // Of several, the first one is the usual one.
        let fitting = tables.iter().rev().filter_map(|(separator, rows)| {
            let header = rows.iter().take(TITLES).position(has_all)?;
            Some((rows[header].len(), header, *separator, rows))
        });
        let Some((_, header, separator, rows)) = fitting.max_by_key(|(columns, ..)| *columns)
        else {
            return Err(missing(template, &tables));
        };
        Ok(Self {
            rows: rows.clone(),
            header,
            separator,
            has_mark,
            has_returns: text.contains("\r\n"),
        })
    }

    /// A text with a prompt on each line, as a table with one column.
    pub fn of_lines(text: &str) -> (Template, Self) {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let rows = [PROMPT].into_iter().chain(lines);
        let table = Self {
            rows: rows.map(|line| vec![line.to_owned()]).collect(),
            header: 0,
            separator: b',',
            has_mark: false,
            has_returns: false,
        };
        (Template(vec![Part::Column(PROMPT.to_owned())]), table)
    }

    /// The places of the rows for which there is a prompt. Totals, units and empty rows have nothing in the columns that it names.
    pub fn prompts(&self, template: &Template) -> Vec<(usize, String)> {
        let header = &self.rows[self.header];
        let rows = self.rows.iter().enumerate().skip(self.header + 1);
        let rows = rows.map(|(place, cells)| (place, Row { header, cells }));
        let rows = rows.filter(|(_, row)| {
            let mut columns = template.columns();
            columns.any(|column| !row.cell(column).is_empty())
        });
        rows.map(|(place, row)| (place, template.fill(row)))
            .collect()
    }

    /// The same table with another column.
    pub fn with_answers(&self, answers: &BTreeMap<usize, &str>) -> String {
        let terminator = match self.has_returns {
            true => Terminator::CRLF,
            false => Terminator::Any(b'\n'),
        };
        let writer = WriterBuilder::new()
            .delimiter(self.separator)
            .flexible(true)
            .terminator(terminator)
            .from_writer(Vec::new());
        let mut writer = writer;
        // A row may have more cells than the header.
        let widths = self.rows[self.header..].iter().map(Vec::len);
        let width = widths.max().unwrap_or_default();
        for (place, row) in self.rows.iter().enumerate() {
            let mut row = row.clone();
            if place >= self.header {
                row.resize(width, String::new());
                row.push(match answers.get(&place) {
                    _ if place == self.header => ANSWER.to_owned(),
                    Some(answer) => as_text(answer),
                    None => String::new(),
                });
            }
            writer
                .write_record(&row)
                .expect("writing to memory does not fail");
        }
        let bytes = writer
            .into_inner()
            .expect("writing to memory does not fail");
        let text = String::from_utf8(bytes).expect("all cells are text");
        let mark = if self.has_mark { "\u{feff}" } else { "" };
        format!("{mark}{}", text.strip_suffix('\n').unwrap_or(&text))
    }
}

/// Returns the text of a file, and whether it has a byte order mark.
fn text_of(bytes: &[u8], encoding: Option<&str>) -> Result<(String, bool), String> {
    if bytes.starts_with(b"PK\x03\x04") {
        return Err("is a workbook: save the table as \"CSV UTF-8\"".to_owned());
    }
    if let Some(name) = encoding {
        let encoding = Encoding::for_label(name.as_bytes());
        let encoding = encoding.ok_or_else(|| format!("--encoding: {name} is not known"))?;
        let (text, _, has_errors) = encoding.decode(bytes);
        return match has_errors {
            true => Err(format!("is not written in {name}")),
            // Excel needs the mark to read the answers.
            false => Ok((text.into_owned(), true)),
        };
    }
    let has_mark = Encoding::for_bom(bytes).is_some();
    let text = decode(bytes).ok_or(
        "expected UTF-8: save it as \"CSV UTF-8\", or name its encoding, such as --encoding windows-1252",
    )?;
    Ok((text, has_mark))
}

fn rows(text: &str, separator: u8) -> Vec<Vec<String>> {
    let reader = ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    let records = reader.into_records().filter_map(Result::ok);
    records
        .map(|row| row.iter().map(str::to_owned).collect())
        .collect()
}

/// Names a column that no row has.
fn missing(template: &Template, tables: &[(u8, Vec<Vec<String>>)]) -> String {
    let rows = tables.iter().flat_map(|(_, rows)| rows.iter().take(TITLES));
    // Of several, the first one is the header.
    let likely = rows
        .rev()
        .max_by_key(|row| row.iter().filter(|cell| !cell.is_empty()).count());
    let names: Vec<&str> = likely
        .into_iter()
        .flatten()
        .map(|name| name.trim())
        .collect();
    let has = |column: &&str| names.iter().any(|name| is_same(name, column));
    match template.columns().find(|column| !has(column)) {
        Some(column) => {
            let hint = did_you_mean(column, &names);
            let found: Vec<_> = names.iter().take(20).map(|name| one_line(name)).collect();
            format!("has no column {column:?}{hint}; found {}", found.join(", "))
        }
        None => "has no row with the names of all columns in the prompt".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(file: &[u8], encoding: Option<&str>, prompt: &str) -> Result<String, String> {
        let template = Template::read(prompt)?;
        let table = Table::read(file, encoding, &template)?;
        let prompts = table.prompts(&template);
        let answers = prompts
            .iter()
            .map(|(place, prompt)| (*place, prompt.as_str()));
        Ok(table.with_answers(&answers.collect()))
    }

    #[test]
    fn a_table_gets_a_column_in_each_form_in_which_people_save_it() {
        let utf16 = |text: &str| {
            let units = text.encode_utf16().flat_map(u16::to_le_bytes);
            [0xff, 0xfe].into_iter().chain(units).collect::<Vec<u8>>()
        };
        for (file, encoding, expected) in [
            ("name,n\nTür,1\n".into(), None, "name,n,answer\nTür,1,<Tür>"),
            (
                "name;n\r\nTür;1\r\n".into(),
                None,
                "name;n;answer\r\nTür;1;<Tür>\r",
            ),
            (
                "n\tName \n1\tTür".into(),
                None,
                "n\tName \tanswer\n1\tTür\t<Tür>",
            ),
            (
                "Stock, May\n\n,\nn,name\n,\n1,a\n".into(),
                None,
                "Stock, May\n,\nn,name,answer\n,,\n1,a,<a>",
            ),
            (
                "\u{feff}name\na\n".into(),
                None,
                "\u{feff}name,answer\na,<a>",
            ),
            (
                utf16("name;n\nTür;1"),
                None,
                "\u{feff}name;n;answer\nTür;1;<Tür>",
            ),
            (
                b"name\nT\xfcr".to_vec(),
                Some("windows-1252"),
                "\u{feff}name,answer\nTür,<Tür>",
            ),
            (
                "name\n\"a\nb, c\"\n".into(),
                None,
                "name,answer\n\"a\nb, c\",\"<a\nb, c>\"",
            ),
            (
                "name,n\na,1\n ,1\n".into(),
                None,
                "name,n,answer\na,1,<a>\n ,1,",
            ),
            (
                "sep=|\nname|n\na|1".into(),
                None,
                "sep=|\nname|n|answer\na|1|<a>",
            ),
        ] as [(Vec<u8>, Option<&str>, &str); 10]
        {
            assert_eq!(answer(&file, encoding, "<{name}>").as_deref(), Ok(expected));
        }
    }

    #[test]
    fn all_answers_are_in_one_column_if_a_row_is_longer_than_the_header() {
        let found = answer(b"n\na,b\nc", None, "<{n}>");
        assert_eq!(found.as_deref(), Ok("n,,answer\na,b,<a>\nc,,<c>"));
    }

    #[test]
    fn a_separator_that_is_not_ascii_is_ignored() {
        let found = answer("sep=§\nn\na".as_bytes(), None, "<{n}>");
        assert_eq!(found.as_deref(), Ok("sep=§\nn,answer\na,<a>"));
    }

    #[test]
    fn an_answer_is_no_formula() {
        let found = answer(b"n\n=1+1\n", None, "{n}");
        assert_eq!(
            found.as_deref(),
            Ok("n,answer\n=1+1,'=1+1"),
            "the cell of the user stays"
        );
    }

    #[test]
    fn an_error_names_the_cause() {
        for (file, encoding, prompt, expected) in [
            (&b"name\na"[..], None, "hello", "in braces"),
            (b"name\na", None, "{name", "no closing brace"),
            (b"nmae,n\na,1", None, "{name}", "nmae"),
            (b"name\nT\xfcr", None, "{name}", "--encoding"),
            (b"name\na", Some("x"), "{name}", "is not known"),
            (b"PK\x03\x04", None, "{name}", "workbook"),
        ] {
            let error = answer(file, encoding, prompt).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }
}
