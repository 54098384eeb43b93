//! The consumers of a queue: their credit, their round-robin order, and their unsettled deliveries.
//!
//! Credit is a running total (see [`crate::Input::Credit`]). Only [`Consumers::change`] alters it,
//! so that the sums over all consumers stay correct.
//!
//! A consumer can refuse an entry, with the outcome "undeliverable here". An entry that any
//! consumer has refused is *restricted*.

mod demand;
mod pace;

pub(crate) use demand::{Demand, MAX_BLOCKED_CREDIT};
pub use pace::Pace;

use crate::exclusions::Exclusions;
use crate::footprint::{Empty, Lazy};
use crate::history::{Chain, Histories, History, NOBODY, NONE};
use crate::list::{List, Place};
use crate::retention::Actor;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use packhorse_model::{Planted, ReturnCause, Sequence, SortedMap, planted};
use slab::Slab;

/// A consumer's id, given by the shard; never used twice for one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u64);

#[derive(Debug, Default)]
pub(crate) struct Consumer {
    pub(crate) id: ConsumerId,
    pub(crate) actor: Actor,
    /// The consumer's deliveries count as acknowledged when they are sent.
    pub(crate) pre_settled: bool,
    /// After a rollback, the consumer keeps its deliveries, and its client redelivers them.
    pub(crate) retains: bool,
    /// When the consumer pulls a single message, the dispatch mark covers only that message.
    pub(crate) marks_exactly: bool,
    /// The total number of deliveries allowed since the consumer subscribed.
    limit: u64,
    /// The total number of deliveries made.
    delivered: u64,
    /// Credit that the consumer's link will pass on as soon as the present credit is used.
    next_credit: u32,
    /// Credit that the consumer's link will pass on when it can send again.
    blocked_credit: u32,
    /// The unsettled deliveries.
    pub(crate) chain: Chain,
    pace: pace::PaceMeter,
    /// The consumer is in [`Consumers::ring`].
    is_in_ring: bool,
    /// For each level, the sequence number below which the consumer has refused all restricted
    /// entries. `None` until its first refusal.
    pub(crate) refused_below: Option<Box<[Sequence; 10]>>,
    /// The consumer is known to have refused every restricted entry that is ready.
    refuses_all: bool,
    /// Set once the consumer has unsubscribed: why its oldest delivery returns.
    pub(crate) leaving: Option<ReturnCause>,
}

impl Consumer {
    /// Returns how many more deliveries the consumer allows.
    pub(crate) fn credit(&self) -> u64 {
        if self.leaving.is_some() {
            0
        } else {
            self.limit.saturating_sub(self.delivered)
        }
    }
}

/// A queue's consumers, with their credit and their deliveries.
#[derive(Debug, Default)]
pub struct Consumers {
    all: Slab<Consumer>,
    by_id: SortedMap<ConsumerId, u32>,
    /// The consumers with credit, in round-robin order. One that runs out is removed when it
    /// reaches the front.
    ring: VecDeque<u32>,
    /// Unsubscribed consumers whose deliveries or exclusions have yet to be released.
    leaving: VecDeque<u32>,
    /// Consumers that are gone but may still be in the ring. They are removed together, in one pass
    /// over the ring.
    departed: Vec<u32>,
    credit: u64,
    /// The sum of the credit that links have not passed on yet.
    withheld_credit: u64,
    /// The part of `credit` that belongs to consumers with `refuses_all`.
    refusing_credit: u64,
    /// The number of consumers that have `refused_below`.
    with_refusals: usize,
    /// The deliveries that are left, while the consumers [take turns](crate::LocalTurns) with those
    /// of other brokers.
    pub(crate) allowance: Option<u64>,
}

impl Empty for Consumers {
    const EMPTY: &'static Consumers = &Consumers {
        all: Slab::new(),
        by_id: SortedMap::new(),
        ring: VecDeque::new(),
        leaving: VecDeque::new(),
        departed: Vec::new(),
        credit: 0,
        withheld_credit: 0,
        refusing_credit: 0,
        with_refusals: 0,
        allowance: None,
    };
}

