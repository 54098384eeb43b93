//! Messages that would take a queue above its hard limit, twice the configured one. They wait in
//! memory, unconfirmed and in order of arrival, until they fit.
//!
//! Credit alone cannot enforce the hard limit: every producer needs at least one credit, credit
//! says nothing about size, and credit that was granted under a higher limit may still be used.
//!
//! A *relay* is a producer without a fixed address, so its credit does not depend on any queue. Its
//! messages start to wait when the queue reaches its configured limits, and are rejected
//! after a timeout.

use super::driver::Driver;
use super::limits::Rejection;
use super::overflow::blocks;
use crate::context::Context;
use crate::mail::{Answer, Completion, LinkRef, Message};
use crate::per_slot::PerSlot;
use crate::topology::Topology;
use packhorse_model::{OnFull, QueueId, Reason, SortedMap, SortedSet, TxnId};
use packhorse_queue::{Empty, Queue};
use std::collections::VecDeque;

/// How long a transaction waits without progress if it looks deadlocked.
const DEADLOCK_TIMEOUT_US: u64 = 1_000_000;
/// How long a transaction waits without progress if it does not look deadlocked. This breaks
/// deadlocks that span several queues, which no single queue can detect.
const WAIT_TIMEOUT_US: u64 = 30_000_000;
/// Waiting messages may use this fraction of `limits.memory_bytes`.
const MEMORY_DIVISOR: u64 = 4;
/// Estimated memory of a waiting message without its body.
const OVERHEAD_BYTES: u64 = 256;

/// Who must be told if a waiting message is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sender {
    Link(LinkRef),
    Txn(TxnId),
    /// Nobody: the message was sent settled.
    Settled,
}

impl Sender {
    fn of(message: &Message<'_>) -> Sender {
        match message.completion {
            Completion::Enqueue {
                from,
                confirm: Some(_),
            } => Sender::Link(from),
            Completion::Enqueue { confirm: None, .. } => Sender::Settled,
            Completion::Stage(txn) => Sender::Txn(txn),
        }
    }
}

/// When a waiting message arrived.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    /// The message's key in [`Waiting::messages`].
    number: u64,
    /// In monotonic microseconds.
    at_us: u64,
}

/// The waiting messages of one queue.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Messages by arrival number.
    messages: SortedMap<u64, Message<'static>>,
    /// The arrivals of each sender's messages, oldest first.
    senders: SortedMap<Sender, VecDeque<Arrival>>,
    relays: SortedSet<LinkRef>,
    /// When a message was last admitted, in monotonic microseconds.
    admitted_at_us: u64,
    /// When transactions were last failed to break a deadlock.
    failed_at_us: u64,
    /// Open transactions of which this queue has rejected a message. They cannot commit, so their
    /// further messages are discarded at once.
    failed: SortedSet<TxnId>,
    /// Open transactions that filled the queue together with one that has since committed or
    /// prepared.
    fillers: SortedSet<TxnId>,
    /// The dead-letter queue has a limit, so dropping the oldest messages may not free capacity.
    drops_may_fail: bool,
}

impl Empty for Waiting {
    const EMPTY: &'static Waiting = &Waiting {
        messages: SortedMap::new(),
        senders: SortedMap::new(),
        relays: SortedSet::new(),
        admitted_at_us: 0,
        failed_at_us: 0,
        failed: SortedSet::new(),
        fillers: SortedSet::new(),
        drops_may_fail: false,
    };
}

