//! Entries that move between queues, possibly across shards: dead letters and operators' moves.
//!
//! 1. The target reserves a position.
//! 2. The source writes one record for both queues.
//! 3. When the record is durable, the target releases the entry to its consumers.

mod freeing;
mod letter_topics;
pub(super) mod promotion;

use self::freeing::Freeing;
use self::letter_topics::TopicTarget;
use self::promotion::Promotion;
use super::driver::Driver;
use super::operator::Operator;
use super::slots::{Admission, Slots};
use crate::context::{Context, Notice};
use crate::mail::{AdvisoryKind, Body, QueuesMail, Receipt, RelocatedEntry, Request};
use crate::publish::annotate;
use crate::storage::Due;
use crate::topology::{DeadLetterMark, Topology, Waiter};
use bytes::Bytes;
use packhorse_content::amqp091::{Mark, mark_retried};
use packhorse_content::replay::{first_sent, mark_first_sent};
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Content, EntryKey, Head, Overlay, QueueId, QueueName, REROUTING_QUEUE, Reason, Resident,
    Sequence, SortedMap,
};
use packhorse_queue::{DeliveryKey, Input, MoveKind, Queue, Relocation, Remover};
use packhorse_store::{Loaded, Op, Stored};
use std::collections::VecDeque;
use std::ops::RangeInclusive;

#[derive(Debug)]
struct InFlight {
    relocation: Box<Relocation>,
    /// The store has received the body since the relocation began.
    spilled: bool,
    /// The edited message, copied from [`Move::replacement`]. A shutdown can remove the [`Move`]
    /// while its entries are still in flight.
    replacement: Option<(Head, Bytes)>,
    promotion: Promotion,
    freeing: Freeing,
    /// The target has been asked for a position.
    is_offered: bool,
}

impl InFlight {
    /// Begins to make the message persistent, if it must be persistent in the queue `to`.
    #[inline]
    fn promote_if_needed(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        slots: &Slots,
        from: EntryKey,
        to: QueueId,
    ) {
        // An edited message gets a new record anyway, so only its flag must change.
        if let Some((head, _)) = &mut self.replacement {
            if topology.is_quorum_queue(to) {
                *head = promotion::persistent(*head);
            }
            return;
        }

        let relocation = &*self.relocation;
        let has_begun = !matches!(self.promotion, Promotion::None);
        if relocation.head.persistent() || has_begun {
            return;
        }
        let Some(source) = slots.get(from.queue) else {
            return;
        };

        if promotion::was_sent_persistent(cx, from.queue, relocation)
            || promotion::is_needed(cx, topology, source.name().as_str(), to, relocation)
        {
            self.promotion = Promotion::begin(cx, from, relocation);
        }
    }

    /// Makes the relocation describe the edited message instead of the original, if there is one.
    #[inline]
    fn apply_replacement(&mut self) {
        let Some((head, bytes)) = &self.replacement else {
            return;
        };

        // Buffer 0 means "not in memory". The target loads the new body from the store, even if the
        // message is not persistent.
        let relocation = &mut self.relocation;
        relocation.content = Content::Body(Resident {
            buffer: 0,
            offset: 0,
            length: bytes.len() as u32,
        });
        relocation.head = *head;
        relocation.stored = true;
        *relocation.overlay = Overlay::default();
    }
}

/// The progress of an operator's move.
#[derive(Debug)]
pub struct Move {
    /// The target queue.
    pub to: QueueId,
    /// The number of messages moved so far.
    pub moved: u64,
    /// The target refused a message.
    pub refused: bool,
    /// The command lists the entries to move, instead of taking the oldest ones.
    pub is_selective: bool,
    /// The command is a retry of dead letters.
    pub is_retry: bool,
    /// The edited message that arrives in place of an entry.
    pub replacement: Option<(Head, Bytes)>,
}

