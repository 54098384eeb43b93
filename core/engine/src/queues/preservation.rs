//! Stores the non-persistent messages that a node of a cluster still has at the end of a graceful
//! shutdown, so that a rolling restart keeps them.
//!
//! Each gets a persistent copy at the end of its queue. Only the store learns of the copies, so they
//! count against no limit now. The originals end with the process.
//!
//! A queue that drops its oldest must not drop a persistent message in favor of a copy. Where that is a
//! risk, it stores only the messages that follow its last persistent one, and none that another node
//! may have too.

use super::QueueSet;
use super::relocation::promotion::persistent;
use crate::context::Context;
use crate::io::Effect;
use crate::topology::Topology;
use bytes::Bytes;
use packhorse_model::{
    Content, EntryKey, Head, HeadFlags, OnFull, Overlay, QueueId, Sequence, SortedMap,
};
use packhorse_queue::entry::State;
use packhorse_queue::{EntryView, Gate, Queue};
use packhorse_store::{Loaded, Op, Stored, Ticket};
use std::collections::VecDeque;
use std::ops::Range;

/// Maximum entries that one turn looks at, and that are paged in at once.
const SLICE_ENTRIES: usize = 1024;
/// The token for pinned entries. No operator's command runs at this stage.
const PIN: u64 = u64::MAX;
/// How often the process is told to go on waiting.
const REPORT_INTERVAL_US: u64 = 250_000;
/// A store that has flushed nothing for this long counts as down, and the shutdown may time out.
const MAX_STALL_US: u64 = 120_000_000;

/// What a [`Preservation`] needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreservationStep {
    /// Another turn.
    Continue,
    /// An event of the store.
    Wait,
    /// Nothing: all copies are in a batch.
    Done,
}

/// A queue whose entries from `next` to `end` have yet to be looked at.
#[derive(Debug)]
struct Remaining {
    id: QueueId,
    next: Sequence,
    end: Sequence,
    stored: u64,
    /// The messages for which the disk has no space.
    dropped: u64,
    /// Only for a queue that drops its oldest.
    survey: Option<Survey>,
}

impl Remaining {
    fn new(queue: &Queue, range: Range<Sequence>) -> Remaining {
        let mut survey = None;
        if queue.capacity().on_full() == OnFull::DropOldest && queue.settings().limits.any() {
            survey = Some(Survey {
                start: range.start,
                ..Survey::default()
            });
        }

        Remaining {
            id: queue.id(),
            next: range.start,
            end: range.end,
            stored: 0,
            dropped: 0,
            survey,
        }
    }

    fn end_pass(&mut self, queue: &Queue) -> PreservationStep {
        match &mut self.survey {
            Some(survey) if !survey.is_complete => {
                survey.is_complete = true;
                survey.stores_all = !survey.may_displace(queue);
                self.next = match survey.last_persistent {
                    Some(last) if !survey.stores_all => last + 1,
                    _ => survey.start,
                };
                PreservationStep::Continue
            }
            _ => PreservationStep::Done,
        }
    }

    /// Returns whether further copies would follow a persistent message that arrived after the
    /// storing began, and so could displace it.
    fn would_displace_newcomer(&self, queue: &Queue) -> bool {
        let is_storing = self
            .survey
            .as_ref()
            .is_some_and(|survey| survey.is_complete);
        if !is_storing {
            return false;
        }

        // The head of a paged entry is not at hand, so it counts as persistent.
        queue.indexed().first_paged(self.end).is_some()
            || queue
                .indexed()
                .entries(self.end)
                .any(|entry| entry.head.persistent())
    }

    /// Returns how many messages were not stored, because they could displace others.
    fn passed_over(&self) -> u64 {
        let found = self
            .survey
            .as_ref()
            .map_or(0, |survey| survey.non_persistent);
        found.saturating_sub(self.stored + self.dropped)
    }
}

/// A first pass over a queue's entries, which stores nothing.
#[derive(Debug, Default)]
struct Survey {
    is_complete: bool,
    start: Sequence,
    last_persistent: Option<Sequence>,
    non_persistent: u64,
    /// The result: no copy can displace a persistent message.
    stores_all: bool,
}

impl Survey {
    fn note(&mut self, queue: &Queue, entry: &EntryView<'_>) {
        if entry.head.persistent() {
            self.last_persistent = Some(entry.sequence);
        } else if PersistentCopy::of(queue, entry).is_some() {
            self.non_persistent += 1;
        }
    }

