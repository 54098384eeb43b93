//! The end of a transaction's part: what it did happens, or is undone, in slices.
//!
//! Must not know: who decided. While an end is under way nothing else is done in a dispatch, so that nobody sees half of it.

use super::part::{Add, Part, Remove};
use super::{Parts, Transactions};
use crate::entries::Entries;
use crate::entry::Event;
use crate::input::Effect;
use crate::relocate::Cause;
use crate::slot::{Flag, Slot};
use alloc::string::String;
use packhorse_model::{Content, Head, LargeId, Planted, Reason, Resident, Sequence, planted};
use packhorse_store::Stored;

/// A part that is decided.
#[derive(Debug)]
pub(super) struct Ending {
    pub(super) part: Part,
    commit: bool,
    /// How many of its adds, and then of its removes, are done.
    done: usize,
}

impl Ending {
    pub(super) fn new(part: Part, commit: bool) -> Ending {
        Ending {
            part,
            commit,
            done: 0,
        }
    }

    /// Adds and removes that are not done.
    pub(super) fn left(&self) -> (usize, usize) {
        let adds = self.part.adds.len();
        (
            adds.saturating_sub(self.done),
            self.part.removes.len() - self.done.saturating_sub(adds),
        )
    }

    /// Adds that will not be, and are counted still.
    pub(super) fn rolling_back(&self) -> usize {
        if self.commit { 0 } else { self.left().0 }
    }

    /// Files of what is not added yet that no store knows, see [`Part::unknown_file`]; of what is committed it knows those that are persistent.
    pub(super) fn unknown_files(&self) -> impl Iterator<Item = LargeId> {
        let left = self.part.adds.iter().skip(self.done);
        let left = left.filter(|add| !(self.commit && add.packed.persistent()));
        left.filter_map(|add| self.part.unknown_file(add))
    }

    /// The number of an add.
    fn number(&self, add: &Add) -> Sequence {
        let numbers = self
            .part
            .numbers
            .expect("to commit, numbers were drawn for what is added");
        numbers.first + u64::from(add.index)
    }

    /// What came before its numbers were drawn is seen first (G3), though the record of the transaction was durable sooner.
    fn must_wait(&self, entries: &Entries) -> bool {
        let Some(numbers) = self.part.numbers.filter(|_| self.commit) else {
            return false;
        };
        entries
            .first_staged()
            .is_some_and(|sequence| sequence < numbers.first)
    }
}

impl Transactions {
    /// Returns whether the end of a transaction is due or partly carried out.
    pub(crate) fn is_ending_part(&self, entries: &Entries) -> bool {
        self.ending
            .front()
            .is_some_and(|ending| !ending.must_wait(entries))
    }

    /// [`crate::Queue::spill`] of a message that was committed and is not in its list yet.
    #[cold]
    pub(crate) fn spill_ending(
        &mut self,
        sequence: Sequence,
        buffer: u64,
    ) -> Option<(Head, Resident)> {
        for ending in self.ending.iter_mut().filter(|ending| ending.commit) {
            let Some(index) = ending
                .part
                .numbers
                .and_then(|numbers| sequence.checked_sub(numbers.first))
            else {
                continue;
            };
            let Ok(at) = ending
                .part
                .adds
                .binary_search_by_key(&index, |add| u64::from(add.index))
            else {
                continue;
            };
            let packed = ending.part.adds[at].packed;
            let Content::Body(body) = packed.content() else {
                return None;
            };
            let body = ending.part.at(body);
            if at < ending.done || packed.has(Flag::Stored) || body.buffer != buffer {
                return None;
            }
            ending.part.adds[at].packed.set(Flag::Stored, true);
            return Some((packed.head(), body));
        }
        None
    }
}

impl Parts<'_, '_> {
    /// Goes on with the ends of transactions as far as `work` goes; false: there is more to be done at once.
    pub(crate) fn end_parts(&mut self, work: &mut u32) -> bool {
        while let Some(mut ending) = self.transactions.ending.pop_front() {
            if ending.must_wait(&self.cx.entries.base) {
                self.transactions.ending.push_front(ending);
                return true;
            }
            while ending.left() != (0, 0) {
                if *work == 0 {
                    self.transactions.ending.push_front(ending);
                    return false;
                }
                *work -= 1;
                self.end_one(&ending);
                ending.done += 1;
            }
            if let Some(numbers) = ending.part.numbers {
                self.transactions.drawn.remove(&numbers.first);
            }
        }
        true
    }

