//! A *search* is a selector with a cursor. Consumers with the same selector share one, and it
//! outlives them for a while, so that their successors do not examine the same messages again.
//!
//! A selector that requires `field = literal` visits only that value's entries in the field's
//! index, and is woken only by them.

use super::Digest;
use super::cursor::{Cursor, Position, ReadyLog};
use super::index::Index;
use super::scan::{Pause, SCAN_STEPS, Scan};
use super::sets::SetsByDigest;
use crate::input::Effect;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, Seed, SortedMap, SortedSet};
use packhorse_selector::{Field, Fields, Selector};
use slab::Slab;

/// Maximum fields that one queue indexes. A selector on any other field examines every entry.
const MAX_INDEXES: usize = 4;
/// Searches that are kept without a consumer.
const MAX_UNUSED: usize = 64;

pub(super) type SearchId = usize;

#[derive(Clone, Debug, Default)]
pub(super) struct Search {
    pub(super) selector: Option<Arc<Selector>>,
    pub(super) cursor: Cursor,
    /// The broker whose consumers use the search, or `None` for local ones.
    pub(super) peer: Option<BrokerId>,
    /// The index, and the value to look up in it.
    lookup: Option<(usize, Digest)>,
    users: usize,
    pub(super) is_shared: bool,
    /// The search has reached its end, and no entry has become ready for it since.
    is_exhausted: bool,
}

#[derive(Debug)]
struct FieldIndex {
    /// Any selector with an equality on the field. It is kept because it owns the field's name.
    example: Arc<Selector>,
    index: Index,
    /// The searches for each value.
    searches: SetsByDigest<SearchId>,
    /// The index is brought up to date only while it has users.
    users: usize,
}

fn indexed_field(example: &Selector) -> Field<'_> {
    let (field, _) = example
        .equality()
        .expect("an index is made for an equality");
    field
}

/// Returns a selector's text, which is empty for no selector.
pub(super) fn text(selector: Option<&Arc<Selector>>) -> &str {
    selector.map_or("", |selector| selector.text())
}

#[derive(Debug, Default)]
pub(super) struct Searches {
    all: Slab<Search>,
    shared: SortedMap<Box<str>, SearchId>,
    unused: VecDeque<SearchId>,
    indexes: Vec<FieldIndex>,
    /// Exhausted searches without an index, which every new entry wakes.
    sleeping: SortedSet<SearchId>,
    /// Searches whose users are to try again.
    woken: Vec<SearchId>,
}

impl Searches {
    pub(super) fn get_mut(&mut self, id: SearchId) -> &mut Search {
        &mut self.all[id]
    }

    /// Returns the search that local consumers with this selector share.
    pub(super) fn share(&mut self, selector: Option<&Arc<Selector>>, seed: Seed) -> SearchId {
        if let Some(&id) = self.shared.get(text(selector)) {
            self.unused.retain(|unused| *unused != id);
            return self.acquire(id);
        }

        let id = self.begin(selector.cloned(), None, seed);
        self.all[id].is_shared = true;
        self.shared.insert(text(selector).into(), id);
        id
    }

    /// Creates a search with one user, and with an index if the selector allows that.
    pub(super) fn begin(
        &mut self,
        selector: Option<Arc<Selector>>,
        peer: Option<BrokerId>,
        seed: Seed,
    ) -> SearchId {
        let lookup = selector.as_ref().and_then(|selector| {
            let (_, literal) = selector.equality()?;
            let value = seed.digest(literal);
            Some((self.index_for(selector)?, value))
        });
        self.insert(Search {
            selector,
            peer,
            lookup,
            ..Search::default()
        })
    }

    /// Gives one user of a shared search a private copy, so that it can skip entries without hiding
    /// them from the others. Returns `None` if the search is private already.
    pub(super) fn unshare(&mut self, id: SearchId) -> Option<SearchId> {
        if !self.all[id].is_shared {
            return None;
        }

        let shared = self.all[id].clone();
        let copy = self.insert(Search {
            users: 0,
            is_shared: false,
            is_exhausted: false,
            ..shared
        });
        self.release(id);
        Some(copy)
    }

    /// Removes one user from a search. An unused, shared search is kept for later consumers if it
    /// has made progress.
    pub(super) fn release(&mut self, id: SearchId) {
        let search = &mut self.all[id];
        search.users -= 1;
        if let Some((at, _)) = search.lookup {
            self.indexes[at].users -= 1;
        }

        if search.users == 0 && search.is_shared && search.cursor.has_moved() {
            self.unused.push_back(id);
            self.trim_unused(MAX_UNUSED);
        } else if search.users == 0 {
            self.delete(id);
        }
    }

    fn insert(&mut self, search: Search) -> SearchId {
        let lookup = search.lookup;
        let id = self.all.insert(search);
        if let Some((at, value)) = lookup {
            self.indexes[at].searches.insert(value, id);
        }
        self.acquire(id)
    }

