//! Suspects: entries that may have been with a consumer when the process died, and the guard against one that kills it again and
//! again (`docs/decisions/0010-poison-guard.md`).
//!
//! Must not know: how a crash is told from a stop, or which crash an entry is blamed for; the store does. A suspect is dispatched
//! only under a mark that names it, until it has come back from one delivery. Those that were blamed once go in small groups, each on
//! probation while all others wait, and one that was blamed twice goes alone; so the next crash is blamed on few, and the one after
//! that on one.

use crate::context::Context;
use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::{Empty, Lazy};
use crate::history::NONE;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::list::Place;
use crate::relocate::{CRASH_DETAIL, Cause, Relocations};
use crate::slot::{Flag, Packed, Slot};
use alloc::vec::Vec;
use packhorse_model::{QueueId, Reason, Sequence};
use packhorse_store::{Blame, Op, PASSED};

/// Crashes in a row after which an entry goes to the dead-letter queue.
pub const CRASHES: u32 = 3;

/// How long suspects that were blamed before keep all others waiting at most, while their consumers say nothing, µs; then they have
/// passed. A client that settles hundreds at once gets them at this pace.
pub const PROBATION_US: u64 = 100_000;

/// The same for one that had passed when the next crash came: perhaps it takes longer.
pub const LONG_PROBATION_US: u64 = 400_000;

/// In this time each consumer with credit has its turn, µs, however many there are and even if all others say nothing, because nobody is
/// at the end of their connections any more: probations share it. (A consumer with credit gets what is ready within a second, I9 of the
/// checker; the rest is for flushes.)
pub const ROUND_US: u64 = 600_000;

/// One that had passed in so many crashes in a row does not pass any more: each crash within ten seconds is blamed on it.
pub const PASSES: u32 = 2;

/// Most suspects on probation together, which were blamed once. About as many as there are groups when a thousand were blamed, so
/// that to look through the groups and through one group takes about as long.
pub const GROUP: usize = 32;

/// A mark that was durable so long ago, seconds, no longer tells when its suspect is dispatched: it is marked again.
const FRESH_S: u16 = 2;

/// Most entries that are marked at once.
const WINDOW: u64 = 4096;

/// What is doubtful about an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// It is no suspect.
    #[default]
    No,
    /// It must be marked first.
    Suspect,
    /// It has a mark of its own; until that is durable the entry is held.
    Marked,
}

/// What a queue keeps about its suspects; what each of them needs is in its history.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// None has this number or a higher one.
    below: Sequence,
    /// Those that go to the dead-letter queue, until the queue is dispatched for the first time.
    to_quarantine: Vec<(u8, Sequence)>,
    /// Those that were blamed before and were marked last, together.
    group: Vec<(u8, Sequence)>,
    /// Of these, those that are with consumers and have not passed: level, number, when they were given in broker time, ms.
    out: Vec<(u8, Sequence, u64)>,
    /// When they may pass, monotonic µs.
    until_us: u64,
    /// That time has come. As long as nothing else goes, they do not pass: there is nobody else to blame.
    over: bool,
}

impl Empty for Suspects {
    const EMPTY: &'static Suspects = &Suspects {
        below: 0,
        to_quarantine: Vec::new(),
        group: Vec::new(),
        out: Vec::new(),
        until_us: 0,
        over: false,
    };
}

impl Suspects {
    /// Whether there were any in this run.
    pub(crate) fn any(&self) -> bool {
        self.below > 0
    }

    /// Whether all others wait for some on probation.
    pub(crate) fn wait(&self) -> bool {
        !self.out.is_empty()
    }

    /// Whether this one does not wait: it belongs to those on probation.
    fn belongs(&self, slot: &Slot) -> bool {
        self.group.contains(&(slot.packed.level(), slot.sequence))
    }

