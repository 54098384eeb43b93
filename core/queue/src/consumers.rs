//! The consumers of a queue: their credit, whose turn it is, and the chain of what each holds.
//!
//! Must not know: why an entry changes. Credit is a total (see [`crate::Input::Credit`]); the sum of all credit is kept here and changes
//! where a consumer's credit changes, in one function.

mod demand;

pub(crate) use demand::{Demand, MAX_BLOCKED_CREDIT};

use crate::exclusions::Exclusions;
use crate::footprint::{Empty, Lazy};
use crate::history::{Chain, Histories, History, NOBODY, NONE};
use crate::lanes::Guests;
use crate::list::{List, Place};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use packhorse_model::{Planted, Sequence, SortedMap, planted};
use slab::Slab;

/// A consumer's id, given by the shard; never used twice for one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u64);

#[derive(Debug, Default)]
pub(crate) struct Consumer {
    pub(crate) id: ConsumerId,
    pub(crate) pre_settled: bool,
    /// A rollback leaves its deliveries with it.
    pub(crate) retains: bool,
    /// A message that it takes on its own gets its own dispatch mark.
    pub(crate) marks_exactly: bool,
    /// Deliveries it may have been given in all, and those it was given.
    limit: u64,
    given: u64,
    /// Credit that its link passes on as soon as the present credit is used.
    further: u32,
    /// Credit that its link passes on when it can send again.
    blocked: u32,
    /// What it holds.
    pub(crate) chain: Chain,
    /// Whether it stands in the ring.
    queued: bool,
    /// Per level: all restricted entries below this number are kept from it. `None`: nothing is.
    pub(crate) refused_below: Option<Box<[Sequence; 10]>>,
    /// The consumer is known to have refused every restricted entry that is ready.
    refuses_all: bool,
    /// Set when it has left: whether it was lost, and whether its oldest delivery has come back yet.
    pub(crate) leaving: Option<Leaving>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Leaving {
    pub(crate) lost: bool,
    pub(crate) oldest_is_back: bool,
}

impl Consumer {
    pub(crate) fn credit(&self) -> u64 {
        if self.leaving.is_some() {
            0
        } else {
            self.limit.saturating_sub(self.given)
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Consumers {
    all: Slab<Consumer>,
    by_id: SortedMap<ConsumerId, u32>,
    /// Those with credit, in order of their turns. Some may have lost it again.
    ring: VecDeque<u32>,
    /// Those that left and still hold entries.
    leaving: VecDeque<u32>,
    /// Consumers that are gone but may still be in the ring. They are removed together, in one pass over the ring.
    departed: Vec<u32>,
    credit: u64,
    /// The sum of the credit that links have not passed on yet.
    promised: u64,
    /// The part of `credit` that belongs to consumers with `refuses_all`.
    refusing_credit: u64,
    /// How many have `refused_below`.
    with_refusals: usize,
    pub(crate) guests: Option<Box<Guests>>,
}

impl Empty for Consumers {
    const EMPTY: &'static Consumers = &Consumers {
        all: Slab::new(),
        by_id: SortedMap::new(),
        ring: VecDeque::new(),
        leaving: VecDeque::new(),
        departed: Vec::new(),
        credit: 0,
        promised: 0,
        refusing_credit: 0,
        with_refusals: 0,
        guests: None,
    };
}

impl Consumers {
    /// Returns its index.
    pub(crate) fn add(&mut self, id: ConsumerId, pre_settled: bool) -> u32 {
        let index = self.all.insert(Consumer {
            id,
            pre_settled,
            ..Consumer::default()
        });
        let before = self.by_id.insert(id, index as u32);
        assert!(before.is_none(), "a consumer's id is used once");
        index as u32
    }

    pub(crate) fn indexes(&self) -> impl Iterator<Item = (ConsumerId, u32)> {
        self.by_id.iter().map(|(id, index)| (*id, *index))
    }

    pub(crate) fn index(&self, id: ConsumerId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    pub(crate) fn get(&self, index: u32) -> &Consumer {
        &self.all[index as usize]
    }

    fn get_mut(&mut self, index: u32) -> &mut Consumer {
        &mut self.all[index as usize]
    }

    /// Consumers that have not left.
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn attached(&self) -> impl Iterator<Item = &Consumer> {
        self.by_id.values().map(|index| self.get(*index))
    }

    /// Sum of all credit.
    pub(crate) fn credit(&self) -> u64 {
        self.credit
    }

    /// The one place where credit changes.
    fn change(&mut self, index: u32, change: impl FnOnce(&mut Consumer)) {
        let consumer = &mut self.all[index as usize];
        let before = consumer.credit();
        self.promised -= consumer.promised();
        change(consumer);
        self.promised += consumer.promised();
        let after = consumer.credit();
        self.credit = self.credit - before + after;
        if consumer.refuses_all {
            self.refusing_credit = self.refusing_credit - before + after;
        }
        if after > 0 && !consumer.queued {
            consumer.queued = true;
            self.ring.push_back(index);
        }
    }

    pub(crate) fn set_limit(&mut self, id: ConsumerId, limit: u64) {
        if let Some(index) = self.index(id) {
            self.change(index, |consumer| {
                consumer.limit = limit;
                consumer.further = 0;
            });
        }
    }

    /// One more entry was given to it.
    pub(crate) fn took(&mut self, index: u32) {
        self.change(index, |c| {
            c.given += 1 + u64::from(planted(Planted::LeakCredit))
        });
    }

    /// Whose turn it is.
    pub(crate) fn turn(&mut self) -> Option<u32> {
        while let Some(&index) = self.ring.front() {
            let consumer = &mut self.all[index as usize];
            if consumer.credit() > 0 {
                return Some(index);
            }
            consumer.queued = false;
            self.ring.pop_front();
        }
        None
    }

    /// The turn goes to the next one.
    pub(crate) fn rotate(&mut self) {
        if self.ring.len() > 1 {
            self.ring.rotate_left(1);
        }
    }

    /// Returns the other consumers that have credit, in the order of their turns.
    pub(crate) fn others(&self, index: u32) -> impl Iterator<Item = u32> {
        self.ring
            .iter()
            .copied()
            .filter(move |other| *other != index && self.get(*other).credit() > 0)
    }

    /// Consumers that wait for their turn.
    pub(crate) fn waiting(&self) -> usize {
        self.ring.len()
    }

    /// It gets nothing from now on; what it holds comes back by and by, and then [`Consumers::left`] forgets it.
    pub(crate) fn leave(&mut self, id: ConsumerId, leaving: Leaving) {
        let Some(index) = self.by_id.remove(&id) else {
            return;
        };
        self.change(index, |c| c.leaving = Some(leaving));
        let consumer = &self.all[index as usize];
        if consumer.chain.first == NONE && consumer.refused_below.is_none() {
            self.remove(index);
        } else {
            self.leaving.push_back(index);
        }
    }

    /// The first of those that left and still hold something.
    pub(crate) fn leaving(&self) -> Option<u32> {
        self.leaving.front().copied()
    }

    /// The first of those that left holds nothing any more.
    pub(crate) fn left(&mut self) {
        if let Some(index) = self.leaving.pop_front() {
            self.with_refusals -= usize::from(self.get_mut(index).refused_below.take().is_some());
            self.remove(index);
        }
    }

    /// Forgets a consumer that has left and holds nothing, in amortized constant time.
    fn remove(&mut self, index: u32) {
        self.departed.push(index);
        if self.departed.len() * 2 >= self.ring.len() {
            for index in self.departed.drain(..) {
                self.all.remove(index as usize);
            }
            self.ring.retain(|index| self.all.contains(*index as usize));
        }
    }

    /// Records that no ready entry may go to this consumer.
    pub(crate) fn found_nothing(&mut self, index: u32) {
        let consumer = &mut self.all[index as usize];
        if consumer.refused_below.is_some() && !core::mem::replace(&mut consumer.refuses_all, true)
        {
            self.refusing_credit += consumer.credit();
        }
    }

    /// Returns whether every consumer with credit is known to have refused every restricted entry that is ready.
    pub(crate) fn all_refuse(&self) -> bool {
        self.refusing_credit == self.credit
    }

    /// From now on something is kept from this consumer.
    pub(crate) fn track_refusals(&mut self, index: u32) {
        let refused = &mut self.all[index as usize].refused_below;
        if refused.is_none() {
            *refused = Some(Box::new([0; 10]));
            self.with_refusals += 1;
        }
    }

    /// A restricted entry became ready: those that may get it must look at it again.
    pub(crate) fn look_again(
        &mut self,
        level: u8,
        sequence: Sequence,
        excluded: impl Fn(ConsumerId) -> bool,
    ) {
        if self.with_refusals == 0 {
            return;
        }
        for (_, consumer) in &mut self.all {
            if let Some(below) = &mut consumer.refused_below {
                let below = &mut below[usize::from(level)];
                if (*below > sequence || consumer.refuses_all) && !excluded(consumer.id) {
                    *below = sequence.min(*below);
                    if core::mem::take(&mut consumer.refuses_all) {
                        self.refusing_credit -= consumer.credit();
                    }
                }
            }
        }
    }

    /// Checks the sums.
    pub(crate) fn audit(&self) -> Result<(), &'static str> {
        if self.credit != self.all.iter().map(|(_, c)| c.credit()).sum::<u64>() {
            return Err("the sum of credit is wrong");
        }
        if self.refusing_credit
            != self
                .all
                .iter()
                .filter(|(_, c)| c.refuses_all)
                .map(|(_, c)| c.credit())
                .sum::<u64>()
        {
            return Err("the credit of consumers that refuse all ready entries is miscounted");
        }
        for (index, consumer) in &self.all {
            if consumer.queued != self.ring.contains(&(index as u32))
                || (consumer.credit() > 0 && !consumer.queued)
            {
                return Err("a consumer with credit does not stand in the ring once");
            }
        }
        Ok(())
    }

    pub(crate) fn set_marks_exactly(&mut self, id: ConsumerId) {
        if let Some(index) = self.index(id) {
            self.get_mut(index).marks_exactly = true;
        }
    }

    /// From now on, a rollback leaves this consumer's deliveries with it.
    pub(crate) fn set_retains(&mut self, id: ConsumerId) {
        if let Some(index) = self.index(id) {
            self.get_mut(index).retains = true;
        }
    }

    /// Notes that the oldest delivery of a consumer that has left is back in the queue.
    pub(crate) fn on_oldest_returned(&mut self, index: u32) {
        if let Some(leaving) = &mut self.get_mut(index).leaving {
            leaving.oldest_is_back = true;
        }
    }

    /// Appends a delivery to a consumer's chain.
    #[inline]
    pub(crate) fn attach(&mut self, histories: &mut Histories, index: u32, history: u32) {
        histories.get_mut(history).consumer = index;
        histories.link(&mut self.get_mut(index).chain, history);
    }

    /// Takes a delivery out of its consumer's chain.
    #[inline]
    pub(crate) fn detach(&mut self, histories: &mut Histories, history: u32) {
        let index = core::mem::replace(&mut histories.get_mut(history).consumer, NOBODY);
        histories.unlink(&mut self.get_mut(index).chain, history);
    }

    /// Returns the first ready entry of a level's list that a consumer may get.
    #[inline]
    pub(crate) fn first_ready(
        &mut self,
        index: u32,
        level: u8,
        list: &mut List,
        exclusions: &Lazy<Exclusions>,
    ) -> Option<(Sequence, Place)> {
        let Consumer {
            id, refused_below, ..
        } = self.get_mut(index);
        match refused_below {
            Some(below) => list.first_ready(&mut below[usize::from(level)], |s| {
                !exclusions.contains(*id, level, s)
            }),
            None => list.first_ready(&mut 0, |_| true),
        }
    }

    pub(crate) fn oldest_delivery<'a>(&self, histories: &'a Histories) -> Option<&'a History> {
        let firsts = self
            .attached()
            .map(|consumer| consumer.chain.first)
            .filter(|first| *first != NONE);
        firsts
            .map(|first| histories.get(first))
            .min_by_key(|history| (history.acquired_ms, history.sequence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departures_scan_the_ring_in_linear_total_work_and_leave_nothing() {
        let mut consumers = Consumers::default();
        for id in (0..1_000).map(ConsumerId) {
            consumers.add(id, false);
            consumers.set_limit(id, 1);
        }
        let mut scanned = 0;
        for id in (0..1_000).map(ConsumerId) {
            let before = consumers.ring.len();
            consumers.leave(
                id,
                Leaving {
                    lost: false,
                    oldest_is_back: false,
                },
            );
            scanned += if consumers.ring.len() < before {
                before
            } else {
                0
            };
        }
        assert!(scanned <= 2_000, "{scanned}");
        assert_eq!(
            (
                consumers.all.len(),
                consumers.ring.len(),
                consumers.departed.len()
            ),
            (0, 0, 0)
        );
    }
}
