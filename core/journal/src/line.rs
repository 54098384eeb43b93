//! A deque of index entries in ascending order of sequence, optimized for appending at the back and
//! removing at the front. An entry takes 48 bytes in it, and needs no allocation of its own.

use crate::index::{Entry, Place};
use packhorse_model::Sequence;
use std::collections::VecDeque;

/// An insertion adds one placeholder for every this many items that it has to move, up to the
/// maximum.
const MOVES_PER_PLACEHOLDER: usize = 64;
const MAX_PLACEHOLDERS: usize = 8192;

/// Up to this length a line grows in small steps, because there may be very many such lines.
const SHORT: usize = 64;

/// A segment id that never exists. It marks a removed entry, which stays in place until the line is
/// compacted.
const DEAD: u32 = u32::MAX - 1;

impl Entry {
    fn is_live(&self) -> bool {
        self.place.segment != DEAD
    }
}

/// Items sorted by sequence. `dead` counts the removed ones that still take a slot.
#[derive(Debug, Default)]
pub(crate) struct Line {
    items: VecDeque<Entry>,
    dead: usize,
}

impl Line {
    /// The number of live items.
    pub(crate) fn len(&self) -> usize {
        self.items.len() - self.dead
    }

    /// Frees spare capacity, if there is much.
    pub(crate) fn shrink(&mut self) {
        if self.items.capacity() > 4 * self.items.len() {
            self.items.shrink_to(2 * self.items.len());
        }
    }

    /// Inserts an item in order, replacing one with the same sequence.
    pub(crate) fn insert(&mut self, item: Entry) {
        let sequence = item.sequence;
        if self
            .items
            .back()
            .is_none_or(|last| last.sequence < sequence)
        {
            if self.items.len() == self.items.capacity() && self.items.len() < SHORT {
                self.items.reserve_exact(2 + self.items.len() / 8);
            }
            self.items.push_back(item);
            return;
        }
        self.insert_inside(item);
    }

    /// Inserts an item that does not belong at the end.
    ///
    /// Each such insertion shifts items, and a backlog that returns over a lane causes many. So
    /// this also fills the next gaps with dead items, which later insertions overwrite in place.
    #[cold]
    fn insert_inside(&mut self, item: Entry) {
        let at = self.position(item.sequence);
        let next = &mut self.items[at];
        // Overwrite a dead item, or one with the same sequence, without shifting anything.
        if !next.is_live() || next.sequence == item.sequence {
            self.dead -= usize::from(!next.is_live());
            *next = item;
            return;
        }

        // Rotate the insertion point to the front, and take off the next items with placeholders
        // for the gaps between them.
        let length = (at.min(self.items.len() - at) / MOVES_PER_PLACEHOLDER).min(MAX_PLACEHOLDERS);
        self.items.rotate_left(at);
        let mut following = Vec::new();
        let mut previous = item.sequence;
        while following.len() < length
            && let Some(next) = self.items.pop_front()
        {
            let gap = (next.sequence - previous)
                .saturating_sub(1)
                .min(length as u64) as usize;
            let place = Place {
                segment: DEAD,
                offset: 0,
            };
            following.extend((0..gap).map(|_| Entry {
                sequence: next.sequence - 1,
                place,
                ..item
            }));
            self.dead += gap;
            previous = next.sequence;
            following.push(next);
        }

        // Put the items back behind the new one, and undo the rotation.
        for next in following.into_iter().rev() {
            self.items.push_front(next);
        }
        self.items.push_front(item);
        self.items.rotate_right(at);
    }

    /// Position of the first item at or after `sequence`.
    fn position(&self, sequence: Sequence) -> usize {
        match self.items.front() {
            Some(front) if front.sequence < sequence => {
                // Without gaps, the difference of the sequence numbers is the position.
                let guess = (sequence - front.sequence).min(self.items.len() as u64 - 1) as usize;
                // Placeholders repeat a sequence number, so the previous item must be checked too.
                if self.items[guess].sequence == sequence
                    && self.items[guess - 1].sequence < sequence
                {
                    return guess;
                }
                self.items.partition_point(|item| item.sequence < sequence)
            }
            _ => 0,
        }
    }

