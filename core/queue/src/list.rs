//! One priority level: entries in ascending sequence, and which of them are ready.
//!
//! A list is a row of chunks, so that no operation touches more than a few hundred entries at any
//! depth. A removed entry leaves a tombstone. Sparse chunks are merged, which limits tombstones to
//! about twice the live entries.
//!
//! A cursor, `fresh`, walks the list to find ready entries. Those that become ready behind it are
//! indexed in `returned` or `restricted`.

use crate::entry::State;
use crate::footprint::Lazy;
use crate::lanes::Returns;
use crate::paging::Pages;
use crate::slot::Slot;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use packhorse_model::{Planted, Sequence, SortedSet, planted};

/// Entries in a full chunk.
const CHUNK: usize = 128;

/// Maximum entries of a merged chunk, which leaves space for insertions.
const WELL_FILLED: usize = CHUNK * 3 / 4;

/// An idle list with at most this many chunks drops its tombstones and spare capacity.
const SHORT_CHUNKS: usize = 4;

/// The index of a slot in its list. Inserting or removing any entry may invalidate it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    chunk: usize,
    slot: usize,
}

impl Place {
    #[inline(always)]
    fn start_of(chunk: usize) -> Place {
        Place { chunk, slot: 0 }
    }
}

/// What a browser or a lane's cursor finds next in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Ready(Sequence, Place),
    /// The next entry is staged, or a commit in progress may still insert one here.
    Pending,
    /// The page at this position must be loaded first.
    Paged(Sequence),
    End,
}

#[derive(Debug)]
struct Chunk {
    slots: Vec<Slot>,
    /// The number of tombstones in `slots`.
    tombstones: usize,
}

impl Chunk {
    fn first(&self) -> Sequence {
        self.slots[0].sequence
    }

    fn live(&self) -> usize {
        self.slots.len() - self.tombstones
    }

    /// Returns the index of the first slot at or above `sequence`.
    fn lower_bound(&self, sequence: Sequence) -> usize {
        // Without gaps, the difference of the sequence numbers is the index.
        let distance = sequence.saturating_sub(self.first());
        let guess = distance.min(self.slots.len() as u64 - 1) as usize;
        if self.slots[guess].sequence == sequence {
            return guess;
        }
        self.slots.partition_point(|slot| slot.sequence < sequence)
    }
}

#[derive(Debug, Default)]
pub(crate) struct List {
    chunks: VecDeque<Chunk>,
    /// Empty chunks, kept for reuse.
    spare: Vec<Vec<Slot>>,
    /// Ready entries in memory.
    ready: u64,
    /// Where the walk for ready entries resumes.
    fresh: Sequence,
    /// The probable place of `fresh`, which saves a search. It is checked before use.
    hint: Place,
    /// Ready entries below `fresh` that anyone may get.
    returned: Lazy<SortedSet<Sequence>>,
    /// Ready entries below `fresh` that some consumer must not get.
    restricted: Lazy<SortedSet<Sequence>>,
    /// The highest sequence number that the list has had.
    last: Option<Sequence>,
    pub(crate) returns: Returns,
    pub(crate) pages: Pages,
}

impl List {
    /// Appends an entry, whose sequence number must be higher than all others.
    #[inline(always)]
    pub(crate) fn push(&mut self, slot: Slot) {
        assert!(
            self.last.is_none_or(|last| last < slot.sequence),
            "entries enter in ascending order"
        );
        self.last = Some(slot.sequence);
        if slot.packed.state() == State::Available {
            self.ready += 1;
        }

        if self
            .chunks
            .back()
            .is_none_or(|chunk| chunk.slots.len() >= CHUNK)
        {
            self.new_chunk(self.chunks.len());
        }
        self.chunks
            .back_mut()
            .expect("there is one now")
            .slots
            .push(slot);
    }

    /// Inserts an entry in sequence order, and returns its place. Invalidates all other places.
    pub(crate) fn insert(&mut self, slot: Slot) -> Place {
        if self.last.is_none_or(|last| last < slot.sequence) {
            self.push(slot);
            let chunk = self.chunks.len() - 1;
            return Place {
                chunk,
                slot: self.chunks[chunk].slots.len() - 1,
            };
        }

        let place = self.place_for(slot.sequence);
        if slot.packed.state() == State::Available {
            let is_restricted = false;
            self.add_ready(slot.sequence, is_restricted);
        }
        self.chunks[place.chunk].slots.insert(place.slot, slot);
        place
    }

