//! Stores a job's messages together with its progress, on the shard that owns the target.

use super::arrival::{Arrival, Expiry};
use super::wire::{OriginMark, Position};
use super::{ending, to_broker_ms};
use packhorse_content::amqp091::Mark;
use packhorse_content::replay;
use packhorse_engine::command::Restoration;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, DeletedList, FreeCapacity, HandedOver, JobBatch, JobContent, JobEnd, JobItem, JobKind,
    JobMessage, JobRecord, LanesMail, LocalBacklog, Payload, REGISTRY, ReplayMail, SequenceRange,
    StoreResult,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::{
    ListReport, Periods, RetainedMessage, RetainedOutcome, Section, SectionReport,
};
use packhorse_lane::wire::Wire;
use packhorse_model::{EntryKey, Head, LargeId, OnFull, Overlay, QueueId, Sequence};
use packhorse_queue::Queue;
use packhorse_store::MetaKind;

/// Why the target does not take a message.
enum Obstacle {
    Temporary(String),
    Permanent(String),
}

/// Stores the first `items` that fit, and answers the job when they are durable. Without any items,
/// it stores only the record.
pub(super) fn store(cx: &mut Context, queues: &mut QueueSet, batch: JobBatch) {
    let JobBatch {
        record,
        mut items,
        home,
        is_probe,
        lender,
    } = batch;
    let id = record.target.expect("a dry run stores nothing");
    let mark = record.id.to_string();
    let mut target = Target {
        cx,
        queues,
        id,
        record,
        mark,
        home,
        moved: Vec::new(),
    };

    let mut stored = 0;
    let result = if is_probe {
        target.probe(&items[0])
    } else {
        items.iter().try_for_each(|item| {
            target.take(item)?;
            stored += 1;
            Ok(())
        })
    };

    let Target {
        mut record, moved, ..
    } = target;
    let mut obstacle = None;
    match result {
        Ok(()) => {}
        Err(Obstacle::Temporary(why)) => obstacle = Some(why),
        Err(Obstacle::Permanent(why)) => {
            ending::conclude(&mut record, JobEnd::Failed(why));
            record.ended_ms = cx.wall_ms();
        }
    }
    if stored > 0 || obstacle.is_none() {
        cx.storage.set_meta(
            MetaKind::ReplayJob,
            record.id.encode(),
            Some(record.encode()),
        );
    }

    track_target(cx, &record, id);

    let result = StoreResult {
        record,
        rest: items.split_off(stored),
        obstacle,
        backlog: queues.get(id).and_then(backlog),
    };
    let (shard, mail) = match lender {
        Some(list) => (
            cx.outbox.owner(list),
            ReplayMail::Moved(list, moved, result),
        ),
        None => (REGISTRY, ReplayMail::Stored(result)),
    };
    cx.send_when_durable(shard, mail.into());
}

/// Keeps a drain from moving the target's messages away until the job ends.
fn track_target(cx: &mut Context, record: &JobRecord, target: QueueId) {
    let mail = LanesMail::JobTarget {
        job: record.id,
        queue: target,
        is_running: record.end.is_none() && !matches!(record.kind, JobKind::Handover(_)),
    };
    cx.outbox.post(Body::Lanes(mail));
}

pub(super) fn free_capacity(queue: &Queue) -> FreeCapacity {
    let (messages, bytes) = queue.capacity().free_capacity();
    let (held, _) = queue.capacity().occupancy();
    FreeCapacity {
        messages: messages.unwrap_or(u64::MAX),
        bytes: bytes.unwrap_or(u64::MAX),
        is_empty: held == 0,
    }
}

fn backlog(queue: &Queue) -> Option<LocalBacklog> {
    let (messages, bytes) = queue.capacity().occupancy();
    let is_selective = queue.capacity().limited() || queue.policy().last_value_key.is_some();
    is_selective.then_some(LocalBacklog { messages, bytes })
}

/// Returns `None` for an unreadable message.
fn payload_of(item: &JobItem) -> Option<Payload<'static>> {
    match (&item.message.content, item.copy) {
        (JobContent::Body(bytes), _) => Some(Payload::Shared(bytes.clone())),
        (&JobContent::File { length, .. }, Some(id)) => Some(Payload::Large { id, length }),
        (&JobContent::File { id, length }, None) if item.is_moved => Some(Payload::Large {
            id: LargeId(id),
            length,
        }),
        _ => None,
    }
}

struct Target<'a> {
    cx: &'a mut Context,
    queues: &'a mut QueueSet,
    id: QueueId,
    record: JobRecord,
    mark: String,
    home: Option<FreeCapacity>,
    /// The messages whose entries have left their list.
    moved: Vec<Sequence>,
}

