//! The guard against a message that crashes the broker repeatedly
//! (`docs/decisions/0010-poison-guard.md`).
//!
//! A *suspect* is an entry that may have been in delivery during a crash. Until one of its
//! deliveries has ended, it is delivered only under a durable mark that names it. From these marks,
//! the store decides which entries to blame for the next crash.
//!
//! Each crash narrows the search:
//!
//! 1. Entries that were blamed once are delivered in small groups. Each is isolated: all other
//!    entries wait until it is settled, or passes by outlasting a timeout.
//! 2. So the second crash is blamed on one group, whose entries are then delivered one at a time.
//! 3. So the third crash is blamed on one entry, which is dead-lettered.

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

/// How long unsettled suspects in isolation may block other entries, in microseconds. After that
/// they have passed. A client that settles in large batches gets its suspects at this pace.
pub const ISOLATION_US: u64 = 100_000;

/// As [`ISOLATION_US`], for a suspect that had passed before the last crash, and so may take longer
/// to cause one.
pub const LONG_ISOLATION_US: u64 = 400_000;

/// The time that the isolation periods of all consumers with credit share, in microseconds. Each
/// consumer thus gets its turn even if all others are unresponsive. Invariant I9 allows one second,
/// and the rest of that is left for flushes.
pub const ROUND_US: u64 = 600_000;

/// A suspect that had passed before this many consecutive crashes passes no more. Any crash within
/// ten seconds of its delivery is then blamed on it.
pub const PASSES: u32 = 2;

/// Maximum suspects in isolation together. With a thousand suspects, searching the groups then
/// takes about as long as searching one group.
pub const GROUP: usize = 32;

/// A mark that is older than this many seconds no longer tells when its suspect was delivered, and
/// is written again.
const FRESH_S: u16 = 2;

/// Maximum suspects that are marked at once.
const WINDOW: u64 = 4096;

/// Whether an entry is a suspect, and whether it has its mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The entry is not a suspect.
    #[default]
    No,
    /// The suspect needs a mark of its own before it is delivered.
    Suspect,
    /// The suspect has its mark, and is held until that is durable.
    Marked,
}

/// The counts from a suspect's history that decide how it is delivered.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CrashRecord {
    crashes: u8,
    passed: u8,
}

/// An unsettled suspect that has not passed its isolation period.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Isolation {
    level: u8,
    sequence: Sequence,
    /// The broker time of its delivery.
    delivered_ms: u64,
}

/// The state of a queue's isolation periods. The data of each suspect is in its history.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// All suspects have lower sequence numbers than this.
    below: Sequence,
    /// The suspects that the first dispatch dead-letters.
    to_quarantine: Vec<(u8, Sequence)>,
    /// The latest group of blamed suspects that was marked.
    group: Vec<(u8, Sequence)>,
    /// The members of that group that are in isolation now.
    probations: Vec<Isolation>,
    /// When the current isolation period times out, in monotonic microseconds.
    until_us: u64,
    /// `until_us` has come. The suspects pass only when another entry is about to be delivered,
    /// because until then no other entry could cause a crash.
    has_timed_out: bool,
}

impl Empty for Suspects {
    const EMPTY: &'static Suspects = &Suspects {
        below: 0,
        to_quarantine: Vec::new(),
        group: Vec::new(),
        probations: Vec::new(),
        until_us: 0,
        has_timed_out: false,
    };
}

impl Suspects {
    /// Returns whether the queue has recovered any suspect in this run.
    pub(crate) fn any(&self) -> bool {
        self.below > 0
    }

    /// Returns whether an isolation period blocks all other entries.
    pub(crate) fn has_isolation(&self) -> bool {
        !self.probations.is_empty()
    }

    /// Returns whether an entry is in the current group, whose isolation period does not block it.
    fn is_in_group(&self, slot: &Slot) -> bool {
        self.group.contains(&(slot.packed.level(), slot.sequence))
    }

