//! Finds the header and the separator of a table.
//!
//! The prompt names columns, so the header is a row with these names. The separator must split that row into them. Titles may stand above
//! the header, and a title may be the name of a column.

use crate::batch::rows::{Row, Rows, TOO_MANY_CELLS};
use crate::batch::template::{Template, is_word};
use astromesh_core::text::excerpt;
use astromesh_core::text::suggest::did_you_mean;

/// What spreadsheet programs put between cells, depending on the country.
pub(super) const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// The name of the column that a batch adds. Later batches add `answer_2` and so on.
pub(super) const ANSWER: &str = "answer";

/// Another name for that column in a prompt, unless a column has it.
pub(super) const FIRST_ANSWER: &str = "answer_1";

/// The header is among so many first rows.
const FIRST_ROWS: usize = 50;

/// The header of a table.
#[derive(Debug)]
pub(super) struct Header {
    /// `None` if the table has one column, so that a comma belongs to its cell.
    pub(super) separator: Option<char>,
    /// How many rows stand above it.
    pub(super) place: usize,
    pub(super) names: Vec<String>,
}

/// The first rows of a table, if it has this separator.
struct Sample<'a> {
    separator: char,
    rows: Vec<Row<'a>>,
    /// Why there are no further rows.
    error: Option<String>,
}

pub(super) fn is_same(one: &str, other: &str) -> bool {
    one.trim().to_lowercase() == other.trim().to_lowercase()
}

impl Header {
    /// Finds the row that has the columns of a prompt.
    pub(super) fn find(text: &str, template: &Template) -> Result<Self, String> {
        // Excel writes and reads this line.
        let named = text
            .strip_prefix("sep=")
            .and_then(|rest| rest.chars().next());
        let named = named.filter(|it| it.is_ascii() && !"\"\r\n".contains(*it));
        let separators = named.map_or(SEPARATORS.to_vec(), |separator| vec![separator]);
        let samples = separators.into_iter().map(|it| Sample::new(text, it));
        let samples: Vec<_> = samples.collect();
        let found = samples
            .iter()
            .filter_map(|it| Some((it, it.header(template)?)));
        // Of several, the first one is the usual one.
        let best = found.rev().max_by_key(|(sample, place)| {
            let row = &sample.rows[*place];
            let is_table = row.cells.len() > 1 && sample.has_columns_below(*place);
            (is_table, row.cells.len() == 1, row.filled())
        });
        let (sample, place) = best.ok_or_else(|| missing(template, &samples))?;
        let names: Vec<_> = sample.rows[place]
            .cells
            .iter()
            .map(|it| it.to_string())
            .collect();
        if names.len() > 1 || named.is_some() {
            let separator = Some(sample.separator);
            return Ok(Self {
                separator,
                place,
                names,
            });
        }
        let mut others = samples.iter().flat_map(|it| &it.rows);
        if let Some(other) = others.find(|row| row.filled() > 1 && has_names(row, template)) {
            let (one, other) = (sample.rows[place].line, other.line);
            if other > one {
                return Err(format!(
                    "line {one} or line {other} could be the header: remove the title, or put line {other} in quotation marks"
                ));
            }
        }
        // Titles may have other rows without a separator.
        let line = sample.rows[place].line;
        let mut place = 0;
        for row in Rows::new(text, None) {
            if row?.line >= line {
                break;
            }
            place += 1;
        }
        Ok(Self {
            separator: None,
            place,
            names,
        })
    }

    /// The place of the column with this name, if there is one.
    ///
    /// # Errors
    /// If there are several.
    pub(super) fn column(&self, name: &str) -> Result<Option<usize>, String> {
        let places = |is_wanted: &dyn Fn(&str) -> bool| {
            let places = 0..self.names.len();
            places
                .filter(|it| is_wanted(&self.names[*it]))
                .collect::<Vec<_>>()
        };
        let exact = places(&|other| other.trim() == name.trim());
        match (&exact[..], &places(&|other| is_same(other, name))[..]) {
            ([place], _) | (_, [place]) => Ok(Some(*place)),
            (_, []) if is_same(name, FIRST_ANSWER) => self.column(ANSWER),
            (_, []) => Ok(None),
            _ => Err(format!("has several columns {name:?}: rename all but one")),
        }
    }
}

impl<'a> Sample<'a> {
    fn new(text: &'a str, separator: char) -> Self {
        let (mut rows, mut error) = (Vec::new(), None);
        for row in Rows::new(text, Some(separator)).take(FIRST_ROWS) {
            match row {
                Ok(row) => rows.push(row),
                Err(reason) => error = Some(reason),
            }
        }
        Self {
            separator,
            rows,
            error,
        }
    }

    /// The first row with the names. It is only a title if the first row that is wider has them too.
    fn header(&self, template: &Template) -> Option<usize> {
        let has_names = |row: &Row<'_>| has_names(row, template);
        let first = self.rows.iter().position(has_names)?;
        let title = &self.rows[first];
        let is_wider = |place: &usize| self.rows[*place].filled() > title.filled();
        let wider = (first..self.rows.len()).find(is_wider);
        let is_header = |place: &usize| {
            // The index column of pandas has no name, but a title begins in the first cell.
            !title.cells[0].trim().is_empty()
                && has_names(&self.rows[*place])
                && self.has_columns_below(*place)
        };
        Some(wider.filter(is_header).unwrap_or(first))
    }

    /// Whether most rows below this one have several cells.
    fn has_columns_below(&self, place: usize) -> bool {
        let below = &self.rows[place + 1..];
        2 * below.iter().filter(|row| row.cells.len() > 1).count() > below.len()
    }
}

/// Whether a row has all words that a prompt has in braces, and at least one of its names.
fn has_names(row: &Row<'_>, template: &Template) -> bool {
    let has_cell = |name: &str| row.cells.iter().any(|cell| is_same(cell, name));
    let has = |name: &str| has_cell(name) || is_same(name, FIRST_ANSWER) && has_cell(ANSWER);
    template.names().all(|name| has(name) || !is_word(name)) && template.names().any(has)
}

/// Says why no row is the header.
fn missing(template: &Template, samples: &[Sample<'_>]) -> String {
    let errors = samples.iter().map(|sample| sample.error.clone());
    if let Some(error) = errors
        .collect::<Option<Vec<_>>>()
        .and_then(|mut all| all.pop())
    {
        return error;
    }
    // With any other separator, a header that is too wide looks like a single cell.
    let mut errors = samples.iter().filter_map(|sample| sample.error.as_ref());
    if let Some(error) = errors.find(|error| error.contains(TOO_MANY_CELLS)) {
        return error.clone();
    }
    // Of several, the first one is the header.
    let rows = samples.iter().flat_map(|sample| &sample.rows).rev();
    let likely = rows.max_by_key(|row| row.filled());
    let cells = likely.iter().flat_map(|row| &row.cells);
    let names: Vec<&str> = cells.map(|name| name.trim()).collect();
    let is_absent = |column: &&str| !names.iter().any(|name| is_same(name, column));
    let absent = template.names().filter(is_absent);
    let column = absent.min_by_key(|name| !is_word(name)).unwrap_or_default();
    let short: Vec<_> = names.iter().copied().filter(|it| it.len() < 100).collect();
    let (hint, found) = (did_you_mean(column, &short), excerpt(&names.join(", ")));
    format!(
        "has no column {column:?}{hint}; its columns are {found}. For braces that belong to the prompt, write {{{{ and }}}}"
    )
}
