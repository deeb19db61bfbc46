//! Tables of untrusted text, with aligned columns.
//!
//! A pipe gets every column, and one line per row, because scripts parse that. On a terminal, the
//! states have colors and the table is fitted to the width: it omits the columns that its caller
//! declares optional, and then wraps the widest of the others between words, so that no cell is cut
//! and a name can be copied.

use std::borrow::Cow;
use std::io::{IsTerminal, stdout};
use std::time::{Duration, SystemTime};

use rustix::termios::tcgetwinsize;
use textwrap::{Options, WordSplitter};
use unicode_width::UnicodeWidthStr;

use super::console;

/// The number of spaces between columns.
const GAP: usize = 3;
const FITTED_GAP: usize = 2;

/// Optional columns are omitted instead of wrapping another column to less than this width.
const READABLE_WIDTH: usize = 32;

/// No column is wrapped to less than this width.
const WRAP_WIDTH_MIN: usize = 10;

/// The headings of the columns that hold states.
const STATE_COLUMNS: [&str; 3] = ["STATE", "STATUS", "LAST"];

pub(crate) struct Table {
    columns: Vec<Column>,
}

struct Column {
    /// The heading, followed by the escaped cell of each row.
    cells: Vec<String>,
    /// The width of the widest cell.
    width: usize,
    /// The width of the widest word.
    word_width: usize,
}

impl Table {
    pub(crate) fn new(
        header: &[&str],
        rows: impl Iterator<Item: IntoIterator<Item = String>>,
    ) -> Self {
        let columns = header.iter().map(|&heading| Column {
            cells: vec![heading.into()],
            width: heading.width(),
            word_width: heading.width(),
        });
        let mut columns: Vec<_> = columns.collect();

        for row in rows {
            for (column, cell) in columns.iter_mut().zip(row) {
                let escaped = console::escape(&cell);
                column.width = column.width.max(escaped.width());
                let word_widths = escaped.split(' ').map(UnicodeWidthStr::width);
                column.word_width = word_widths.fold(column.word_width, usize::max);
                column.cells.push(escaped);
            }
        }
        Self { columns }
    }

    /// Formats the table for standard output. If that is a narrow terminal, omits the `optional`
    /// columns in their order, until the others fit.
    pub(crate) fn fit(self, optional: &[&str]) -> String {
        match tcgetwinsize(stdout()) {
            Ok(size) if size.ws_col > 0 => self.fit_to(size.ws_col.into(), optional),
            _ => self.whole(),
        }
    }

    /// Formats every column, with one line per row.
    pub(crate) fn whole(&self) -> String {
        self.render(GAP, usize::MAX)
    }

    fn fit_to(mut self, terminal_width: usize, optional: &[&str]) -> String {
        for heading in optional {
            if self.fitted_width(READABLE_WIDTH) > terminal_width {
                self.columns.retain(|column| column.cells[0] != *heading);
            }
        }

        // If the terminal wraps the lines anyway, wrapped cells would only scramble them.
        let mut limits = (WRAP_WIDTH_MIN..=terminal_width).rev();
        let limit = limits.find(|limit| self.fitted_width(*limit) <= terminal_width);
        self.render(FITTED_GAP, limit.unwrap_or(usize::MAX))
    }

    /// Returns the width of the table if its columns are wrapped at `limit`.
    fn fitted_width(&self, limit: usize) -> usize {
        let widths = self.columns.iter().map(|column| column.width_at(limit));
        widths.sum::<usize>() + FITTED_GAP * (self.columns.len() - 1)
    }

    /// Formats all rows, and wraps the cells that are wider than `limit`.
    fn render(&self, gap: usize, limit: usize) -> String {
        let mut text = String::new();

        for row in 0..self.columns[0].cells.len() {
            let columns = self.columns.iter();
            let wrapped: Vec<_> = columns
                .map(|column| wrap(&column.cells[row], column.width_at(limit)))
                .collect();
            let height = wrapped.iter().map(Vec::len).max().unwrap_or_default();

            for index in 0..height {
                let mut line = String::new();
                for (column, parts) in self.columns.iter().zip(&wrapped) {
                    let part = parts.get(index).map_or("", |part| &**part);
                    line.push_str(&column.pad(part, column.width_at(limit) + gap));
                }
                text.push_str(line.trim_end());
                text.push('\n');
            }
        }
        text
    }
}

impl Column {
    /// Returns the column's width if it is wrapped at `limit`.
    fn width_at(&self, limit: usize) -> usize {
        self.width.min(limit).max(self.word_width)
    }

