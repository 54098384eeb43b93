//! Keeps the messages that leave a queue (`docs/decisions/0059-retention.md`).
//!
//! The queue only writes an [`Op::Retain`](packhorse_store::Op::Retain) before each removal, and
//! reports it. Its owner counts, searches and trims the retained messages.

mod annotation;
mod fetched;
mod origin;
mod outcome;
mod ttl;
mod view;

pub use outcome::{Actor, OutcomeKind, RetainedOutcome};
pub use ttl::{mark_ttl, with_marked_ttl};
pub use view::{RetentionMut, RetentionRef};

use crate::discard::DiscardReason;
use crate::entries::Entries;
use crate::entry::State;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::list::Place;
use crate::slot::{Flag, Slot};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use fetched::FetchedFrom;
use packhorse_model::{
    BrokerId, Content, EntryKey, Head, Overlay, QueueId, QueueKind, RetentionQueue, Sequence,
    is_system_queue,
};
use packhorse_store::{Op, Retain};

/// One of the two parts of a queue's retained messages, each with its own period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// What `retain_ms` keeps.
    History,
    /// What an operator has removed and can restore.
    Undo,
}

impl Section {
    /// Both sections, in the order in which a lack of space trims them.
    pub const ALL: [Section; 2] = [Section::History, Section::Undo];

    /// Returns the stored queue that holds this section of `queue`.
    pub fn of(self, queue: QueueId) -> QueueId {
        queue.retention_queue(match self {
            Section::History => RetentionQueue::History,
            Section::Undo => RetentionQueue::Undo,
        })
    }
}

/// Whether a purge or a deletion keeps its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    /// Only if the queue has retention.
    #[default]
    ByPolicy,
    /// So that they can be restored, unless the queue's `undo_ms` is 0.
    ForUndo,
    /// Not at all. The deletion of a queue also erases what it has retained.
    Never,
}

/// Who purges, deletes or moves messages, and whether they are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remover {
    /// The operator or client.
    pub actor: Actor,
    /// Whether discarded messages are kept.
    pub keep: Keep,
}

impl Remover {
    /// The broker itself, as it applies a queue's settings.
    pub(crate) const BROKER: Remover = Remover {
        actor: Actor::NOBODY,
        keep: Keep::ByPolicy,
    };
}

/// A message that the queue has retained.
#[derive(Clone, Copy, Debug)]
pub struct Retained {
    /// Where it is kept.
    pub section: Section,
    /// Its sequence number.
    pub sequence: Sequence,
    /// Its head in the queue.
    pub head: Head,
    /// Its content, which may no longer be cached.
    pub content: Content,
    /// When it left, in milliseconds of broker time.
    pub left_ms: u64,
}

impl Retained {
    fn new(slot: &Slot, section: Section, left_ms: u64) -> Retained {
        Retained {
            section,
            sequence: slot.sequence,
            head: slot.packed.head(),
            content: slot.packed.content(),
            left_ms,
        }
    }
}

/// A change to a queue's retained messages.
#[derive(Clone, Debug)]
pub enum RetentionChange {
    /// A message was retained, and its record is written.
    Added(Retained),
    /// A non-persistent message is to be kept for undo, and only the cache has its body. The owner
    /// must store the copy that the operation describes.
    Unstored(Retained, Box<Retain>),
    /// A message has come back to its position. If a bridge had forwarded it, it has now left
    /// [`Section::History`].
    Returned {
        /// The length of its content.
        bytes: u64,
        /// The broker that has sent it back.
        peer: BrokerId,
    },
}

/// A queue's state for retention.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// What the queue's owner has not taken yet.
    pub(crate) changes: Vec<RetentionChange>,
    /// Set when the queue's deletion begins.
    fetched_from: FetchedFrom,
    /// The messages that have left without being retained, because they were not persistent.
    unretained_total: u64,
}

impl Retention {
    pub(crate) const EMPTY: Retention = Retention {
        changes: Vec::new(),
        fetched_from: FetchedFrom::NOWHERE,
        unretained_total: 0,
    };