impl Move {
    /// Begins a move to the queue `to`.
    pub fn new(to: QueueId) -> Move {
        Move {
            to,
            moved: 0,
            refused: false,
            is_selective: false,
            is_retry: false,
            replacement: None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Relocations {
    in_flight: SortedMap<EntryKey, InFlight>,
    /// For each source, the entry whose body is being loaded, and the later ones that must not
    /// overtake it.
    awaiting_body: SortedMap<QueueId, VecDeque<Sequence>>,
    /// Settlements that are complete when their entry has left the queue.
    receipts: SortedMap<EntryKey, Receipt>,
    /// Running moves, by command id.
    moves: SortedMap<u64, Move>,
}

impl Relocations {
    /// Takes over an entry that must leave `queue`, and schedules the lookup of its target.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        mut relocation: Box<Relocation>,
    ) {
        if !is_dead_letter(&relocation) {
            exempt_from_duplicate_check(cx, &mut relocation.overlay);
        }

        let from = EntryKey {
            queue,
            sequence: relocation.key.sequence,
        };
        let replacement = self
            .move_of(&relocation)
            .and_then(|progress| progress.replacement.clone());

        let in_flight = InFlight {
            relocation,
            spilled: false,
            replacement,
            promotion: Promotion::None,
            freeing: Freeing::Due,
            is_offered: false,
        };
        self.in_flight.insert(from, in_flight);
        cx.outbox.post(Body::Queues(QueuesMail::Route(from)));
    }

    /// If the delivery's entry is moving to another queue, holds `receipt` back until it has moved
    /// and returns `true`.
    pub(super) fn hold_receipt(
        &mut self,
        queue: QueueId,
        key: DeliveryKey,
        receipt: Receipt,
    ) -> bool {
        let from = EntryKey {
            queue,
            sequence: key.sequence,
        };
        let relocates = self.in_flight.contains_key(&from);
        if relocates {
            self.receipts.insert(from, receipt);
        }
        relocates
    }

    pub(super) fn mark_spilled(&mut self, key: EntryKey) {
        if let Some(entry) = self.in_flight.get_mut(&key) {
            entry.spilled = true;
        }
    }

    /// Completes the settlements of waiting dead letters that were purged or found damaged.
    pub(super) fn settle_removed(&mut self, cx: &mut Context, queue: &Queue) {
        let is_removed =
            |from: &EntryKey, _: &mut Receipt| !queue.relocations().is_relocating(from.sequence);
        for (_, receipt) in self.receipts.extract_if(entries_of(queue.id()), is_removed) {
            cx.when_durable(Due::Settled(receipt));
        }
    }

    pub(super) fn remove_queue(&mut self, cx: &mut Context, queue: QueueId) {
        self.awaiting_body.remove(&queue);
        self.in_flight
            .extract_if(entries_of(queue), |_, _| true)
            .for_each(drop);
        for (_, receipt) in self.receipts.extract_if(entries_of(queue), |_, _| true) {
            cx.when_durable(Due::Settled(receipt));
        }
    }

    fn is_loading(&self, from: EntryKey) -> bool {
        let entry = self.in_flight.get(&from);
        entry.is_some_and(|entry| {
            matches!(entry.promotion, Promotion::Loading)
                || matches!(entry.freeing, Freeing::Loading(_))
        })
    }

    fn move_of(&mut self, relocation: &Relocation) -> Option<&mut Move> {
        self.moves.get_mut(&relocation.token?)
    }
}

impl Operator<'_> {
    /// Begins to move at most `limit` messages. The move ends with `CommandStep::Moved`.
    pub fn begin_move(
        &mut self,
        command: u64,
        from: QueueId,
        to: QueueId,
        limit: u64,
        strip_ttl: bool,
        remover: &Remover,
    ) {
        self.driver.relocations.moves.insert(command, Move::new(to));
        self.driver.change(self.cx, from, |queue, _, _| {
            queue
                .remove_as(remover)
                .move_oldest(command, limit, strip_ttl)
        });
    }

    /// As [`Operator::begin_move`], for the given entries.
    pub fn move_entries(
        &mut self,
        command: u64,
        from: QueueId,
        sequences: &[Sequence],
        kind: MoveKind,
        progress: Move,
        remover: &Remover,
    ) {
        self.driver.relocations.moves.insert(command, progress);
        self.driver.change(self.cx, from, |queue, turn, out| {
            queue
                .remove_as(remover)
                .move_entries(command, sequences, kind, turn, out)
        });
    }

    /// Ends a move, finished or not, and returns its progress.
    pub fn end_move(&mut self, command: u64) -> Option<Move> {
        self.driver.relocations.moves.remove(&command)
    }
}

impl Driver {
    /// Returns whether a dead letter on this shard may still have to request a position in its
    /// target queue.
    pub(super) fn has_unoffered_letters(&self) -> bool {
        let mut in_flight = self.relocations.in_flight.values();
        // A queue applies the rejections of a committed transaction when it is dispatched.
        // No sequence number is below 0, so that bound asks only about such a transaction.
        let mut ready = self.slots.ready_queues();

        in_flight.any(|entry| !entry.is_offered)
            || ready.any(|queue| queue.has_dead_letters_below(0))
    }