    /// Returns whether copies that are duplicates or out of order could push a persistent message out.
    fn may_displace(&self, queue: &Queue) -> bool {
        // A home takes the copies even if it is full.
        Gate::follows(queue.indexed()) || self.last_persistent.is_some()
    }
}

/// How far the entries of a queue have been looked at.
#[derive(Debug, Default)]
struct Covered {
    end: Sequence,
    /// The non-persistent entries before `end` whose arrival was undecided.
    staged: Vec<Sequence>,
}

impl Covered {
    /// Returns the ranges of the entries that have arrived since, which then count as covered.
    fn take_arrivals(&mut self, queue: &Queue) -> Vec<Range<Sequence>> {
        let is_staged = |sequence| {
            queue
                .indexed()
                .entry(sequence)
                .is_some_and(|entry| entry.state == State::Staged)
        };
        let decided = self.staged.extract_if(.., |sequence| !is_staged(*sequence));
        let mut ranges = Vec::from_iter(decided.map(|sequence| sequence..sequence + 1));

        if queue.indexed().has_any_between(self.end, Sequence::MAX) {
            ranges.push(self.end..queue.entries().next_sequence());
            self.end = queue.entries().next_sequence();
        }
        ranges
    }
}

/// The progress of one shard.
#[derive(Debug, Default)]
pub struct Preservation {
    queues: VecDeque<Remaining>,
    /// The queues that have been looked at.
    covered: SortedMap<QueueId, Covered>,
    /// The last bodies that the store has read for each priority level of the first queue.
    loaded: SortedMap<u8, Loaded>,
    is_loading: bool,
    has_copies: bool,
    /// The last batch that is durable.
    durable: Option<Ticket>,
    /// When entries were last read, or a batch last became durable.
    progressed_at_us: u64,
    report_at_us: u64,
}

/// A message as the store is to get it.
struct PersistentCopy {
    sequence: Sequence,
    head: Head,
    content: Content,
    deliveries: u32,
    attempts: u32,
    overlay: Option<Box<Overlay>>,
}

impl PersistentCopy {
    /// Returns `None` unless the entry needs a copy. One that a prepared branch adds or removes
    /// shares the fate of that branch's other non-persistent work.
    fn of(queue: &Queue, entry: &EntryView<'_>) -> Option<PersistentCopy> {
        let may_have_arrived = match entry.state {
            _ if entry.head.persistent() => return None,
            State::Available | State::Scheduled => false,
            State::Acquired | State::Moving => true,
            State::Staged | State::Removing | State::Damaged | State::Gone => return None,
        };

        let mut head = persistent(entry.head);
        if let Some(due_ms) = queue.indexed().due_ms(head.level(), entry.sequence) {
            // A delayed head is due one millisecond after its time of arrival.
            head.delay_by(due_ms.saturating_sub(head.arrived_ms + 1));
            head.flags = head.flags.with(HeadFlags::DELAYED);
        }

        Some(PersistentCopy {
            sequence: entry.sequence,
            head,
            content: entry.content,
            deliveries: entry.deliveries.saturating_add(may_have_arrived.into()),
            attempts: entry.attempts,
            overlay: entry.overlay.cloned().map(Box::new),
        })
    }

    fn write(self, cx: &mut Context, queues: &mut QueueSet, queue: QueueId, content: Stored) {
        let sequence = queues.lend(cx, queue, |queue, turn, _| queue.skip_sequence(turn));
        let Some(sequence) = sequence else { return };

        let batch = cx.storage.batch();
        batch.push(Op::Enqueue {
            queue,
            sequence,
            head: self.head,
            content,
            volatile: false,
        });
        if self.deliveries > 0 || self.attempts > 0 || self.overlay.is_some() {
            batch.push(Op::Redeliver {
                entry: EntryKey { queue, sequence },
                deliveries: self.deliveries,
                attempts: self.attempts,
                overlay: self.overlay,
            });
        }
    }
}

/// The result of looking for a body.
enum Lookup {
    Found(Bytes),
    Loading,
    Unreadable,
}