impl Consumers {
    /// Adds a consumer without credit, and returns its index.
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

    /// Returns the names of a consumer and its user.
    pub fn actor_of(&self, id: ConsumerId) -> Option<&Actor> {
        let index = self.index(id)?;
        Some(&self.get(index).actor)
    }

    pub(crate) fn set_actor(&mut self, index: u32, actor: Actor) {
        self.all[index as usize].actor = actor;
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

    /// Returns the number of consumers that have not left.
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn attached(&self) -> impl Iterator<Item = &Consumer> {
        self.by_id.values().map(|index| self.get(*index))
    }

    /// Returns the total credit of all consumers.
    pub(crate) fn credit(&self) -> u64 {
        self.credit
    }

    /// Applies a change that may affect a consumer's credit, and updates the sums and the ring.
    fn change(&mut self, index: u32, change: impl FnOnce(&mut Consumer)) {
        let consumer = &mut self.all[index as usize];
        let before = consumer.credit();
        self.withheld_credit -= consumer.withheld_credit();

        change(consumer);

        self.withheld_credit += consumer.withheld_credit();
        let after = consumer.credit();
        self.credit = self.credit - before + after;
        if consumer.refuses_all {
            self.refusing_credit = self.refusing_credit - before + after;
        }

        if after > 0 && !consumer.is_in_ring {
            consumer.is_in_ring = true;
            self.ring.push_back(index);
        }
    }

    /// Sets the total number of deliveries that a consumer allows.
    pub(crate) fn set_limit(&mut self, id: ConsumerId, limit: u64) {
        if let Some(index) = self.index(id) {
            self.change(index, |consumer| {
                consumer.limit = limit;
                consumer.next_credit = 0;
            });
        }
    }

    /// Charges a consumer for one delivery.
    pub(crate) fn use_credit(&mut self, index: u32) {
        self.change(index, |consumer| {
            consumer.delivered += 1 + u64::from(planted(Planted::LeakCredit))
        });
    }

    /// Returns the next consumer in the ring that has credit.
    pub(crate) fn next_with_credit(&mut self) -> Option<u32> {
        while let Some(&index) = self.ring.front() {
            let consumer = &mut self.all[index as usize];
            if consumer.credit() > 0 {
                return Some(index);
            }
            consumer.is_in_ring = false;
            self.ring.pop_front();
        }
        None
    }

    /// Moves the first consumer to the back of the ring.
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

    /// Returns the length of the ring, which may include consumers that have run out of credit.
    pub(crate) fn waiting(&self) -> usize {
        self.ring.len()
    }

    /// Stops delivering to a consumer. Later dispatches requeue its deliveries, and then call
    /// [`Consumers::finish_leaving`].
    pub(crate) fn leave(&mut self, id: ConsumerId, cause: ReturnCause) {
        let Some(index) = self.by_id.remove(&id) else {
            return;
        };
        self.change(index, |consumer| consumer.leaving = Some(cause));

        let consumer = &self.all[index as usize];
        let has_deliveries = consumer.chain.first != NONE;
        let has_refusals = consumer.refused_below.is_some();
        if has_deliveries || has_refusals {
            self.leaving.push_back(index);
        } else {
            self.remove(index);
        }
    }

    /// Returns the first unsubscribed consumer that has yet to be cleaned up.
    pub(crate) fn leaving(&self) -> Option<u32> {
        self.leaving.front().copied()
    }

    /// Removes the consumer that [`Consumers::leaving`] returns, once it holds nothing.
    pub(crate) fn finish_leaving(&mut self) {
        if let Some(index) = self.leaving.pop_front() {
            if self.get_mut(index).refused_below.take().is_some() {
                self.with_refusals -= 1;
            }
            self.remove(index);
        }
    }

    /// Forgets a consumer that has left and holds nothing, in amortized constant time.
    fn remove(&mut self, index: u32) {
        self.departed.push(index);

        // Cleaning the ring takes a full pass, so wait until up to half of it can be removed.
        if self.departed.len() * 2 >= self.ring.len() {
            for index in self.departed.drain(..) {
                self.all.remove(index as usize);
            }
            self.ring.retain(|index| self.all.contains(*index as usize));
        }
    }

    /// Records that no ready entry may go to this consumer.
    pub(crate) fn set_refuses_all(&mut self, index: u32) {
        let consumer = &mut self.all[index as usize];
        if consumer.refused_below.is_some() && !consumer.refuses_all {
            consumer.refuses_all = true;
            self.refusing_credit += consumer.credit();
        }
    }

    /// Returns whether every consumer with credit is known to have refused every restricted entry
    /// that is ready.
    pub(crate) fn all_refuse(&self) -> bool {
        self.refusing_credit == self.credit
    }

    /// Starts tracking which restricted entries a consumer has refused.
    pub(crate) fn track_refusals(&mut self, index: u32) {
        let refused = &mut self.all[index as usize].refused_below;
        if refused.is_none() {
            *refused = Some(Box::new([0; 10]));
            self.with_refusals += 1;
        }
    }

    /// Handles a restricted entry that is ready again. Each consumer that is not `excluded` from it
    /// moves its `refused_below` back, so that its next search finds the entry.
    pub(crate) fn rewind_refusals(
        &mut self,
        level: u8,
        sequence: Sequence,
        excluded: impl Fn(ConsumerId) -> bool,
    ) {
        if self.with_refusals == 0 {
            return;
        }

        for (_, consumer) in &mut self.all {
            let Some(below) = &mut consumer.refused_below else {
                continue;
            };

            let below = &mut below[usize::from(level)];
            let would_miss_entry = *below > sequence || consumer.refuses_all;
            if would_miss_entry && !excluded(consumer.id) {
                *below = sequence.min(*below);
                if core::mem::take(&mut consumer.refuses_all) {
                    self.refusing_credit -= consumer.credit();
                }
            }
        }
    }

    /// Checks the sums of credit and the ring, and describes a violation.
    pub(crate) fn audit(&self) -> Result<(), &'static str> {
        let consumers = || self.all.iter().map(|(_, consumer)| consumer);
        if self.credit != consumers().map(Consumer::credit).sum::<u64>() {
            return Err("the sum of credit is wrong");
        }

        let refusing = consumers().filter(|consumer| consumer.refuses_all);
        if self.refusing_credit != refusing.map(Consumer::credit).sum::<u64>() {
            return Err("the credit of consumers that refuse all ready entries is miscounted");
        }

        for (index, consumer) in &self.all {
            if consumer.is_in_ring != self.ring.contains(&(index as u32))
                || (consumer.credit() > 0 && !consumer.is_in_ring)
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
        // A sequential application can only have crashed on its oldest delivery.
        let leaving = &mut self.get_mut(index).leaving;
        if *leaving == Some(ReturnCause::Lost) {
            *leaving = Some(ReturnCause::Interrupted);
        }
    }

    /// Appends a delivery to a consumer's chain, and returns its history.
    #[inline(always)]
    pub(crate) fn attach<'a>(
        &mut self,
        histories: &'a mut Histories,
        index: u32,
        history: u32,
    ) -> &'a mut History {
        let history = histories.link(&mut self.get_mut(index).chain, history);
        history.consumer = index;
        history
    }

    /// Takes a delivery out of its consumer's chain, and counts its settlement.
    #[inline(always)]
    pub(crate) fn detach(&mut self, histories: &mut Histories, history_index: u32, now_ms: u64) {
        let history = histories.get_mut(history_index);
        let index = core::mem::replace(&mut history.consumer, NOBODY);

        let consumer = self.get_mut(index);
        consumer.pace.record(history.acquired_ms, now_ms);
        histories.unlink(&mut consumer.chain, history_index);
    }

    /// Returns the first ready entry of a level's list that a consumer may get.
    #[inline(always)]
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
            Some(below) => list.first_ready(&mut below[usize::from(level)], |sequence| {
                !exclusions.contains(*id, level, sequence)
            }),
            None => list.oldest_ready(),
        }
    }

    /// Returns the unsettled delivery that began first, among all attached consumers.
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
            consumers.leave(id, ReturnCause::Unseen);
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
