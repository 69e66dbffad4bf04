//! Tables for people: aligned columns, as many as fit the terminal, with colours on a terminal only.

use std::io::{self, IsTerminal, Write};

use clap::Args;
use comfy_table::{CellAlignment, presets};

use quorate_core::text::escaped;

/// The option for the width of tables.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct WideArgs {
    /// Show all columns of a table, not only those that fit the terminal
    #[arg(long)]
    wide: bool,
}

impl WideArgs {
    pub(super) fn style(self) -> TableStyle {
        let style = TableStyle::of_stdout();
        match self.wide {
            true => TableStyle {
                width: None,
                ..style
            },
            false => style,
        }
    }
}

/// How tables are printed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TableStyle {
    /// The width in characters; `None`: unlimited.
    width: Option<usize>,
    is_coloured: bool,
}

impl TableStyle {
    /// On a terminal: as wide as it is, in colour. Elsewhere: all columns, without colour.
    pub(super) fn of_stdout() -> Self {
        let stdout = io::stdout();
        if !stdout.is_terminal() {
            return Self::default();
        }
        let size = rustix::termios::tcgetwinsize(&stdout);
        // A terminal that does not know its size reports 0.
        let columns = size.ok().map(|size| size.ws_col).filter(|&width| width > 0);
        Self {
            width: columns.map(usize::from),
            is_coloured: true,
        }
    }
}

/// Rows of cells under a header, the most important columns first. Numbers are aligned right.
#[derive(Debug)]
pub(super) struct Table {
    rows: Vec<Vec<String>>,
    red_rows: Vec<usize>,
    /// The column that holds text of any length.
    text: Option<usize>,
}

/// A column as it is printed.
#[derive(Debug, Clone, Copy)]
struct Column {
    number: usize,
    width: usize,
    is_numeric: bool,
}

/// The nodes that get a row each, and the proxies that are too many for that.
pub(super) fn sum_up_proxies<T>(
    nodes: &[T],
    is_plain_proxy: impl Fn(&T) -> bool,
) -> (Vec<&T>, Vec<&T>) {
    const LISTED_MAX: usize = 10;
    let are_many = nodes.iter().filter(|node| is_plain_proxy(node)).count() > LISTED_MAX;
    nodes
        .iter()
        .partition(|node| !(are_many && is_plain_proxy(node)))
}

impl Table {
    pub(super) fn new(header: &[&str]) -> Self {
        let header = header.iter().map(|&cell| cell.to_owned()).collect();
        Self {
            rows: vec![header],
            red_rows: Vec::new(),
            text: None,
        }
    }

    /// Marks the column named `header` as text of any length, which is truncated if it does not fit.
    pub(super) fn with_text(mut self, header: &str) -> Self {
        self.text = self.rows[0].iter().position(|cell| cell == header);
        self
    }

    /// Adds a row; `is_alert` makes it red on a terminal.
    pub(super) fn push(&mut self, cells: Vec<String>, is_alert: bool) {
        if is_alert {
            self.red_rows.push(self.rows.len());
        }
        self.rows.push(
            cells
                .into_iter()
                .map(|cell| escaped(&cell).into_owned())
                .collect(),
        );
    }

    /// Prints the first columns, as many as there is room for.
    pub(super) fn print(&self, style: TableStyle, out: &mut dyn Write) -> io::Result<()> {
        let columns = self.fitting(style.width);
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        for row in &self.rows {
            table.add_row(columns.iter().map(|column| column.cell(row)));
        }
        for (layout, column) in table.column_iter_mut().zip(&columns) {
            layout.set_padding((0, GAP));
            if column.is_numeric {
                layout.set_cell_alignment(CellAlignment::Right);
            }
        }
        for (number, line) in table.lines().enumerate() {
            let line = line.trim_end();
            match (style.is_coloured, number) {
                (true, 0) => write_styled(out, BOLD, line)?,
                (true, number) if self.red_rows.contains(&number) => write_styled(out, RED, line)?,
                _ => write!(out, "{line}")?,
            }
            writeln!(out)?;
        }
        Ok(())
    }

