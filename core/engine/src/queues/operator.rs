//! Operators' changes to a queue of this shard: pausing it, and inserting and deleting single
//! messages. Their moves are in [`super::relocation`].

use super::driver::Driver;
use super::limits::{Rejection, describe_full, header_bytes};
use super::relocation::exempt_from_duplicate_check;
use crate::command::NewMessage;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Body, Payload, QueuesMail, Request};
use packhorse_content::replay::mark_first_sent;
use packhorse_lane::wire::Wire;
use packhorse_model::{Content, EntryKey, Head, Overlay, QueueId, Resident, Sequence};
use packhorse_queue::{Enqueue, Input, Limit, Remover};
use packhorse_store::{Meta, MetaKind, Op};

/// The stored values of a pause.
const PAUSED_HERE: u8 = 1;
const PAUSED_BY_CATALOG: u8 = 2;

pub struct Operator<'a> {
    pub(super) driver: &'a mut Driver,
    pub(super) cx: &'a mut Context,
}

impl Operator<'_> {
    pub fn set_paused(&mut self, id: QueueId, paused: bool) {
        let Some(queue) = self.driver.slots.get(id) else {
            return;
        };
        if queue.is_paused() == paused {
            return;
        }

        self.driver.paused_by_catalog.remove(&id);
        self.driver
            .change(self.cx, id, |queue, _, _| queue.set_paused(paused));
        if !id.is_transient() {
            self.cx.storage.set_meta(
                MetaKind::Paused,
                id.encode(),
                paused.then(|| vec![PAUSED_HERE]),
            );
        }
    }

    pub fn is_paused_by_catalog(&self, id: QueueId) -> bool {
        self.driver.paused_by_catalog.contains(&id)
    }

    /// Follows the cluster's catalog. Its pause replaces one of this node alone, and the absence of
    /// its pause leaves such a one in force.
    pub fn set_paused_by_catalog(&mut self, id: QueueId, paused: bool) {
        if self.is_paused_by_catalog(id) == paused || self.driver.slots.get(id).is_none() {
            return;
        }

        self.set_paused(id, paused);
        if paused {
            self.driver.paused_by_catalog.insert(id);
            let value = Some(vec![PAUSED_BY_CATALOG]);
            self.cx
                .storage
                .set_meta(MetaKind::Paused, id.encode(), value);
        }
    }

    pub fn recover_paused(&mut self, meta: &Meta) {
        if let Ok(key) = meta.key[..].try_into()
            && let Some(slot) = self.driver.slots.find(QueueId(u64::from_be_bytes(key)))
        {
            self.driver.slots[slot].set_paused(true);
            if meta.value.as_deref() == Some(&[PAUSED_BY_CATALOG][..]) {
                let id = self.driver.slots[slot].id();
                self.driver.paused_by_catalog.insert(id);
            }
        }
    }

    /// Deletes the given entries of a queue. Returns how many of them could be deleted.
    pub fn delete_entries(
        &mut self,
        id: QueueId,
        sequences: &[Sequence],
        remover: &Remover,
    ) -> u64 {
        let Some(slot) = self.driver.slots.find(id) else {
            return 0;
        };

        let Operator { driver, cx } = self;
        let deleted = driver.change(cx, id, |queue, turn, _| {
            let mut deleted = 0;
            for &sequence in sequences {
                if queue.remove_as(remover).delete_entry(sequence, turn) {
                    deleted += 1;
                }
            }
            deleted
        });
        driver.relocations.settle_removed(cx, &driver.slots[slot]);
        deleted.unwrap_or(0)
    }

    /// Enqueues `payload` with the history of `message`. Unlike a producer, an operator does not
    /// wait for capacity.
    pub fn insert_message(
        &mut self,
        id: QueueId,
        head: Head,
        payload: Payload<'_>,
        message: NewMessage,
    ) -> Result<(), Error> {
        let slot = self
            .slot_with_capacity(id, payload.length(), message.imported_ms.is_some())
            .inspect_err(|_| self.cx.storage.discard(&payload))?;

        let queue = &self.driver.slots[slot];
        if queue.policy().has_provisional_ttl {
            self.cx.storage.discard(&payload);
            return Err(Rejection::provisional_ttl(queue).error);
        }

        let mut head = head.for_queue(id);
        self.driver.slots[slot]
            .entries()
            .apply_durability(&mut head);
        self.driver.slots[slot]
            .entries()
            .apply_default_times(&mut head);

        let mut overlay = Overlay {
            dead_letter: message.dead_letter,
            ..Overlay::default()
        };
        // A file does not tell the age, so the message counts as older than all that wait, also
        // than those of earlier imports. Any queue notes that, because the message may be moved.
        if let Some(imported_ms) = message.imported_ms {
            mark_first_sent(&mut overlay, -imported_ms, 0);
        }
        self.enqueue(slot, head, payload, message.deliveries, overlay);
        Ok(())
    }

    /// Enqueues a message that the broker has had before. The caller has checked that it fits.
    pub fn reinsert(
        &mut self,
        id: QueueId,
        head: Head,
        payload: Payload<'_>,
        deliveries: u32,
        mut overlay: Overlay,
    ) -> Sequence {
        let slot = self.prepare_return(id, &head, &payload, &mut overlay);
        self.enqueue(slot, head, payload, deliveries, overlay)
    }

    /// As [`Operator::reinsert`], but moves the stored entry `from`, so that the content is not
    /// written again. The entry must be on loan from its list.
    ///
    /// A non-persistent message that only its list's memory had comes without an entry. It too
    /// becomes ready with the flush, so that it overtakes no other.
    pub fn move_back(
        &mut self,
        from: Option<EntryKey>,
        id: QueueId,
        head: Head,
        payload: Payload<'_>,
        deliveries: u32,
        mut overlay: Overlay,
    ) -> Sequence {
        let slot = self.prepare_return(id, &head, &payload, &mut overlay);
        let content = match payload {
            Payload::Large { id, length } => Content::Large { id, length },
            _ if from.is_none() => self.cx.storage.keep(&payload, head.persistent()).0,
            Payload::Slice(_) | Payload::Shared(_) => Content::Body(Resident {
                buffer: 0,
                offset: 0,
                length: payload.length() as u32,
            }),
        };

        let overlay = Box::new(overlay);
        let reservation = Input::Reserve {
            head,
            content,
            stored: from.is_some(),
            deliveries,
            overlay: overlay.clone(),
        };
        let reserved = self.driver.apply(self.cx, slot, reservation);
        let sequence = reserved.sequence().expect("a reservation always succeeds");

        let level = head.level();
        let to = EntryKey {
            queue: id,
            sequence,
        };
        match from {
            Some(from) => self.cx.storage.batch().push(Op::Relocate {
                from,
                to,
                head,
                deliveries,
                attempts: 0,
                overlay,
            }),
            None => self.cx.storage.register_volatile(content, level, to),
        }

        let arrival = QueuesMail::Request {
            queue: id,
            request: Request::Input(Input::Arrived { level, sequence }),
        };
        self.cx
            .send_when_durable(self.cx.shard(), Body::Queues(arrival));
        sequence
    }

    /// Prepares a queue and an overlay for a message that returns. Returns the queue's slot.
    fn prepare_return(
        &mut self,
        id: QueueId,
        head: &Head,
        payload: &Payload<'_>,
        overlay: &mut Overlay,
    ) -> usize {
        let slot = self.driver.slots.find(id).expect("the queue has capacity");
        if self.driver.slots[slot].capacity().limits_bodies() {
            self.driver.slots[slot]
                .capacity_mut()
                .measure_header(header_bytes(head, payload));
        }

        exempt_from_duplicate_check(self.cx, overlay);
        slot
    }

    fn enqueue(
        &mut self,
        slot: usize,
        head: Head,
        payload: Payload<'_>,
        deliveries: u32,
        overlay: Overlay,
    ) -> Sequence {
        let Operator { driver, cx } = self;
        let id = driver.slots[slot].id();

        let (content, stored) = cx.storage.keep(&payload, head.persistent());
        let entered = driver.apply(
            cx,
            slot,
            Input::Enqueue(Enqueue {
                head,
                content,
                stored,
                overlay: None,
            }),
        );
        let sequence = entered
            .sequence()
            .expect("an enqueued entry has a sequence number");
        if stored.is_none() {
            cx.storage.register_volatile(
                content,
                head.level(),
                EntryKey {
                    queue: id,
                    sequence,
                },
            );
        }

        let overlay = (overlay != Overlay::default()).then(|| Box::new(overlay));
        if overlay.is_some() || deliveries > 0 {
            driver.lend(cx, slot, |queue, turn, _| {
                queue
                    .entries_mut()
                    .restore_history(sequence, deliveries, overlay, turn)
            });
        }
        sequence
    }

    /// With `must_fit`, a queue that would drop its oldest message counts as full.
    fn slot_with_capacity(&self, id: QueueId, length: u64, must_fit: bool) -> Result<usize, Error> {
        let slot = self.driver.slots.find(id).ok_or_else(Error::deleted)?;
        let queue = &self.driver.slots[slot];
        if self.driver.seals.keeps_empty(id) {
            return Err(super::seals::being_deleted(queue).error);
        }
        let is_taken = if must_fit {
            self.driver.remote_homes.fits(queue, length)
        } else {
            queue.capacity().takes(length)
        };
        if is_taken && queue.share(1, length).is_some() {
            return Ok(slot);
        }

        let limit = match queue.settings().limits.max_bytes {
            Some(_) => Limit::Bytes,
            None => Limit::Messages,
        };
        let limit = queue.capacity().full().unwrap_or(limit);
        Err(Error::new(ErrorKind::Full, describe_full(queue, limit)))
    }
}
