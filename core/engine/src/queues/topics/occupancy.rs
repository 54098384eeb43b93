//! How the registry knows how full the subscriptions on other shards are.
//!
//! The registry counts each copy as it sends it, in its [`Mirrors`]. The [`Reporter`] of the
//! subscription's shard reports only what else has changed, such as acknowledgements.

use crate::context::Context;
use crate::mail::{Fill, REGISTRY, Report, TopicsMail};
use crate::per_slot::PerSlot;
use packhorse_model::{OnFull, QueueId, ShardId, SortedMap, SortedSet};
use packhorse_queue::Queue;

/// A handle on a queue of another shard, valid until [`Mirrors::remove_queue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RemoteQueue(usize);

/// What the registry knows about a queue of another shard.
#[derive(Debug)]
struct Mirror {
    id: QueueId,
    reported: Fill,
    /// The number and the total size of all copies so far.
    sent_messages: u64,
    sent_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Mirrors {
    queues: slab::Slab<Mirror>,
    by_id: SortedMap<QueueId, RemoteQueue>,
    /// Shards that have not yet reported on their recovered queues.
    silent: SortedSet<ShardId>,
}

impl Mirrors {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn add_queue(&mut self, id: QueueId) -> RemoteQueue {
        let queue = RemoteQueue(self.queues.insert(Mirror {
            id,
            reported: Fill::default(),
            sent_messages: 0,
            sent_bytes: 0,
        }));
        self.by_id.insert(id, queue);
        queue
    }

    pub(super) fn remove_queue(&mut self, queue: RemoteQueue) {
        let mirror = self.queues.remove(queue.0);
        self.by_id.remove(&mirror.id);
    }

    /// Notes that the occupancy of this shard's queues is unknown until its first report.
    pub(super) fn expect_report(&mut self, shard: ShardId) {
        self.silent.insert(shard);
    }

    /// Returns a shard whose first report is missing.
    pub(super) fn silent_shard(&self) -> Option<ShardId> {
        self.silent.first().copied()
    }

    /// Returns the messages and bytes in a queue. Every copy counts at once, and a removal once it
    /// is reported.
    pub(super) fn occupancy(&self, queue: RemoteQueue) -> (u64, u64) {
        let mirror = &self.queues[queue.0];
        let (message_offset, byte_offset) = mirror.reported.offset;
        (
            mirror.sent_messages.wrapping_add(message_offset),
            mirror.sent_bytes.wrapping_add(byte_offset),
        )
    }

    pub(super) fn drops_oldest(&self, queue: RemoteQueue) -> bool {
        self.queues[queue.0].reported.drops_oldest
    }

    pub(super) fn on_copy_sent(&mut self, queue: RemoteQueue, length: u64) {
        let mirror = &mut self.queues[queue.0];
        mirror.sent_messages += 1;
        mirror.sent_bytes += length;
    }

    pub(super) fn on_report(&mut self, report: &Report) {
        self.silent.remove(&report.from);
        for &(id, fill) in &report.fills {
            if let Some(queue) = self.by_id.get(&id) {
                self.queues[queue.0].reported = fill;
            }
        }
    }
}

/// Whether a consumer's drain waits for the registry to send what it has accepted so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Poll {
    #[default]
    Idle,
    Sent,
    /// Another drain arrived after the poll was sent. The answer may not cover the messages
    /// accepted in between, so a new poll follows it.
    Outdated,
}

#[derive(Debug, Default)]
struct ReportedQueue {
    /// The number and the total size of all copies from topics so far.
    received_messages: u64,
    received_bytes: u64,
    reported: Fill,
    poll: Poll,
}

/// Keeps the registry and the subscriptions of another shard informed about each other.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    queues: PerSlot<ReportedQueue>,
    /// What this turn has to report.
    report: Option<Report>,
}

impl Reporter {
    pub(super) fn remove_queue(&mut self, slot: usize) {
        self.queues.remove(slot);
    }

    pub(super) fn on_copy_received(&mut self, slot: usize, length: u64) {
        let queue = self.queues.get_or_default(slot);
        queue.received_messages += 1;
        queue.received_bytes += length;
    }

    /// Adds a queue's occupancy to this turn's report if it has changed other than by new copies.
    /// The registry counts the copies itself as it sends them.
    pub(super) fn observe(&mut self, cx: &Context, slot: usize, queue: &Queue) {
        let known = self.queues.get_or_default(slot);
        let (messages, bytes) = queue.capacity().occupancy();
        let offset = (
            messages.wrapping_sub(known.received_messages),
            bytes.wrapping_sub(known.received_bytes),
        );
        let fill = Fill {
            offset,
            drops_oldest: queue.capacity().on_full() == OnFull::DropOldest,
        };

        if known.reported != fill {
            known.reported = fill;
            self.report(cx).fills.push((queue.id(), fill));
        }
    }

    /// Returns this turn's report, which is sent even if it stays empty.
    pub(super) fn report(&mut self, cx: &Context) -> &mut Report {
        self.report.get_or_insert_with(|| Report {
            from: cx.shard(),
            fills: Vec::new(),
        })
    }

    pub(super) fn has_report(&self) -> bool {
        self.report.is_some()
    }

    pub(super) fn send_report(&mut self, cx: &mut Context) {
        if let Some(report) = self.report.take() {
            cx.outbox
                .send(REGISTRY, TopicsMail::Report(Box::new(report)).into());
        }
    }

    /// Asks the registry to answer once it has sent this queue the copies of all messages confirmed
    /// so far.
    pub(super) fn poll(&mut self, cx: &mut Context, slot: usize, id: QueueId) {
        let poll = &mut self.queues.get_or_default(slot).poll;
        if *poll == Poll::Idle {
            *poll = Poll::Sent;
            cx.outbox.send(REGISTRY, TopicsMail::Poll(id).into());
        } else {
            *poll = Poll::Outdated;
        }
    }

    pub(super) fn on_polled(&mut self, cx: &mut Context, slot: usize, id: QueueId) {
        if std::mem::take(&mut self.queues.get_or_default(slot).poll) == Poll::Outdated {
            self.poll(cx, slot, id);
        }
    }

    /// Returns whether the registry has yet to answer a poll for this queue.
    pub(super) fn is_polling(&self, slot: usize) -> bool {
        self.queues
            .get(slot)
            .is_some_and(|queue| queue.poll != Poll::Idle)
    }
}
