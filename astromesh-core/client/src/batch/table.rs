//! Tables as spreadsheet programs save them: the prompt for each row, and the same table with the answers.
//!
//! Only the text is kept. Its rows are read again when they are needed, so a table takes little more memory than its file.

use crate::batch::header::{ANSWER, FIRST_ANSWER, Header, is_same};
use crate::batch::rows::{Row, Rows};
use crate::batch::template::Template;
use crate::batch::text::FileText;
use crate::spreadsheet::is_formula;
use astromesh_core::text::printable;
use csv::{Terminator, WriterBuilder};
use std::borrow::Cow;
use std::iter::once;

/// The name of the only column of a text.
pub(super) const PROMPT: &str = "prompt";

/// A table, or a text with a prompt on each line.
#[derive(Debug)]
pub struct Table {
    file: FileText,
    header: Header,
    /// `None` if the file has no header, and each row is a prompt.
    template: Option<Template>,
    /// Whether cells may be in quotation marks. The lines of a text are taken as they are.
    has_quotes: bool,
    /// The column for each name of the template.
    columns: Vec<Option<usize>>,
    /// How the file was read, if it can also be meant in another way. It follows the name of the file.
    pub(super) remark: Option<String>,
}

impl Table {
    /// Reads a table that has the columns of a prompt.
    ///
    /// # Errors
    /// If it lacks a column, or can be read in more than one way. The message follows the name of the file.
    pub fn read(file: FileText, template: Template) -> Result<Self, String> {
        let header = Header::find(&file.text, &template)?;
        let latest_answer = latest_answer(&header, &template);
        let columns = template.names().map(|name| match &latest_answer {
            Some(latest) if is_same(name, ANSWER) => header.column(latest),
            _ => header.column(name),
        });
        let columns = columns.collect::<Result<_, _>>()?;
        let width = header.names.len();
        for (place, row) in Rows::new(&file.text, header.separator).enumerate() {
            let Row { line, cells } = row?;
            let mut extra = cells.iter().skip(width);
            if place > header.place && extra.any(|cell| !cell.trim().is_empty()) {
                let (count, separator) = (cells.len(), header.separator.unwrap_or_default());
                return Err(format!(
                    "line {line} has {count} cells, and the header {width}: put a cell that contains the separator {separator:?} in quotation marks"
                ));
            }
        }
        let remark = latest_answer.map(|latest| {
            format!(
                "{{{ANSWER}}} is the answer of the latest batch, in the column {latest}; for the column {ANSWER}, write {{{FIRST_ANSWER}}}"
            )
        });
        Ok(Self {
            remark,
            file,
            header,
            template: Some(template),
            has_quotes: true,
            columns,
        })
    }

    /// A text with a prompt on each line, as a table with one column.
    pub fn of_lines(file: FileText) -> Self {
        Self {
            file,
            header: Header {
                separator: None,
                place: 0,
                names: vec![PROMPT.to_owned()],
            },
            template: None,
            has_quotes: false,
            columns: vec![Some(0)],
            remark: None,
        }
    }

    /// A table with one column and no header.
    ///
    /// # Errors
    /// If a quotation mark is not closed. The message follows the name of the file.
    pub fn of_cells(file: FileText) -> Result<Self, String> {
        Rows::new(&file.text, None).try_for_each(|row| row.map(drop))?;
        let remark = "each row is a prompt, also the first one; if that is a header, name its column with --prompt";
        Ok(Self {
            has_quotes: true,
            remark: Some(remark.to_owned()),
            ..Self::of_lines(file)
        })
    }

    /// The prompts, each with the place of its row. Totals, units and empty rows have none: they have nothing in the prompt's columns.
    pub fn prompts(&self) -> impl Iterator<Item = (usize, String)> {
        let rows = self.rows().enumerate().skip(self.header.place + 1);
        rows.filter_map(|(place, row)| {
            let cell = |column: usize| row.cells.get(column).map_or("", |cell| cell.trim());
            let cells = self.columns.iter().map(|column| column.map(cell));
            let first = cells.clone().flatten().find(|cell| !cell.is_empty())?;
            let prompt = match &self.template {
                Some(template) => template.fill(cells),
                None => first.to_owned(),
            };
            Some((place, prompt))
        })
    }

