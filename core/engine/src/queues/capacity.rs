//! How the capacity of a queue with limits is shared among its producers.
//!
//! Credit stops at the limits, with one exception. If open transactions occupy the queue, its
//! blocked producers are offered extra credit, up to twice the limits. A link takes it only for a
//! transaction that may be part of a deadlock. Messages beyond twice the limits are handled in
//! [`super::waiting`].

use super::capacity_for_peers;
use super::driver::Driver;
use super::waiting::{Waiting, WaitingMessages};
use crate::context::Context;
use crate::mail::{Answer, Claim, ExtraCredit, LinkRef, ProducerSignal};
use crate::per_slot::PerSlot;
use packhorse_model::{SortedMap, SortedSet};
use packhorse_queue::{Empty, Queue};
use std::sync::Arc;

/// How often a queue that stays full looks for stalled transactions.
const STALL_CHECK_US: u64 = 100_000;

impl Claim {
    /// Returns how many messages the claiming producer may send if the queue's free capacity is
    /// divided among `producers`, or `None` if it may send none.
    fn share(self, queue: &Queue, producers: u64) -> Option<u64> {
        let limit = if self.bridges {
            capacity_for_peers(queue, self.mean_bytes)
        } else {
            u64::MAX
        };
        let share = queue.share(producers, self.mean_bytes)?.min(limit);
        (share > 0).then_some(share)
    }
}

/// The producers of one queue with limits. Producers of other queues never ask for capacity.
#[derive(Debug, Default)]
struct Producers {
    links: SortedSet<LinkRef>,
    /// Producers that wait for capacity.
    blocked: SortedMap<LinkRef, Claim>,
    /// When to look for stalled transactions, in monotonic microseconds.
    check_at_us: Option<u64>,
}

impl Empty for Producers {
    const EMPTY: &'static Producers = &Producers {
        links: SortedSet::new(),
        blocked: SortedMap::new(),
        check_at_us: None,
    };
}

impl Producers {
    fn is_unused(&self) -> bool {
        self.len() == 0 && self.check_at_us.is_none()
    }

    fn len(&self) -> usize {
        self.links.len() + self.blocked.len()
    }

    /// Answers all blocked producers if the queue has capacity again.
    fn unblock(&mut self, cx: &mut Context, queue: &Queue) {
        let count = self.links.len() as u64;
        if self.blocked.is_empty() || queue.share(count, 1).is_none() {
            return;
        }

        self.blocked.retain(|&link, claim| {
            let Some(share) = claim.share(queue, count) else {
                return true;
            };
            cx.outbox
                .answer(link, Answer::Producer(ProducerSignal::Capacity { share }));
            false
        });
    }

    /// Lets each blocked producer, except bridges, send one message. Producers without an address
    /// (relays) do not ask for capacity, and their waiting messages would otherwise take all that
    /// becomes free.
    fn grant_one_each(&mut self, cx: &mut Context) {
        for (link, _) in self.blocked.extract_if(.., |_, claim| !claim.bridges) {
            cx.outbox.answer(
                link,
                Answer::Producer(ProducerSignal::Capacity { share: 1 }),
            );
        }
    }

    /// Offers the blocked producers credit beyond the queue's limits, if open transactions may be
    /// what keeps the queue full. The producers stay on the list for regular capacity.
    fn offer_extra_credit(&self, cx: &mut Context, queue: &Queue, waiting: &Waiting) {
        let work = queue.open_work(waiting.next_length());
        let failed: Arc<[_]> = waiting.failed().collect();
        let fillers: Arc<[_]> = waiting.fillers().collect();
        if !work.fills && !work.consumes && failed.is_empty() && fillers.is_empty() {
            return;
        }

        // Messages that already wait come first, so nothing is free while there are any.
        let (messages, bytes) = if waiting.is_empty() {
            queue.capacity().free_below_hard_limit()
        } else {
            (Some(0), None)
        };

        for &link in self.blocked.keys() {
            let offer = ExtraCredit {
                messages,
                bytes,
                work,
                fillers: Arc::clone(&fillers),
                failed: Arc::clone(&failed),
            };
            cx.outbox
                .answer(link, Answer::Producer(ProducerSignal::ExtraCredit(offer)));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Capacity(PerSlot<Producers>);

impl Capacity {
    pub(super) fn count_producers(&self) -> usize {
        self.0.iter().map(|(_, producers)| producers.len()).sum()
    }

    #[inline]
    pub(super) fn is_unused(&self, slot: usize) -> bool {
        self.0[slot].is_unused()
    }

    pub(super) fn blocked(&self, slot: usize) -> impl Iterator<Item = LinkRef> {
        self.0[slot].blocked.keys().copied()
    }

    pub(super) fn next_deadline(&self, slot: usize) -> Option<u64> {
        self.0[slot].check_at_us
    }

    /// Grants a producer its share of the queue's free capacity. If nothing is free, blocks the
    /// producer and returns `false`.
    pub(super) fn request(
        &mut self,
        cx: &mut Context,
        slot: usize,
        queue: &Queue,
        waiting: &Waiting,
        claim: Claim,
    ) -> bool {
        let producers = &mut self.0[slot];
        let is_new = producers.links.insert(claim.from);
        let count = producers.links.len() as u64;

        // A producer may keep its credit unused while further producers attach. So the n-th new
        // producer gets only 1/n² of the free capacity, which keeps the sum of these grants below
        // twice the limit.
        let divisor = if is_new { count * count } else { count };
        let share = claim.share(queue, divisor);
        if let Some(share) = share
            && waiting.is_empty()
        {
            cx.outbox.answer(
                claim.from,
                Answer::Producer(ProducerSignal::Capacity { share }),
            );
            return true;
        }

        producers.blocked.insert(claim.from, claim);
        false
    }

    pub(super) fn close_producer(&mut self, slot: usize, link: LinkRef) {
        if let Some(producers) = self.0.get_mut(slot) {
            producers.links.remove(&link);
            producers.blocked.remove(&link);
        }
    }

    pub(super) fn shrink(&mut self, slot: usize) {
        self.0.remove_if(slot, Producers::is_unused);
    }

    pub(super) fn remove_queue(&mut self, slot: usize) {
        self.0.remove(slot);
    }

    /// Gives blocked producers the capacity that remains after the waiting messages were served.
    /// `admitted` is whether any such message entered the queue. Returns whether the queue needs
    /// another dispatch.
    pub(super) fn serve(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        waiting: &mut WaitingMessages,
        slot: usize,
        admitted: bool,
    ) -> bool {
        let producers = &mut self.0[slot];
        let now_us = cx.now.mono_us;
        let check_is_due = producers
            .check_at_us
            .take_if(|at_us| *at_us <= now_us)
            .is_some();
        let rejected = check_is_due
            && waiting.reject_stalled(cx, driver, slot, |link| producers.links.contains(&link));

        let queue = &driver.slots[slot];
        let waiting = waiting.of(slot);
        if waiting.is_empty() {
            producers.unblock(cx, queue);
        }
        if admitted && waiting.has_relays() {
            producers.grant_one_each(cx);
        }
        if check_is_due {
            producers.offer_extra_credit(cx, queue, waiting);
        }

        let may_stall = !waiting.is_idle()
            || (!producers.blocked.is_empty() && queue.transactions().undecided().next().is_some());
        if may_stall {
            producers.check_at_us.get_or_insert(now_us + STALL_CHECK_US);
        } else {
            producers.check_at_us = None;
        }
        admitted || rejected
    }
}