    /// Adds one user to a search and to its index.
    fn acquire(&mut self, id: SearchId) -> SearchId {
        self.all[id].users += 1;
        if let Some((at, _)) = self.all[id].lookup {
            self.indexes[at].users += 1;
        }
        id
    }

    fn trim_unused(&mut self, keep: usize) {
        while self.unused.len() > keep
            && let Some(id) = self.unused.pop_front()
        {
            self.delete(id);
        }
    }

    fn delete(&mut self, id: SearchId) {
        let search = self.all.remove(id);
        self.sleeping.remove(&id);
        if let Some((at, value)) = search.lookup {
            self.indexes[at].searches.remove(value, id);
        }
        if search.is_shared {
            self.shared.remove(text(search.selector.as_ref()));
        }
    }

    /// Returns the index of a selector's field, after creating it if there is a free or unused
    /// slot.
    fn index_for(&mut self, selector: &Arc<Selector>) -> Option<usize> {
        let field = indexed_field(selector);
        if let Some(at) = self
            .indexes
            .iter()
            .position(|index| indexed_field(&index.example) == field)
        {
            return Some(at);
        }

        let new = FieldIndex {
            example: selector.clone(),
            index: Index::default(),
            searches: SetsByDigest::default(),
            users: 0,
        };
        if self.indexes.len() < MAX_INDEXES {
            self.indexes.push(new);
            return Some(self.indexes.len() - 1);
        }

        let at = self.indexes.iter().position(|index| index.users == 0)?;
        // Unused searches may still refer to the old index.
        self.trim_unused(0);
        self.indexes[at] = new;
        Some(at)
    }

    pub(super) fn indexes_mut(&mut self) -> impl Iterator<Item = &mut Index> {
        self.indexes.iter_mut().map(|field| &mut field.index)
    }

    /// Extends each index in use by one slice. Returns whether more can be done at once.
    pub(super) fn update_indexes(
        &mut self,
        log: &ReadyLog,
        scan: &mut Scan<'_>,
        out: &mut Vec<Effect>,
    ) -> bool {
        let mut has_more = false;
        let seed = scan.seed;
        for FieldIndex {
            example,
            index,
            searches,
            ..
        } in self.indexes.iter_mut().filter(|field| field.users > 0)
        {
            let field = indexed_field(example);
            let value_of =
                |fields: &dyn Fields| fields.get(field).key().map(|key| seed.digest(key));

            *scan.steps = SCAN_STEPS;
            while let Ok(Some((value, position))) = index.advance(value_of, log, scan, out) {
                // Show the newly indexed entry to the searches for its value.
                for id in searches.get(value, 0) {
                    self.all[id].cursor.reconsider(position, log);
                    if core::mem::take(&mut self.all[id].is_exhausted) {
                        self.woken.push(id);
                    }
                    *scan.steps = scan.steps.saturating_sub(1);
                }
            }
            has_more |= *scan.steps == 0;
        }
        has_more
    }

    pub(super) fn is_indexing(&self) -> bool {
        self.indexes
            .iter()
            .any(|field| field.users > 0 && field.index.frontier().is_some())
    }

    /// Returns the position from which a search's index is incomplete, if it is.
    pub(super) fn frontier(&self, id: SearchId) -> Option<Position> {
        let (at, _) = self.all[id].lookup?;
        self.indexes[at].index.frontier()
    }

    /// Returns whether no ready entry is left for a search, as of the last dispatch.
    pub(super) fn is_complete(&self, id: SearchId) -> bool {
        self.all[id].is_exhausted && self.frontier(id).is_none()
    }

    /// Returns the next entry that a search has to examine. If there is none, a new one will wake
    /// the search.
    pub(super) fn peek(
        &mut self,
        id: SearchId,
        log: &ReadyLog,
        scan: &mut Scan<'_>,
    ) -> Result<Option<Position>, Pause> {
        let Search {
            cursor,
            lookup,
            is_exhausted,
            ..
        } = &mut self.all[id];
        let next = match *lookup {
            Some((at, value)) => {
                cursor.peek_among(|from| self.indexes[at].index.probe(value, from), scan)?
            }
            None => cursor.peek(log, scan)?,
        };

        *is_exhausted = next.is_none();
        if next.is_none() && lookup.is_none() {
            self.sleeping.insert(id);
        }
        Ok(next)
    }

    /// Makes every search start over.
    pub(super) fn restart(&mut self) {
        for (id, search) in &mut self.all {
            search.cursor = Cursor::default();
            search.is_exhausted = false;
            self.woken.push(id);
        }
    }

    pub(super) fn wake_sleeping(&mut self) {
        while let Some(id) = self.sleeping.pop_first() {
            self.all[id].is_exhausted = false;
            self.woken.push(id);
        }
    }

    pub(super) fn take_woken(&mut self) -> impl Iterator<Item = (SearchId, Option<BrokerId>)> {
        self.woken
            .drain(..)
            .filter_map(|id| Some((id, self.all.get(id)?.peer)))
    }
}
