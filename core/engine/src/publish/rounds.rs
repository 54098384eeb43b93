//! The publishing shard's side: the copies that are on their way, and how full their queues are.

use super::is_recorded;
use crate::context::Context;
use crate::mail::{Fill, Payload, Position, Report, Round, RoundCopy, RoundMessage, TargetMail};
use bytes::Bytes;
use packhorse_model::{
    Content, EntryKey, Head, Overlay, QueueId, Resident, ShardId, SortedMap, SortedSet,
};
use packhorse_store::{Op, Stored, Ticket};
use std::collections::VecDeque;

/// Memory of unanswered rounds above which no further message fans out.
const WINDOW_BYTES: usize = 8 << 20;

/// A handle on a queue of another shard, valid until [`Rounds::remove_queue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RemoteQueue(usize);

/// One copy of a message, for a queue of another shard.
pub(crate) struct RemoteCopy<'a> {
    /// Identifies the message, so that consecutive copies of it share one body in the round.
    pub(crate) serial: u64,
    /// The head of the message, before the target's settings apply.
    pub(crate) head: Head,
    pub(crate) payload: &'a Payload<'a>,
    /// Whether the target's default delay and time to live apply.
    pub(crate) applies_defaults: bool,
    pub(crate) annotations: Option<&'a Bytes>,
}

/// What the publishing shard knows about a queue of another shard.
#[derive(Debug)]
struct Mirror {
    id: QueueId,
    shard: ShardId,
    reported: Fill,
    /// The number and the total size of all copies so far.
    sent_messages: u64,
    sent_bytes: u64,
}

/// A round whose target shard has not reported yet.
#[derive(Debug, Default)]
struct Unanswered {
    copies: u64,
    bytes: usize,
    /// The batch that waits for the report.
    held: Option<Ticket>,
    /// The index of each placeholder in that batch.
    placeholders: Vec<usize>,
}

#[derive(Debug, Default)]
struct Destination {
    /// This turn's round.
    open: Option<(Round, Unanswered)>,
    /// The serial number of the last message in that round.
    last_message: Option<u64>,
    sent: VecDeque<Unanswered>,
}

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    queues: slab::Slab<Mirror>,
    by_id: SortedMap<QueueId, RemoteQueue>,
    /// Indexed by shard number.
    destinations: Vec<Destination>,
    has_open_round: bool,
    unanswered_bytes: usize,
    /// Shards that have not yet reported on their recovered queues.
    silent: SortedSet<ShardId>,
    is_stopping: bool,
}

impl Rounds {
    pub(crate) fn add_queue(&mut self, id: QueueId, shard: ShardId) -> RemoteQueue {
        let queue = RemoteQueue(self.queues.insert(Mirror {
            id,
            shard,
            reported: Fill::default(),
            sent_messages: 0,
            sent_bytes: 0,
        }));
        self.by_id.insert(id, queue);
        queue
    }

    pub(crate) fn remove_queue(&mut self, queue: RemoteQueue) {
        let mirror = self.queues.remove(queue.0);
        self.by_id.remove(&mirror.id);
    }

    /// Notes that the occupancy of this shard's queues is unknown until its first report.
    pub(crate) fn expect_report(&mut self, shard: ShardId) {
        self.silent.insert(shard);
    }

    /// Returns a shard whose first report is missing.
    pub(crate) fn silent_shard(&self) -> Option<ShardId> {
        self.silent.first().copied()
    }

    /// Returns the messages and bytes in a queue. Every copy counts at once, and a removal once it
    /// is reported.
    pub(crate) fn occupancy(&self, queue: RemoteQueue) -> (u64, u64) {
        let mirror = &self.queues[queue.0];
        let (message_offset, byte_offset) = mirror.reported.offset;
        (
            mirror.sent_messages.wrapping_add(message_offset),
            mirror.sent_bytes.wrapping_add(byte_offset),
        )
    }

    pub(crate) fn drops_oldest(&self, queue: RemoteQueue) -> bool {
        self.queues[queue.0].reported.drops_oldest
    }

    /// Returns whether another message may fan out now.
    #[inline]
    pub(crate) fn has_capacity(&self) -> bool {
        self.unanswered_bytes < WINDOW_BYTES && !self.is_stopping
    }

    /// Starts no further round, because the other shards may exit before they answer it.
    pub(crate) fn stop(&mut self) {
        self.is_stopping = !self.queues.is_empty();
    }