    /// Inserts a staged entry under the sequence number of a removed one, and replaces its
    /// tombstone if there is one.
    pub(crate) fn reinsert(&mut self, slot: Slot) {
        let Some(place) = self.find(slot.sequence) else {
            self.insert(slot);
            return;
        };

        let before = core::mem::replace(self.slot_mut(place), slot);
        assert_eq!(
            before.packed.state(),
            State::Gone,
            "only a tombstone is replaced"
        );
        self.chunks[place.chunk].tombstones -= 1;
    }

    /// Drops the slot of a ready or scheduled entry that no consumer has refused.
    pub(crate) fn page_out(&mut self, sequence: Sequence) {
        let place = self
            .find(sequence)
            .expect("a resident entry is in its list");
        if self.slot(place).packed.state() == State::Available {
            let is_restricted = false;
            self.remove_ready(sequence, is_restricted);
        }
        self.slot_mut(place).vacate();
        self.make_tombstone(place);
    }

    /// Undoes [`List::page_out`]. The cursors of lanes are not told, because each has either
    /// examined the entry before or stopped at its page.
    pub(crate) fn page_in(&mut self, slot: Slot) {
        if self.find(slot.sequence).is_some() {
            self.reinsert(slot);
        } else {
            let place = self.place_for(slot.sequence);
            self.chunks[place.chunk].slots.insert(place.slot, slot);
            self.last = self.last.max(Some(slot.sequence));
        }

        if slot.packed.state() == State::Available {
            self.ready += 1;
            if slot.sequence < self.fresh {
                self.returned.insert(slot.sequence);
            }
        }
    }

    /// Tells the cursors of lanes that something at this position may have become ready.
    pub(crate) fn announce(&mut self, sequence: Sequence) {
        self.returns.on_ready(sequence, self.ready);
    }

    /// The place of the entry with this number, if it is resident and ready.
    pub(crate) fn ready_at(&self, sequence: Sequence) -> Option<Place> {
        self.find(sequence)
            .filter(|place| self.slot(*place).packed.state() == State::Available)
    }

    /// Returns where to insert a sequence number, after compacting or splitting a full chunk.
    fn place_for(&mut self, sequence: Sequence) -> Place {
        let Some(chunk) = self.chunk_of(sequence) else {
            // The entry precedes all others.
            if self
                .chunks
                .front()
                .is_none_or(|chunk| chunk.slots.len() >= CHUNK)
            {
                self.new_chunk(0);
            }
            return Place::start_of(0);
        };

        let slots = &mut self.chunks[chunk].slots;
        if slots.len() >= CHUNK {
            slots.retain(Slot::is_live);
            self.chunks[chunk].tombstones = 0;
        }

        let at = self.chunks[chunk]
            .slots
            .partition_point(|slot| slot.sequence < sequence);
        if self.chunks[chunk].slots.len() < CHUNK {
            return Place { chunk, slot: at };
        }

        // The entry follows a full chunk, so it goes to the front of the next one.
        if at == CHUNK {
            if self
                .chunks
                .get(chunk + 1)
                .is_none_or(|next| next.slots.len() > WELL_FILLED)
            {
                self.new_chunk(chunk + 1);
            }
            return Place::start_of(chunk + 1);
        }

        // Split at the insertion point, because the next insertion probably follows this one.
        self.split_chunk(chunk, at);
        self.place_for(sequence)
    }

