//! The search, order and page of a table, as given in the URL.

use crate::console::form::url;
use crate::console::visit::Visit;
use packhorse_api::filter::NameFilter;
use std::cmp::Reverse;

pub(super) const ROWS: usize = 100;

pub(super) struct Table<'a> {
    visit: &'a Visit,
    filter: NameFilter,
    /// The column, or nothing for the order of urgency. `name` ascends and the others descend,
    /// unless `reverse` is set.
    pub(super) sort: &'a str,
    pub(super) reverse: bool,
    pub(super) skip: usize,
    /// The rows on all pages.
    pub(super) total: u64,
}

impl Table<'_> {
    pub(super) fn new(visit: &Visit) -> Table<'_> {
        let query = &visit.query;
        Table {
            visit,
            filter: NameFilter::new(query.get("search")),
            sort: query.get("sort"),
            reverse: !query.get("reverse").is_empty(),
            skip: query.get("after").parse::<u32>().unwrap_or(0) as usize,
            total: 0,
        }
    }

    pub(super) fn matches(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.filter.matches(text))
    }

    /// Returns this page of the sorted rows.
    pub(super) fn page<T>(&mut self, mut rows: Vec<T>) -> Vec<T> {
        self.total = rows.len() as u64;
        if self.reverse {
            rows.reverse();
        }
        rows.into_iter().skip(self.skip).take(ROWS).collect()
    }

    /// Sorts rows that are in name order, and returns this page. `value` gives a row's value in a
    /// column.
    pub(super) fn sorted_page<T>(
        &mut self,
        rows: Vec<T>,
        value: impl Fn(&T, &str) -> u64,
    ) -> Vec<T> {
        let positions = self.positions(rows.iter().map(|row| value(row, self.sort)).collect());
        let mut rows = Vec::from_iter(rows.into_iter().map(Some));
        positions
            .into_iter()
            .filter_map(|at| rows[at].take())
            .collect()
    }

    /// Returns the indexes of this page's rows. Sorts only as many rows as lead up to this page.
    fn positions(&mut self, values: Vec<u64>) -> Vec<usize> {
        self.total = values.len() as u64;
        // Inverting all bits of the values and indexes reverses their order.
        let flip = if self.reverse { u64::MAX } else { 0 };
        let mut keys = Vec::from_iter(
            values
                .into_iter()
                .zip(0..)
                .map(|(value, at)| (Reverse(value ^ flip), at ^ flip)),
        );
        if keys.len() > self.skip + ROWS {
            keys.select_nth_unstable(self.skip + ROWS);
            keys.truncate(self.skip + ROWS);
        }

        keys.sort_unstable();
        keys.into_iter()
            .skip(self.skip)
            .map(|(_, at): (_, u64)| (at ^ flip) as usize)
            .collect()
    }

    /// Returns the `after` value of the next page.
    pub(super) fn next(&self) -> Option<String> {
        let next = self.skip + ROWS;
        if (next as u64) < self.total {
            Some(next.to_string())
        } else {
            None
        }
    }

    pub(super) fn sort_url(&self, column: &str) -> String {
        let reverse = if self.sort == column && !self.reverse {
            "1"
        } else {
            ""
        };
        url(
            &self.visit.query.forward(
                self.visit.uri.path(),
                &["name", "id", "search", "symptom", "show"],
            ),
            &[("sort", column), ("reverse", reverse)],
        )
    }

    /// Returns the column's `aria-sort`.
    pub(super) fn direction(&self, column: &str) -> Option<&'static str> {
        if self.sort != column {
            return None;
        }

        let ascends_by_default = column == "name";
        if ascends_by_default == self.reverse {
            Some("descending")
        } else {
            Some("ascending")
        }
    }
}
