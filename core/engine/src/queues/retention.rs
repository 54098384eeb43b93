//! Counts, searches and trims the messages that have left this shard's queues
//! (`docs/decisions/0059-retention.md`).
//!
//! The retained messages of a queue form its *list*. They are entries of queues that only the store
//! has, so no consumer, depth or limit sees them. A list belongs to a queue's id, and outlives the
//! queue until it is empty.
//!
//! Read `list` and `directory` for what memory holds, then `worker` for the work on it.

mod chunk;
mod directory;
mod erase;
mod forwarded;
mod index;
mod io;
mod list;
mod lists;
mod loan;
mod lookup;
mod losses;
mod record;
mod remains;
mod removal;
mod scan;
mod timeline;
mod trimming;
mod unstored;
mod worker;

pub(super) use io::Reply;
pub(super) use lists::Lists;
pub use loan::can_lend_together;

use super::driver::Driver;
use crate::context::Context;
use crate::mail::Payload;
use crate::retained::{Asker, Found, ListReport, Loss, Query, RetainedMessage};
use crate::topology::{DeadLetterRoute, Topology};
use packhorse_lane::wire::Wire;
use packhorse_model::{EntryKey, Host, QueueId, QueueName, REROUTING_QUEUE, Sequence};
use packhorse_queue::{
    DiscardReason, Gate, Input, Keep, OutcomeKind, Queue, Remover, RetainedOutcome, Section,
};
use packhorse_store::{
    Displaced, LoadEntries, Loaded, Meta, MetaKind, Recovered, Retain, Shortfall, Stored, Ticket,
};
use record::{Remains, StoredList};
use timeline::Timeline;

/// How long an adopted list waits for more messages, even if all earlier ones have been trimmed.
const ADOPTION_MS: u64 = 600_000;
/// How long after a start a lack of space leaves time for an interrupted restore to resume.
const RESUMPTION_MS: u64 = 3_000;
/// How long after a start nothing expires. A job on another node must first reconnect, and may have
/// to wait for a call to time out.
const GRACE_MS: u64 = 20_000;

/// Returns whether a list waits for this load, and not a queue.
pub(super) fn is_for_list(load: &LoadEntries) -> bool {
    load.queue.is_retention_queue() || remains::is_slice(load)
}

/// Tells a queue whose deletion begins where a restore can take its fetched messages.
pub(super) fn note_fetched(cx: &Context, queue: &mut Queue) {
    let mut nodes = Vec::new();
    for (node, member) in cx.members.others.iter() {
        nodes.push((*node, member.path.is_some()));
    }

    let has_home = Gate::is_homed(queue);
    queue.retention_mut().note_fetched(&nodes, has_home);
}

/// Decodes `bytes` as each stored format of retention, for fuzzing. Panics if a value does not
/// survive being encoded again.
pub fn check_retention_formats(bytes: &[u8]) {
    if let Some((outcome, length)) = RetainedOutcome::decode(bytes) {
        assert_eq!(outcome.encode(), bytes[..length]);
    }
    if let Ok(list) = StoredList::decode(bytes) {
        assert!(bytes.starts_with(&list.encode()));
    }

    let mut postings = Vec::new();
    if chunk::decode(bytes, |posting| postings.push(posting)).is_some() {
        postings.truncate(chunk::MAX_HITS);
        let mut decoded = Vec::new();
        chunk::decode(&chunk::encode(postings.clone()), |posting| {
            decoded.push(posting)
        });
        assert_eq!(decoded, postings);
    }
}

/// The lists, together with their queues.
pub struct Retention<'a> {
    pub(super) lists: &'a mut Lists,
    pub(super) driver: &'a mut Driver,
    pub(super) cx: &'a mut Context,
}