    /// Removes the live items from `first` to `last`, and shows each to `on_removed` before that.
    #[inline(always)]
    pub(crate) fn remove(
        &mut self,
        first: Sequence,
        last: Sequence,
        mut on_removed: impl FnMut(&Entry),
    ) {
        let mut at = self.position(first);
        while let Some(item) = self.items.get_mut(at)
            && item.sequence <= last
        {
            if item.is_live() {
                on_removed(item);
                item.place.segment = DEAD;
                self.dead += 1;
            }
            at += 1;
        }

        // Removed items leave the front at once, and the middle once they are the majority.
        while self.items.front().is_some_and(|item| !item.is_live()) {
            self.items.pop_front();
            self.dead -= 1;
        }

        if self.dead > 64 && self.dead * 2 > self.items.len() {
            self.items.retain(Entry::is_live);
            self.dead = 0;
        }
        if self.items.is_empty() && self.items.capacity() > 512 {
            self.items.shrink_to(256);
        }
    }

    /// The live item of this sequence.
    pub(crate) fn get_mut(&mut self, sequence: Sequence) -> Option<&mut Entry> {
        let at = self.position(sequence);
        self.items
            .get_mut(at)
            .filter(|item| item.sequence == sequence && item.is_live())
    }

    pub(crate) fn contains(&self, sequence: Sequence) -> bool {
        self.items
            .get(self.position(sequence))
            .is_some_and(|item| item.sequence == sequence && item.is_live())
    }

    /// The live items from `sequence` on.
    pub(crate) fn from(&self, sequence: Sequence) -> impl Iterator<Item = &Entry> {
        self.items
            .range(self.position(sequence)..)
            .filter(|item| item.is_live())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(sequence: u64) -> Entry {
        Entry {
            sequence,
            ..crate::page::tests::entry(0)
        }
    }

    fn line(numbers: impl IntoIterator<Item = u64>) -> Line {
        let mut line = Line::default();
        for n in numbers {
            line.insert(entry(n));
        }
        line
    }

    fn live(line: &Line) -> Vec<u64> {
        line.from(0).map(|t| t.sequence).collect()
    }

    #[test]
    fn late_items_are_inserted_in_order() {
        assert_eq!(live(&line([5, 9, 7, 1, 8])), [1, 5, 7, 8, 9]);
    }

    #[test]
    fn a_long_run_enters_the_middle_with_few_moves() {
        let mut line = line((0..10_000).chain(30_000..40_000));
        let mut moves = 0;
        for n in (10_000..30_000)
            .step_by(2)
            .chain((10_001..30_000).step_by(4))
        {
            let before = line.items.len();
            line.insert(entry(n));
            moves += usize::from(line.items.len() > before);
        }
        assert!(moves < 200, "{moves}");
        for n in (10_000..30_000).rev() {
            line.insert(entry(n));
        }
        assert!(
            live(&line).into_iter().eq(0..40_000) && (0..40_000).all(|n| line.get_mut(n).is_some())
        );
        assert_eq!(line.dead, line.items.len() - 40_000);
    }

    #[test]
    fn removal_takes_ranges_and_skips_gaps() {
        let mut line = line([1, 2, 5, 6, 9]);
        let mut gone = Vec::new();
        line.remove(2, 6, |t| gone.push(t.sequence));
        assert_eq!(gone, [2, 5, 6]);
        assert_eq!(live(&line), [1, 9]);
        assert!(line.get_mut(5).is_none());
        assert!(line.get_mut(9).is_some());
        line.insert(entry(5));
        assert_eq!(live(&line), [1, 5, 9]);
        line.remove(0, u64::MAX, |_| {});
        assert!(live(&line).is_empty() && line.items.is_empty() && line.dead == 0);
    }

    #[test]
    fn removed_items_in_the_middle_are_compacted() {
        let mut line = line(0..1000);
        for n in 1..900 {
            line.remove(n, n, |_| {});
        }
        assert!(line.items.len() < 300, "{}", line.items.len());
        assert_eq!(live(&line).len(), 101);
    }
}