    /// When that ends at the latest, µs.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        (self.wait() && !self.over).then_some(self.until_us)
    }

    /// An entry has left its consumer's hands.
    #[cold]
    pub(crate) fn back(&mut self, level: u8, sequence: Sequence) {
        self.out.retain(|(l, s, _)| (*l, *s) != (level, sequence));
    }

    pub(crate) fn is_suspect(&self, entries: &Entries, sequence: Sequence, history: u32) -> bool {
        sequence < self.below && is_doubted(entries, history)
    }

    /// A suspect is there again.
    pub(crate) fn recover(
        &mut self,
        entries: &mut Entries,
        &Slot { sequence, packed }: &Slot,
        blame: Blame,
    ) {
        let h = entries.histories_mut().get_mut(packed.history);
        h.doubt = Doubt::Suspect;
        h.crashes = blame.crashes().min(u32::from(u8::MAX)) as u8;
        h.passed = blame.passed().min(u32::from(u8::MAX)) as u8;
        self.below = self.below.max(sequence + 1);
        if blame.crashes() >= CRASHES {
            self.to_quarantine.push((packed.level(), sequence));
        }
    }

    /// Precedes each dispatch of a queue that has or had suspects. Dead-letters those that have killed the process too
    /// often. In a dead-letter queue they stay: there is nowhere further to go, and its consumers know what it holds.
    #[cold]
    pub(crate) fn before_dispatch(
        &mut self,
        cx: &mut Context<'_, '_>,
        relocations: &mut Lazy<Relocations>,
    ) {
        self.over = self.until_us <= cx.turn.now.mono_us;
        for (level, sequence) in core::mem::take(&mut self.to_quarantine) {
            let Some(place) = cx.entries.find(level, sequence) else {
                continue;
            };
            if cx.entries.base.dead_letters()
                || cx.entries.slot(level, place).packed.state() != State::Available
            {
                continue;
            }
            let cause = Cause::Letter {
                reason: Reason::BrokerCrash,
                detail: CRASH_DETAIL.into(),
            };
            relocations.divert(cx, level, place, cause);
        }
    }

    /// Whether one that is next must wait because others are on probation. If their time is over, they pass now.
    #[cold]
    pub(crate) fn waits_for_probation(
        &mut self,
        cx: &mut Context<'_, '_>,
        slot: &Slot,
        suspect: bool,
    ) -> bool {
        if suspect && self.belongs(slot) {
            return false;
        }
        if self.over {
            self.pass(cx.entries, cx.turn);
        }
        self.wait()
    }

    /// Those on probation have passed: the next crash is blamed on others. What is marked next is in this batch or a later one, so
    /// that this is durable before any of it is given.
    fn pass(&mut self, entries: &IndexedEntries, turn: &mut Turn<'_>) {
        let mut out = core::mem::take(&mut self.out);
        out.sort_unstable();
        out.retain(|(level, sequence, _)| {
            let place = entries
                .find(*level, *sequence)
                .expect("what a consumer holds is in its list");
            let history = entries.slot(*level, place).packed.history;
            u32::from(entries.base.histories().get(history).passed) < PASSES
        });
        let passed = Vec::from_iter(
            out.into_iter()
                .map(|(_, sequence, given_ms)| (sequence, given_ms)),
        );
        push_marks(entries.id(), &passed, PASSED, turn);
    }

    /// Whether a suspect that is next may go now. If not, it and all suspects that present credit could take are being marked.
    #[cold]
    pub(crate) fn try_release_suspect(&mut self, cx: &mut Context<'_, '_>, slot: &Slot) -> bool {
        let h = cx.entries.base.histories().get(slot.packed.history);
        let fresh =
            h.doubt == Doubt::Marked && seconds(cx.turn).wrapping_sub(h.marked_s) <= FRESH_S;
        if fresh && (h.crashes == 0 || self.belongs(slot)) {
            return true;
        }
        if self.wait() || (h.crashes > 0 && self.marking_group(cx.entries)) {
            // Its mark is too old by now, and those that were marked with it are out; or others come first.
            return false;
        }
        self.mark_suspects(cx.entries, slot.packed.level(), slot.sequence, cx.turn);
        cx.turn.batch.require_flush();
        false
    }

    /// Whether the mark of a group is on its way.
    fn marking_group(&self, entries: &IndexedEntries) -> bool {
        // One that went meanwhile, purged or moved, keeps nobody waiting.
        let mut slots = self
            .group
            .iter()
            .filter_map(|&(level, sequence)| entries.base.slot_at(level, sequence));
        slots.any(|slot| slot.packed.has(Flag::Held) && slot.packed.state() != State::Gone)
    }

    /// Marks the suspects from this one on, as many as there is credit for: those that were never blamed, or a group of those that
    /// were blamed once, or one that was blamed more often.
    fn mark_suspects(
        &mut self,
        entries: &mut IndexedEntries,
        level: u8,
        from: Sequence,
        turn: &mut Turn<'_>,
    ) {
        let window = entries.consumers().credit().clamp(1, WINDOW) as usize;
        let mut chosen = Vec::new();
        let mut alike = None;
        let ready = entries
            .base
            .list(level)
            .from(from)
            .filter(|s| s.packed.state() == State::Available);
        for slot in ready.take(window) {
            if slot.packed.has(Flag::Held)
                || !self.is_suspect(&entries.base, slot.sequence, slot.packed.history)
            {
                continue;
            }
            let h = entries.base.histories().get(slot.packed.history);
            let kind = (h.crashes, if h.crashes > 0 { h.passed } else { 0 });
            let most = match h.crashes {
                0 => window,
                1 => GROUP,
                _ => 1,
            };
            if *alike.get_or_insert(kind) != kind || chosen.len() == most {
                break;
            }
            chosen.push((slot.sequence, turn.broker_ms));
        }
        if alike.is_some_and(|(crashes, _)| crashes > 0) {
            self.group.clear();
            self.group
                .extend(chosen.iter().map(|(sequence, _)| (level, *sequence)));
        }
        for &(sequence, _) in &chosen {
            let history = entries
                .base
                .slot_at(level, sequence)
                .expect("a ready entry is in its list")
                .packed
                .history;
            entries.base.histories_mut().get_mut(history).doubt = Doubt::Marked;
            entries.base.hold(level, sequence, turn);
        }
        push_marks(entries.id(), &chosen, 0, turn);
    }

    /// What held a suspect back is durable: from now on its mark is fresh, for a while.
    #[cold]
    pub(crate) fn on_hold_ended(
        &self,
        entries: &mut IndexedEntries,
        level: u8,
        place: Place,
        turn: &Turn<'_>,
    ) {
        let Slot {
            sequence,
            packed: Packed { history, .. },
        } = *entries.slot(level, place);
        if sequence < self.below && history != NONE {
            entries.base.histories_mut().get_mut(history).marked_s = seconds(turn);
        }
    }

    /// A suspect was given to a consumer that has to settle it.
    #[cold]
    pub(crate) fn begin_probation(&mut self, cx: &mut Context<'_, '_>, slot: &Slot) {
        let h = cx.entries.base.histories().get(slot.packed.history);
        if h.crashes > 0 {
            let probation_us = if h.passed == 1 {
                LONG_PROBATION_US
            } else {
                PROBATION_US
            };
            let share_us =
                ROUND_US / (1 + cx.entries.consumers().others(h.consumer).count() as u64);
            self.out
                .push((slot.packed.level(), slot.sequence, cx.turn.broker_ms));
            self.until_us = cx.turn.now.mono_us + probation_us.min(share_us);
            self.over = false;
        }
    }
}

/// Writes that these suspects, in ascending order with the broker time of their dispatch, are marked or have passed: one operation
/// for each run of numbers.
fn push_marks(queue: QueueId, suspects: &[(Sequence, u64)], passed: u64, turn: &mut Turn<'_>) {
    for run in suspects.chunk_by(|(before, _), (next, _)| before + 1 == *next) {
        let at_ms = run.iter().fold(0, |latest, (_, at_ms)| latest.max(*at_ms)) | passed;
        turn.batch.push(Op::ExactMark {
            queue,
            first: run[0].0,
            last: run[run.len() - 1].0,
            at_ms,
        });
    }
}

#[cold]
fn is_doubted(entries: &Entries, history: u32) -> bool {
    history != NONE && entries.histories().get(history).doubt != Doubt::No
}

/// Monotonic time in whole seconds.
fn seconds(turn: &Turn<'_>) -> u16 {
    (turn.now.mono_us / 1_000_000) as u16
}