    /// The same table with another column. `answer` returns the answer for the place of a row.
    pub fn with_answers(&self, answer: impl Fn(usize) -> Option<String>) -> String {
        let has_returns = self.file.text.contains("\r\n");
        let mut writer = WriterBuilder::new()
            .delimiter(self.header.separator.map_or(b',', |it| it as u8))
            .flexible(true)
            .terminator(if has_returns {
                Terminator::CRLF
            } else {
                Terminator::Any(b'\n')
            })
            .from_writer(Vec::new());
        for (place, row) in self.rows().enumerate() {
            // The cells of a user's table may be formulas on purpose.
            let convert = if self.template.is_some() {
                escaped
            } else {
                as_text
            };
            let mut cells: Vec<_> = row.cells.iter().map(|cell| convert(cell)).collect();
            if place >= self.header.place {
                cells.resize(self.header.names.len(), String::new());
                cells.push(if place == self.header.place {
                    self.answer_column()
                } else {
                    answer(place).as_deref().map(as_text).unwrap_or_default()
                });
            }
            let written = writer.write_record(&cells);
            written.expect("writing to memory does not fail");
        }
        let bytes = writer.into_inner();
        let bytes = bytes.expect("writing to memory does not fail");
        let text = String::from_utf8(bytes).expect("all cells are text");
        let mark = if self.file.has_mark { "\u{feff}" } else { "" };
        format!("{mark}{}", text.strip_suffix('\n').unwrap_or(&text))
    }

    /// The name of the new column: `answer`, or `answer_2` and so on if the table is the output of an earlier batch.
    pub fn answer_column(&self) -> String {
        let (mut name, mut number) = (ANSWER.to_owned(), 1);
        while self.header.names.iter().any(|other| is_same(other, &name)) {
            number += 1;
            name = format!("{ANSWER}_{number}");
        }
        name
    }

    fn rows(&self) -> Box<dyn Iterator<Item = Row<'_>> + '_> {
        let text = &self.file.text;
        // The constructors have found no error.
        let rows = Rows::new(text, self.header.separator).flatten();
        if self.template.is_some() {
            return Box::new(rows);
        }
        let row = |cell| Row {
            line: 0,
            cells: vec![Cow::Borrowed(cell)],
        };
        let header = once(row(PROMPT));
        if self.has_quotes {
            return Box::new(header.chain(rows));
        }
        let lines = text.split(['\n', '\r']).map(str::trim);
        Box::new(header.chain(lines.filter(|it| !it.is_empty()).map(row)))
    }
}

/// The column that `{answer}` means if the table is the output of several batches: that of the latest one. `None` if the prompt also names
/// a later answer by its number, because then `{answer}` is the column with this name.
fn latest_answer(header: &Header, template: &Template) -> Option<String> {
    let has = |name: &str| header.names.iter().any(|other| is_same(other, name));
    let is_named = |name: &str| template.names().any(|other| is_same(other, name));
    let later = (2..).map(|number| format!("{ANSWER}_{number}"));
    let mut later: Vec<String> = later.take_while(|name| has(name)).collect();
    // No batch adds `answer_1`, so these columns are the user's own.
    let is_chain = has(ANSWER) && !has(FIRST_ANSWER);
    let is_latest = is_chain && is_named(ANSWER) && !later.iter().any(|name| is_named(name));
    later.pop().filter(|_| is_latest)
}

/// A cell that no spreadsheet program runs as a formula.
fn as_text(cell: &str) -> String {
    let mark = if is_formula(cell) { "'" } else { "" };
    format!("{mark}{}", escaped(cell))
}