    /// Continues the relocation that has waited for its body.
    pub(super) fn on_loaded_for_promotion(&mut self, cx: &mut Context, loaded: &Loaded) {
        let from = EntryKey {
            queue: loaded.load.queue,
            sequence: loaded.load.from,
        };
        let content = Promotion::from_loaded(loaded);
        if let Some(entry) = self.relocations.in_flight.get_mut(&from)
            && matches!(entry.promotion, Promotion::Loading)
        {
            entry.promotion = content;
            cx.outbox.post(Body::Queues(QueuesMail::Route(from)));
        } else if let Promotion::Body(body) = &content {
            self.resume_after_body(cx, from, Some(body));
        } else {
            self.resume_after_body(cx, from, None);
        }
    }
}

/// Carries out the steps of relocations.
impl Driver {
    /// Offers a relocation to its target, unless an earlier one of its queue waits for its body.
    pub(super) fn route_relocation(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        from: EntryKey,
    ) {
        let EntryKey { queue, sequence } = from;
        if let Some(waiting) = self.relocations.awaiting_body.get_mut(&queue)
            && waiting.front() != Some(&sequence)
        {
            return waiting.push_back(sequence);
        }

        // If a list exists, this entry is its first, and its body has now been loaded.
        let mut waiting = self
            .relocations
            .awaiting_body
            .remove(&queue)
            .unwrap_or_default();
        waiting.pop_front();

        // Offer this entry and those behind it, until one has to wait for its own body.
        let mut next = Some(sequence);
        while let Some(sequence) = next {
            let from = EntryKey { queue, sequence };
            self.offer_relocation(cx, topology, from);
            if self.relocations.is_loading(from) {
                waiting.push_front(sequence);
                self.relocations.awaiting_body.insert(queue, waiting);
                return;
            }
            next = waiting.pop_front();
        }
    }

    /// Looks up the target of a relocation and asks it for a position.
    fn offer_relocation(&mut self, cx: &mut Context, topology: &mut Topology, from: EntryKey) {
        if !self.try_free_id(cx, from) {
            return;
        }
        let Some(in_flight) = self.relocations.in_flight.get_mut(&from) else {
            return;
        };
        let relocation = &mut in_flight.relocation;

        // An operator's move has its command id as the token. A dead letter has no token.
        let target = match relocation.token {
            Some(command) => {
                let progress = self.relocations.moves.get(&command);
                if progress.is_some_and(|progress| progress.is_retry)
                    && let Some(slot) = self.slots.find(from.queue)
                {
                    restore_envelope(&mut self.slots[slot], relocation);
                }
                progress.map(|progress| progress.to)
            }
            None => {
                let reason = reason_of(relocation);
                let mut name = &*topology.dead_letter_target(cx, from.queue, reason);
                let mut topic = None;
                match letter_topics::find(cx, topology, from.queue, name, reason) {
                    Some(TopicTarget::Topic(id)) => topic = Some(id),
                    Some(TopicTarget::Fallback(queue)) => name = queue,
                    None => {}
                }

                if name == REROUTING_QUEUE
                    && let Some(slot) = self.slots.find(from.queue)
                {
                    mark_route(cx, topology, &mut self.slots[slot], relocation);
                }

                let queue = topology.directory().by_name(name).map(|queue| queue.id);
                let target = topic.or(queue);
                if target.is_none()
                    && let Ok(name) = QueueName::new(name)
                {
                    // The entry is routed again when its dead-letter queue has been created.
                    return topology.require(cx, name, Waiter::DeadLetter(from));
                }
                target
            }
        };
        let Some(to) = target else {
            return self.postpone_relocation(cx, from);
        };

        relocation.stored |= in_flight.spilled;
        in_flight.promote_if_needed(cx, topology, &self.slots, from, to);
        if matches!(in_flight.promotion, Promotion::Loading) {
            return;
        }

        in_flight.is_offered = true;
        in_flight.apply_replacement();
        if !is_dead_letter(&in_flight.relocation)
            && topology
                .policy(to)
                .is_some_and(|policy| policy.last_value_key.is_some())
            && let Some(slot) = self.slots.find(from.queue)
        {
            keep_age(cx, &mut self.slots[slot], &mut in_flight.relocation);
        }
        let entry = entry_for_target(cx, &in_flight.relocation, &in_flight.promotion, to);
        cx.outbox.send(
            cx.outbox.owner(to),
            Body::Queues(QueuesMail::Reserve { from, to, entry }),
        );
    }

