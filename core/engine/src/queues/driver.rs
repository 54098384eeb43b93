//! Runs the queues: gives them inputs, schedules them, and routes their effects.

use super::DISPATCH_RUN;
use super::contents::{Prefixes, ShardContents};
use super::id_holders::IdHolders;
use super::in_transit::InTransit;
use super::paging::Paging;
use super::relocation::Relocations;
use super::remote_homes::RemoteHomes;
use super::seals::Seals;
use super::slots::Slots;
use super::staged::Staged;
use super::subscribers::Subscribers;
use super::topics::Source;
use super::tracer::Tracer;
use crate::context::{Context, Notice};
use crate::io::Level;
use crate::mail::CommandStep;
use crate::per_slot::PerSlot;
use crate::publish::Rounds;
use packhorse_model::{EntryKey, QueueId, Seed, SortedSet};
use packhorse_queue::{Answer, Contents, Effect, Input, Queue, Turn};

/// A closure that works on a queue, and may write to the turn's batch and produce effects.
pub trait Action<R>: FnOnce(&mut Queue, &mut Turn<'_>, &mut Vec<Effect>) -> R {}

impl<R, F: FnOnce(&mut Queue, &mut Turn<'_>, &mut Vec<Effect>) -> R> Action<R> for F {}

/// The queues, together with the tables that their effects address. Any input may have any effect,
/// so whoever gives inputs borrows all of these. Each table keeps its contents private.
#[derive(Default)]
pub(super) struct Driver {
    pub(super) slots: Slots,
    pub(super) subscribers: Subscribers,
    pub(super) relocations: Relocations,
    pub(super) staged: Staged,
    pub(super) id_holders: IdHolders,
    pub(super) seals: Seals,
    /// The queues that are paused because the cluster's catalog says so.
    pub(super) paused_by_catalog: SortedSet<QueueId>,
    /// The state of the queues that fan out, such as topics. It is here because a topic must record
    /// who published a transaction's messages when it hands them over for the commit.
    pub(super) sources: PerSlot<Source>,
    /// The copies that are on their way to other shards.
    pub(super) rounds: Rounds,
    /// Read by the queues that look at the fields of large messages.
    pub(super) prefixes: Prefixes,
    /// Set if the store is paged.
    pub(super) paging: Option<Paging>,
    pub(super) remote_homes: RemoteHomes,
    pub(super) in_transit: InTransit,
    /// `None` without tracing.
    pub(super) tracer: Option<Tracer>,
    /// Reused buffer for the effects of one queue.
    effects: Vec<Effect>,
}

impl Driver {
    pub(super) fn new(seed: Seed) -> Driver {
        Driver {
            slots: Slots::new(seed),
            subscribers: Subscribers::new(seed),
            ..Driver::default()
        }
    }

    /// Gives an input to a queue, unless the queue was deleted.
    pub(super) fn apply_to(&mut self, cx: &mut Context, id: QueueId, input: Input<'_>) {
        if let Some(slot) = self.slots.find(id) {
            self.apply(cx, slot, input);
        }
    }

    /// Gives an input to a queue and runs its effects.
    pub(super) fn apply(&mut self, cx: &mut Context, slot: usize, input: Input<'_>) -> Answer {
        self.apply_with(cx, slot, |queue, turn, out| queue.handle(input, turn, out))
    }

    /// As [`Driver::apply`], for an input that has a method of its own.
    #[inline(always)]
    pub(super) fn apply_with<R>(
        &mut self,
        cx: &mut Context,
        slot: usize,
        act: impl Action<R>,
    ) -> R {
        let result = act(
            &mut self.slots[slot],
            &mut cx.storage.turn(cx.now),
            &mut self.effects,
        );
        self.slots.on_input(slot);
        self.run_effects(cx, slot);
        result
    }

    /// Gives an input to a queue and schedules the queue. The caller must run the effects.
    pub(super) fn handle(&mut self, cx: &mut Context, slot: usize, input: Input<'_>) -> Answer {
        let answer =
            self.slots[slot].handle(input, &mut cx.storage.turn(cx.now), &mut self.effects);
        self.slots.on_input(slot);
        answer
    }

    /// Lets a queue hand out a run of entries. Returns whether it has more.
    #[inline]
    pub(super) fn dispatch(&mut self, cx: &mut Context, slot: usize) -> bool {
        let queue = &mut self.slots[slot];
        let (mut turn, mut contents) = ShardContents::new(cx, &mut self.prefixes, queue);
        let has_more =
            queue.dispatch_with(&mut contents, &mut turn, DISPATCH_RUN, &mut self.effects);
        self.prefixes.submit_reads(cx);
        self.run_effects(cx, slot);
        has_more
    }

    /// Runs `act` on a queue without scheduling a dispatch. Use [`Driver::change`] if consumers or
    /// producers could notice the result.
    pub(super) fn lend<R>(&mut self, cx: &mut Context, slot: usize, act: impl Action<R>) -> R {
        let result = act(
            &mut self.slots[slot],
            &mut cx.storage.turn(cx.now),
            &mut self.effects,
        );

        self.slots.await_durable(slot);
        self.run_effects(cx, slot);
        self.request_page(cx, slot);
        result
    }

    /// Runs `act` on a queue, and schedules its dispatch.
    pub(super) fn change<R>(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        act: impl Action<R>,
    ) -> Option<R> {
        let slot = self.slots.find(id)?;
        self.slots.wake(slot);
        Some(self.lend(cx, slot, act))
    }

    /// As [`Driver::lend`], for something that reads the fields of messages.
    pub(super) fn lend_with_contents<R>(
        &mut self,
        cx: &mut Context,
        slot: usize,
        act: impl FnOnce(&mut Queue, &mut dyn Contents, &mut Turn<'_>, &mut Vec<Effect>) -> R,
    ) -> R {
        let queue = &mut self.slots[slot];
        let (mut turn, mut contents) = ShardContents::new(cx, &mut self.prefixes, queue);
        let result = act(queue, &mut contents, &mut turn, &mut self.effects);

        if queue.indexed_mut().take_dispatch_request() {
            self.slots.wake(slot);
        }
        self.slots.await_durable(slot);

        self.run_effects(cx, slot);
        self.prefixes.submit_reads(cx);
        self.request_page(cx, slot);
        result
    }

    #[inline]
    fn request_page(&mut self, cx: &mut Context, slot: usize) {
        if let Some(paging) = &mut self.paging {
            paging.request_page(cx, &mut self.slots[slot]);
        }
    }

    /// Carries out the effects that the queue in `slot` has just produced.
    #[inline(always)]
    pub(super) fn run_effects(&mut self, cx: &mut Context, slot: usize) {
        if !self.effects.is_empty() {
            self.route_effects(cx, slot);
        }
    }

    fn route_effects(&mut self, cx: &mut Context, slot: usize) {
        let may_hold_ids = self
            .id_holders
            .may_hold_ids(&mut self.slots[slot], &self.remote_homes);
        let queue = &self.slots[slot];

        // An `Overlay` effect belongs to the `Deliver` that follows it.
        let mut overlay = None;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Deliver(deliver) => {
                    if may_hold_ids {
                        let key = EntryKey {
                            queue: queue.id(),
                            sequence: deliver.sequence,
                        };
                        self.id_holders
                            .on_delivered(cx, &self.slots, &mut self.prefixes, key);
                    }
                    self.subscribers
                        .deliver(cx, &mut self.tracer, queue, &deliver, overlay.take())
                }
                Effect::Overlay(next) => overlay = Some(next),
                Effect::Load(load) => cx.storage.load(load),

                Effect::Relocate(relocation) => self.relocations.begin(cx, queue.id(), relocation),
                Effect::Purged { token, count } => {
                    self.relocations.settle_removed(cx, queue);
                    cx.outbox.post(CommandStep::Purged(count).of(token));
                }
                Effect::Moved { token, .. } => cx.outbox.post(CommandStep::Moved.of(token)),
                Effect::Discard(file) => cx.storage.large().abort(file),

                Effect::Ahead(ops) => self.staged.write_ahead(cx, ops),
                Effect::Gathered(part) => {
                    self.staged
                        .hand_over(cx, queue.id(), *part, self.sources.get_mut(slot))
                }

                Effect::Postponed { sequence, delay_ms } => {
                    cx.record_notice(Some(queue.name()), Notice::Postponed, || {
                        let seconds = delay_ms / 1_000;
                        format!(
                            "entry {sequence} waits for {seconds} s; check the consumer's network, \
                             and set max_deliveries only if the message itself crashes the consumer"
                        )
                    });
                }
                Effect::Damaged { sequence, .. } => {
                    let text = format!(
                        "queue {}: entry {sequence} is damaged: its body failed its checksum or could not be read",
                        queue.name()
                    );
                    cx.outbox.log(Level::Error, None, text);
                    self.relocations.settle_removed(cx, queue);
                }
            }
        }
    }
}