    pub(crate) fn is_unused(&self) -> bool {
        self.changes.is_empty() && self.fetched_from.is_empty() && self.unretained_total == 0
    }
}

/// How an entry leaves, apart from its time.
pub(crate) struct Removal {
    pub(crate) section: Section,
    /// An encoded [`RetainedOutcome`].
    pub(crate) outcome: Bytes,
    /// The removal ends a delivery that the entry's count does not include yet.
    pub(crate) ends_delivery: bool,
}

impl Removal {
    pub(crate) fn acknowledged_by(actor: &Actor) -> Removal {
        Removal {
            section: Section::History,
            outcome: actor.acknowledgement(),
            ends_delivery: true,
        }
    }
}

impl Entries {
    /// Returns whether the queue keeps all persistent messages that leave it.
    #[inline(always)]
    pub(crate) fn has_retention(&self) -> bool {
        self.policy().retain_ms != 0 && self.can_retain()
    }

    /// Returns whether the queue is a lasting destination, and does not merely pass messages on.
    #[inline(never)]
    pub(crate) fn can_retain(&self) -> bool {
        matches!(self.id().kind(), QueueKind::Queue | QueueKind::Subscription)
            && !self.id().is_transient()
            && !is_system_queue(self.name().as_str())
    }

    /// Returns where discarded messages are kept, if anywhere.
    pub(crate) fn section_for(&self, keep: Keep) -> Option<Section> {
        match keep {
            Keep::ForUndo if self.policy().undo_ms != 0 && self.can_retain() => Some(Section::Undo),
            Keep::ForUndo | Keep::ByPolicy if self.has_retention() => Some(Section::History),
            _ => None,
        }
    }

    /// Returns the operation that retains an entry.
    pub(crate) fn retain_op(&self, slot: &Slot, removal: Removal, left_ms: u64) -> Retain {
        let history = self.history_of(slot);
        let deliveries = history.map_or(0, |history| history.deliveries);
        let own_overlay = history.and_then(|history| history.overlay.as_deref());
        let mut marked = if self.origins().is_empty() {
            None
        } else {
            self.mark_origin(slot.sequence, own_overlay)
        };
        if removal.section == Section::Undo {
            marked = mark_ttl(&slot.packed.head(), marked.as_ref().or(own_overlay)).or(marked);
        }

        Retain {
            to: removal.section.of(self.id()),
            first: slot.sequence,
            count: 1,
            left_ms,
            deliveries: deliveries.saturating_add(removal.ends_delivery.into()),
            overlay: RetainedOutcome::attach(removal.outcome, marked.as_ref().or(own_overlay)),
        }
    }

    /// Returns an entry's overlay with its position in its first queue, if it came over a lane.
    #[inline(never)]
    fn mark_origin(&self, sequence: Sequence, own: Option<&Overlay>) -> Option<Overlay> {
        let (first_sequence, route) = self.origins().get(sequence)?;
        let offset = first_sequence.wrapping_sub(sequence);
        let kind = if self.retention().fetched_from.includes(route) {
            origin::Kind::Fetched
        } else {
            origin::Kind::Relative
        };

        let mut overlay = own.cloned().unwrap_or_default();
        overlay.annotations = origin::mark(&overlay.annotations, kind, route, offset)?;
        Some(overlay)
    }

    pub(crate) fn report_retained(&mut self, slot: &Slot, section: Section, left_ms: u64) {
        self.retention_mut()
            .changes
            .push(RetentionChange::Added(Retained::new(
                slot, section, left_ms,
            )));
    }

    /// Retains an entry that the caller removes next. A non-persistent one is kept only for undo.
    pub(crate) fn retain(
        &mut self,
        level: u8,
        place: Place,
        removal: Removal,
        turn: &mut Turn<'_>,
    ) {
        let slot = *self.slot(level, place);
        let is_wanted = slot.packed.persistent() || removal.section == Section::Undo;
        if !is_wanted {
            self.retention_mut().unretained_total += 1;
            return;
        }
        if slot.packed.state() == State::Damaged {
            return;
        }

        let retained = Retained::new(&slot, removal.section, turn.broker_ms);
        let op = self.retain_op(&slot, removal, turn.broker_ms);
        let change = if slot.packed.has(Flag::Stored) {
            turn.batch.retain(op);
            RetentionChange::Added(retained)
        } else {
            RetentionChange::Unstored(retained, Box::new(op))
        };
        self.retention_mut().changes.push(change);
    }