impl Waiting {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns whether there is neither a waiting message nor a transaction to track.
    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && self.failed.is_empty() && self.fillers.is_empty()
    }

    pub(super) fn has_relays(&self) -> bool {
        !self.relays.is_empty()
    }

    fn is_unused(&self) -> bool {
        self.is_idle() && self.relays.is_empty() && !self.drops_may_fail
    }

    /// Returns the length of the message that is admitted next, or 0.
    pub(super) fn next_length(&self) -> u64 {
        self.messages
            .first_key_value()
            .map_or(0, |(_, message)| message.payload.length())
    }

    /// Returns the links that wait for the confirm of a message here.
    pub(super) fn links(&self) -> impl Iterator<Item = LinkRef> {
        self.senders.keys().filter_map(|sender| {
            if let Sender::Link(link) = sender {
                Some(*link)
            } else {
                None
            }
        })
    }

    pub(super) fn failed(&self) -> impl Iterator<Item = TxnId> {
        self.failed.iter().copied()
    }

    pub(super) fn fillers(&self) -> impl Iterator<Item = TxnId> {
        self.fillers.iter().copied()
    }

    /// Returns whether a message does not fit now, but may later.
    fn lacks_capacity(&self, queue: &Queue, message: &Message<'_>) -> bool {
        let length = message.payload.length();
        let is_relayed = match message.completion {
            Completion::Enqueue { from, .. } => self.relays.contains(&from),
            Completion::Stage(_) => false,
        };
        let can_wait = match queue.capacity().on_full() {
            OnFull::Block => !queue.capacity().never_fits(length),
            // A queue within its limits drops nothing, so waiting would not free capacity.
            OnFull::DropOldest => self.drops_may_fail && queue.capacity().is_over_limit(),
            OnFull::Reject => false,
        };
        if !can_wait {
            return false;
        }

        // A relayed message waits at the configured limits, and any other only at its hard limit.
        (is_relayed && queue.capacity().full().is_some())
            || queue.capacity().exceeds_hard_limit(length).is_some()
    }

    fn has_failed(&self, message: &Message<'_>) -> bool {
        matches!(message.completion, Completion::Stage(txn) if self.failed.contains(&txn))
    }

    /// Returns whether a new message must go to [`WaitingMessages::hold`] instead of the queue.
    #[inline]
    pub(super) fn holds_back(&self, queue: &Queue, message: &Message<'_>) -> bool {
        !self.is_empty()
            || (queue.capacity().limited()
                && (self.lacks_capacity(queue, message) || self.has_failed(message)))
    }

    fn push(&mut self, message: Message<'static>, now_us: u64) {
        let number = self
            .messages
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        self.senders
            .entry(Sender::of(&message))
            .or_default()
            .push_back(Arrival {
                number,
                at_us: now_us,
            });
        self.messages.insert(number, message);
    }

    /// Returns the sender of the first message, if that fits.
    fn next_sender(&self, queue: &Queue) -> Option<Sender> {
        let (_, message) = self.messages.first_key_value()?;
        if self.lacks_capacity(queue, message) {
            return None;
        }
        Some(Sender::of(message))
    }

    fn is_relay(&self, sender: Sender) -> bool {
        matches!(sender, Sender::Link(link) if self.relays.contains(&link))
    }

    /// Returns the sender of each relayed message that has waited for `timeout_us`.
    fn timed_out(&self, now_us: u64, timeout_us: u64) -> Vec<Sender> {
        let mut senders = Vec::new();
        for (&sender, arrivals) in &self.senders {
            if !self.is_relay(sender) {
                continue;
            }
            for arrival in arrivals {
                if now_us.saturating_sub(arrival.at_us) < timeout_us {
                    break;
                }
                senders.push(sender);
            }
        }
        senders
    }

    fn pop(&mut self, sender: Sender) -> Option<Message<'static>> {
        let arrivals = self.senders.get_mut(&sender)?;
        let arrival = arrivals.pop_front()?;
        if arrivals.is_empty() {
            self.senders.remove(&sender);
        }
        self.messages.remove(&arrival.number)
    }

    /// Returns the senders whose waiting messages must be rejected: closed links, and transactions
    /// that have rolled back, timed out or look deadlocked.
    fn stalled(
        &mut self,
        queue: &Queue,
        now_us: u64,
        is_attached: impl Fn(LinkRef) -> bool,
    ) -> Vec<Sender> {
        let filled_by_transactions = queue.open_work(self.next_length()).fills;
        let mut stalled = Vec::new();
        let mut deadlocked = Vec::new();

        for (&sender, arrivals) in &self.senders {
            // Admitting any message is progress, and restarts the wait of all senders.
            let since_us = arrivals[0].at_us.max(self.admitted_at_us);
            let waited_us = now_us.saturating_sub(since_us);
            match sender {
                Sender::Txn(txn)
                    if queue.transactions().is_rolled_back(txn) || waited_us >= WAIT_TIMEOUT_US =>
                {
                    stalled.push(sender)
                }
                _ if waited_us < DEADLOCK_TIMEOUT_US => {}
                // A transaction looks deadlocked if it waits for capacity that only the end of open
                // transactions can free.
                Sender::Txn(txn)
                    if filled_by_transactions
                        || self.fillers.contains(&txn)
                        || queue.transactions().has_consumed(txn) =>
                {
                    deadlocked.push(sender)
                }
                // The message reached the queue after its link had closed.
                Sender::Link(link) if !is_attached(link) && !self.is_relay(sender) => {
                    stalled.push(sender)
                }
                _ => {}
            }
        }

        if !deadlocked.is_empty() && now_us >= self.failed_at_us + DEADLOCK_TIMEOUT_US {
            self.failed_at_us = now_us;
            // If several transactions are deadlocked, the first gets another timeout. Its messages
            // may fit once the others have rolled back.
            let spared = usize::from(deadlocked.len() > 1);
            stalled.extend(&deadlocked[spared..]);
        }
        stalled
    }
}