    /// The columns that fit; the first one always does.
    fn fitting(&self, width: Option<usize>) -> Vec<Column> {
        let count = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let mut columns: Vec<_> = (0..count).map(|number| self.column(number)).collect();
        let Some(width) = width else { return columns };
        // The text gets the space that the other columns leave, but at least its minimum.
        let wanted = self.text.map_or_default(|text| columns[text].width);
        if let Some(text) = self.text {
            columns[text].width = wanted.min(TEXT_CHARS_MIN);
        }
        let total = |columns: &[Column]| {
            let cells: usize = columns.iter().map(|column| column.width).sum();
            cells + usize::from(GAP) * columns.len().saturating_sub(1)
        };
        while columns.len() > 1 && total(&columns) > width {
            columns.pop();
        }
        let left = width.saturating_sub(total(&columns));
        if let Some(text) = self.text.and_then(|text| columns.get_mut(text)) {
            text.width = wanted.min(text.width + left);
        }
        columns
    }

    fn column(&self, number: usize) -> Column {
        let cell = |row: &Vec<String>| row.get(number).cloned().unwrap_or_default();
        let cells: Vec<_> = self.rows.iter().map(cell).collect();
        let widths = cells.iter().map(|cell| cell.chars().count());
        Column {
            number,
            width: widths.max().unwrap_or(0),
            is_numeric: is_numeric(&cells[1..]),
        }
    }
}

impl Column {
    fn cell(self, row: &[String]) -> String {
        let text = row.get(self.number).map_or_default(String::as_str);
        let width = self.width;
        if text.chars().count() > width {
            let start: String = text.chars().take(width.saturating_sub(1)).collect();
            return format!("{start}\u{2026}");
        }
        text.to_owned()
    }
}

/// Whether a column holds numbers, with `-` where there is none.
fn is_numeric(cells: &[String]) -> bool {
    let is_number =
        |text: &str| text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains(':');
    cells.iter().any(|text| is_number(text))
        && cells.iter().all(|text| is_number(text) || text == "-")
}

/// Writes text with the attribute of a terminal, such as [`RED`].
pub(super) fn write_styled(out: &mut dyn Write, attribute: &str, text: &str) -> io::Result<()> {
    out.write_all(format!("\x1b[{attribute}m{}\x1b[0m", escaped(text)).as_bytes())
}

const BOLD: &str = "1";
pub(super) const RED: &str = "31";

/// Seconds for people.
pub(super) fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h {}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

const GAP: u16 = 2;
/// A text that is truncated to less is useless.
const TEXT_CHARS_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(table: &Table, width: Option<usize>) -> String {
        let mut out = Vec::new();
        let style = TableStyle {
            width,
            is_coloured: false,
        };
        table.print(style, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_missing_number_does_not_turn_a_column() {
        let mut table = Table::new(&["NODE", "ZONE", "ADDRESS", "KEYS"]);
        table.push(
            ["a", "-", "10.0.0.1:1", "100"].map(str::to_owned).into(),
            false,
        );
        table.push(
            ["bcdefg", "-", "10.0.0.2:1", "-"].map(str::to_owned).into(),
            false,
        );
        assert_eq!(
            printed(&table, None),
            "NODE    ZONE  ADDRESS     KEYS\n\
             a       -     10.0.0.1:1   100\n\
             bcdefg  -     10.0.0.2:1     -\n"
        );
    }

    #[test]
    fn columns_that_do_not_fit_are_left_out_from_the_right() {
        let mut table = Table::new(&["NODE", "STATE", "QUIC"]);
        let row = ["node-0", "up", "127.0.0.1:7479"];
        table.push(row.map(str::to_owned).into(), false);
        let all = "NODE    STATE  QUIC\nnode-0  up     127.0.0.1:7479\n";
        assert_eq!(printed(&table, Some(29)), all);
        assert_eq!(printed(&table, Some(28)), "NODE    STATE\nnode-0  up\n");
        assert_eq!(printed(&table, Some(3)), "NODE\nnode-0\n");
    }

    #[test]
    fn text_is_cut_to_what_the_other_columns_leave() {
        let mut table = Table::new(&["AT", "ERROR", "KEY"]).with_text("ERROR");
        let error = "NOQUORUM 1 of 2 replies needed to read";
        table.push(["now", error, "k"].map(str::to_owned).into(), false);
        assert!(printed(&table, None).contains(error));
        assert!(printed(&table, Some(48)).contains(&format!("{error}  k")));
        let cut = printed(&table, Some(40));
        assert!(
            cut.contains("now  NOQUORUM 1 of 2 replies neede\u{2026}  k\n"),
            "{cut}"
        );
        assert!(cut.lines().all(|line| line.chars().count() <= 40), "{cut}");
        assert_eq!(printed(&table, Some(10)), "AT\nnow\n");
    }
}