    /// Counts the unsettled deliveries of a queue that is about to be deleted, so that a restore
    /// flags their messages as redelivered.
    pub(crate) fn count_interrupted_deliveries(&mut self, turn: &mut Turn<'_>) {
        let is_delivered = |slot: &Slot| fetched::is_delivered(self, slot);
        let slots = self.lists().flat_map(|list| list.live()).copied();
        let delivered = Vec::from_iter(slots.filter(is_delivered));

        let queue = self.id();
        for Slot { sequence, packed } in delivered {
            let history = self.histories_mut().get_mut(packed.history);
            history.deliveries = history.deliveries.saturating_add(1);
            if packed.has(Flag::Stored) {
                turn.batch.push(Op::Redeliver {
                    entry: EntryKey { queue, sequence },
                    deliveries: history.deliveries,
                    attempts: history.attempts,
                    overlay: None,
                });
            }
        }
    }

    /// Retains the entries that the store does not have, because the queue is about to be deleted.
    pub(crate) fn retain_unstored(
        &mut self,
        reason: DiscardReason,
        remover: &Remover,
        turn: &mut Turn<'_>,
    ) {
        let slots = self.lists().flat_map(|list| list.live());
        let unstored =
            slots.filter(|slot| !slot.packed.has(Flag::Stored) && slot.packed.state().in_depth());

        for sequence in Vec::from_iter(unstored.map(|slot| slot.sequence)) {
            if let Some((level, place, _)) = self.find_live(sequence) {
                self.retain_discarded(level, place, reason, remover, turn);
            }
        }
    }

    /// Retains an entry that the caller discards next, if the settings or the remover ask for it.
    pub(crate) fn retain_discarded(
        &mut self,
        level: u8,
        place: Place,
        reason: DiscardReason,
        remover: &Remover,
        turn: &mut Turn<'_>,
    ) {
        if let Some(section) = self.section_for(remover.keep) {
            let outcome = remover
                .actor
                .outcome(OutcomeKind::Discarded(reason))
                .encode();
            self.retain(
                level,
                place,
                Removal {
                    section,
                    outcome,
                    ends_delivery: false,
                },
                turn,
            );
        }
    }

    /// Retains an entry that another broker has confirmed to `bridge`.
    pub(crate) fn retain_forwarded(
        &mut self,
        level: u8,
        place: Place,
        bridge: &Actor,
        turn: &mut Turn<'_>,
    ) {
        let removal = Removal {
            ends_delivery: false,
            ..Removal::acknowledged_by(bridge)
        };
        self.retain(level, place, removal, turn);
    }

    /// Erases the outcome of a message that comes back from `peer` to its former position, where it
    /// will get another one.
    pub(crate) fn withdraw_outcome(
        &mut self,
        sequence: Sequence,
        bytes: u64,
        peer: BrokerId,
        turn: &mut Turn<'_>,
    ) {
        turn.batch
            .acknowledge(Section::History.of(self.id()), sequence);
        self.retention_mut()
            .changes
            .push(RetentionChange::Returned { bytes, peer });
    }
}

impl IndexedEntries {
    /// Returns the consumer that holds an entry.
    pub(crate) fn holder_of(&self, level: u8, place: Place) -> &Actor {
        let history = self.history(self.slot(level, place).packed.history);
        &self.consumers().get(history.consumer).actor
    }

    /// Retains an entry that the consumer with this index acknowledges.
    #[inline(never)]
    pub(crate) fn retain_acknowledged(
        &mut self,
        level: u8,
        place: Place,
        consumer: u32,
        turn: &mut Turn<'_>,
    ) {
        let removal = Removal::acknowledged_by(&self.consumers().get(consumer).actor);
        self.base.retain(level, place, removal, turn);
    }
}
