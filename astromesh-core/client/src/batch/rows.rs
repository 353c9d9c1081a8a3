//! Splits the text of a table into rows and cells, as RFC 4180 describes it.
//!
//! The package `csv` accepts any quotation mark, so one that is never closed silently makes one cell of the rest of the file. This
//! reader reports it with its line.

use std::borrow::Cow;

/// The most cells of a row, as in Excel.
const MAX_COLUMNS: usize = 16_384;

/// What the error about a longer row says.
pub(super) const TOO_MANY_CELLS: &str = "has too many cells";

/// A row that is not an empty line.
#[derive(Debug)]
pub(super) struct Row<'a> {
    /// The line of the file on which it begins, from 1 on.
    pub(super) line: usize,
    pub(super) cells: Vec<Cow<'a, str>>,
}

impl Row<'_> {
    /// How many cells are not blank.
    pub(super) fn filled(&self) -> usize {
        let cells = self.cells.iter();
        cells.filter(|cell| !cell.trim().is_empty()).count()
    }
}

/// The rows of a text. They end after the first error.
#[derive(Debug)]
pub(super) struct Rows<'a> {
    rest: &'a str,
    line: usize,
    /// `None` if each line is one cell.
    separator: Option<char>,
}

impl<'a> Rows<'a> {
    pub(super) fn new(text: &'a str, separator: Option<char>) -> Self {
        Self {
            rest: text,
            line: 1,
            separator,
        }
    }

    fn read_row(&mut self) -> Result<Row<'a>, String> {
        let (line, mut cells) = (self.line, Vec::new());
        loop {
            cells.push(self.read_cell()?);
            if cells.len() > MAX_COLUMNS {
                return Err(format!(
                    "line {line} {TOO_MANY_CELLS}: the limit is {MAX_COLUMNS}"
                ));
            }
            match self.separator.and_then(|it| self.rest.strip_prefix(it)) {
                Some(rest) => self.rest = rest,
                None => return Ok(Row { line, cells }),
            }
        }
    }

    fn read_cell(&mut self) -> Result<Cow<'a, str>, String> {
        let separator = self.separator;
        let ends_cell = |letter: char| matches!(letter, '\r' | '\n') || Some(letter) == separator;
        if let Some(text) = self.rest.strip_prefix('"') {
            let (cell, after) = split_quoted(text).ok_or_else(|| self.open_quote())?;
            let after = after.trim_start_matches(' ');
            if after.chars().next().is_none_or(ends_cell) {
                self.line += line_breaks(cell);
                self.rest = after;
                return Ok(if cell.contains('"') {
                    cell.replace("\"\"", "\"").into()
                } else {
                    cell.into()
                });
            }
            // Otherwise the marks are part of the text, as in `"Best" of the year`.
            if cell.contains(ends_cell) {
                return Err(self.open_quote());
            }
        }
        let end = self.rest.find(ends_cell).unwrap_or(self.rest.len());
        let (cell, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(cell.into())
    }

    fn open_quote(&self) -> String {
        format!(
            "line {}: a cell begins with a quotation mark and does not end with one: remove the mark, or put the cell in quotation marks and double those within it",
            self.line
        )
    }
}

/// A carriage return alone also ends a line, as in the files that Excel saves as "CSV (Macintosh)".
fn line_breaks(text: &str) -> usize {
    text.matches(['\r', '\n']).count() - text.matches("\r\n").count()
}

/// Splits a text at its first quotation mark that is not doubled.
fn split_quoted(text: &str) -> Option<(&str, &str)> {
    let mut end = 0;
    loop {
        end += text[end..].find('"')?;
        if !text[end..].starts_with("\"\"") {
            return Some((&text[..end], &text[end + 1..]));
        }
        end += 2;
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = Result<Row<'a>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let text = self.rest.trim_start_matches(['\r', '\n']);
        let skipped = &self.rest[..self.rest.len() - text.len()];
        self.line += line_breaks(skipped);
        self.rest = text;
        if text.is_empty() {
            return None;
        }
        Some(self.read_row().inspect_err(|_| self.rest = ""))
    }
}