    /// Reserves a position in the target queue `id`, and answers the source.
    pub(super) fn reserve_position(
        &mut self,
        cx: &mut Context,
        from: EntryKey,
        id: QueueId,
        entry: RelocatedEntry,
    ) {
        let RelocatedEntry {
            head,
            mut content,
            bytes,
            stored,
            deliveries,
            overlay,
            must_fit,
        } = entry;

        let mut answer = QueuesMail::NotReserved(from);
        if let Some(slot) = self.slots.find(id)
            && self.slots.admission(slot) == Admission::Open
            && self.slots[slot].capacity().takes(content.length())
            && (!must_fit || self.remote_homes.fits(&self.slots[slot], content.length()))
            && !id.is_transient()
        {
            // A body that the store lacks has come with the mail, and goes into this shard's cache.
            if let Content::Body(place) = &mut content
                && let Some(bytes) = bytes
            {
                *place = Resident {
                    buffer: cx.storage.cache_volatile(bytes, Vec::new()),
                    offset: 0,
                    ..*place
                };
            }

            let input = Input::Reserve {
                head,
                content,
                stored,
                deliveries,
                overlay,
            };
            let reserved = self.apply(cx, slot, input);

            if let Some(sequence) = reserved.sequence() {
                let to = EntryKey {
                    queue: id,
                    sequence,
                };
                if !stored {
                    cx.storage.register_volatile(content, head.level(), to);
                }
                answer = QueuesMail::Reserved {
                    from,
                    to,
                    level: head.level(),
                };
            }
        }

        cx.outbox
            .send(cx.outbox.owner(from.queue), Body::Queues(answer));
    }

    /// Handles a refusal by the target: a dead letter is retried later, and a move ends.
    pub(super) fn postpone_relocation(&mut self, cx: &mut Context, from: EntryKey) {
        let Some((slot, InFlight { relocation, .. })) = self.take_relocation(from) else {
            return;
        };
        if let Some(progress) = self.relocations.move_of(&relocation) {
            progress.refused = true;
        }

        let queue = &self.slots[slot];
        if is_dead_letter(&relocation) && reason_of(&relocation) == Reason::Expired {
            cx.record_notice(Some(queue.name()), Notice::ExpiryBlocked, || {
                "the expiry queue is full".into()
            });
        } else if is_dead_letter(&relocation) && !queue.relocations().dead_letter_queue_full() {
            // Warn only of the first refusal in a row. The queue remembers it from then on.
            let text = format!(
                "queue \"{}\": message {} stays here, because the dead-letter queue cannot take it",
                queue.name(),
                from.sequence
            );
            cx.outbox.warn(text);
        }

        let input = Input::RelocateFailed {
            key: relocation.key,
        };
        self.apply(cx, slot, input);
    }