/// A cell whose control characters cannot act on a terminal. Line breaks and tabs stay.
fn escaped(cell: &str) -> String {
    let lines = cell.split("\r\n");
    let lines = lines.map(|line| printable(&line.replace('\r', "\\u000d")));
    lines.collect::<Vec<_>>().join("\r\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn read(file: &[u8], encoding: Option<&str>, prompt: &str) -> Result<Table, String> {
        let template = Template::read(prompt)?;
        Table::read(FileText::decode(file, encoding)?, template)
    }

    fn answer(file: &[u8], encoding: Option<&str>, prompt: &str) -> Result<String, String> {
        let table = read(file, encoding, prompt)?;
        let prompts: BTreeMap<_, _> = table.prompts().collect();
        Ok(table.with_answers(|row| prompts.get(&row).cloned()))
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
    fn each_cell_is_asked_whole() {
        for (file, expected) in [
            (
                "n\nKabel 1,5 m\na;b|c\n\"d, e\"",
                &["Kabel 1,5 m", "a;b|c", "d, e"][..],
            ),
            ("n\tm\n\"Best\" of 5\" disks\t1", &["\"Best\" of 5\" disks"]),
            ("n,m\na,1,,\nb", &["a", "b"]),
            ("n;m\ra;1\rb;2\r", &["a", "b"]),
            ("Stock\r\rn\ra\rb\r", &["a", "b"]),
            ("N\n\nid,n\n1,a\n2,b", &["a", "b"]),
            ("N\nid;n\n1;a\n2;b", &["a", "b"]),
            ("N,,\n,,\nid,n,m\n1,a,2", &["a"]),
            ("By id, n, date\nid;n\n1;a", &["a"]),
            (",n\n0,n\n1,a", &["n", "a"]),
        ] {
            let table = read(file.as_bytes(), None, "{n}").expect(file);
            let prompts: Vec<_> = table.prompts().map(|(_, prompt)| prompt).collect();
            assert_eq!(prompts, expected, "{file}");
        }
    }

    #[test]
    fn the_name_of_a_column_may_have_any_signs() {
        let found = answer(b"Price (EUR),n\n1,a", None, "{Price (EUR)} {x: 1}");
        assert_eq!(found.as_deref(), Ok("Price (EUR),n,answer\n1,a,1 {x: 1}"));
    }

    #[test]
    fn a_second_step_gets_a_column_of_its_own() {
        let file = b"n,Answer,answer_2\na,b,c";
        for (prompt, expected) in [
            ("<{answer_1}>", "<b>"),
            ("<{answer_2}>", "<c>"),
            ("{answer}{answer_2}", "bc"),
        ] {
            let expected = format!("n,Answer,answer_2,answer_3\na,b,c,{expected}");
            assert_eq!(answer(file, None, prompt), Ok(expected));
        }
        let third = read(
            b"answer,answer_2,answer_3\na,b,c",
            None,
            "{answer_1} {answer}",
        );
        let third = third.expect("a table");
        assert_eq!(third.prompts().collect::<Vec<_>>(), [(1, "a c".to_owned())]);
        assert!(
            third
                .remark
                .is_some_and(|it| it.contains("column answer_3"))
        );
        let own = answer(
            b"answer,answer_1,answer_2\na,b,c",
            None,
            "{answer}{answer_1}",
        );
        assert_eq!(
            own.as_deref(),
            Ok("answer,answer_1,answer_2,answer_3\na,b,c,ab")
        );
    }

    #[test]
    fn an_answer_is_unchanged_unless_it_begins_a_formula_or_controls_a_terminal() {
        for text in [
            "[1, -2]",
            "{\"@a\": \"+1\"}",
            "a:\r\n- b\n\t= c",
            "-5.5",
            "a|-",
        ] {
            assert_eq!(as_text(text), text);
        }
        assert_eq!(as_text(" -1+1"), "' -1+1");
        assert_eq!(as_text("\u{1b}[2Ja\rb"), "\\u001b[2Ja\\u000db");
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
            (
                b"n,m\na,1",
                None,
                "\\frac{a} {n}",
                "are n, m. For braces that belong to the prompt, write {{",
            ),
            (
                b"n,m\n\n\"a,1\nb,2",
                None,
                "{n}",
                "line 3: a cell begins with a quotation mark",
            ),
            (
                b"n,m\n\"a,1\n\"b,2",
                None,
                "{n}",
                "line 2: a cell begins with a quotation mark",
            ),
            (
                b"n,m\n\"a\nb\",1\nKabel 1,5 m,2",
                None,
                "{n}",
                "line 4 has 3 cells",
            ),
            (b"n,m\ra,1\rb,2,3", None, "{n}", "line 3 has 3 cells"),
            (b"n,n\na,b", None, "{n}", "several columns"),
            (b"n\nn,m\na", None, "{n}", "line 1 or line 2"),
        ] {
            let error = answer(file, encoding, prompt).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_row_with_too_many_cells_names_the_limit() {
        for separator in [",", ";", "\t", "|"] {
            let wide = format!("n{}", format!("{separator}x").repeat(16_384));
            for (file, line) in [
                (format!("{wide}\na"), 1),
                (format!("n{separator}m\n{wide}"), 2),
            ] {
                let error = answer(file.as_bytes(), None, "{n}").expect_err("too wide");
                assert_eq!(
                    error,
                    format!("line {line} has too many cells: the limit is 16384")
                );
            }
        }
    }
}