fn memory_of(message: &Message<'_>) -> u64 {
    message.payload.bytes_in_memory() + OVERHEAD_BYTES
}

/// The waiting messages of all queues of a shard.
#[derive(Debug, Default)]
pub(super) struct WaitingMessages {
    queues: PerSlot<Waiting>,
    /// The memory of all messages.
    bytes: u64,
    /// How long a relayed message waits for capacity.
    relay_timeout_us: u64,
}

impl WaitingMessages {
    pub(super) fn set_relay_timeout(&mut self, timeout_ms: u64) {
        self.relay_timeout_us = timeout_ms.saturating_mul(1000);
    }

    #[inline]
    pub(super) fn of(&self, slot: usize) -> &Waiting {
        &self.queues[slot]
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn count_relays(&self) -> usize {
        self.queues
            .iter()
            .map(|(_, waiting)| waiting.relays.len())
            .sum()
    }

    pub(super) fn open_relay(&mut self, slot: usize, link: LinkRef) {
        self.queues[slot].relays.insert(link);
    }

    /// Forgets a producer, and rejects its waiting messages that expect a confirm. The link cannot
    /// finish closing until each of them has an answer.
    pub(super) fn close_producer(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        slot: usize,
        link: LinkRef,
    ) {
        self.queues[slot].relays.remove(&link);
        // This is also called when the queue's limits are removed. The link stays open then, and
        // its messages are about to be admitted.
        if driver.slots[slot].capacity().limited() {
            while self.reject_oldest(cx, driver, slot, Sender::Link(link)) {}
        }
    }

    /// Remembers the open transactions if they fill the queue together. Call this before one of
    /// them commits or prepares. The others then remain entitled to credit beyond the limits, so
    /// their outcome does not depend on which transaction ends first.
    pub(super) fn remember_fillers(&mut self, slot: usize, queue: &Queue) {
        if blocks(queue) && queue.open_work(0).fills {
            self.queues[slot].fillers.clear();
            self.queues[slot]
                .fillers
                .extend(queue.transactions().undecided());
        }
    }

    /// Records whether the dead-letter queue of a drop-oldest queue may refuse messages. If so,
    /// dropping may not free capacity, and new messages may have to wait.
    pub(super) fn check_dead_letter_queue(
        &mut self,
        cx: &Context,
        topology: &Topology,
        slot: usize,
        queue: &Queue,
    ) {
        let name = topology.dead_letter_target(cx, queue.id(), Reason::Overflow);
        let target = topology.directory().by_name(&name);
        self.queues[slot].drops_may_fail = queue.relocations().dead_letter_queue_full()
            || target
                .and_then(|target| topology.route(target.id))
                .is_some_and(|route| route.limited);
    }

    /// Makes a message wait for capacity. Rejects it instead if its transaction has already failed,
    /// or if the memory for waiting messages is used up.
    #[cold]
    pub(super) fn hold(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        slot: usize,
        message: Message<'_>,
    ) {
        let waiting = &mut self.queues[slot];
        let budget = cx.config.memory_bytes / MEMORY_DIVISOR / u64::from(cx.config.shards);
        if waiting.has_failed(&message) || self.bytes + memory_of(&message) > budget {
            return self.reject_at_hard_limit(cx, driver, slot, &message);
        }

        self.bytes += memory_of(&message);
        let sender = Sender::of(&message);
        let link_credit = (cx.config.link_credit_bytes / message.payload.length().max(1))
            .min(cx.config.link_credit_max.into());
        waiting.push(message.into_owned(), cx.now.mono_us);
        driver.slots.wake(slot);

        // One full queue may hold only half of a relay's credit, which also serves other queues.
        let max_held = (link_credit / 2).max(1);
        if waiting.is_relay(sender) && waiting.senders[&sender].len() as u64 > max_held {
            self.reject_oldest(cx, driver, slot, sender);
        }
    }

    /// Rejects the oldest waiting message of `sender`. Returns whether there was one.
    fn reject_oldest(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        slot: usize,
        sender: Sender,
    ) -> bool {
        let Some(message) = self.pop(slot, sender) else {
            return false;
        };
        self.reject_at_hard_limit(cx, driver, slot, &message);
        true
    }

    fn pop(&mut self, slot: usize, sender: Sender) -> Option<Message<'static>> {
        let message = self.queues.get_mut(slot)?.pop(sender)?;
        self.bytes -= memory_of(&message);
        Some(message)
    }

