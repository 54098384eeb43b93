//! Visits ready entries in delivery order, each once for every time that it becomes ready.

use super::fingerprints::Probe;
use super::scan::{Pause, Scan};
use crate::entries::Entries;
use crate::entry::State;
use crate::list::Place;
use alloc::collections::VecDeque;
use packhorse_model::{Sequence, SortedSet};

const SEQUENCE_BITS: u32 = 60;
/// Maximum returns that are tracked at any depth.
const MAX_RETURNS: usize = 1 << 18;

/// An entry's place in delivery order: by descending priority level, then by sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(u64);

impl Position {
    pub(super) const FIRST: Position = Position(0);
    pub(super) const LAST: Position = Position(u64::MAX);

    pub(super) fn new(level: u8, sequence: Sequence) -> Position {
        assert!(
            sequence >> SEQUENCE_BITS == 0,
            "a sequence number leaves room for the level"
        );
        // The level is inverted and in the top bits, so that higher priorities sort first.
        Position(u64::from(9 - level) << SEQUENCE_BITS | sequence)
    }

    /// Returns a form that needs only the alignment of a `u32`.
    pub(super) fn halves(self) -> (u32, u32) {
        ((self.0 >> 32) as u32, self.0 as u32)
    }

    pub(super) fn from_halves((high, low): (u32, u32)) -> Position {
        Position(u64::from(high) << 32 | u64::from(low))
    }

    pub(super) fn level(self) -> u8 {
        9 - (self.0 >> SEQUENCE_BITS) as u8
    }

    pub(super) fn sequence(self) -> Sequence {
        self.0 & ((1 << SEQUENCE_BITS) - 1)
    }

    /// The place of the ready entry at this position.
    pub(super) fn place_in(self, entries: &Entries) -> Place {
        entries
            .find(self.level(), self.sequence())
            .expect("a ready entry is in its list")
    }
}

/// Records which entries have become ready. A cursor catches up with the log only when it is used,
/// so an idle cursor costs nothing.
#[derive(Debug, Default)]
pub(super) struct ReadyLog {
    /// Per level, no entry from this one on has been ready yet.
    end: [Sequence; 10],
    /// The latest entries that became ready below `end`, where cursors may have passed them.
    returns: VecDeque<Position>,
    /// The number of entries ever added to `returns`.
    total: u64,
    /// A cursor with more returns than this to visit starts over. The limit grows with the queue,
    /// which keeps that cost proportional to the returns.
    limit: usize,
}

impl ReadyLog {
    pub(super) fn new(end: Sequence) -> ReadyLog {
        ReadyLog {
            end: [end; 10],
            ..ReadyLog::default()
        }
    }

    /// Records that an entry has become ready, in a queue of `depth` entries.
    pub(super) fn push(&mut self, position: Position, depth: u64) {
        self.limit = (depth as usize / 4).clamp(64, MAX_RETURNS);

        let end = &mut self.end[usize::from(position.level())];
        if position.sequence() >= *end {
            *end = position.sequence() + 1;
        } else {
            self.returns.push_back(position);
            self.total += 1;
            let excess = self.returns.len().saturating_sub(self.limit);
            self.returns.drain(..excess);
        }
    }
}

/// How far a search or an index has examined the ready entries.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    /// Per level, the ready entries below this one were passed or are in `revisit`.
    from: [Sequence; 10],
    /// Entries that have become ready behind the cursor.
    revisit: SortedSet<Position>,
    /// How many of the log's returns the cursor has taken in.
    returns_seen: u64,
}

impl Cursor {
    pub(super) fn has_moved(&self) -> bool {
        self.from != [0; 10]
    }

    /// Moves past the entry that the latest peek has found.
    pub(super) fn pass(&mut self, position: Position) {
        if !self.revisit.remove(&position) {
            self.from[usize::from(position.level())] = position.sequence() + 1;
        }
    }

    /// Makes the cursor visit a position again. With too many of those, the cursor starts over.
    pub(super) fn reconsider(&mut self, position: Position, log: &ReadyLog) {
        if self.revisit.len() > log.limit {
            *self = Cursor::default();
        } else if position < self.start_of(position.level()) {
            self.revisit.insert(position);
        }
    }

