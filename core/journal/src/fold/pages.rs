//! The pages of a checkpoint during recovery. Only those whose entries have changed are read.

use super::{Fold, Folded, Queue};
use crate::index::{Index, Stored};
use crate::page::{Extent, Page, PageKey, Paged};
use crate::record::End;
use crate::transactions::Refused;
use bytes::Bytes;
use packhorse_model::{EntryKey, QueueId, QueueName, Sequence};
use packhorse_store::{Recovered, RecoveredPage};
use std::collections::BTreeSet;

/// Pages kept decoded for the replay of relocations.
const MAX_DECODED: usize = 1024;

/// Returns the unverified bytes of a page, or `None` if they cannot be read.
pub(crate) type ReadPage<'a> = &'a mut dyn FnMut(Extent) -> Option<Bytes>;

fn damage(page: &Page, queue: &QueueName) -> Refused {
    Refused::Page { place: page.extent.place, queue: queue.clone(), what: page.describe_damage(queue) }
}

pub(super) fn read_entries(page: &Page, queue: &QueueName, read: ReadPage<'_>) -> Result<Vec<Paged>, Refused> {
    read(page.extent).and_then(|bytes| page.read(&bytes).ok()).ok_or_else(|| damage(page, queue))
}

/// The sorted, disjoint `marks` that overlap an inclusive range.
fn overlapping(marks: &[(Sequence, Sequence)], first: Sequence, last: Sequence) -> &[(Sequence, Sequence)] {
    &marks[marks.partition_point(|mark| mark.1 < first)..marks.partition_point(|mark| mark.0 <= last)]
}

impl From<Paged> for Folded {
    fn from(Paged { entry, note }: Paged) -> Folded {
        Folded::new(entry.sequence, entry.head, entry.stored(None))
            .with_note(note.map(|note| *note).unwrap_or_default())
    }
}

impl Queue {
    /// Puts the queue into the index, and appends what its shard recovers besides the pages on disk.
    pub(super) fn restore(self, id: QueueId, index: &mut Index, summarize: bool, out: &mut Vec<Recovered>) {
        let (rules, moving) = (index.pager.rules, index.lanes.moving(id));
        let summarize = summarize && self.entries.len() > rules.min_entries();
        index.restore_queue(id, self.facts, self.origins);
        self.pages.iter().for_each(|page| index.add_page(id, page.clone()));
        let mut listed: Vec<_> = self.paged.into_iter().map(|paged| Box::new(paged.recovered(id))).collect();
        let mut summaries: Vec<RecoveredPage> = Vec::new();
        for paged in self.entries.into_live().map(Folded::into_paged) {
            let entry = &paged.entry;
            let is_special = self.held.contains(&entry.sequence) || moving.contains(&entry.sequence);
            if summarize && !is_special && paged.note.as_ref().is_none_or(|note| note.is_pageable(usize::MAX)) {
                let open = summaries.pop_if(|page| page.count() < rules.page_entries as u64);
                let mut page = open.unwrap_or_else(|| RecoveredPage::new(id));
                page.push(entry.sequence, &entry.head, entry.length.into());
                summaries.push(page);
            } else {
                listed.push(Box::new(paged.clone().recovered(id)));
            }
            index.restore(id, paged);
        }
        listed.sort_by_key(|entry| entry.key.sequence);
        out.extend(summaries.into_iter().map(|page| Recovered::Page(Box::new(page))));
        out.extend(listed.into_iter().map(Recovered::Entry));
    }

    /// A run has ended. Moves the entries that a start treats individually into memory, and counts a delivery for the other
    /// marked ones. Afterwards no page is stale.
    pub(super) fn restart_pages(
        &mut self,
        end: End,
        moving: &BTreeSet<Sequence>,
        read: ReadPage<'_>,
    ) -> Result<(), Refused> {
        self.facts.marks.tidy(0);
        let marks = &self.facts.marks.ranges[..];
        let suspected = if end == End::Stop { &[] } else { marks };
        let is_special = |first, last| {
            [&self.held, moving].iter().any(|set| set.range(first..=last).next().is_some())
                || !overlapping(suspected, first, last).is_empty()
        };
        let due =
            self.pages.iter_after(None).filter(|(_, p)| p.stale || is_special(p.members.first(), p.members.last()));
        for key in due.map(|(key, _)| key).collect::<Vec<PageKey>>() {
            let page = self.pages.take(key).expect("it was just found");
            let refreshed = read(page.extent).and_then(|bytes| page.refresh(&bytes, |n| is_special(n, n)).ok());
            let (rest, extracted) = refreshed.ok_or_else(|| damage(&page, &self.facts.name))?;
            extracted.into_iter().for_each(|paged| self.entries.insert(paged.into()));
            if let Some(page) = rest {
                self.pages.insert(page);
            }
        }
        for page in self.pages.iter_mut() {
            for &(first, last) in overlapping(marks, page.members.first(), page.members.last()) {
                if page.members.intersects(first, last) {
                    page.count_delivery(first, last);
                }
            }
        }
        Ok(())
    }
}

impl Fold {
    /// The body of a paged entry.
    pub(super) fn paged_body(&mut self, key: EntryKey, read: ReadPage<'_>) -> Result<Option<Stored>, Refused> {
        let Some(queue) = self.queues.get(&key.queue) else { return Ok(None) };
        let Some(page) = queue.pages.find(key.sequence) else { return Ok(None) };
        if self.decoded.len() > MAX_DECODED {
            self.decoded.clear();
        }
        let bodies = self.decoded.entry(page.extent.place).or_default();
        if bodies.is_empty() {
            let entries = read_entries(page, &queue.facts.name, read)?;
            bodies.extend(entries.iter().map(|paged| (paged.entry.sequence, paged.entry.stored(None))));
        }
        Ok(bodies.binary_search_by_key(&key.sequence, |body| body.0).ok().map(|at| bodies[at].1))
    }

    pub(crate) fn pages(&self) -> impl Iterator<Item = (QueueId, &Page)> {
        self.queues.iter().flat_map(|(id, queue)| queue.pages.iter().map(|page| (*id, page)))
    }

    /// Reads all pages, so that [`Fold::finish`] lists their entries too. They stay paged in the index.
    pub(crate) fn list_pages(&mut self, read: ReadPage<'_>) -> Result<(), Refused> {
        for queue in self.queues.values_mut() {
            for page in queue.pages.iter() {
                queue.paged.extend(read_entries(page, &queue.facts.name, read)?);
            }
        }
        Ok(())
    }
}
