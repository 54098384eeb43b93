//! Full queues and producers without credit.
//!
//! A producer whose protocol has no credit could be stopped by not reading its connection. But that
//! would also stop the connection's acknowledgements and its messages for other queues. So a full
//! queue stores the excess, up to an *allowance*, and slows the producer down by withholding its
//! confirms.

use super::limits::{Rejection, describe_full};
use super::publish::Publisher;
use super::slots::Slots;
use crate::command::{Alarm, ClientId};
use crate::context::{Context, Notice};
use crate::error::{Error, ErrorKind};
use crate::mail::{Body, Completion, LinkRef, LinksMail, Pacing, Pause, TxnAnswer};
use crate::per_slot::PerSlot;
use packhorse_model::{ConnectionId, QueueId, SortedMap, SortedSet};
use packhorse_queue::{Limit, Queue};
use packhorse_txn::Cause;
use std::collections::VecDeque;

/// The minimum charge against the allowance for a message or a withheld answer, so that the
/// allowance also bounds their number.
const MIN_BYTES: u64 = 256;

/// An answer that a full queue holds back: the confirm for a link's tag, or the reply to a commit.
#[derive(Debug)]
pub(super) enum Withheld {
    Confirm(LinkRef, u64),
    Commit(Box<TxnAnswer>),
}

impl Withheld {
    fn connection(&self) -> ConnectionId {
        match self {
            Withheld::Confirm(link, _) => link.connection,
            Withheld::Commit(answer) => answer.control().connection,
        }
    }

    fn release(self, cx: &mut Context) {
        match self {
            Withheld::Confirm(link, tag) => cx.storage.confirm(link, tag, &mut cx.outbox),
            Withheld::Commit(answer) => cx.outbox.answer_txn(*answer),
        }
    }
}

/// A number of messages and their total size.
#[derive(Clone, Copy, Debug, Default)]
struct Volume {
    messages: u64,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Overflow {
    /// The messages and bytes that have overflowed so far.
    total: Volume,
    /// The withheld answers, oldest first, each with the value that `total` had when it was
    /// withheld. Messages that overflow later do not delay an answer, so no producer starves.
    withheld: VecDeque<(Volume, Withheld)>,
    paused: SortedMap<ConnectionId, LinkRef>,
    /// The allowance was reached, and too little has been freed since.
    is_exhausted: bool,
}

impl Overflow {
    /// Returns how much of the allowance is in use. It follows from the queue's depth, so a restart
    /// does not reset it.
    fn used_bytes(&self, queue: &Queue) -> u64 {
        let (messages, bytes) = queue.capacity().occupancy();
        let (excess_messages, excess_bytes) = queue.capacity().excess();
        let mean_bytes = (bytes / messages.max(1)).max(MIN_BYTES);

        // The allowance is in bytes, so convert the two counts. The largest measure applies.
        let bytes_of_excess_messages = excess_messages * mean_bytes;
        let bytes_of_answers = self.withheld.len() as u64 * MIN_BYTES;
        excess_bytes
            .max(bytes_of_excess_messages)
            .max(bytes_of_answers)
    }

    /// Sends each withheld answer whose message would now be within the queue's limits, not
    /// counting the messages that overflowed after it.
    #[cold]
    fn release_due(&mut self, cx: &mut Context, queue: &Queue) {
        // If the queue holds only uncommitted messages, consumers cannot free any capacity. Their
        // transactions may be waiting for a withheld answer, so all answers are released.
        let may_deadlock = !self.withheld.is_empty() && is_full_of_uncommitted(queue);

        let is_due = |(before, answer): &mut (Volume, Withheld)| {
            // A transaction may fill the queue exactly, and its commit must still be answered. One
            // message and one byte of slack make such a queue count as not full.
            let slack = u64::from(matches!(answer, Withheld::Commit(_)));
            let later_messages = self.total.messages - before.messages;
            let later_bytes = self.total.bytes - before.bytes;
            may_deadlock
                || !queue
                    .capacity()
                    .is_full_without(later_messages + slack, later_bytes + slack)
        };

        while let Some((_, answer)) = self.withheld.pop_front_if(is_due) {
            answer.release(cx);
        }
    }