impl Retention<'_> {
    /// Queries a list of this shard. [`crate::mail::AdminMail::Retained`] always follows.
    pub fn ask(&mut self, id: QueueId, asker: Asker, query: Query) {
        if let Some(slot) = self.driver.slots.find(id)
            && self.driver.slots[slot].retention().has_changes()
        {
            self.lists.collect(self.cx, &mut self.driver.slots[slot]);
        }

        if self.lists.get(id).is_some() {
            self.lists
                .wake(self.cx, id)
                .ask(asker, query, self.cx.broker_ms());
        } else {
            self.cx
                .outbox
                .post(worker::answer(asker, Found::nothing(id)));
        }
    }

    /// Ends the loan of a [`Query::Lend`], once the moves of these messages are durable.
    pub fn end_loan(&mut self, id: QueueId, borrower: Asker, moved: Vec<Sequence>) {
        self.lists.end_loan(self.cx, id, borrower, moved);
    }

    /// Forgets losses that a restore has reported.
    pub fn forget_losses(&mut self, id: QueueId, reported: &[Loss]) {
        if self.lists.get(id).is_some() {
            let list = &mut self.lists.wake(self.cx, id).list;
            list.is_changed |= list.losses.forget(|loss| reported.contains(loss));
        }
    }

    /// Keeps a list's messages from being trimmed for their age during the next `for_ms`.
    pub fn postpone_expiry(&mut self, id: QueueId, for_ms: u64) {
        if self.lists.get(id).is_some() {
            let list = &mut self.lists.wake(self.cx, id).list;
            list.expiry_resumes_ms = list.expiry_resumes_ms.max(self.cx.broker_ms() + for_ms);
        }
    }

    /// Tells a queue with retention where one of its entries is about to go. In place of the
    /// broker's queue for rerouting, that is the dead-letter exchange, if there is one.
    pub(super) fn name_target(&mut self, topology: &Topology, from: EntryKey, to: QueueId) {
        let Some(slot) = self.driver.slots.find(from.queue) else {
            return;
        };
        let queue = &mut self.driver.slots[slot];
        if !queue.retention().is_enabled() {
            return;
        }
        let Some(target) = topology.directory().by_id(to) else {
            return;
        };

        let mut name = target.name.clone();
        if name.as_str() == REROUTING_QUEUE {
            let source = queue.name().as_str();
            let routed = match topology.dead_letter_route(&self.cx.access, source) {
                DeadLetterRoute::Discard => return,
                DeadLetterRoute::Exchange { exchange, .. } if !exchange.is_empty() => {
                    format!("exchange://{exchange}")
                }
                DeadLetterRoute::Exchange { key: Some(key), .. } => Host::of(source).qualify(&key),
                DeadLetterRoute::Exchange { .. } | DeadLetterRoute::ByRoutingKey(_) => {
                    "exchange://amq.default".into()
                }
                DeadLetterRoute::Unknown | DeadLetterRoute::Denied => REROUTING_QUEUE.into(),
            };
            name = QueueName::new(&routed).unwrap_or(name);
        }
        queue.retention_mut().name_target(from.sequence, &name);
    }

    /// Erases the list of a deleted queue.
    pub fn drop_list(&mut self, id: QueueId) {
        if self.driver.slots.find(id).is_none() {
            self.lists.delete(self.cx, id);
        }
    }

    /// Stores another node's retained message in the list of a queue. Returns false if the queue is
    /// gone.
    pub fn adopt(&mut self, id: QueueId, message: &RetainedMessage, payload: Payload<'_>) -> bool {
        let Some(slot) = self.driver.slots.find_live(id) else {
            return false;
        };
        if id.is_transient() {
            return false;
        }

        let sequence = self.driver.lend(self.cx, slot, |queue, turn, _| {
            queue.retention_mut().draw_sequence(turn)
        });
        self.lists.collect(self.cx, &mut self.driver.slots[slot]);
        self.insert(id, sequence, message, payload);
        true
    }

    /// As [`Retention::adopt`], for a deleted queue. The report names an id that no queue has or
    /// will have, and each message must come only once.
    pub fn adopt_deleted(
        &mut self,
        report: &ListReport,
        message: &RetainedMessage,
        payload: Payload<'_>,
    ) -> bool {
        let id = report.queue;
        if !id.uses_stored_serial()
            || self.driver.slots.find(id).is_some()
            || message.sequence >= Retain::RESERVED
        {
            return false;
        }

        let now_ms = self.cx.broker_ms();
        let list = &mut self.lists.wake(self.cx, id).list;
        if list.record.deleted_ms.is_none() {
            list.record = record::Record {
                name: report.name.clone(),
                retain_ms: report.retain_ms,
                retain_bytes: report.retain_bytes,
                undo_ms: report.undo_ms,
                complete_since_ms: report.complete_since_ms,
                deleted_ms: report.deleted_ms.or(Some(now_ms)),
                remains: None,
            };
            list.is_changed = true;

            let periods = message.periods.unwrap_or(list.current_periods());
            list.directory_mut(Section::History).timeline = Timeline::constant(periods.retain_ms);
            list.directory_mut(Section::Undo).timeline = Timeline::constant(periods.undo_ms);
        }

        self.lists.keep_until(id, now_ms + ADOPTION_MS);
        self.insert(id, message.sequence, message, payload);
        true
    }

    fn insert(
        &mut self,
        id: QueueId,
        sequence: Sequence,
        message: &RetainedMessage,
        payload: Payload<'_>,
    ) {
        let batch = self.cx.storage.batch();
        let content = match payload {
            Payload::Slice(bytes) => Stored::Body(batch.copy_body(bytes)),
            Payload::Shared(bytes) => Stored::Body(batch.copy_body(&bytes)),
            Payload::Large { id, length } => Stored::Large { id, length },
        };
        let copy = Retain {
            to: message.section.of(id),
            first: sequence,
            count: 1,
            left_ms: message.left_ms.min(self.cx.broker_ms()),
            deliveries: message.deliveries,
            overlay: RetainedOutcome::attach(message.outcome.encode(), Some(&message.overlay)),
        };

        let list = &mut self.lists.wake(self.cx, id).list;
        let periods = message.periods.unwrap_or(list.current_periods());
        list.keep_at_least(self.cx, copy.left_ms, periods);
        list.insert(self.cx, message.section, copy, message.head, content);
        list.save(self.cx);
    }

    /// Writes the deletion of the queue in `slot`, and keeps its messages as its settings and its
    /// remover say.
    pub(super) fn delete_queue(&mut self, slot: usize, reason: DiscardReason, remover: &Remover) {
        let Retention { lists, driver, cx } = self;
        let queue = &mut driver.slots[slot];
        let id = queue.id();
        let stats = queue.stats();
        let section = if stats.depth + stats.staged > 0 {
            queue.retention().section_for(remover.keep)
        } else {
            None
        };

        if section.is_some() {
            note_fetched(cx, queue);
            driver
                .in_transit
                .record(&mut cx.storage, queue, Sequence::MAX);

            driver.lend(cx, slot, |queue, turn, out| {
                queue.lanes_mut().reclaim_all(turn, out);
                queue
                    .retention_mut()
                    .mark_deleted(reason, remover, turn, out)
            });
        } else {
            driver.apply(cx, slot, Input::Delete);
        }

        let queue = &mut driver.slots[slot];
        if section.is_none() && lists.get(id).is_none() && !queue.retention().has_changes() {
            return;
        }
        let restorable = |lists: &Lists| {
            let list = lists.get(id);
            list.map(|list| list.directory(Section::Undo).report())
                .unwrap_or_default()
        };
        let before = restorable(lists);
        lists.collect(cx, queue);
        let after = restorable(lists);
        if remover.keep == Keep::Never {
            return lists.delete(cx, id);
        }

        // The messages that the store lacks are in the list already.
        let unstored_messages = after.messages - before.messages;
        let unstored_bytes = after.bytes - before.bytes;

        let list = &mut lists.wake(cx, id).list;
        list.record.deleted_ms = Some(cx.broker_ms());
        list.record.remains = section.map(|section| Remains {
            is_for_undo: section == Section::Undo,
            outcome: remover
                .actor
                .outcome(OutcomeKind::Discarded(reason))
                .encode(),
            level: 0,
            next: 0,
            messages: stats.depth.saturating_sub(unstored_messages),
            bytes: stats.bytes.saturating_sub(unstored_bytes),
        });
        list.is_changed = true;
        list.save(cx);
    }

    /// Passes on bodies that a list has asked for.
    pub fn on_loaded(&mut self, loaded: &Loaded) {
        self.lists
            .resume(self.cx, loaded.load.queue.source(), Reply::Bodies(loaded));
    }

    /// Trims retained messages, so that the store need not stop producers.
    pub fn on_shortfall(&mut self, shortfall: Shortfall) {
        self.lists.on_shortfall(self.cx, shortfall);
    }

    /// Deducts retained messages that the store has deleted, if their list is on this shard.
    pub fn on_displaced(&mut self, displaced: &Displaced) {
        let id = displaced.retention_queue.source();
        let mut sections = Section::ALL.into_iter();
        if self.lists.get(id).is_some()
            && let Some(section) =
                sections.find(|section| section.of(id) == displaced.retention_queue)
        {
            self.lists
                .wake(self.cx, id)
                .list
                .on_displaced(section, displaced);
        }
    }

    /// Takes a recovered item if it belongs to retention, and returns whether it does.
    pub fn recover(&mut self, item: &Recovered) -> bool {
        let stored = match item {
            Recovered::Queue { id, settings, .. } if Retain::is_hidden(*id, settings) => *id,
            Recovered::Entry(entry) if self.is_hidden(entry.key.queue) => entry.key.queue,
            Recovered::Page(page) if self.is_hidden(page.queue) => page.queue,
            Recovered::DuplicateId { queue, .. } => return self.is_hidden(*queue),
            _ => return false,
        };
        let id = stored.source();
        if !self.cx.owns(id) {
            return true;
        }

        let list = &mut self.lists.wake(self.cx, id).list;
        let section = Section::ALL
            .into_iter()
            .find(|section| section.of(id) == stored);
        match (item, section) {
            (Recovered::Entry(entry), Some(section)) => list.directory_mut(section).add(
                entry.key.sequence,
                entry.content.length(),
                entry.head.arrived_ms,
                Ticket::default(),
            ),
            (Recovered::Page(page), Some(section)) => list.directory_mut(section).add_page(page),
            (Recovered::Entry(entry), None) if stored != id => {
                list.index.on_recovered(entry.key.sequence + 1)
            }
            (Recovered::Page(page), None) if stored != id => list
                .index
                .on_recovered(page.sequences.last().map_or(0, |last| last.end)),
            _ => {}
        }
        true
    }

    /// Returns whether a stored queue of this shard is a retention queue, or is marked as deleted.
    fn is_hidden(&self, stored: QueueId) -> bool {
        stored.is_retention_queue()
            || (self.lists.get(stored).is_some() && self.driver.slots.find(stored).is_none())
    }

    /// Restores the record of a list, after all entries.
    pub fn recover_list(&mut self, meta: &Meta) {
        if let Ok(id) = QueueId::decode(&meta.key)
            && self.cx.owns(id)
            && let Ok(stored) = StoredList::decode(meta.value.as_deref().unwrap_or_default())
        {
            self.lists.wake(self.cx, id).list.recover(self.cx, stored);
        }
    }

    /// Restores the consumers of a prepared branch, or deletes them if the branch has ended.
    pub fn recover_actors(&mut self, meta: &Meta) {
        if let Ok(id) = QueueId::decode(&meta.key)
            && self.cx.owns(id)
        {
            let slots = &mut self.driver.slots;
            if !slots
                .find(id)
                .is_some_and(|slot| slots[slot].retention_mut().recover_actors(meta))
            {
                self.cx
                    .storage
                    .set_meta(MetaKind::BranchActors, meta.key.to_vec(), None);
            }
        }
    }

    /// Finds the messages that the previous run did not get to index. If a job `may_resume`, here or
    /// on another node, nothing expires for a while.
    pub fn finish_recovery(&mut self, may_resume: bool) {
        for id in Vec::from_iter(self.lists.ids()) {
            let list = &mut self.lists.wake(self.cx, id).list;
            list.find_gaps();
            list.unread.until_ms = self.cx.broker_ms() + RESUMPTION_MS;
            if may_resume {
                list.grace_ends_ms = self.cx.broker_ms() + GRACE_MS;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::Reason;

    const OUTCOME: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/retention/outcome");
    const RECORD: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/retention/record");
    const DEADLINES: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/retention/deadlines");
    const CHUNK: &[u8] = include_bytes!("../../../../testing/fuzz/corpus/retention/chunk");

    #[test]
    fn the_stored_formats_keep_their_meaning() {
        let (outcome, _) = RetainedOutcome::decode(OUTCOME).unwrap();
        assert_eq!(outcome.kind, OutcomeKind::DeadLettered(Reason::Rejected));
        assert_eq!(
            [outcome.user, outcome.consumer, outcome.target],
            ["ann", "worker", "DLQ"]
        );

        let list = StoredList::decode(RECORD).unwrap();
        let record = &list.record;
        assert_eq!(
            (record.retain_ms, record.undo_ms, record.deleted_ms),
            (1000, 3000, Some(50))
        );
        assert_eq!(list.encode(), RECORD);

        let list = StoredList::decode(DEADLINES).unwrap();
        let deadlines = &list.deadlines.0;
        assert_eq!(
            [40, 60].map(|ms| deadlines.history.period_ms(ms)),
            [9000, 1000]
        );
        assert_eq!(deadlines.undo.current_ms(), 3000);
        assert_eq!(deadlines.losses.incurred()[0].messages, 7);
        assert_eq!(list.encode(), DEADLINES);

        let mut postings = Vec::new();
        chunk::decode(CHUNK, |posting| {
            postings.push((
                posting.hash,
                posting.position.section(),
                posting.position.sequence(),
            ))
        });
        assert_eq!(
            postings,
            [(7, Section::History, 5), (9, Section::Undo, 1 << 20)]
        );
    }

    #[test]
    fn damaged_formats_are_refused_or_decoded_faithfully() {
        for intact in [OUTCOME, RECORD, DEADLINES, CHUNK] {
            for at in 0..intact.len() {
                check_retention_formats(&intact[..at]);
                for bit in 0..8 {
                    let mut bytes = intact.to_vec();
                    bytes[at] ^= 1 << bit;
                    check_retention_formats(&bytes);
                }
            }
        }
    }
}
