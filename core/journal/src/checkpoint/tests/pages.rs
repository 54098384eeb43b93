//! Stands in for the log by storing an index's pages in a map.

use crate::index::{Entry, Index, Lookup, Place, Request};
use crate::page::Extent;
use crate::record::{Record, Records};
use bytes::Bytes;
use packhorse_store::Load;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct PageFile(BTreeMap<Place, Bytes>);

impl PageFile {
    pub(super) fn read(&self, extent: Extent) -> Option<Bytes> {
        self.0.get(&extent.place).cloned()
    }

    pub(super) fn insert(&mut self, segment: u32, bytes: Bytes) -> Place {
        let place = Place {
            segment,
            offset: self.0.len() as u32,
        };
        self.0.insert(place, bytes);
        place
    }

    /// Writes the pages that are due, into this segment.
    pub(super) fn write(&mut self, index: &mut Index, segment: u32) {
        for draft in index.draft_pages(usize::MAX, usize::MAX, usize::MAX) {
            let place = self.insert(segment, draft.bytes.clone());
            index.place_pages(vec![draft], place);
        }
    }

    /// Applies a block, after it has refreshed a page and written new ones.
    pub(super) fn apply(&mut self, index: &mut Index, meta: &[u8], content: Place) {
        if index.can_page()
            && let Some((queue, key)) = index.pager.stale.pop()
            && let Some(extent) = index.stale_extent(queue, key)
        {
            index
                .refresh_page(queue, key, &self.0[&extent.place])
                .unwrap();
        }
        self.write(index, content.segment);
        let mut records = Records::new(meta);
        while let Some(record) = records.next().unwrap() {
            let sources = match record {
                Record::Relocate { from, .. } => vec![from],
                Record::Retain(retain) => crate::record::retained_keys(&retain).collect(),
                _ => continue,
            };
            assert!(
                index.resolve_sources(&sources).is_empty(),
                "the cache is never trimmed"
            );
        }
        index.apply(meta, content, &mut Vec::new()).unwrap();
    }

    pub(super) fn find(&self, index: &Index, load: Load) -> Vec<Entry> {
        let mut lookup = Lookup::new(Request::Bodies(load));
        while let Some(extent) = index.search(&mut lookup, |_| false) {
            lookup
                .pages
                .push((extent.place, self.0[&extent.place].clone()));
        }
        lookup.found.into_iter().map(|paged| paged.entry).collect()
    }
}