    /// Writes the record that moves the entry to its reserved position.
    pub(super) fn write_relocation(
        &mut self,
        cx: &mut Context,
        from: EntryKey,
        to: EntryKey,
        level: u8,
    ) {
        // Many entries can expire at once, and their bodies must not all go into one batch.
        if cx.storage.is_batch_full()
            && let Some(entry) = self.relocations.in_flight.get(&from)
            && entry.promotion.has_content()
        {
            let again = QueuesMail::Reserved { from, to, level };
            return cx.send_when_durable(cx.shard(), Body::Queues(again));
        }

        let target_shard = cx.outbox.owner(to.queue);
        let EntryKey { queue, sequence } = to;
        let tell_target = |input| {
            Body::Queues(QueuesMail::Request {
                queue,
                request: Request::Input(input),
            })
        };
        let abandon = Input::Abandon { level, sequence };

        let Some((slot, in_flight)) = self.take_relocation(from) else {
            return cx.outbox.send(target_shard, tell_target(abandon));
        };
        let InFlight {
            relocation,
            replacement,
            promotion,
            ..
        } = in_flight;

        // An edited or promoted message gets a new record, instead of moving its old one.
        let is_rewritten = replacement.is_some() || promotion.has_content();
        let is_still_leaving = self.slots[slot].relocations().is_relocating(from.sequence);
        if is_still_leaving {
            promotion.write(cx, to, &relocation);
        }

        let Relocation { key, stored, .. } = *relocation;
        let input = Input::Relocate {
            key,
            to,
            stored: stored && !is_rewritten,
        };
        let moved = self.apply(cx, slot, input).settled();

        if moved && let Some((head, bytes)) = replacement {
            // The source has acknowledged the original in the same batch, so a crash keeps exactly
            // one of the two.
            write_replacement(cx, to, head, bytes);
            if head.persistent() && *relocation.overlay != Overlay::default() {
                cx.storage.batch().push(annotate(to, &relocation.overlay));
            }
        }

        // The target releases the entry only after the flush, even if it is non-persistent. It
        // would otherwise overtake persistent entries that moved before it.
        if moved {
            let arrived = Input::Arrived { level, sequence };
            cx.send_when_durable(target_shard, tell_target(arrived));
        } else {
            cx.outbox.send(target_shard, tell_target(abandon));
        }

        if let Some(receipt) = self.relocations.receipts.remove(&from) {
            cx.when_durable(Due::Settled(receipt));
        }
        if let Some(progress) = self.relocations.move_of(&relocation) {
            progress.moved += u64::from(moved);
        }

        if moved
            && is_dead_letter(&relocation)
            && let Some(letter) = &relocation.overlay.dead_letter
        {
            self.log_dead_letter(cx, slot, from.sequence, letter.reason);
            if cx.advisory_interest().kinds != 0 {
                advise(cx, &self.slots[slot], to, &relocation);
            }
        }
    }

    /// Returns the source's slot and the relocation, unless the source was deleted.
    fn take_relocation(&mut self, from: EntryKey) -> Option<(usize, InFlight)> {
        let in_flight = self.relocations.in_flight.remove(&from)?;
        Some((self.slots.find(from.queue)?, in_flight))
    }

