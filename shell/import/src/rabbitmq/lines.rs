//! Finds the line of RabbitMQ's file from which a definition comes.

use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The position of an item in one of the file's lists.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) list: &'static str,
    pub(super) index: usize,
}

/// Relates the lines of a translation to those of its file.
pub struct SourceLines {
    /// The first line of each item, by the name of its list.
    items: BTreeMap<String, Vec<usize>>,
    /// The item of each table, by the table's first line in the translation.
    tables: BTreeMap<usize, Option<Place>>,
}

impl SourceLines {
    pub(super) fn new(json: &str, tables: BTreeMap<usize, Option<Place>>) -> SourceLines {
        let newlines = Vec::from_iter(json.match_indices('\n').map(|(offset, _)| offset));
        // A raw value is a slice of the text that it was parsed from.
        let line_of = |item: &RawValue| {
            let offset = item.get().as_ptr().addr() - json.as_ptr().addr();
            newlines.partition_point(|newline| *newline < offset) + 1
        };

        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
        let mut items = BTreeMap::new();
        for (name, value) in fields {
            let list: Vec<&RawValue> = serde_json::from_str(value.get()).unwrap_or_default();
            items.insert(name, list.into_iter().map(line_of).collect());
        }
        SourceLines { items, tables }
    }

    pub(super) fn of_item(&self, place: Place) -> Option<usize> {
        self.items.get(place.list)?.get(place.index).copied()
    }

    /// Returns the line of the file for a line of the translation. A virtual host that the file
    /// only mentions has none.
    pub fn of_translated(&self, line: usize) -> Option<usize> {
        let (_, place) = self.tables.range(..=line).next_back()?;
        self.of_item((*place)?)
    }
}