    fn resume(&mut self, cx: &mut Context, queue: QueueId) {
        self.is_exhausted = false;
        for link in std::mem::take(&mut self.paused).into_values() {
            cx.outbox.send(
                link.shard,
                Body::Links(LinksMail::Resume(link, Pause::Queue(queue))),
            );
        }
    }
}

/// Returns whether open transactions fill the queue, and it has no other messages.
fn is_full_of_uncommitted(queue: &Queue) -> bool {
    if queue.entries().has_unflushed() || !queue.open_work(0).fills {
        return false;
    }
    let (messages, _) = queue.capacity().occupancy();
    messages <= queue.stats().staged
}

/// Returns whether the queue is so full that it grants producers no more credit.
pub(super) fn blocks(queue: &Queue) -> bool {
    queue.capacity().limited() && queue.share(1, 1).is_none()
}

fn describe(queue: &Queue) -> String {
    describe_full(queue, queue.capacity().full().unwrap_or(Limit::Messages))
}

fn describe_exhausted(queue: &Queue, allowance: u64) -> String {
    format!(
        "{}, and its overflow allowance is used up (limits.overflow_bytes = {allowance})",
        describe(queue)
    )
}

#[derive(Debug, Default)]
pub(super) struct Overflows {
    /// Set while producers without credit keep a queue above its limits.
    queues: PerSlot<Overflow>,
    /// The allowance of each queue, in bytes.
    allowance: u64,
    /// The broker is stopping, so answers are no longer withheld.
    is_stopping: bool,
}

impl Publisher<'_> {
    /// Releases the answers that full queues withhold, now and until the broker has stopped. Their
    /// messages are stored, and producers would send them again.
    pub fn stop_withholding(&mut self, cx: &mut Context) {
        let overflows = &mut self.backpressure.overflows;
        overflows.is_stopping = true;
        overflows.release_matching(cx, &mut self.driver.slots, |_| true);
    }
}

impl Overflows {
    pub(super) fn set_allowance(&mut self, bytes: u64) {
        self.allowance = bytes;
    }

    /// Fails if a full queue has used up its allowance, and the producer would learn of a refusal.
    #[cold]
    pub(super) fn check_allowance(
        &mut self,
        slots: &mut Slots,
        slot: usize,
        pacing: Pacing,
    ) -> Result<(), Rejection> {
        slots.wake(slot);
        let queue = &slots[slot];
        let overflow = self.queues.get_or_default(slot);
        if overflow.used_bytes(queue) < self.allowance {
            return Ok(());
        }

        overflow.is_exhausted = true;
        if pacing.is_unrefusable() {
            return Ok(());
        }
        Err(Rejection {
            error: Error::new(ErrorKind::Full, describe_exhausted(queue, self.allowance)),
            cause: Cause::Full,
        })
    }

    /// Charges a message of `length` bytes to the allowance. If the queue withholds the confirm, it
    /// takes the tag out of `completion`.
    #[cold]
    pub(super) fn add_excess(
        &mut self,
        cx: &mut Context,
        slots: &mut Slots,
        slot: usize,
        length: u64,
        pacing: Pacing,
        completion: &mut Completion,
    ) {
        slots.wake(slot);
        let queue = &slots[slot];
        let overflow = self.queues.get_or_default(slot);
        let used = overflow.used_bytes(queue);

        // These producers cope badly with withheld confirms, so theirs are withheld only once half
        // of the allowance is used.
        let withholds_late = matches!(pacing, Pacing::Bridged | Pacing::Windowed);
        if let Completion::Enqueue { from, confirm } = completion
            && !self.is_stopping
            && (!withholds_late || used >= self.allowance / 2)
            && let Some(tag) = confirm.take()
        {
            overflow
                .withheld
                .push_back((overflow.total, Withheld::Confirm(*from, tag)));
        }

        overflow.total.messages += 1;
        overflow.total.bytes += length;
        cx.record_notice(Some(queue.name()), Notice::Overflowed, || describe(queue));

        if let Completion::Enqueue { from, .. } = *completion
            && pacing.is_unrefusable()
            && used >= self.allowance
        {
            self.pause_if_exhausted(cx, slot, queue, from);
        }
    }

    /// Stops reading the connection of `link` if the queue has used up its allowance. A connection
    /// is paused only once, however many of its links send to the queue.
    pub(super) fn pause_if_exhausted(
        &mut self,
        cx: &mut Context,
        slot: usize,
        queue: &Queue,
        link: LinkRef,
    ) {
        if let Some(overflow) = self.queues.get_mut(slot)
            && overflow.is_exhausted
            && overflow.paused.insert(link.connection, link).is_none()
        {
            cx.outbox.send(
                link.shard,
                Body::Links(LinksMail::Pause(link, Pause::Queue(queue.id()))),
            );
            cx.record_notice(Some(queue.name()), Notice::Paused, || {
                describe_exhausted(queue, self.allowance)
            });
        }
    }