    /// Returns when the current isolation period times out, in monotonic microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.has_isolation() && !self.has_timed_out {
            Some(self.until_us)
        } else {
            None
        }
    }

    /// Ends the isolation period of an entry whose delivery has ended.
    #[cold]
    pub(crate) fn end_isolation(&mut self, level: u8, sequence: Sequence) {
        self.probations
            .retain(|other| other.level != level || other.sequence != sequence);
    }

    pub(crate) fn is_suspect(&self, entries: &Entries, sequence: Sequence, history: u32) -> bool {
        sequence < self.below && is_doubted(entries, history)
    }

    /// Registers a recovered entry as a suspect.
    pub(crate) fn recover(
        &mut self,
        entries: &mut Entries,
        &Slot { sequence, packed }: &Slot,
        blame: Blame,
    ) {
        let history = entries.histories_mut().get_mut(packed.history);
        history.doubt = Doubt::Suspect;
        history.crashes = blame.crashes().min(u32::from(u8::MAX)) as u8;
        history.passed = blame.passed().min(u32::from(u8::MAX)) as u8;

        self.below = self.below.max(sequence + 1);
        if blame.crashes() >= CRASHES {
            self.to_quarantine.push((packed.level(), sequence));
        }
    }

    /// Checks the isolation period's timeout, and dead-letters the suspects that were blamed for
    /// [`CRASHES`] crashes. In a dead-letter queue they stay, because there is nowhere further to
    /// go.
    #[cold]
    pub(crate) fn before_dispatch(
        &mut self,
        cx: &mut Context<'_, '_>,
        relocations: &mut Lazy<Relocations>,
    ) {
        self.has_timed_out = self.until_us <= cx.turn.now.mono_us;

        for (level, sequence) in core::mem::take(&mut self.to_quarantine) {
            let Some(place) = cx.entries.find(level, sequence) else {
                continue;
            };
            if cx.entries.base.dead_letters()
                || cx.entries.slot(level, place).packed.state() != State::Available
            {
                continue;
            }

            let cause = Cause::DeadLetter {
                reason: Reason::BrokerCrash,
                detail: CRASH_DETAIL.into(),
            };
            relocations.divert(cx, level, place, cause);
        }
    }

    /// Returns whether the next entry must wait for others in isolation. If their time is over,
    /// they pass now.
    #[cold]
    pub(crate) fn waits_for_isolation(
        &mut self,
        cx: &mut Context<'_, '_>,
        slot: &Slot,
        suspect: bool,
    ) -> bool {
        if suspect && self.is_in_group(slot) {
            return false;
        }
        if self.has_timed_out {
            self.pass(cx.entries, cx.turn);
        }
        self.has_isolation()
    }

    /// Records that the suspects in isolation have passed, so that the next crash is blamed on
    /// others. Later marks are in this batch or a later one, so the record is durable before their
    /// entries are delivered.
    fn pass(&mut self, entries: &IndexedEntries, turn: &mut Turn<'_>) {
        let mut probations = core::mem::take(&mut self.probations);
        probations.sort_unstable();

        let mut passed = Vec::new();
        for isolation in probations {
            let slot = entries
                .base
                .slot_at(isolation.level, isolation.sequence)
                .expect("what a consumer holds is in its list");
            if u32::from(entries.history(slot.packed.history).passed) < PASSES {
                passed.push((isolation.sequence, isolation.delivered_ms));
            }
        }

        push_marks(entries.id(), &passed, PASSED, turn);
    }

    /// Returns whether a suspect may be delivered now. If it needs a mark, marks it and the
    /// following suspects for which there is credit.
    #[cold]
    pub(crate) fn try_release_suspect(&mut self, cx: &mut Context<'_, '_>, slot: &Slot) -> bool {
        let history = cx.entries.history(slot.packed.history);
        let has_fresh_mark = history.doubt == Doubt::Marked
            && seconds(cx.turn).wrapping_sub(history.marked_s) <= FRESH_S;
        let was_blamed = history.crashes > 0;
        if has_fresh_mark && (!was_blamed || self.is_in_group(slot)) {
            return true;
        }

        if self.has_isolation() || (was_blamed && self.is_marking_group(cx.entries)) {
            // A new mark must wait for the current isolation period, or for the group that is being
            // marked.
            return false;
        }

        self.mark_suspects(cx.entries, slot.packed.level(), slot.sequence, cx.turn);
        cx.turn.batch.require_flush();
        false
    }

    /// Returns whether the current group's mark is not durable yet.
    fn is_marking_group(&self, entries: &IndexedEntries) -> bool {
        // A member that has been purged or moved blocks nothing.
        let mut slots = self
            .group
            .iter()
            .filter_map(|&(level, sequence)| entries.base.slot_at(level, sequence));
        slots.any(|slot| slot.packed.has(Flag::Held) && slot.is_live())
    }

    /// Marks the next suspects from `from` on, and holds them until the mark is durable.
    fn mark_suspects(
        &mut self,
        entries: &mut IndexedEntries,
        level: u8,
        from: Sequence,
        turn: &mut Turn<'_>,
    ) {
        let (chosen, were_blamed) = self.choose_suspects(entries, level, from, turn);
        if were_blamed {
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
            entries.history_mut(history).doubt = Doubt::Marked;
            entries.base.hold(level, sequence, turn);
        }
        push_marks(entries.id(), &chosen, 0, turn);
    }

    /// Chooses the suspects from `from` on that can be delivered together, as far as there is
    /// credit. Returns them with their time of delivery, and whether they were blamed before.
    ///
    /// They must have the same record of crashes. There may be any number that were never blamed, a
    /// [`GROUP`] that were blamed once, or one that was blamed more often.
    fn choose_suspects(
        &self,
        entries: &IndexedEntries,
        level: u8,
        from: Sequence,
        turn: &Turn<'_>,
    ) -> (Vec<(Sequence, u64)>, bool) {
        let window = entries.consumers().credit().clamp(1, WINDOW) as usize;
        let mut chosen = Vec::new();
        let mut chosen_record = None;
        let ready = entries
            .base
            .list(level)
            .from(from)
            .filter(|slot| slot.packed.state() == State::Available);
        for slot in ready.take(window) {
            if slot.packed.has(Flag::Held)
                || !self.is_suspect(&entries.base, slot.sequence, slot.packed.history)
            {
                continue;
            }

            let history = entries.history(slot.packed.history);
            let record = CrashRecord {
                crashes: history.crashes,
                passed: if history.crashes > 0 {
                    history.passed
                } else {
                    0
                },
            };
            let max_chosen = match history.crashes {
                0 => window,
                1 => GROUP,
                _ => 1,
            };
            let first_record = *chosen_record.get_or_insert(record);
            if record != first_record || chosen.len() == max_chosen {
                break;
            }
            chosen.push((slot.sequence, turn.broker_ms));
        }

        let were_blamed = chosen_record.is_some_and(|record| record.crashes > 0);
        (chosen, were_blamed)
    }

    /// Notes the time at which a suspect's mark has become durable.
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
            entries.history_mut(history).marked_s = seconds(turn);
        }
    }

    /// Isolates a suspect that was just delivered, if it has been blamed before.
    #[cold]
    pub(crate) fn begin_isolation(&mut self, cx: &mut Context<'_, '_>, slot: &Slot) {
        let history = cx.entries.history(slot.packed.history);
        if history.crashes == 0 {
            return;
        }

        let isolation_us = if history.passed == 1 {
            LONG_ISOLATION_US
        } else {
            ISOLATION_US
        };
        let other_consumers = cx.entries.consumers().others(history.consumer).count() as u64;
        let share_us = ROUND_US / (1 + other_consumers);

        self.probations.push(Isolation {
            level: slot.packed.level(),
            sequence: slot.sequence,
            delivered_ms: cx.turn.broker_ms,
        });
        self.until_us = cx.turn.now.mono_us + isolation_us.min(share_us);
        self.has_timed_out = false;
    }
}

/// Writes one `ExactMark` for each run of consecutive suspects, which come in ascending order with
/// their delivery times. `passed` is [`PASSED`] or 0.
fn push_marks(queue: QueueId, suspects: &[(Sequence, u64)], passed: u64, turn: &mut Turn<'_>) {
    for run in suspects.chunk_by(|(before, _), (next, _)| before + 1 == *next) {
        // The record keeps the flag in the top bit of its time.
        let latest_ms = run.iter().fold(0, |latest, (_, at_ms)| latest.max(*at_ms));
        let at_ms = latest_ms | passed;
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
