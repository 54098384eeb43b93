//! Borderless tables. Every cell is escaped, and columns of numbers are right-aligned.

use crate::output::{self, escape};
use tabled::builder::Builder;
use tabled::settings::object::Columns;
use tabled::settings::{Alignment, Padding, Style};

/// Returns the cells of a row.
macro_rules! cells {
    ($($value:expr),* $(,)?) => {{
        use $crate::output::table::Cell as _;
        vec![$($value.cell()),*]
    }};
}

/// A value as a table shows it. A missing one is `-`.
pub(crate) trait Cell {
    fn cell(&self) -> String;
}

macro_rules! displayed_cells {
    ($($type:ty),+) => {$(
        impl Cell for $type {
            fn cell(&self) -> String {
                self.to_string()
            }
        }
    )+};
}

displayed_cells!(&str, String, bool, u8, u32, u64);

impl<T: Cell> Cell for Option<T> {
    fn cell(&self) -> String {
        self.as_ref().map_or_else(|| "-".into(), T::cell)
    }
}

/// A row of a list whose items can be blocked.
pub(crate) struct Row {
    pub(crate) cells: Vec<String>,
    /// What blocks the item, if anything does.
    pub(crate) blocked: Option<String>,
}

impl Row {
    pub(crate) fn new(cells: Vec<String>) -> Row {
        Row {
            cells,
            blocked: None,
        }
    }
}

pub(crate) struct Table {
    rows: Builder,
    /// For each column, whether all cells below the header are numbers.
    numeric: Vec<bool>,
}

impl Table {
    pub(crate) fn new(header: &[&str]) -> Table {
        let mut rows = Builder::new();
        rows.push_record(header.iter().map(|cell| escape(cell)));
        Table {
            rows,
            numeric: vec![true; header.len()],
        }
    }

    /// Returns a table with the blocked rows first. If there are any, a last column says what
    /// blocks them.
    pub(crate) fn blocked_first(header: &[&str], mut rows: Vec<Row>) -> Table {
        rows.sort_by_cached_key(|row| row.blocked.is_none());
        let any_blocked = rows.iter().any(|row| row.blocked.is_some());

        let mut header = header.to_vec();
        if any_blocked {
            header.push("STATE");
        }

        let mut table = Table::new(&header);
        for Row { mut cells, blocked } in rows {
            if any_blocked {
                cells.push(blocked.unwrap_or_default());
            }
            table.row(cells);
        }
        table
    }

    pub(crate) fn row(&mut self, cells: impl AsRef<[String]>) {
        let cells = cells.as_ref();
        for (numeric, cell) in self.numeric.iter_mut().zip(cells) {
            *numeric &= cell.parse::<u64>().is_ok();
        }
        self.rows.push_record(cells.iter().map(|cell| escape(cell)));
    }

    /// Returns whether the table has only its header.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.count_records() == 1
    }

    pub(crate) fn print(self) {
        output::write(self.render().as_bytes());
    }

    /// Prints the table, unless `--json` has printed the responses instead.
    pub(crate) fn print_unless_json(self, json: bool) {
        if !json {
            self.print();
        }
    }

    fn render(self) -> String {
        let mut table = self.rows.build();
        table.with(Style::empty()).with(Padding::new(0, 2, 0, 0));
        for column in (0..self.numeric.len()).filter(|&column| self.numeric[column]) {
            table.modify(Columns::one(column), Alignment::right());
        }

        table
            .to_string()
            .lines()
            .flat_map(|line| [line.trim_end(), "\n"])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stand_to_the_right() {
        let mut table = Table::new(&["NAME", "READY"]);
        table.row(["a".into(), "7".into()]);
        table.row(["grüße".into(), "123456".into()]);
        assert_eq!(
            table.render(),
            "NAME    READY\na           7\ngrüße  123456\n"
        );
    }
}
