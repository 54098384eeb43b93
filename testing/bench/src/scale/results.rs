//! Collects measurements, and presents each part as a table and a chart.

use super::{Part, Result};
use crate::chart::{self, Panel};
use crate::report;
use crate::stats::Range;
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Default)]
pub(super) struct Results {
    /// The broker that is being measured.
    system: String,
    tables: BTreeMap<Part, Table>,
}

#[derive(Default)]
struct Table {
    measures: Vec<String>,
    systems: Vec<String>,
    /// The value of each round, by row and column.
    values: BTreeMap<(usize, usize), Vec<f64>>,
    failures: String,
}

impl Results {
    pub(super) fn select(&mut self, system: &str) {
        self.system = system.into();
    }

    pub(super) fn add(&mut self, part: Part, measure: &str, value: f64) {
        println!(
            "{part:?}, {}: {measure}: {}",
            self.system,
            report::rounded(value)
        );
        let table = self.tables.entry(part).or_default();
        let cell = (
            index_of(&mut table.measures, measure),
            index_of(&mut table.systems, &self.system),
        );
        table.values.entry(cell).or_default().push(value);
    }

    pub(super) fn fail(&mut self, part: Part, error: &str) {
        let line = format!(
            "- {} did not finish: {}\n",
            self.system,
            error.replace('\n', " ")
        );
        print!("{line}");
        self.tables.entry(part).or_default().failures += &line;
    }

    pub(super) fn print(&self) {
        self.tables
            .iter()
            .for_each(|(part, table)| print!("\n{part:?}\n{}", table.render()));
    }

    pub(super) fn report(&self, dir: &Path) -> Result<()> {
        for (part, table) in &self.tables {
            let name = format!("{part:?}");
            let mut text = format!("{}\n\n", report::provenance(dir)?);
            if table.systems.len() > 1 {
                chart::write(&name, &table.panels())?;
                text += &format!("{}\n\n", chart::link(&name));
            }
            report::write_section(&name, &(text + &table.render()))?;
        }
        Ok(())
    }
}

impl Table {
    fn row(&self, row: usize) -> impl Iterator<Item = (&str, Option<Range>)> {
        let range = move |column| Range::of(self.values.get(&(row, column))?.clone());
        self.systems
            .iter()
            .enumerate()
            .map(move |(column, system)| (system.as_str(), range(column)))
    }

    fn render(&self) -> String {
        let mut text = format!(
            "| | {} |\n|---|{}\n",
            self.systems.join(" | "),
            "---:|".repeat(self.systems.len())
        );

        for (row, measure) in self.measures.iter().enumerate() {
            let cell = |range: Option<Range>| {
                report::cell(range, range.map_or(0, |range| report::digits(range.median)))
            };
            let cells: Vec<_> = self.row(row).map(|(_, range)| cell(range)).collect();
            text += &format!("| {measure} | {} |\n", cells.join(" | "));
        }
        format!("{text}\n{}", self.failures)
    }

    fn panels(&self) -> Vec<Panel<'_>> {
        let bars = |row| {
            self.row(row)
                .filter_map(|(system, range)| Some((system, range?.median)))
                .collect()
        };
        self.measures
            .iter()
            .enumerate()
            .map(|(row, title)| Panel {
                title,
                bars: bars(row),
            })
            .collect()
    }
}

/// Finds a name, and appends it if it is new.
fn index_of(names: &mut Vec<String>, name: &str) -> usize {
    names
        .iter()
        .position(|known| known == name)
        .unwrap_or_else(|| {
            names.push(name.into());
            names.len() - 1
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_fails_leaves_a_gap_and_a_note() {
        let mut results = Results::default();
        results.select("packhorse");
        for (measure, value) in [("rate", 1000.0), ("time", 0.5), ("rate", 3000.0)] {
            results.add(Part::B7, measure, value);
        }
        results.select("artemis");
        results.add(Part::B7, "rate", 500.0);
        results.fail(Part::B7, "timeout");
        let text = results.tables[&Part::B7].render();
        let wanted = "| rate | 2,000 [1,000 … 3,000] | 500 |\n| time | 0.50 | – |\n\n- artemis did not finish: timeout\n";
        assert!(text.ends_with(wanted), "{text}");
    }
}
