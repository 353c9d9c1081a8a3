//! Tables without borders: a header in capitals, and two spaces between columns.

use crate::terminal::text::styled;
use anstyle::Style;
use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use std::borrow::Cow;
use std::collections::BTreeSet;

const HEADER: Style = Style::new().bold();

/// One column.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub(crate) title: &'static str,
    alignment: CellAlignment,
}

impl Column {
    /// A column for text.
    pub(crate) const fn left(title: &'static str) -> Self {
        Self {
            title,
            alignment: CellAlignment::Left,
        }
    }

    /// A column for numbers.
    pub(crate) const fn right(title: &'static str) -> Self {
        Self {
            title,
            alignment: CellAlignment::Right,
        }
    }
}

/// A line below the header.
#[derive(Clone, Debug)]
pub(crate) struct TableRow {
    /// One text for each column, without line breaks. Very long ones are cut.
    pub(crate) cells: Vec<String>,
    /// The style of the whole line. The cells must be clear without it.
    pub(crate) style: Style,
}

/// Formats a table with as many columns as fit into `width`. `spare` has the columns that can be left out, in this order.
pub(crate) fn render_within(
    width: usize,
    columns: &[Column],
    rows: &[TableRow],
    spare: &[&str],
) -> String {
    let (columns, rows) = without_spare(width, columns, rows, spare);
    render(&columns, &rows)
}

/// As [`render_within`]. If the table is still too wide, the cells of the column `long` are cut. They stay whole if the
/// table would not fit anyway, or if two rows would be equal up to that column.
pub(crate) fn render_cut(
    width: usize,
    columns: &[Column],
    rows: &[TableRow],
    spare: &[&str],
    long: &str,
) -> String {
    /// Shorter names could not be told apart.
    const MIN_CHARS: usize = 12;
    let (columns, rows) = without_spare(width, columns, rows, spare);
    let excess = self::width(&columns, &rows).saturating_sub(width);
    let Some(place) = columns.iter().position(|column| column.title == long) else {
        return render(&columns, &rows);
    };
    let lengths = rows
        .iter()
        .map(|row| cut(&row.cells[place]).chars().count());
    let limit = lengths.max().unwrap_or(0).saturating_sub(excess);
    if limit < MIN_CHARS {
        return render(&columns, &rows);
    }
    let mut shorter = rows.clone();
    for row in &mut shorter {
        let cell = &mut row.cells[place];
        if cell.chars().count() > limit {
            *cell = cell.chars().take(limit - 1).chain(['…']).collect();
        }
    }
    let beginnings: BTreeSet<_> = shorter.iter().map(|row| &row.cells[..=place]).collect();
    if beginnings.len() < rows.len() {
        return render(&columns, &rows);
    }
    render(&columns, &shorter)
}

fn without_spare(
    width: usize,
    columns: &[Column],
    rows: &[TableRow],
    spare: &[&str],
) -> (Vec<Column>, Vec<TableRow>) {
    let (mut columns, mut rows) = (columns.to_vec(), rows.to_vec());
    let mut spare = spare.iter();
    while self::width(&columns, &rows) > width
        && let Some(title) = spare.next()
    {
        let Some(place) = columns.iter().position(|column| column.title == *title) else {
            continue;
        };
        columns.remove(place);
        for row in &mut rows {
            row.cells.remove(place);
        }
    }
    (columns, rows)
}

/// Returns how many columns of the terminal a table takes.
pub(crate) fn width(columns: &[Column], rows: &[TableRow]) -> usize {
    let widths = lay_out(columns, rows).column_max_content_widths();
    let gaps = 2 * columns.len().saturating_sub(1);
    widths.into_iter().map(usize::from).sum::<usize>() + gaps
}

/// Removes the columns that have no value in any row. The first one stays, because it has the names.
pub(crate) fn remove_unknown(columns: &mut Vec<Column>, rows: &mut [TableRow]) {
    for place in (1..columns.len()).rev() {
        if rows.iter().all(|row| row.cells[place] == "-") {
            columns.remove(place);
            for row in &mut *rows {
                row.cells.remove(place);
            }
        }
    }
}

/// Formats a table with all columns.
pub(crate) fn render(columns: &[Column], rows: &[TableRow]) -> String {
    let styles = [HEADER].into_iter().chain(rows.iter().map(|row| row.style));
    let lines: Vec<String> = lay_out(columns, rows)
        .lines()
        .zip(styles)
        .map(|(line, style)| styled(style, line.trim_end()))
        .collect();
    lines.join("\n")
}

fn lay_out(columns: &[Column], rows: &[TableRow]) -> Table {
    let mut table = Table::new();
    table
        .load_style(NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(columns.iter().map(|column| column.title))
        .add_rows(
            rows.iter()
                .map(|row| row.cells.iter().map(|cell| cut(cell))),
        );
    for (laid, column) in table.column_iter_mut().zip(columns) {
        laid.set_padding((0, 2));
        laid.set_cell_alignment(column.alignment);
    }
    table
}

/// Cuts very long cells, such as a list of hundreds of agents. The longest possible URL still fits.
fn cut(cell: &str) -> Cow<'_, str> {
    const LONGEST: usize = 256;
    match cell.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{}…", &cell[..end]).into(),
        None => cell.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[[&str; 3]]) -> String {
        let rows: Vec<TableRow> = rows
            .iter()
            .map(|cells| TableRow {
                cells: cells.iter().map(|&cell| cell.to_owned()).collect(),
                style: Style::new(),
            })
            .collect();
        let drawn = render(
            &[
                Column::left("NAME"),
                Column::right("SINCE"),
                Column::left("URL"),
            ],
            &rows,
        );
        anstream::adapter::strip_str(&drawn).to_string()
    }

    #[test]
    fn columns_are_as_wide_as_a_terminal_shows_them() {
        let drawn = table(&[
            ["工作者", "6s", "http://a:1"],
            ["ärger", "14m", "-"],
            ["🚀", "3h", "b"],
        ]);
        let expected = [
            "NAME    SINCE  URL",
            "工作者     6s  http://a:1",
            "ärger     14m  -",
            "🚀         3h  b",
        ];
        assert_eq!(drawn, expected.join("\n"));
    }

    #[test]
    fn names_are_cut_only_if_the_rows_then_fit_and_still_differ() {
        let columns = [Column::left("MODEL")];
        let rows =
            ["unsloth/Qwen3-Coder:Q4_K_M", "unsloth/Qwen3-Coder:Q8_0"].map(|name| TableRow {
                cells: vec![name.to_owned()],
                style: Style::new(),
            });
        for (width, count, is_cut) in [(23, 2, true), (20, 2, false), (20, 1, true), (8, 1, false)]
        {
            let drawn = render_cut(width, &columns, &rows[..count], &[], "MODEL");
            assert_eq!(drawn.contains('…'), is_cut, "{width}: {drawn}");
        }
    }

    #[test]
    fn a_cell_without_end_is_cut() {
        let drawn = table(&[["a", "1s", &"x".repeat(100_000)]]);
        assert!(drawn.ends_with("x…") && drawn.len() < 1_000);
    }
}