impl Target<'_> {
    /// Stores one message, unless it is unreadable, and moves its cursor past it.
    fn take(&mut self, item: &JobItem) -> Result<(), Obstacle> {
        let payload = payload_of(item);
        let must_erase = match self.record.kind {
            JobKind::Replay => false,
            JobKind::Restore => payload.is_some() && !item.is_moved,
            // A damaged message would keep the drain from finishing.
            JobKind::Handover(_) => true,
        };

        if let Some(payload) = payload {
            self.check_space(item, &payload)?;

            if let JobKind::Handover(deleted) = self.record.kind.clone() {
                self.retain(item, payload, deleted)?;
            } else {
                self.enqueue(item, payload)?;
            }
            self.record.messages += 1;
        }

        let cursor = &mut self.record.cursors[item.cursor];
        cursor.next = item.message.sequence.saturating_add(1);
        if must_erase {
            cursor.unerased.push(item.message.sequence);
        }
        Ok(())
    }

    fn probe(&self, item: &JobItem) -> Result<(), Obstacle> {
        let queue = self.queues.get(self.id).ok_or_else(|| self.deleted())?;
        if let Some(payload) = payload_of(item) {
            self.check_space(item, &payload)?;
            self.check_capacity(queue, payload.length())?;
        }
        Ok(())
    }

    fn check_space(&self, item: &JobItem, payload: &Payload<'_>) -> Result<(), Obstacle> {
        let storage = &self.cx.storage;
        let fits =
            !storage.pressure().low_space && storage.has_space_for(&item.message.head, payload);
        if !fits && !item.is_moved {
            return Err(Obstacle::Temporary(
                "the disk is full; free some space".into(),
            ));
        }
        Ok(())
    }

    fn deleted(&self) -> Obstacle {
        Obstacle::Permanent(format!("queue \"{}\" was deleted", self.record.to))
    }

    fn enqueue(&mut self, item: &JobItem, payload: Payload<'_>) -> Result<(), Obstacle> {
        let queue = self.queues.get(self.id).ok_or_else(|| self.deleted())?;
        self.check_capacity(queue, payload.length())?;
        if let Some(home) = &mut self.home {
            home.messages -= 1;
            home.bytes -= payload.length();
        }

        let Arrival { head, expiry } = Arrival::new(self.cx, &self.record, queue, &item.message);
        let overlay = self.new_overlay(queue, item);
        let deliveries = match self.record.kind {
            JobKind::Restore => item.message.deliveries,
            _ => 0,
        };

        let mut operator = self.queues.operator(self.cx);
        let sequence = if item.is_moved {
            let from = EntryKey {
                queue: Section::Undo.of(self.record.cursors[item.cursor].list.queue),
                sequence: item.message.sequence,
            };
            self.moved.push(from.sequence);

            let from = (!item.is_unstored).then_some(from);
            operator.move_back(from, self.id, head, payload, deliveries, overlay)
        } else {
            operator.reinsert(self.id, head, payload, deliveries, overlay)
        };

        self.count(sequence, expiry);
        Ok(())
    }

    /// Notes a message that has got this `sequence` number in the target.
    fn count(&mut self, sequence: Sequence, expiry: Expiry) {
        let extension = &mut self.record.extension.0;
        match expiry {
            Expiry::Pending => {}
            Expiry::Passed => extension.expired += 1,
            Expiry::Dropped => extension.renewed += 1,
        }

        if self.record.kind == JobKind::Replay {
            extension.copies = Some(SequenceRange {
                first: extension.copies.map_or(sequence, |copies| copies.first),
                last: sequence,
            });
        }
    }

    /// Fails unless a message fits without pushing another one out.
    fn check_capacity(&self, queue: &Queue, length: u64) -> Result<(), Obstacle> {
        let name = queue.name();
        if self.queues.is_sealed(self.id) {
            return Err(Obstacle::Temporary(format!(
                "queue \"{name}\" is being deleted"
            )));
        }

        let free = free_capacity(queue);
        let is_empty = free.is_empty && self.home.is_none_or(|home| home.is_empty);
        let has_newer_values =
            queue.policy().last_value_key.is_some() && self.record.messages == 0 && !is_empty;
        if has_newer_values && !self.record.is_target_explicit {
            return Err(Obstacle::Permanent(format!(
                "the last-value queue \"{name}\" has messages, and each old one whose key has a newer value would become a dead letter; name another target, or this queue to accept that"
            )));
        }

        let fits_in = |free: FreeCapacity| free.messages > 0 && free.bytes >= length;
        let fits_here = if queue.capacity().on_full() == OnFull::DropOldest {
            fits_in(free)
        } else {
            queue.capacity().takes(length)
        };
        if fits_here && self.home.is_none_or(fits_in) {
            Ok(())
        } else if is_empty && !fits_here {
            Err(Obstacle::Permanent(format!(
                "a message of {length} bytes exceeds the limits of the empty queue \"{name}\"; raise them, or name another target"
            )))
        } else {
            Err(Obstacle::Temporary(format!(
                "queue \"{name}\" is full; consume from it or raise its limit"
            )))
        }
    }

    fn is_same_queue(&self) -> bool {
        self.record.to == self.record.queue
    }

    /// Describes the outcome that a restore is about to erase, so that a trace can still show it.
    fn restoration(&self, message: &JobMessage) -> Option<Restoration> {
        let (outcome, _) = RetainedOutcome::decode(&message.outcome)?;
        let arrived_ms = match Restoration::of(&message.overlay) {
            Some(earlier) => earlier.arrived_ms,
            None => message.head.arrived_ms.min(message.left_ms),
        };
        Some(Restoration {
            arrived_ms,
            removed_ms: message.left_ms,
            restored_ms: self.cx.wall_ms(),
            outcome: outcome.kind.as_str().into(),
            user: outcome.user,
        })
    }

    fn new_overlay(&self, queue: &Queue, item: &JobItem) -> Overlay {
        let mut overlay = item.message.overlay.clone();
        replay::remove_origin(&mut overlay);
        if queue.policy().last_value_key.is_some() {
            let message = &item.message;
            let arrived_ms = message.head.arrived_ms.min(message.left_ms);
            replay::mark_first_sent(&mut overlay, arrived_ms.cast_signed(), message.sequence);
        }
        if HandedOver::of(&overlay).is_some() {
            overlay.annotations = Mark::HandedOver.add_to_overlay(&overlay, &[]);
        }
        if self.record.kind == JobKind::Restore {
            if queue.policy().retain_ms > 0
                && let Some(restoration) = self.restoration(&item.message)
            {
                overlay.annotations =
                    Mark::Restored.add_to_overlay(&overlay, &restoration.encode());
            }
            return overlay;
        }
        if Restoration::of(&overlay).is_some() {
            overlay.annotations = Mark::Restored.add_to_overlay(&overlay, &[]);
        }

        overlay.annotations = replay::mark(&overlay, &self.mark);
        if !self.is_same_queue() {
            overlay.dead_letter = None;
        }
        overlay
    }

    /// Adds a draining node's message to the target's retained list.
    fn retain(
        &mut self,
        item: &JobItem,
        payload: Payload<'_>,
        deleted: Option<DeletedList>,
    ) -> Result<(), Obstacle> {
        let message = self.import(item, &payload)?;
        let is_retained = match deleted {
            None => self
                .queues
                .retention(self.cx)
                .adopt(self.id, &message, payload),
            Some(deleted) => {
                let list = ListReport {
                    queue: self.id,
                    name: self.record.to.clone(),
                    deleted_ms: Some(to_broker_ms(self.cx, deleted.deleted_ms)),
                    retain_ms: deleted.retain_ms,
                    retain_bytes: deleted.retain_bytes,
                    undo_ms: deleted.undo_ms,
                    history: SectionReport::default(),
                    undo: SectionReport::default(),
                    undo_ends_ms: None,
                    undo_joins_history: false,
                    losses: Vec::new(),
                    complete_since_ms: None,
                    now_ms: self.cx.broker_ms(),
                };
                self.queues
                    .retention(self.cx)
                    .adopt_deleted(&list, &message, payload)
            }
        };
        if is_retained {
            Ok(())
        } else {
            Err(self.deleted())
        }
    }

    fn import(&self, item: &JobItem, payload: &Payload<'_>) -> Result<RetainedMessage, Obstacle> {
        let message = &item.message;
        let Some((outcome, length)) = RetainedOutcome::decode(&message.outcome) else {
            return Err(Obstacle::Permanent(
                "a message has an unknown outcome; upgrade this node".into(),
            ));
        };

        let departure = HandedOver {
            left_on: self.record.cursors[item.cursor].left_on,
            arrived_ms: message.head.arrived_ms,
            left_ms: message.left_ms,
        };
        let mut overlay = message.overlay.clone();
        overlay.annotations = Mark::HandedOver.add_to_overlay(&overlay, &departure.encode());
        let position = Position::of(message, self.record.cursors[item.cursor].list);
        overlay.annotations =
            Mark::Origin.add_to_overlay(&overlay, &OriginMark::Absolute(position).encode());

        Ok(RetainedMessage {
            sequence: message.sequence,
            section: if message.is_undoable {
                Section::Undo
            } else {
                Section::History
            },
            head: Head {
                arrived_ms: to_broker_ms(self.cx, message.head.arrived_ms),
                ..message.head
            },
            overlay,
            bytes: payload.length(),
            file: item.copy,
            content: match &message.content {
                JobContent::Body(bytes) => Some(bytes.clone()),
                JobContent::File { .. } | JobContent::Unreadable => None,
            },
            deliveries: message.deliveries,
            left_ms: to_broker_ms(self.cx, message.left_ms).min(self.cx.broker_ms()),
            outcome,
            periods: Option::<Periods>::decode(&message.outcome[length..]).unwrap_or(None),
        })
    }
}