    /// Moves the slots from index `at` on into a new chunk. Invalidates all places.
    fn split_chunk(&mut self, chunk: usize, at: usize) {
        self.new_chunk(chunk + 1);
        let mut upper = core::mem::take(&mut self.chunks[chunk + 1].slots);
        upper.extend(self.chunks[chunk].slots.drain(at..));
        let upper_len = upper.len();
        self.chunks[chunk + 1].slots = upper;

        // The two halves are too large to merge again, but each may merge with its other neighbor.
        self.merge_with_neighbor(chunk + 1, upper_len);
        self.merge_with_neighbor(chunk, at);
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.spare = Vec::new();
        self.returned.release_if(SortedSet::is_empty);
        self.restricted.release_if(SortedSet::is_empty);
        self.chunks.shrink_to_fit();

        if self.chunks.len() <= SHORT_CHUNKS {
            for chunk in &mut self.chunks {
                // Copy the slots, because the allocator may ignore a request to shrink in place.
                if chunk.slots.capacity() > chunk.live() {
                    let mut slots = Vec::with_capacity(chunk.live());
                    slots.extend(chunk.slots.iter().filter(|slot| slot.is_live()));
                    *chunk = Chunk {
                        slots,
                        tombstones: 0,
                    };
                }
            }
        }
    }

    /// Inserts an empty chunk at index `at`, and reuses a spare allocation if there is one.
    #[inline(never)]
    fn new_chunk(&mut self, at: usize) {
        let slots = self.spare.pop().unwrap_or_else(|| {
            // The first chunk grows on demand, because most queues are short.
            Vec::with_capacity(if self.chunks.is_empty() { 4 } else { CHUNK })
        });
        self.chunks.insert(
            at,
            Chunk {
                slots,
                tombstones: 0,
            },
        );
    }

    /// Returns the place of the slot with this sequence number, which may be a tombstone.
    #[inline]
    pub(crate) fn find(&self, sequence: Sequence) -> Option<Place> {
        // In a steady flow, the chunks are full and have no gaps. The distance from the last chunk
        // then gives the place.
        let distance = sequence.wrapping_sub(self.chunks.back()?.first());
        let index = ((self.chunks.len() - 1) * CHUNK).wrapping_add(distance as usize);
        let guess = Place {
            chunk: index / CHUNK,
            slot: index % CHUNK,
        };
        if self.is_at(guess, sequence) {
            return Some(guess);
        }

        self.search(sequence)
    }

    #[inline(never)]
    fn search(&self, sequence: Sequence) -> Option<Place> {
        let place = self.lower_bound(sequence);
        self.is_at(place, sequence).then_some(place)
    }

    /// Returns the slot at a place that may be outdated or guessed.
    #[inline(always)]
    fn get(&self, place: Place) -> Option<&Slot> {
        self.chunks.get(place.chunk)?.slots.get(place.slot)
    }

    #[inline(always)]
    fn is_at(&self, place: Place, sequence: Sequence) -> bool {
        self.get(place)
            .is_some_and(|slot| slot.sequence == sequence)
    }

    pub(crate) fn slot(&self, place: Place) -> &Slot {
        &self.chunks[place.chunk].slots[place.slot]
    }

    pub(crate) fn slot_mut(&mut self, place: Place) -> &mut Slot {
        &mut self.chunks[place.chunk].slots[place.slot]
    }

    /// Returns the first slot above `sequence`, which may be a tombstone.
    pub(crate) fn after(&self, sequence: Sequence) -> Option<&Slot> {
        self.get(self.lower_bound(sequence.checked_add(1)?))
    }

    /// Returns the slots from `sequence` on, including tombstones.
    pub(crate) fn from(&self, sequence: Sequence) -> impl Iterator<Item = &Slot> {
        let Place { chunk, slot } = self.lower_bound(sequence);
        self.chunks
            .range(chunk.min(self.chunks.len())..)
            .flat_map(|chunk| &chunk.slots)
            .skip(slot)
    }