impl Preservation {
    /// Keeps messages from expiring in a node whose clients are gone. They would move to queues whose
    /// messages may be stored already.
    pub fn stop_timers(cx: &mut Context, queues: &mut QueueSet) {
        if cx.members.others.is_empty() {
            return;
        }

        for id in Vec::from_iter(queues.iter().map(Queue::id)) {
            queues.lend(cx, id, |queue, _, _| queue.indexed_mut().stop_timers());
        }
    }

    /// Finds the queues that have something to store, and stops their deliveries.
    pub fn begin(cx: &mut Context, topology: &Topology, queues: &mut QueueSet) -> Preservation {
        let mut preservation = Preservation::default();
        preservation.find_arrivals(cx, topology, queues);
        preservation
    }

    /// Finds the messages that have not been looked at yet, and stops the deliveries of their queues.
    /// Other shards may still be passing some on. Returns whether there are any.
    pub fn find_arrivals(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        queues: &mut QueueSet,
    ) -> bool {
        if cx.members.others.is_empty() {
            return false;
        }

        for queue in queues.iter() {
            let has_some = queue.entries().may_have_non_persistent()
                || queue.indexed().has_delayed_non_persistent();
            if !has_some || !queues.outlives_node(cx, topology, queue.id()) {
                continue;
            }

            let covered = self.covered.entry(queue.id()).or_default();
            for range in covered.take_arrivals(queue) {
                self.queues.push_back(Remaining::new(queue, range));
            }
        }

        for remaining in &self.queues {
            queues.lend(cx, remaining.id, |queue, _, _| queue.set_paused(true));
        }
        !self.queues.is_empty()
    }

    /// Takes the bodies that [`Preservation::advance`] has asked the store for.
    pub fn on_loaded(&mut self, loaded: Loaded) {
        self.is_loading = false;
        self.loaded.insert(loaded.load.level, loaded);
    }

    /// Keeps the shutdown from timing out while a slow store works on the copies.
    pub fn report_progress(&mut self, cx: &mut Context) {
        let now_us = cx.now.mono_us;
        if self.next_report_us().is_none_or(|at_us| now_us < at_us) {
            return;
        }
        self.report_at_us = now_us + REPORT_INTERVAL_US;

        let durable = Some(cx.storage.durable());
        if durable != self.durable {
            self.durable = durable;
            self.progressed_at_us = now_us;
        }

        let is_complete = self.queues.is_empty() && cx.storage.is_all_durable();
        if !is_complete && now_us - self.progressed_at_us < MAX_STALL_US {
            cx.outbox.effect(Effect::ShutdownProgress);
        }
    }

    /// Returns when [`Preservation::report_progress`] is due, unless there is nothing to store.
    pub fn next_report_us(&self) -> Option<u64> {
        if self.queues.is_empty() && !self.has_copies {
            return None;
        }
        Some(self.report_at_us)
    }

    /// Adds the next copies to the batch.
    pub fn advance(&mut self, cx: &mut Context, queues: &mut QueueSet) -> PreservationStep {
        let Some(mut remaining) = self.queues.pop_front() else {
            return PreservationStep::Done;
        };

        let step = self.advance_queue(cx, queues, &mut remaining);
        if step != PreservationStep::Wait {
            self.progressed_at_us = cx.now.mono_us;
        }
        if step != PreservationStep::Done {
            self.queues.push_front(remaining);
            return step;
        }

        self.loaded.clear();
        queues.lend(cx, remaining.id, |queue, _, _| {
            queue.indexed_mut().unpin(PIN)
        });
        if let Some(queue) = queues.get(remaining.id) {
            report(cx, queue, &remaining);
        }
        PreservationStep::Continue
    }