    /// Returns the next of all ready entries, or the position of a page that may have it.
    pub(super) fn peek(
        &mut self,
        log: &ReadyLog,
        scan: &mut Scan<'_>,
    ) -> Result<Option<Position>, Pause> {
        self.catch_up(log, scan)?;
        let returned = self.first_returned(scan)?;

        for level in (0..10).rev() {
            if let Some(sequence) = self.peek_level(level, log, scan)? {
                return Ok(earlier(returned, Some(Position::new(level, sequence))));
            }
        }
        Ok(returned)
    }

    /// Advances the cursor of one level to its next ready entry, and returns that entry's sequence
    /// number. If a page may have an earlier entry, returns the page's position instead.
    #[inline(always)]
    fn peek_level(
        &mut self,
        level: u8,
        log: &ReadyLog,
        scan: &mut Scan<'_>,
    ) -> Result<Option<Sequence>, Pause> {
        let from = &mut self.from[usize::from(level)];
        let end = log.end[usize::from(level)];
        if let Some(list) = scan.entries.list(level)
            && *from < end
            && list.may_have_ready()
        {
            let paged_boundary = list
                .pages
                .paged_boundary_from(*from)
                .filter(|paged_boundary| *paged_boundary < end);
            let limit = paged_boundary.unwrap_or(end);
            for slot in list.from(*from).take_while(|slot| slot.sequence < limit) {
                if slot.packed.state() == State::Available {
                    return Ok(Some(slot.sequence));
                }
                *from = slot.sequence + 1;
                scan.spend(1)?;
            }

            if paged_boundary.is_some() {
                return Ok(paged_boundary);
            }
        }

        *from = end;
        Ok(None)
    }

    /// Returns the next of the entries that an index finds through `probe`. This does not read the
    /// log, so the caller must pass each entry that the index gains to [`Cursor::reconsider`].
    pub(super) fn peek_among(
        &mut self,
        probe: impl Fn(Position) -> Option<Probe>,
        scan: &mut Scan<'_>,
    ) -> Result<Option<Position>, Pause> {
        let mut from = Position::FIRST;
        let next = loop {
            let Some(found) = probe(from) else { break None };
            let start = self.start_of(found.position().level());
            match found {
                Probe::Candidate(next) if next >= start => break Some(next),
                Probe::Skip(next) if next > start => {
                    from = next;
                    self.from[usize::from(next.level())] = next.sequence();
                    scan.spend(1)?;
                }
                // The cursor has already passed this result, so probe again from the cursor.
                _ => from = start,
            }
        };

        Ok(earlier(self.first_returned(scan)?, next))
    }

    /// Returns the first position of a level that the cursor has not passed.
    fn start_of(&self, level: u8) -> Position {
        Position::new(level, self.from[usize::from(level)])
    }

    /// Notes the entries that have become ready behind the cursor, or starts over if the log no
    /// longer has them all.
    fn catch_up(&mut self, log: &ReadyLog, scan: &mut Scan<'_>) -> Result<(), Pause> {
        while self.returns_seen < log.total {
            let missed = (log.total - self.returns_seen) as usize;
            if missed > log.returns.len() || !self.has_moved() {
                *self = Cursor {
                    returns_seen: log.total,
                    ..Cursor::default()
                };
            } else {
                self.returns_seen += 1;
                self.reconsider(log.returns[log.returns.len() - missed], log);
                scan.spend(1)?;
            }
        }
        Ok(())
    }

    /// Returns the first position to revisit, after dropping those that are no longer ready.
    fn first_returned(&mut self, scan: &mut Scan<'_>) -> Result<Option<Position>, Pause> {
        while let Some(&position) = self.revisit.first()
            && !scan.may_be_ready(position)
        {
            self.revisit.pop_first();
            scan.spend(1)?;
        }
        Ok(self.revisit.first().copied())
    }
}

pub(super) fn earlier(a: Option<Position>, b: Option<Position>) -> Option<Position> {
    a.into_iter().chain(b).min()
}