    /// Takes the first message of a queue, if it fits now.
    pub(super) fn pop_admitted(
        &mut self,
        slot: usize,
        queue: &Queue,
        now_us: u64,
    ) -> Option<Message<'static>> {
        let sender = self.queues[slot].next_sender(queue)?;
        let message = self.pop(slot, sender)?;
        self.queues[slot].admitted_at_us = now_us;
        Some(message)
    }

    /// Takes the first message of a queue that was sent settled, whether or not it fits.
    pub(super) fn pop_settled(&mut self, slot: usize) -> Option<Message<'static>> {
        self.pop(slot, Sender::Settled)
    }

    /// Rejects the messages of senders that must stop waiting. Returns whether there were any.
    #[cold]
    pub(super) fn reject_stalled(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        slot: usize,
        is_attached: impl Fn(LinkRef) -> bool,
    ) -> bool {
        let queue = &driver.slots[slot];
        let waiting = &mut self.queues[slot];
        waiting
            .failed
            .retain(|txn| queue.transactions().is_open(*txn));
        waiting
            .fillers
            .retain(|txn| queue.transactions().is_open(*txn));

        let stalled = waiting.stalled(queue, cx.now.mono_us, is_attached);
        let timed_out = waiting.timed_out(cx.now.mono_us, self.relay_timeout_us);

        for &sender in &timed_out {
            self.reject_oldest(cx, driver, slot, sender);
        }
        for &sender in &stalled {
            while self.reject_oldest(cx, driver, slot, sender) {}
        }

        !stalled.is_empty() || !timed_out.is_empty()
    }

    pub(super) fn shrink(&mut self, slot: usize) {
        self.queues.remove_if(slot, Waiting::is_unused);
    }

    /// Rejects the messages that waited for a queue that is now deleted.
    pub(super) fn remove_queue(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        slot: usize,
        id: QueueId,
    ) {
        let Some(waiting) = self.queues.remove(slot) else {
            return;
        };
        for message in waiting.messages.into_values() {
            self.bytes -= memory_of(&message);
            Rejection::deleted().send(cx, driver, id, &message);
        }
    }

    #[cold]
    pub(super) fn reject_at_hard_limit(
        &mut self,
        cx: &mut Context,
        driver: &mut Driver,
        slot: usize,
        message: &Message<'_>,
    ) {
        let queue = &driver.slots[slot];
        let id = queue.id();
        let rejection = Rejection::at_hard_limit(queue, message.payload.length());

        match message.completion {
            Completion::Stage(txn) => {
                self.queues[slot].failed.insert(txn);
            }
            // A pre-settled message cannot be rejected, so close its link with the error. The
            // producer expects a blocking queue to lose nothing, and must learn of the loss.
            Completion::Enqueue {
                from,
                confirm: None,
            } => cx
                .outbox
                .answer(from, Answer::Ended(rejection.error.clone())),
            Completion::Enqueue { .. } => {}
        }

        driver.slots.wake(slot);
        rejection.send(cx, driver, id, message);
    }
}
