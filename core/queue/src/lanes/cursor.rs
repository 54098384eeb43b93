//! Finds the next entry for a lane in queue order, without looking at the same ineligible entries
//! again.

use crate::footprint::Lazy;
use crate::indexed::{IndexedEntries, Preferred};
use crate::input::{Effect, Turn};
use crate::list::{List, Place, Seen};
use crate::matching::{Contents, Merge};
use crate::slot::Slot;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, Origin, Sequence, SortedSet};

/// Maximum entries that one call skips, which bounds a turn.
pub(super) const SKIP_BUDGET: u32 = 4096;

/// Returns how many returned entries are remembered for a list with `ready` ready entries. A cursor
/// that misses more rescans the list. The limit grows with the list, so that rescans cost a
/// constant amount per return.
fn tracking_limit(ready: u64) -> usize {
    (ready as usize / 8).max(64)
}

/// The latest entries of a list that became ready behind some cursor.
#[derive(Debug, Default)]
pub(crate) struct Returns {
    /// No cursor has passed this sequence number.
    horizon: Sequence,
    latest: Lazy<VecDeque<Sequence>>,
    /// The number of returns ever added to `latest`.
    total: u64,
}

impl Returns {
    pub(crate) fn has_cursors(&self) -> bool {
        self.horizon > 0
    }

    /// Notes that an entry became ready, in a list that now has `ready` such entries.
    #[inline]
    pub(crate) fn on_ready(&mut self, sequence: Sequence, ready: u64) {
        if sequence < self.horizon {
            self.push(sequence, ready);
        }
    }

    #[cold]
    fn push(&mut self, sequence: Sequence, ready: u64) {
        self.latest.push_back(sequence);
        self.total += 1;
        let excess = self.latest.len().saturating_sub(tracking_limit(ready));
        self.latest.drain(..excess);
    }
}

/// A lane's position in one queue. A cursor does not look at an ineligible entry again, so replace
/// it when the rule for eligibility changes.
#[derive(Clone, Debug, Default)]
pub struct LaneCursor {
    levels: Vec<LevelCursor>,
    /// The entry that was found last, if it overtakes others of its level.
    out_of_order: Option<Sequence>,
    /// The peer's searches by selector were restarted for this cursor.
    pub(crate) has_restarted_searches: bool,
}

#[derive(Clone, Debug, Default)]
struct LevelCursor {
    level: u8,
    /// Ready entries below this one are ineligible or in `revisit`.
    from: Sequence,
    /// Entries below `from` that have become ready since the cursor passed them.
    revisit: SortedSet<Sequence>,
    /// [`Returns::total`] when the cursor last caught up.
    returns_seen: u64,
}

/// Whether a queue has an entry for a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// No eligible entry is ready.
    Empty,
    /// An eligible entry is ready, or a page that may have one is being loaded.
    Ready,
    /// The search has used up its budget. Ask again in the next turn.
    Searching,
}

impl LaneCursor {
    /// Returns the cursor of a level, which is created if necessary.
    fn level(&mut self, level: u8) -> &mut LevelCursor {
        if let Some(at) = self.levels.iter().position(|cursor| cursor.level == level) {
            return &mut self.levels[at];
        }

        self.levels.reserve_exact(1);
        self.levels.push_mut(LevelCursor {
            level,
            ..LevelCursor::default()
        })
    }

    /// Moves past the entry that was found last.
    pub(super) fn advance(&mut self, level: u8, sequence: Sequence) {
        if self.out_of_order.take() == Some(sequence) {
            return;
        }

        let cursor = self.level(level);
        if !cursor.revisit.remove(&sequence) {
            cursor.from = sequence + 1;
        }
    }

    /// Returns whether an `eligible` entry is ready.
    pub(crate) fn backlog(
        &mut self,
        entries: &mut IndexedEntries,
        mut eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) -> Backlog {
        let mut budget = SKIP_BUDGET;
        match self.next_eligible(entries, &mut budget, &mut eligible) {
            Ok(_) => Backlog::Ready,
            Err(backlog) => backlog,
        }
    }