    /// Advances `*from` to the next entry that is ready or `also_shown`, and returns what is there.
    ///
    /// The walk stops early at a staged entry, at a page, and at `below`, from where a commit may
    /// still insert entries. Each skipped slot uses one of `steps`. `None` means that they ran out.
    pub(crate) fn visible(
        &self,
        from: &mut Sequence,
        below: Sequence,
        steps: &mut u32,
        also_shown: impl Fn(&Slot) -> bool,
    ) -> Option<Seen> {
        let mut place = self.lower_bound(*from);
        let paged_boundary = self
            .pages
            .paged_boundary_from(*from)
            .filter(|paged_boundary| *paged_boundary < below);

        loop {
            let Some(chunk) = self.chunks.get(place.chunk) else {
                return Some(paged_boundary.map_or(Seen::End, Seen::Paged));
            };
            let Some(slot) = chunk.slots.get(place.slot) else {
                place = Place::start_of(place.chunk + 1);
                continue;
            };

            if let Some(paged_boundary) = paged_boundary
                && paged_boundary <= slot.sequence
            {
                return Some(Seen::Paged(paged_boundary));
            }
            if slot.sequence >= below {
                return Some(Seen::Pending);
            }

            match slot.packed.state() {
                State::Available => return Some(Seen::Ready(slot.sequence, place)),
                State::Staged => return Some(Seen::Pending),
                _ if also_shown(slot) => return Some(Seen::Ready(slot.sequence, place)),
                _ if *steps == 0 => return None,
                _ => {
                    *steps -= 1;
                    *from = slot.sequence + 1;
                    place.slot += 1;
                }
            }
        }
    }

