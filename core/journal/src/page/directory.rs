//! The pages of one queue, found by sequence.

use super::Page;
use packhorse_model::{Sequence, SortedMap};
use packhorse_store::Redelivery;
use std::ops::Bound;

/// Identifies a page within its queue until the page is taken out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageKey {
    layer: usize,
    last: Sequence,
}

/// The pages of a queue, in layers. Pages may overlap in range, for example volatile and persistent
/// ones, but not within a layer. Most queues have one layer.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// Keyed by the last sequence that the page had when it was inserted.
    layers: Vec<SortedMap<Sequence, Box<Page>>>,
}

impl Pages {
    pub(crate) const fn new() -> Pages {
        Pages { layers: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.layers.is_empty()
    }

    /// Adds a page to the first layer in which it overlaps no other page, or to a new layer.
    pub(crate) fn insert(&mut self, page: Page) {
        let first = page.members.first();
        let last = page.members.last();
        let fitting = self.layers.iter().position(|layer| {
            layer
                .range(first..)
                .next()
                .is_none_or(|(_, next)| next.members.first() > last)
        });
        let layer = fitting.unwrap_or_else(|| {
            self.layers.reserve_exact(1);
            self.layers.push(SortedMap::new());
            self.layers.len() - 1
        });
        self.layers[layer].insert(last, Box::new(page));
    }

    pub(crate) fn get(&self, key: PageKey) -> Option<&Page> {
        self.layers.get(key.layer)?.get(&key.last).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, key: PageKey) -> Option<&mut Page> {
        self.layers
            .get_mut(key.layer)?
            .get_mut(&key.last)
            .map(Box::as_mut)
    }

    pub(crate) fn take(&mut self, key: PageKey) -> Option<Page> {
        let page = self.layers.get_mut(key.layer)?.remove(&key.last)?;
        while self.layers.last().is_some_and(SortedMap::is_empty) {
            self.layers.pop();
        }
        Some(*page)
    }

    /// The pages that follow `after`, or all pages.
    pub(crate) fn iter_after(
        &self,
        after: Option<PageKey>,
    ) -> impl Iterator<Item = (PageKey, &Page)> {
        self.layers
            .iter()
            .enumerate()
            .skip(after.map_or(0, |key| key.layer))
            .flat_map(move |(layer, pages)| {
                let from = match after {
                    Some(key) if key.layer == layer => Bound::Excluded(key.last),
                    _ => Bound::Unbounded,
                };
                pages
                    .range((from, Bound::Unbounded))
                    .map(move |(&last, page)| (PageKey { layer, last }, &**page))
            })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Page> {
        self.iter_after(None).map(|(_, page)| page)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Page> {
        self.layers
            .iter_mut()
            .flat_map(SortedMap::values_mut)
            .map(Box::as_mut)
    }

    /// For each layer, the first page with a member in the inclusive range and, if given, with
    /// entries of `level`.
    pub(crate) fn first_in(
        &self,
        first: Sequence,
        last: Sequence,
        level: Option<u8>,
    ) -> impl Iterator<Item = (PageKey, &Page)> {
        self.layers
            .iter()
            .enumerate()
            .filter_map(move |(layer, pages)| {
                let mut pages = pages
                    .range(first..)
                    .take_while(|(_, page)| page.members.first() <= last);
                let (&end, page) = pages.find(|(_, page)| {
                    level.is_none_or(|level| page.has_level(level))
                        && page.members.intersects(first, last)
                })?;
                Some((PageKey { layer, last: end }, &**page))
            })
    }

    /// The page that holds this entry.
    pub(crate) fn find(&self, sequence: Sequence) -> Option<&Page> {
        self.first_in(sequence, sequence, None)
            .next()
            .map(|(_, page)| page)
    }

    /// Removes the entries of an inclusive range. `changed` sees each page that becomes stale or
    /// empty; the latter are dropped.
    pub(crate) fn remove(
        &mut self,
        first: Sequence,
        last: Sequence,
        mut changed: impl FnMut(PageKey, &Page),
    ) {
        let mut emptied = Vec::new();
        for (layer, pages) in self.layers.iter_mut().enumerate() {
            for (&end, page) in pages
                .iter_mut_from(first)
                .take_while(|(_, page)| page.members.first() <= last)
            {
                let key = PageKey { layer, last: end };
                let has_lost_entries = page.members.remove(first, last);
                if !has_lost_entries {
                    continue;
                }

                if !page.stale || page.members.is_empty() {
                    page.stale = true;
                    changed(key, page);
                }
                if page.members.is_empty() {
                    emptied.push(key);
                }
            }
        }

        for key in emptied {
            self.take(key);
        }
    }

    /// Records that an entry has come back from a delivery. Returns its page if that became stale.
    pub(crate) fn redeliver(
        &mut self,
        sequence: Sequence,
        redelivery: Redelivery,
    ) -> Option<PageKey> {
        let (key, _) = self.first_in(sequence, sequence, None).next()?;
        let page = self.layers[key.layer].get_mut(&key.last)?;
        page.redeliver(sequence, redelivery);
        if page.stale {
            return None;
        }

        page.stale = true;
        Some(key)
    }
}