    /// Holds `answer` back while the queue is full, or sends it at once if it is not.
    pub(super) fn withhold(
        &mut self,
        cx: &mut Context,
        slots: &mut Slots,
        id: QueueId,
        answer: Withheld,
    ) {
        let withholds = |slot: &usize| !self.is_stopping && blocks(&slots[*slot]);
        let Some(slot) = slots.find(id).filter(withholds) else {
            return answer.release(cx);
        };

        let overflow = self.queues.get_or_default(slot);
        overflow.withheld.push_back((overflow.total, answer));
        slots.wake(slot);
    }

    /// Releases answers and connections after a dispatch, as far as the queue has shrunk.
    #[inline]
    pub(super) fn serve(&mut self, cx: &mut Context, slot: usize, queue: &Queue) {
        let Some(overflow) = self.queues.get_mut(slot) else {
            return;
        };
        if !blocks(queue) {
            return self.end(cx, slot, queue.id());
        }

        overflow.release_due(cx, queue);
        // Resume paused connections only when an eighth of the allowance is free. Otherwise their
        // next message would pause them again.
        if overflow.used_bytes(queue) < self.allowance - self.allowance / 8 {
            overflow.resume(cx, queue.id());
        }
    }

    /// Releases all answers and connections that wait for a queue.
    #[cold]
    pub(super) fn end(&mut self, cx: &mut Context, slot: usize, queue: QueueId) {
        if let Some(mut overflow) = self.queues.remove(slot) {
            overflow.resume(cx, queue);
            for (_, answer) in overflow.withheld {
                answer.release(cx);
            }
        }
    }

    /// Stops withholding the answers of a closed connection, which would otherwise still count as
    /// blocked.
    pub(super) fn release_connection(
        &mut self,
        cx: &mut Context,
        slots: &mut Slots,
        connection: ConnectionId,
    ) {
        for (_, overflow) in self.queues.iter_mut() {
            overflow.paused.remove(&connection);
        }
        self.release_matching(cx, slots, |answer| answer.connection() == connection);
    }

    /// Stops withholding the confirms of a closed producer.
    pub(super) fn release_producer(&mut self, cx: &mut Context, slots: &mut Slots, link: LinkRef) {
        self.release_matching(
            cx,
            slots,
            |answer| matches!(answer, Withheld::Confirm(to, _) if *to == link),
        );
    }

    fn release_matching(
        &mut self,
        cx: &mut Context,
        slots: &mut Slots,
        matches: impl Fn(&Withheld) -> bool,
    ) {
        for (slot, overflow) in self.queues.iter_mut() {
            let is_closed = |(_, answer): &(_, Withheld)| matches(answer);
            if overflow.withheld.iter().any(is_closed) {
                let (closed, open): (VecDeque<_>, _) =
                    overflow.withheld.drain(..).partition(is_closed);
                overflow.withheld = open;
                for (_, answer) in closed {
                    answer.release(cx);
                }
                slots.wake(slot);
            }
        }
    }

    /// Adds the links that wait for a confirm or are paused, and the other connections that wait
    /// for a commit.
    pub(super) fn add_blocked(&self, slot: usize, links: &mut SortedSet<ClientId>) {
        let Some(overflow) = self.queues.get(slot) else {
            return;
        };

        links.extend(overflow.paused.values().map(|link| link.id()));
        for (_, answer) in &overflow.withheld {
            if let Withheld::Confirm(link, _) = answer {
                links.insert(link.id());
            }
        }

        // A withheld commit has no link. List its connection (as number 0), unless one of that
        // connection's links is listed already.
        for (_, answer) in &overflow.withheld {
            let id = ClientId {
                connection: answer.connection().0,
                number: 0,
            };
            let first_link = links.range(id..).next();
            if first_link.is_none_or(|link| link.connection != id.connection) {
                links.insert(id);
            }
        }
    }

    pub(super) fn alarms(&self, slots: &Slots) -> impl Iterator<Item = Alarm> {
        self.queues.iter().filter_map(|(slot, overflow)| {
            let queue = &slots[slot];
            let allowance = self.allowance;
            if overflow.is_exhausted {
                let effect =
                    "sends are refused, and connections that send asynchronously are paused";
                let text = format!("{}: {effect}", describe_exhausted(queue, allowance));
                return Some(Alarm {
                    code: "queue-overflow-exhausted",
                    text,
                });
            }

            let used = overflow.used_bytes(queue);
            if used == 0 {
                return None;
            }
            let text = format!(
                "{}, and uses {used} of {allowance} bytes of overflow allowance",
                describe(queue)
            );
            Some(Alarm {
                code: "queue-overflow",
                text,
            })
        })
    }
}