    /// All entries that are not gone, in order.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Slot> {
        self.chunks
            .iter()
            .flat_map(|chunk| &chunk.slots)
            .filter(|slot| slot.is_live())
    }

    /// The ready entry with the lowest number.
    pub(crate) fn peek_ready(&self) -> Option<&Slot> {
        if self.ready == 0 {
            return None;
        }

        let behind_cursor = [self.returned.first(), self.restricted.first()];
        let first = behind_cursor
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(&self.fresh);
        self.from(*first)
            .find(|slot| slot.packed.state() == State::Available)
    }

    /// Returns a lower bound of the sequence numbers of all entries, including paged ones.
    pub(crate) fn floor(&self) -> Option<Sequence> {
        let resident = self.chunks.front().map(Chunk::first);
        let paged = self.pages.summaries().next().map(|page| page.first);
        resident.into_iter().chain(paged).min()
    }

    /// Returns whether an entry is ready, or a page may have one.
    pub(crate) fn may_have_ready(&self) -> bool {
        self.ready > 0 || self.pages.paged_boundary().is_some()
    }

    /// Ready entries in memory.
    pub(crate) fn ready(&self) -> u64 {
        self.ready
    }

    /// Counts and indexes an entry that has become ready.
    #[inline(always)]
    pub(crate) fn add_ready(&mut self, sequence: Sequence, restricted: bool) {
        self.ready += 1;
        self.returns.on_ready(sequence, self.ready);
        if sequence < self.fresh {
            let set = if restricted {
                &mut self.restricted
            } else {
                &mut self.returned
            };
            set.insert(sequence);
        }
    }

    /// Undoes [`List::add_ready`].
    #[inline(always)]
    pub(crate) fn remove_ready(&mut self, sequence: Sequence, restricted: bool) {
        self.ready -= 1;
        if sequence < self.fresh {
            let set = if restricted {
                &mut self.restricted
            } else {
                &mut self.returned
            };
            let was_indexed = set.remove(&sequence);
            debug_assert!(was_indexed, "a ready entry below the walk stands in a set");
        } else if sequence == self.fresh {
            // The cursor was at this entry, and moves on to the next slot.
            self.fresh += 1;
            self.hint.slot += 1;
        }
    }

    /// Returns the first ready entry that is unrestricted or `allowed`, unless a page may have an
    /// earlier one.
    ///
    /// Restricted entries are checked from `*from` on, and `*from` advances past the refused ones.
    pub(crate) fn first_ready(
        &mut self,
        from: &mut Sequence,
        mut allowed: impl FnMut(Sequence) -> bool,
    ) -> Option<(Sequence, Place)> {
        // The ready entries behind the cursor are the oldest, so look there first.
        let returned = self.returned.first().copied();
        let mut restricted = None;
        if !self.restricted.is_empty() {
            restricted = self
                .restricted
                .range(*from..)
                .copied()
                .find(|sequence| allowed(*sequence));
            *from = restricted.unwrap_or(self.fresh);
        }

        if returned.is_some()
            && planted(Planted::ReturnToTail)
            && let Some(fresh) = self.next_fresh()
        {
            return Some(fresh);
        }

        let sequence = match (returned, restricted) {
            (Some(a), Some(b)) => a.min(b),
            (Some(a), None) | (None, Some(a)) => a,
            (None, None) => return self.next_fresh(),
        };
        let place = self.find(sequence).expect("a ready entry is in its list");
        if self
            .pages
            .paged_boundary()
            .is_some_and(|paged_boundary| paged_boundary < sequence)
        {
            return None;
        }
        Some((sequence, place))
    }

    /// Returns the first ready entry, restricted or not, unless a page may have an earlier one.
    #[inline(always)]
    pub(crate) fn oldest_ready(&mut self) -> Option<(Sequence, Place)> {
        // In a steady flow, the cursor is already at that entry.
        if self.returned.is_empty()
            && self.restricted.is_empty()
            && self.pages.paged_boundary().is_none()
            && let Some(slot) = self.get(self.hint)
            && slot.sequence == self.fresh
            && slot.packed.state() == State::Available
        {
            return Some((self.fresh, self.hint));
        }

        self.first_ready(&mut 0, |_| true)
    }

    /// Whether there is a ready entry that anyone may get.
    pub(crate) fn unrestricted_ready(&self) -> bool {
        self.ready > self.restricted.len() as u64 || self.pages.paged_boundary().is_some()
    }

    /// Ready entries at or above `from` that some consumer must not get.
    pub(crate) fn restricted_from(&self, from: Sequence) -> impl Iterator<Item = Sequence> {
        self.restricted.range(from..).copied()
    }

    /// Advances `fresh` to the next ready entry, unless a page may have an earlier one.
    fn next_fresh(&mut self) -> Option<(Sequence, Place)> {
        let ready_behind_cursor = self.returned.len() + self.restricted.len();
        if self.ready == ready_behind_cursor as u64 {
            return None;
        }

        let mut place = self.hint;
        if !self.is_at(place, self.fresh) {
            place = self.lower_bound(self.fresh);
        }

        // The counts show that a ready entry lies ahead, so the walk cannot run off the end.
        loop {
            match self.chunks[place.chunk].slots.get(place.slot) {
                Some(slot) if slot.packed.state() == State::Available => {
                    if let Some(paged_boundary) = self.pages.paged_boundary()
                        && paged_boundary < slot.sequence
                    {
                        self.fresh = self.fresh.max(paged_boundary);
                        return None;
                    }
                    self.fresh = slot.sequence;
                    self.hint = place;
                    return Some((slot.sequence, place));
                }
                Some(_) => place.slot += 1,
                None => place = Place::start_of(place.chunk + 1),
            }
        }
    }

    /// Turns a removed entry into a tombstone. Invalidates all places.
    #[inline(always)]
    pub(crate) fn make_tombstone(&mut self, place: Place) {
        let chunk = &mut self.chunks[place.chunk];
        debug_assert_eq!(
            chunk.slots[place.slot].packed.state(),
            State::Gone,
            "only what is gone is buried"
        );

        chunk.tombstones += 1;
        let live = chunk.live();
        if live == 0 {
            self.remove_chunk(place.chunk);
        } else if live <= CHUNK / 2 {
            self.merge_with_neighbor(place.chunk, live);
        }
    }

    #[inline(never)]
    fn remove_chunk(&mut self, at: usize) {
        let mut chunk = self.chunks.remove(at).expect("the chunk is there");
        chunk.slots.clear();

        // Spare chunks absorb a fluctuating depth, but must not far outnumber those in use.
        if chunk.slots.capacity() >= CHUNK || self.chunks.is_empty() {
            self.spare.push(chunk.slots);
        }
        while self.spare.len() > self.chunks.len() + 2 {
            self.spare.pop();
        }
    }

    /// Merges the chunk `at`, which has `live` entries, with a neighbor if together they have at
    /// most [`WELL_FILLED`]. This keeps chunks over a third full on average, in whatever order
    /// entries are removed. The last chunk still grows, and is never merged.
    fn merge_with_neighbor(&mut self, at: usize, live: usize) {
        let last = self.chunks.len() - 1;
        if at == last {
            return;
        }

        let fits = |other: usize| other < last && self.chunks[other].live() + live <= WELL_FILLED;
        let left = if at > 0 && fits(at - 1) {
            at - 1
        } else if fits(at + 1) {
            at
        } else {
            return;
        };

        let mut right = core::mem::take(&mut self.chunks[left + 1].slots);
        let chunk = &mut self.chunks[left];
        chunk.slots.retain(Slot::is_live);
        chunk.slots.extend(right.drain(..).filter(Slot::is_live));
        chunk.tombstones = 0;

        // Put the emptied vector back, so that its allocation becomes a spare chunk.
        self.chunks[left + 1].slots = right;
        self.remove_chunk(left + 1);
    }

    /// Returns the place of the first slot at or above `sequence`, or one past the end.
    fn lower_bound(&self, sequence: Sequence) -> Place {
        let Some(at) = self.chunk_of(sequence) else {
            return Place::default();
        };
        let slot = self.chunks[at].lower_bound(sequence);
        if slot == self.chunks[at].slots.len() {
            Place::start_of(at + 1)
        } else {
            Place { chunk: at, slot }
        }
    }

    /// The last chunk that begins at or below `sequence`.
    #[inline(always)]
    fn chunk_of(&self, sequence: Sequence) -> Option<usize> {
        // While consumers keep up, every entry is in the last chunk.
        if sequence >= self.chunks.back()?.first() {
            return Some(self.chunks.len() - 1);
        }
        self.earlier_chunk_of(sequence)
    }

    /// As [`List::chunk_of`], for a sequence number below the last chunk.
    fn earlier_chunk_of(&self, sequence: Sequence) -> Option<usize> {
        let first = self.chunks.front()?.first();
        if sequence < first {
            return None;
        }

        let mut low = 0;
        let mut high = self.chunks.len() - 1;
        let last = self.chunks[high].first();

        // Sequence numbers are almost evenly spread, so try an interpolation before the binary
        // search.
        let share = (sequence - first) as f64 / (last - first) as f64;
        let mut guess = ((share * high as f64) as usize).min(high - 1);
        for _ in 0..2 {
            if self.chunks[guess].first() > sequence {
                high = guess;
                guess = guess.saturating_sub(1).max(low);
            } else if self.chunks[guess + 1].first() <= sequence {
                low = guess + 1;
                guess = (guess + 1).min(high - 1);
            } else {
                return Some(guess);
            }
        }

        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if self.chunks[middle].first() <= sequence {
                low = middle;
            } else {
                high = middle;
            }
        }
        Some(low)
    }

    /// Checks the list's invariants, and describes a violation.
    pub(crate) fn audit(&self) -> Result<(), &'static str> {
        let mut previous = None;
        let mut ready = 0;
        let mut in_sets = 0;
        for chunk in &self.chunks {
            if chunk.slots.is_empty() {
                return Err("a chunk is empty");
            }
            let counted = chunk.slots.iter().filter(|slot| !slot.is_live()).count();
            if chunk.tombstones != counted {
                return Err("a chunk miscounts its tombstones");
            }

            for slot in &chunk.slots {
                if previous.is_some_and(|previous| previous >= slot.sequence) {
                    return Err("entries are out of order");
                }
                previous = Some(slot.sequence);

                let is_ready = slot.packed.state() == State::Available;
                let restricted = slot.packed.has(crate::slot::Flag::Restricted);
                let in_returned = self.returned.contains(&slot.sequence);
                let in_restricted = self.restricted.contains(&slot.sequence);
                let is_indexed = is_ready && slot.sequence < self.fresh;
                if in_returned != (is_indexed && !restricted)
                    || in_restricted != (is_indexed && restricted)
                {
                    return Err("an entry stands in the wrong set");
                }

                ready += u64::from(is_ready);
                in_sets += usize::from(in_returned) + usize::from(in_restricted);
            }
        }

        if ready != self.ready {
            return Err("the ready entries are miscounted");
        }
        if in_sets != self.returned.len() + self.restricted.len() {
            return Err("a set names an entry that is not in the list");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Event;
    use crate::slot::{Flag, Packed};
    use packhorse_model::{Content, ContentFormat, Head, HeadFlags, Resident};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn packed(state: State) -> Packed {
        let head = Head {
            arrived_ms: 0,
            ttl_ms: 0,
            message_format: 0,
            priority: 4,
            flags: HeadFlags::default(),
            format: ContentFormat::default(),
        };
        Packed::new(
            head,
            Content::Body(Resident {
                buffer: 1,
                offset: 0,
                length: 1,
            }),
            state,
        )
    }

    /// A list beside a map of what it should hold.
    #[derive(Default)]
    struct Pair {
        list: List,
        model: BTreeMap<Sequence, State>,
        next: Sequence,
    }

    impl Pair {
        fn push(&mut self, gap: u64, state: State) {
            self.next += gap;
            self.list.push(Slot {
                sequence: self.next,
                packed: packed(state),
            });
            self.model.insert(self.next, state);
            self.next += 1;
        }

        /// Puts one in wherever it belongs, ready at once or to come.
        fn insert(&mut self, sequence: Sequence, state: State) {
            if self.list.find(sequence).is_some() {
                // Numbers are drawn once: this one was there.
                return;
            }
            let place = self.list.insert(Slot {
                sequence,
                packed: packed(state),
            });
            assert_eq!(
                (self.list.find(sequence), self.list.slot(place).sequence),
                (Some(place), sequence)
            );
            self.model.insert(sequence, state);
            self.next = self.next.max(sequence + 1);
        }

        fn change(&mut self, sequence: Sequence, event: Event) {
            let place = self.list.find(sequence).expect("what lives is found");
            let slot = self.list.slot_mut(place);
            assert_eq!(slot.sequence, sequence);
            let transition = slot.apply(event).unwrap();
            if transition.from == State::Available {
                self.list.remove_ready(sequence, false);
            }
            if transition.to == State::Available {
                self.list.add_ready(sequence, false);
            }
            if transition.to == State::Gone {
                self.list.make_tombstone(place);
                self.model.remove(&sequence);
            } else {
                self.model.insert(sequence, transition.to);
            }
        }

        fn first(&mut self) -> Option<Sequence> {
            let first = self.list.oldest_ready().map(|(sequence, place)| {
                assert_eq!(self.list.find(sequence), Some(place));
                sequence
            });
            let expected = self
                .model
                .iter()
                .find(|(_, s)| **s == State::Available)
                .map(|(n, _)| *n);
            assert_eq!(first, expected, "the first ready entry");
            first
        }

        fn check(&self) {
            assert_eq!(self.list.audit(), Ok(()));
            let live: Vec<_> = self
                .list
                .live()
                .map(|s| (s.sequence, s.packed.state()))
                .collect();
            assert_eq!(
                live,
                self.model.iter().map(|(n, s)| (*n, *s)).collect::<Vec<_>>()
            );
            let chunks = self.list.chunks.len();
            assert!(
                chunks <= 3 + self.model.len() * 3 / CHUNK,
                "{chunks} chunks for {} entries",
                self.model.len()
            );
            assert!(self.list.spare.len() <= chunks + 2);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        #[ignore = "needs an optimized build"]
        fn a_list_is_a_sorted_map_however_long(steps in prop::collection::vec(any::<u32>(), 1..60)) {
            let mut pair = Pair::default();
            for step in steps {
                let [what, a, b, c] = step.to_le_bytes();
                let count = usize::from(a) * 4;
                let mut dice = u64::from(step);
                let mut pick = |n: usize| {
                    dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    (dice >> 33) as usize % n.max(1)
                };
                match what % 8 {
                    0 | 1 => {
                        for n in 0..count {
                            // Dense, or with gaps, some of them wide.
                            let gap = if b % 3 == 0 { 0 } else { [0, 1, 5, 1 << 40][pick(4) * usize::from(n % 64 == 0)] };
                            pair.push(gap, if n % 7 == 3 && c % 2 == 0 { State::Staged } else { State::Available });
                        }
                    }
                    2 => {
                        for _ in 0..count {
                            let Some(first) = pair.first() else { break };
                            pair.change(first, Event::Dispatch);
                        }
                    }
                    3 => {
                        // Back in some order.
                        let mut held: Vec<_> =
                            pair.model.iter().filter(|(_, s)| **s == State::Acquired).map(|(n, _)| *n).collect();
                        for _ in 0..count.min(held.len()) {
                            let sequence = held.swap_remove(pick(held.len()));
                            pair.change(sequence, Event::ReturnUnseen);
                        }
                    }
                    4 => {
                        // Gone from the front, or anywhere.
                        let mut held: Vec<_> =
                            pair.model.iter().filter(|(_, s)| **s == State::Acquired).map(|(n, _)| *n).collect();
                        for _ in 0..count.min(held.len()) {
                            let at = if b % 2 == 0 { 0 } else { pick(held.len()) };
                            pair.change(held.remove(at), Event::Acknowledge);
                        }
                    }
                    5 | 6 => {
                        // A run of numbers, somewhere; below all of them, now and then.
                        let first = if b.is_multiple_of(5) { 0 } else { pick(pair.next as usize + 2) as u64 };
                        let state = if c.is_multiple_of(3) { State::Staged } else { State::Available };
                        for sequence in first..first + count as u64 / 2 {
                            pair.insert(sequence, state);
                        }
                    }
                    _ => {
                        let staged: Vec<_> =
                            pair.model.iter().filter(|(_, s)| **s == State::Staged).map(|(n, _)| *n).collect();
                        for sequence in staged.into_iter().take(count) {
                            pair.change(sequence, if b % 4 == 0 { Event::Abandon } else { Event::Durable });
                        }
                    }
                }
                pair.first();
                pair.check();
                let between = pair.next / 2;
                let found = pair.list.find(between).map(|p| pair.list.slot(p).packed.state() != State::Gone);
                prop_assert_eq!(found.unwrap_or(false), pair.model.contains_key(&between));
            }
        }
    }

    /// A few at a time, each into a chunk that is full or at its edge: chunks of one or two entries
    /// do not pile up.
    #[test]
    #[ignore = "needs an optimized build"]
    fn entries_that_come_one_by_one_into_full_chunks_leave_no_small_ones_behind() {
        for step in [1, 2, 63, 126, 127, 128, 129, 255] {
            let mut pair = Pair::default();
            for _ in 0..4 * CHUNK {
                pair.push(1, State::Available);
            }
            for round in 0..4 * CHUNK as u64 {
                pair.insert(2 * (round * step % (4 * CHUNK as u64)), State::Available);
                pair.check();
            }
            let mut pair = Pair::default();
            for n in 0..6 * CHUNK as u64 {
                pair.push(if n.is_multiple_of(step) { 2 } else { 0 }, State::Available);
            }
            for sequence in (0..pair.next).rev() {
                pair.insert(sequence, State::Staged);
                pair.check();
            }
        }
    }

    #[test]
    fn entries_kept_from_some_are_asked_for_from_the_hint_on() {
        let mut list = List::default();
        for sequence in 0..10 {
            list.push(Slot {
                sequence,
                packed: packed(State::Available),
            });
        }
        for sequence in 0..6 {
            let place = list.find(sequence).unwrap();
            list.slot_mut(place).apply(Event::Dispatch).unwrap();
            list.remove_ready(sequence, false);
        }
        for sequence in [1, 3, 4] {
            let place = list.find(sequence).unwrap();
            list.slot_mut(place).packed.set(Flag::Restricted, true);
            list.slot_mut(place).apply(Event::ReturnUnseen).unwrap();
            list.add_ready(sequence, true);
        }
        let mut from = 0;
        let mut asked = Vec::new();
        let first = list.first_ready(&mut from, |s| {
            asked.push(s);
            s == 4
        });
        assert_eq!(
            (first.map(|f| f.0), from, asked),
            (Some(4), 4, std::vec![1, 3, 4])
        );
        let first = list.first_ready(&mut from, |_| false);
        assert_eq!(
            (first.map(|f| f.0), from),
            (Some(6), 6),
            "all are refused: the next is one that nobody had"
        );
        assert_eq!(list.first_ready(&mut 0, |_| true).map(|f| f.0), Some(1));
        assert_eq!(list.audit(), Ok(()));
    }

    #[test]
    #[should_panic(expected = "ascending")]
    fn entries_enter_in_order() {
        let mut list = List::default();
        list.push(Slot {
            sequence: 5,
            packed: packed(State::Available),
        });
        list.push(Slot {
            sequence: 5,
            packed: packed(State::Available),
        });
    }
}