    /// Returns whether an `eligible` entry is ready that the peer's selectors and groups allow.
    pub(crate) fn backlog_matching(
        &mut self,
        entries: &mut IndexedEntries,
        peer: BrokerId,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        contents: &mut dyn Contents,
        turn: &Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Backlog {
        if !entries.matching().restricts(peer) {
            return self.backlog(entries, eligible);
        }

        let Some(mut merge) = Merge::begin(entries, peer, self, eligible, contents, turn) else {
            // Local consumers choose first, and may leave something.
            return Backlog::Ready;
        };
        match merge.next(entries, out) {
            Ok(_) => Backlog::Ready,
            Err(backlog) => backlog,
        }
    }

    /// Returns the level and place of the first eligible entry, or why there is none.
    pub(super) fn next_eligible(
        &mut self,
        entries: &mut IndexedEntries,
        budget: &mut u32,
        eligible: &mut impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) -> Result<(u8, Place), Backlog> {
        let mut accepts = |slot: &Slot, origin: Option<Origin>| {
            eligible(slot.sequence, slot.packed.length(), origin.as_ref())
        };

        match entries.preferred_entry() {
            Some(Preferred::Resident { level, place }) => {
                let slot = entries.slot(level, place);
                if accepts(slot, entries.base.origin_of(slot.sequence)) {
                    self.out_of_order = Some(slot.sequence);
                    return Ok((level, place));
                }
            }
            Some(Preferred::Loading) => return Err(Backlog::Ready),
            None => {}
        }
        self.out_of_order = None;

        for level in (0..10).rev() {
            let reader = entries.base.reader();
            let Some(list) = reader.list(level).filter(|list| list.may_have_ready()) else {
                continue;
            };

            let cursor = self.level(level);
            let is_eligible = |slot: &Slot| accepts(slot, reader.origin(slot.sequence));
            let mut wanted_page = None;
            let found = cursor.seek(list, budget, is_eligible, |sequence| {
                wanted_page = Some(sequence)
            });

            if let Some(sequence) = wanted_page {
                entries.want_page(level, sequence);
            }
            cursor.watch_returns(entries.base.list_mut(level), found.is_ok());
            if found != Err(Backlog::Empty) {
                return found.map(|place| (level, place));
            }
        }
        Err(Backlog::Empty)
    }
}

impl LevelCursor {
    /// Notes the entries that have become ready behind the cursor, or starts over if there are too
    /// many.
    fn catch_up(&mut self, list: &List) {
        let Returns { latest, total, .. } = &list.returns;
        let missed = (total - self.returns_seen) as usize;
        self.returns_seen = *total;

        let is_too_far_behind =
            missed > latest.len() || self.revisit.len() > tracking_limit(list.ready());
        if is_too_far_behind {
            self.from = 0;
            self.revisit = SortedSet::new();
        } else if missed > 0 {
            self.revisit.extend(
                latest
                    .range(latest.len() - missed..)
                    .filter(|sequence| **sequence < self.from)
                    .copied(),
            );
        }
    }

    /// Makes the list record the entries that become ready behind this cursor. That includes an
    /// entry that was just found, because the caller may advance past it.
    #[inline]
    fn watch_returns(&self, list: &mut List, has_found: bool) {
        let passed = self.from + u64::from(has_found);
        list.returns.horizon = list.returns.horizon.max(passed);
    }

    /// Returns the first eligible entry, or why there is none. Calls `want` with a position that
    /// must be loaded.
    fn seek(
        &mut self,
        list: &List,
        budget: &mut u32,
        mut eligible: impl FnMut(&Slot) -> bool,
        want: impl FnOnce(Sequence),
    ) -> Result<Place, Backlog> {
        self.catch_up(list);

        // Returned entries are older than those ahead of the cursor, so they come first.
        while let Some(&sequence) = self.revisit.first() {
            match list.ready_at(sequence) {
                Some(place) if eligible(list.slot(place)) => return Ok(place),
                None if list.pages.may_be_ready(sequence) => {
                    want(sequence);
                    return Err(Backlog::Ready);
                }
                _ => {}
            }
            self.revisit.pop_first();
            *budget = budget.checked_sub(1).ok_or(Backlog::Searching)?;
        }

        loop {
            let seen = list.visible(&mut self.from, Sequence::MAX, budget, |_| false);
            match seen.ok_or(Backlog::Searching)? {
                Seen::Ready(sequence, place) if eligible(list.slot(place)) => {
                    self.from = sequence;
                    return Ok(place);
                }
                Seen::Ready(sequence, _) => self.from = sequence + 1,
                Seen::Paged(sequence) => {
                    want(sequence);
                    return Err(Backlog::Ready);
                }
                Seen::Pending | Seen::End => return Err(Backlog::Empty),
            }
            *budget = budget.checked_sub(1).ok_or(Backlog::Searching)?;
        }
    }
}