    fn log_dead_letter(
        &mut self,
        cx: &mut Context,
        slot: usize,
        sequence: Sequence,
        reason: Reason,
    ) {
        let name = self.slots[slot].name();
        if reason == Reason::BrokerCrash {
            let text = format!(
                "queue \"{name}\": message {sequence} is quarantined: the broker crashed right after delivering it, \
                 three times in a row; it is in the dead-letter queue with the reason broker-crash"
            );
            cx.outbox.warn(text);
        } else {
            cx.record_notice(Some(name), Notice::DeadLettered(reason), || {
                format!("reason {}", reason.as_str())
            });
        }
    }
}

/// Prepares a message that an operator moves. In a cluster, the target's home node may have seen its
/// duplicate id and would drop it. That node exempts messages with an overlay.
pub(super) fn exempt_from_duplicate_check(cx: &Context, overlay: &mut Overlay) {
    const EMPTY_MAP: &[u8] = &[0xc1, 1, 0];
    if cx.network.cluster.is_some() && overlay.annotations.is_empty() {
        overlay.annotations = Bytes::from_static(EMPTY_MAP);
    }
}

/// Writes the record of an edited message at its reserved position.
fn write_replacement(cx: &mut Context, to: EntryKey, head: Head, bytes: Bytes) {
    let EntryKey { queue, sequence } = to;
    let batch = cx.storage.batch();
    let content = Stored::Body(batch.share_body(bytes));
    batch.push(Op::Enqueue {
        queue,
        sequence,
        head,
        content,
        volatile: !head.persistent(),
    });
}

/// Describes a relocating entry as the queue `to` will hold it.
fn entry_for_target(
    cx: &Context,
    relocation: &Relocation,
    promotion: &Promotion,
    to: QueueId,
) -> RelocatedEntry {
    let mut head = relocation.head;
    let mut stored = relocation.stored;
    if promotion.has_content() {
        head = promotion::persistent(head);
        stored = true;
    }

    let (content, bytes) = match relocation.content {
        // Clear the reference to this shard's cache. Its buffer numbers mean nothing on another
        // shard, and an entry that becomes persistent must not refer to a buffer of non-persistent
        // bodies. If the store lacks the body, the mail carries it.
        Content::Body(place) if !cx.owns(to) || promotion.has_content() => {
            let bytes = if stored {
                None
            } else {
                cx.storage.cache().get(place)
            };
            (Content::Body(Resident { buffer: 0, ..place }), bytes)
        }
        content => (content, None),
    };

    RelocatedEntry {
        head,
        content,
        bytes,
        stored,
        deliveries: relocation.deliveries,
        overlay: relocation.overlay.clone(),
        must_fit: relocation.token.is_some(),
    }
}

/// Stores a dead letter's route with the letter, so that it no longer depends on its queue.
fn mark_route(cx: &Context, topology: &Topology, source: &mut Queue, relocation: &mut Relocation) {
    let name = source.name().as_str();
    let mark = DeadLetterMark {
        host_generation: topology.hosts().generation(name),
        route: topology.dead_letter_route(&cx.access, name),
        is_exclusive: topology.exchanges().is_exclusive(name),
    };

    relocation.overlay.annotations =
        Mark::DeadLetterRoute.add_to_overlay(&relocation.overlay, &mark.encode());
    source.annotate_relocation(relocation.key, relocation.overlay.annotations.clone());
}

/// Notes when a message was first sent, because its new position in a last-value queue would make it
/// the newest of its key.
fn keep_age(cx: &Context, source: &mut Queue, relocation: &mut Relocation) {
    let Some(entry) = source.indexed().entry(relocation.key.sequence) else {
        return;
    };

    let letter = entry
        .overlay
        .and_then(|overlay| overlay.dead_letter.as_ref());
    let age_ms = cx.broker_ms().saturating_sub(entry.head.arrived_ms);
    let arrival = (
        cx.now.wall_ms.saturating_sub_unsigned(age_ms),
        letter.map_or(entry.sequence, |letter| letter.sequence),
    );

    // An edit has cleared the overlay of the relocation, but not that of the entry.
    let (wall_ms, sequence) = entry.overlay.and_then(first_sent).unwrap_or(arrival);
    mark_first_sent(&mut relocation.overlay, wall_ms, sequence);
    source.annotate_relocation(relocation.key, relocation.overlay.annotations.clone());
}

/// Gives a retried letter the exchange and the routing key that a dead-letter exchange has replaced.
fn restore_envelope(source: &mut Queue, relocation: &mut Relocation) {
    // A letter that has its record in the overlay has come directly from its queue.
    let overlay = source
        .entries()
        .overlay(relocation.key.level, relocation.key.sequence);
    if overlay.is_some_and(|overlay| overlay.dead_letter.is_some()) {
        return;
    }

    mark_retried(&mut relocation.overlay);
    source.annotate_relocation(relocation.key, relocation.overlay.annotations.clone());
}

/// Sends the advisories about a message that has been dead-lettered.
#[cold]
fn advise(cx: &mut Context, from: &Queue, to: EntryKey, relocation: &Relocation) {
    let content = if let Content::Body(place) = relocation.content {
        cx.storage.cache().get(place)
    } else {
        None
    };
    let content = content.as_deref();

    if reason_of(relocation) == Reason::Expired {
        cx.advise_relocation(AdvisoryKind::Expired, from, to, relocation.head, content);
    }
    cx.advise_relocation(AdvisoryKind::DeadLetter, from, to, relocation.head, content);
}

/// Returns whether an entry leaves as a dead letter. Otherwise a command moves it, and the
/// relocation's token is the id of that command.
#[inline]
fn is_dead_letter(relocation: &Relocation) -> bool {
    relocation.token.is_none()
}

/// Returns why an entry is dead-lettered. Panics if the relocation is not a dead letter.
fn reason_of(relocation: &Relocation) -> Reason {
    relocation
        .overlay
        .dead_letter
        .as_ref()
        .expect("a dead letter has its history")
        .reason
}

fn entries_of(queue: QueueId) -> RangeInclusive<EntryKey> {
    EntryKey { queue, sequence: 0 }..=EntryKey {
        queue,
        sequence: Sequence::MAX,
    }
}