    /// Pads a line of a cell to `width`, and colors it if it is a state.
    fn pad(&self, text: &str, width: usize) -> String {
        let padding = " ".repeat(width.saturating_sub(text.width()));
        if STATE_COLUMNS.contains(&&*self.cells[0]) {
            console::colored_state(text) + &padding
        } else {
            format!("{text}{padding}")
        }
    }
}

fn wrap(cell: &str, limit: usize) -> Vec<Cow<'_, str>> {
    if cell.width() <= limit {
        vec![cell.into()]
    } else {
        let options = Options::new(limit).word_splitter(WordSplitter::NoHyphenation);
        textwrap::wrap(cell, options)
    }
}

/// Formats a table that has no optional columns.
pub(crate) fn format<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    Table::new(&header, rows).fit(&[])
}

/// Returns the cell for a time: its age on a terminal, and RFC 3339 elsewhere.
pub(crate) fn time_cell(at: SystemTime) -> String {
    age_on_terminal(at).unwrap_or_else(|| console::format_time(at))
}

/// Returns `5m ago` or `in 5m`, if standard output is a terminal.
pub(crate) fn age_on_terminal(at: SystemTime) -> Option<String> {
    stdout().is_terminal().then(|| match at.elapsed() {
        Ok(age) => format!("{} ago", format_age(age)),
        Err(ahead) => format!("in {}", format_age(ahead.duration())),
    })
}

/// Formats an age as `kubectl` does, with one or two units and less precision for older ages.
pub(crate) fn format_age(age: Duration) -> String {
    let seconds = age.as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    let two_units = |large: u64, unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large}{unit}"),
        _ => format!("{large}{unit}{small}{small_unit}"),
    };

    if seconds < 120 {
        format!("{seconds}s")
    } else if minutes < 10 {
        two_units(minutes, "m", seconds % 60, "s")
    } else if hours < 3 {
        format!("{minutes}m")
    } else if hours < 8 {
        two_units(hours, "h", minutes % 60, "m")
    } else if hours < 48 {
        format!("{hours}h")
    } else if days < 8 {
        two_units(days, "d", hours % 24, "h")
    } else {
        format!("{days}d")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[[&str; 3]]) -> Table {
        let rows = rows.iter().map(|row| row.map(String::from));
        Table::new(&["NAME", "HOST", "ERROR"], rows)
    }

    #[test]
    fn wide_characters_take_two_columns() {
        assert_eq!(
            table(&[["日本語", "x", "y"]]).whole(),
            "NAME     HOST   ERROR\n日本語   x      y\n"
        );
    }

    #[test]
    fn optional_column_is_omitted_only_if_it_does_not_fit() {
        let fit = |width| table(&[["a", "web-1", "none"]]).fit_to(width, &["HOST"]);
        assert_eq!(fit(18), "NAME  HOST   ERROR\na     web-1  none\n");
        assert_eq!(fit(17), "NAME  ERROR\na     none\n");
    }

    #[test]
    fn widest_column_wraps_between_words() {
        let rows = [["a", "x", "the disk of the server is full"], ["b", "y", ""]];
        assert_eq!(
            table(&rows).fit_to(30, &[]),
            "NAME  HOST  ERROR\n\
             a     x     the disk of the\n            server is full\n\
             b     y\n"
        );
    }

    #[test]
    fn name_stays_whole_and_table_that_cannot_fit_is_not_wrapped() {
        let fit =
            |width| table(&[["migrate-orders-v42", "x", "the disk is full"]]).fit_to(width, &[]);
        let rows = |width| Vec::from_iter(fit(width).lines().skip(1).map(String::from));

        assert_eq!(
            rows(37),
            [
                "migrate-orders-v42  x     the disk is",
                &format!("{:26}full", "")
            ]
        );
        assert_eq!(rows(30), ["migrate-orders-v42  x     the disk is full"]);
    }

    #[test]
    fn ages_have_one_or_two_units() {
        for (seconds, text) in [
            (0, "0s"),
            (119, "119s"),
            (125, "2m5s"),
            (600, "10m"),
            (4 * 3_600 + 60, "4h1m"),
            (9 * 3_600 + 60, "9h"),
            (50 * 3_600, "2d2h"),
            (30 * 86_400 + 3_600, "30d"),
        ] {
            assert_eq!(format_age(Duration::from_secs(seconds)), text);
        }
    }
}