    fn advance_queue(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        remaining: &mut Remaining,
    ) -> PreservationStep {
        let Some(queue) = queues.get(remaining.id) else {
            return PreservationStep::Done;
        };
        if self.is_loading || queue.indexed().is_loading_pins() {
            return PreservationStep::Wait;
        }
        if remaining.would_displace_newcomer(queue) {
            return PreservationStep::Done;
        }

        let paged = queue.indexed().first_paged(remaining.next);
        let paged = paged.filter(|first| *first < remaining.end);
        let resident_end = paged.unwrap_or(remaining.end);

        let entries = queue.indexed().entries(remaining.next);
        let entries = entries.take_while(|entry| entry.sequence < resident_end);
        let mut copies = Vec::new();
        let mut slice_end = None;
        for entry in entries.take(SLICE_ENTRIES) {
            let may_be_elsewhere = matches!(entry.state, State::Acquired | State::Moving);
            match &mut remaining.survey {
                Some(survey) if !survey.is_complete => survey.note(queue, &entry),
                Some(survey) if may_be_elsewhere && !survey.stores_all => {}
                _ if entry.state == State::Staged && !entry.head.persistent() => {
                    let covered = self.covered.entry(remaining.id).or_default();
                    if covered.staged.last() < Some(&entry.sequence) {
                        covered.staged.push(entry.sequence);
                    }
                }
                _ => copies.extend(PersistentCopy::of(queue, &entry)),
            }
            slice_end = Some(entry.sequence + 1);
        }

        if let Some(slice_end) = slice_end {
            cx.storage.seal_volatile();
            let first = remaining.next;
            for copy in copies {
                let sequence = copy.sequence;
                if !self.try_store(cx, queues, remaining, copy) {
                    remaining.next = sequence;
                    if sequence > first {
                        return PreservationStep::Continue;
                    }
                    return PreservationStep::Wait;
                }
            }
            remaining.next = slice_end;
            return PreservationStep::Continue;
        }

        let Some(first) = paged else {
            return remaining.end_pass(queue);
        };
        queues.change(cx, remaining.id, |queue, _, _| {
            queue.indexed_mut().unpin(PIN);
            queue
                .indexed_mut()
                .pin(PIN, (first..remaining.end).take(SLICE_ENTRIES));
        });
        PreservationStep::Continue
    }

    /// Returns false if the copy must wait for a flush or a load.
    fn try_store(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        remaining: &mut Remaining,
        copy: PersistentCopy,
    ) -> bool {
        if cx.storage.is_batch_full() || cx.storage.is_throttled() {
            return false;
        }

        let content = match copy.content {
            Content::Large { id, length } => Stored::Large { id, length },
            Content::Body(place) => {
                let cached = cx.storage.cache().get(place).map(Lookup::Found);
                match cached.unwrap_or_else(|| self.load(cx, remaining.id, &copy)) {
                    Lookup::Loading => return false,
                    Lookup::Found(body) if cx.storage.can_store(body.len() as u64) => {
                        Stored::Body(cx.storage.batch().copy_body(&body))
                    }
                    Lookup::Found(_) | Lookup::Unreadable => {
                        remaining.dropped += 1;
                        return true;
                    }
                }
            }
        };

        copy.write(cx, queues, remaining.id, content);
        remaining.stored += 1;
        self.has_copies = true;
        true
    }

    /// Finds a body that was spilled among the last loaded ones, or asks the store for it.
    fn load(&mut self, cx: &mut Context, queue: QueueId, copy: &PersistentCopy) -> Lookup {
        let level = copy.head.level();
        if let Some(loaded) = self.loaded.get(&level) {
            let at = loaded
                .bodies
                .binary_search_by_key(&copy.sequence, |body| body.sequence);

            match at.ok().and_then(|at| loaded.bodies[at].range) {
                Some((offset, length)) => {
                    let start = offset as usize;
                    return Lookup::Found(loaded.buffer.slice(start..start + length as usize));
                }
                None if loaded.load.from == copy.sequence => return Lookup::Unreadable,
                None => {}
            }
        }

        let entry = EntryKey {
            queue,
            sequence: copy.sequence,
        };
        cx.storage
            .peek_for_preservation(entry, level, SLICE_ENTRIES as u32);
        self.is_loading = true;
        Lookup::Loading
    }
}

fn report(cx: &mut Context, queue: &Queue, remaining: &Remaining) {
    let name = queue.name().as_str();
    let Remaining {
        stored, dropped, ..
    } = remaining;

    if *stored > 0 {
        cx.outbox.info(format!(
            "queue {name:?}: storing {stored} non-persistent messages"
        ));
    }
    let passed_over = remaining.passed_over();
    if passed_over > 0 {
        cx.outbox.warn(format!(
            "queue {name:?}: {passed_over} non-persistent messages are not stored, because the queue drops its oldest and they could displace persistent ones"
        ));
    }
    if *dropped > 0 {
        cx.outbox.warn(format!(
            "queue {name:?}: {dropped} non-persistent messages end with this process, because the disk is full or cannot be read"
        ));
    }
}
