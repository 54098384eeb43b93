//! The three ways in which a full queue holds its producers back, and which producers are blocked
//! by any of them.

use super::capacity::Capacity;
use super::driver::Driver;
use super::limits::describe_full;
use super::overflow::{Overflows, Withheld};
use super::refusals::Refusals;
use super::slots::Slots;
use super::waiting::WaitingMessages;
use crate::command::{Blocked, ClientId};
use crate::context::{Context, Notice};
use crate::mail::{Answer, Claim, LinkRef, Receipt};
use packhorse_model::{QueueId, QueueKind, SortedSet};

#[derive(Debug, Default)]
pub(super) struct Backpressure {
    /// Withholds new credit from producers whose protocol has credit.
    pub(super) capacity: Capacity,
    /// Holds the messages that were sent on earlier credit.
    pub(super) waiting: WaitingMessages,
    /// Withholds confirms from producers whose protocol has no credit.
    pub(super) overflows: Overflows,
    pub(super) refusals: Refusals,
}

impl Backpressure {
    /// Grants a producer its share of a queue's free capacity, or blocks it until there is some.
    pub(super) fn request_capacity(
        &mut self,
        cx: &mut Context,
        slots: &mut Slots,
        id: QueueId,
        claim: Claim,
    ) {
        // A deleted queue need not answer, because its links are about to be closed.
        let Some(slot) = slots.find(id) else { return };
        slots.wake(slot);

        let queue = &slots[slot];
        let waiting = self.waiting.of(slot);
        let is_granted = self.capacity.request(cx, slot, queue, waiting, claim);
        if !is_granted && let Some(limit) = queue.capacity().full() {
            cx.record_notice(Some(queue.name()), Notice::Blocked, || {
                describe_full(queue, limit)
            });
        }
    }

    /// Confirms `receipt` once the queue has capacity, or rejects it at once if the queue is full
    /// and rejects messages.
    pub(super) fn await_credit(
        &mut self,
        cx: &mut Context,
        slots: &mut Slots,
        id: QueueId,
        receipt: Receipt,
    ) {
        let Receipt { link, tag } = receipt;
        if let Some(slot) = slots.find(id)
            && let Err(error) = self
                .refusals
                .check_credit(slot, &slots[slot], link.connection)
        {
            return cx.outbox.answer(link, Answer::Rejected { tag, error });
        }

        self.overflows
            .withhold(cx, slots, id, Withheld::Confirm(link, tag));
    }

    pub(super) fn close_producer(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        id: QueueId,
        link: LinkRef,
    ) {
        let Some(slot) = driver.slots.find(id) else {
            return;
        };

        self.capacity.close_producer(slot, link);
        // Dispatch a topic again, so that it reports its new number of blocked producers to the
        // shards of its subscriptions.
        if id.kind() == QueueKind::Topic {
            driver.slots.wake(slot);
        }
        self.waiting.close_producer(cx, driver, slot, link);
    }

    /// Returns whether the queue has producers or waiting messages that must be served when
    /// capacity becomes free.
    #[inline]
    pub(super) fn wants_capacity(&self, slot: usize) -> bool {
        !self.capacity.is_unused(slot) || !self.waiting.of(slot).is_idle()
    }

    pub(super) fn blocked_links(&self, slot: usize) -> SortedSet<ClientId> {
        let mut links = SortedSet::new();
        links.extend(
            self.capacity
                .blocked(slot)
                .chain(self.waiting.of(slot).links())
                .map(LinkRef::id),
        );
        self.overflows.add_blocked(slot, &mut links);
        links
    }

    pub(super) fn blocked(&self, slots: &Slots) -> impl Iterator<Item = Blocked> {
        slots.iter().filter_map(|(slot, queue)| {
            let name = queue.name();
            let links = self.blocked_links(slot);
            if links.is_empty() {
                return None;
            }
            let prefix = if queue.id().kind() == QueueKind::Topic {
                "topic://"
            } else {
                ""
            };
            Some(Blocked {
                address: Some(format!("{prefix}{name}")),
                links: Vec::from_iter(links),
            })
        })
    }
}