    /// Adds a copy to the round for its queue's shard. `keep` puts the body into the batch, if the
    /// copy is recorded.
    pub(crate) fn add(
        &mut self,
        cx: &mut Context,
        to: RemoteQueue,
        copy: &RemoteCopy<'_>,
        keep: impl FnOnce(&mut Context) -> Stored,
    ) {
        let RemoteCopy {
            serial,
            head,
            payload,
            applies_defaults,
            annotations,
        } = *copy;
        let mirror = &mut self.queues[to.0];
        mirror.sent_messages += 1;
        mirror.sent_bytes += payload.length();
        let Mirror { id, shard, .. } = *mirror;

        let destination = self.destination(shard);
        let (round, unanswered) = destination.open.get_or_insert_default();
        let mut bytes = size_of::<RoundCopy>();
        if destination.last_message.replace(serial) != Some(serial) {
            let content = match *payload {
                Payload::Large { id, length } => Content::Large { id, length },
                _ => Content::Body(Resident {
                    buffer: 0,
                    offset: round.bodies.len() as u32,
                    length: payload.length() as u32,
                }),
            };
            round
                .bodies
                .extend_from_slice(payload.bytes().unwrap_or_default());
            round.messages.push(RoundMessage {
                head,
                content,
                applies_defaults,
                annotations: None,
            });
            bytes += size_of::<RoundMessage>() + payload.bytes_in_memory() as usize;
        }

        let message = round.messages.len() - 1;
        if let Some(annotations) = annotations {
            round.messages[message]
                .annotations
                .get_or_insert_with(|| annotations.clone());
        }
        round.copies.push(RoundCopy {
            to: id,
            message: message as u32,
            is_annotated: annotations.is_some(),
        });
        unanswered.copies += 1;
        unanswered.bytes += bytes;

        let head = head.for_queue(id);
        if is_recorded(&head, payload.file().is_some()) {
            let content = keep(cx);
            let batch = cx.storage.batch();
            unanswered.placeholders.push(batch.ops().len());
            batch.push(Op::Enqueue {
                queue: id,
                sequence: 0,
                head,
                content,
                volatile: !head.persistent(),
            });
            if head.persistent()
                && let Some(annotations) = annotations.cloned()
            {
                let entry = EntryKey {
                    queue: id,
                    sequence: 0,
                };
                let overlay = Overlay {
                    annotations,
                    dead_letter: None,
                };
                batch.push(Op::Redeliver {
                    entry,
                    deliveries: 0,
                    attempts: 0,
                    overlay: Some(Box::new(overlay)),
                });
            }
            hold(cx, shard, round, unanswered);
        }
        self.unanswered_bytes += bytes;
    }

    /// Holds this turn's batch, which must not be empty, until `shard` has stored what earlier mail
    /// makes it write.
    pub(crate) fn write_after(&mut self, cx: &mut Context, shard: ShardId) {
        let (round, unanswered) = self.destination(shard).open.get_or_insert_default();
        hold(cx, shard, round, unanswered);
    }

    fn destination(&mut self, shard: ShardId) -> &mut Destination {
        let index = usize::from(shard.0);
        if self.destinations.len() <= index {
            self.destinations
                .resize_with(index + 1, Destination::default);
        }
        self.has_open_round = true;
        &mut self.destinations[index]
    }

    pub(crate) fn has_open_round(&self) -> bool {
        self.has_open_round
    }

    /// Mails this turn's rounds.
    pub(crate) fn send(&mut self, cx: &mut Context) {
        if !std::mem::take(&mut self.has_open_round) {
            return;
        }

        for (destination, shard) in self.destinations.iter_mut().zip(0..) {
            let Some((round, unanswered)) = destination.open.take() else {
                continue;
            };
            destination.last_message = None;
            destination.sent.push_back(unanswered);
            cx.outbox
                .send(ShardId(shard), TargetMail::Round(Box::new(round)).into());
        }
    }

    /// Completes the batches that have waited for a report.
    pub(crate) fn on_report(&mut self, cx: &mut Context, report: &Report) {
        let mut positions = report.positions.iter().copied();
        for _ in 0..report.rounds {
            let sent = self.destinations[usize::from(report.from.0)]
                .sent
                .pop_front();
            let Unanswered {
                bytes,
                held,
                placeholders,
                ..
            } = sent.expect("a report answers a round");
            self.unanswered_bytes -= bytes;

            if let Some(ticket) = held {
                let ops = cx.storage.complete_held(ticket);
                for at in placeholders {
                    place(
                        &mut ops[at..],
                        positions.next().expect("each recorded copy has a position"),
                    );
                }
            }
        }

        self.silent.remove(&report.from);
        for &(id, fill) in &report.fills {
            if let Some(queue) = self.by_id.get(&id) {
                self.queues[queue.0].reported = fill;
            }
        }
    }

    pub(crate) fn copies_in_transit(&self) -> u64 {
        let rounds = self
            .destinations
            .iter()
            .flat_map(|to| to.sent.iter().chain(to.open.iter().map(|(_, open)| open)));
        rounds.map(|round| round.copies).sum()
    }

    /// Counts the rounds that have not been answered.
    pub(crate) fn len(&self) -> usize {
        self.destinations
            .iter()
            .map(|to| to.sent.len() + usize::from(to.open.is_some()))
            .sum()
    }
}

#[inline]
fn hold(cx: &mut Context, shard: ShardId, round: &mut Round, unanswered: &mut Unanswered) {
    if unanswered.held.is_none() {
        unanswered.held = Some(cx.storage.hold_batch());
        round.awaits_release = true;
        // This waiter precedes the confirms of the round's messages.
        cx.send_when_durable(shard, TargetMail::Release.into());
    }
}

/// Fills in the placeholder at the start of `ops`, and the overlay that may follow it.
fn place(ops: &mut [Op], position: Position) {
    let [
        Op::Enqueue {
            queue,
            sequence,
            head,
            ..
        },
        rest @ ..,
    ] = ops
    else {
        unreachable!("not a placeholder")
    };
    *sequence = position.sequence;
    *head = position.head;

    if let Some(Op::Redeliver { entry, .. }) = rest.first_mut()
        && entry.queue == *queue
        && entry.sequence == 0
    {
        entry.sequence = position.sequence;
    }
}