    fn end_one(&mut self, ending: &Ending) {
        let part = &ending.part;
        let adds = part.adds.len();
        let prepared = part.prepared;
        match part.adds.get(ending.done) {
            Some(add) if ending.commit && !(adds > 1 && planted(Planted::HalveCommit)) => {
                self.commit_add(add, ending.number(add), part)
            }
            Some(add) => {
                let mut slot = Slot {
                    sequence: 0,
                    packed: add.packed,
                };
                let gone = slot
                    .apply(Event::Rollback)
                    .expect("what is added is staged");
                self.cx
                    .entries
                    .counts_mut()
                    .changed(&gone, slot.packed.length(), 0);
                self.cx.entries.counts_mut().headers.forget_latest();
                self.cx
                    .out
                    .extend(part.unknown_file(add).map(Effect::Discard));
            }
            None => self.end_remove(&part.removes[ending.done - adds], ending.commit, prepared),
        }
    }

    /// A message that was added is in the queue from now on.
    fn commit_add(&mut self, add: &Add, sequence: Sequence, part: &Part) {
        let mut packed = add.packed;
        match packed.content() {
            Content::Body(body) => {
                let Resident {
                    buffer,
                    offset,
                    length,
                } = part.at(body);
                packed.place(buffer, offset, length);
            }
            // The record has those that are persistent. A file must be somebody's, to be dropped with its entry or after a crash.
            Content::Large { id, length } if !packed.persistent() => {
                packed.set(Flag::Stored, true);
                self.cx.entries.base.store(
                    sequence,
                    packed.head(),
                    Stored::Large { id, length },
                    self.cx.turn,
                );
            }
            Content::Large { .. } => {}
        }
        // It changes its state before it is in the list, where nobody has seen it as staged.
        let mut slot = Slot { sequence, packed };
        let come = slot.apply(Event::Commit).expect("what is added is staged");
        self.cx
            .entries
            .counts_mut()
            .changed(&come, packed.length(), 0);
        self.cx
            .entries
            .base
            .ensure_list(packed.level())
            .insert(slot);
        self.cx.entries.index_new(&slot, self.cx.turn);
    }

    fn end_remove(&mut self, remove: &Remove, commit: bool, prepared: bool) {
        let level = remove.level;
        let sequence = remove.sequence;
        let place = self
            .cx
            .entries
            .find(level, sequence)
            .expect("what is being removed is in its list");
        let history = self.cx.entries.slot(level, place).packed.history;
        if !commit && !prepared && self.transactions.is_stopping {
            self.cx.transition(level, place, Event::ReturnLost);
            return;
        }
        if !commit && self.settlement().is_exhausted(history) {
            let cause = Cause::Letter {
                reason: Reason::DeliveryLimit,
                detail: String::new(),
            };
            self.relocations.divert(&mut self.cx, level, place, cause);
            return;
        }
        if let Some(on_commit) = remove.on_commit.as_deref().filter(|_| commit) {
            self.settlement()
                .commit_outcome(level, place, on_commit.clone());
            return;
        }
        let event = match (commit, prepared) {
            (true, _) => Event::Commit,
            (false, true) => Event::DecideRollback,
            (false, false) => Event::Rollback,
        };
        self.cx.transition(level, place, event);
    }

    /// Gives the entries of a rolled-back part back to their consumers, unless those have left.
    ///
    /// This is not sliced, because the client may settle the entries again as soon as the rollback is answered.
    #[cold]
    pub(super) fn restore_retained(&mut self, part: &mut Part) {
        let event = if part.prepared {
            Event::DecideRetain
        } else {
            Event::Retain
        };
        part.removes.retain(
            |&Remove {
                 level,
                 sequence,
                 holder,
                 ..
             }| {
                let Some(consumer) = holder.and_then(|id| self.cx.entries.consumers().index(id))
                else {
                    return true;
                };
                let place = self
                    .cx
                    .entries
                    .find(level, sequence)
                    .expect("an entry that is being removed is in its list");
                let history = self.cx.entries.slot(level, place).packed.history;
                self.cx.transition(level, place, event);
                let (consumers, histories) = self.cx.entries.split_consumers();
                consumers.attach(histories, consumer, history);
                false
            },
        );
    }
}
