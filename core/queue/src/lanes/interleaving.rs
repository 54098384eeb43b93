//! Interleaves the entries from brokers that have no consumer for them. Within a priority,
//! deliveries alternate between these remote entries and the others, so that a local backlog does
//! not starve them.

use super::{Backlog, LaneCursor};
use crate::indexed::IndexedEntries;
use crate::list::Place;
use crate::queue::Queue;
use crate::slot::Flag;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, Origin, Sequence, SortedMap};

/// The fewest remote entries that the consumers of one selector ask for at a time.
const MIN_EXTRA_DEMAND: u64 = 8;
/// The most messages that the consumers of one selector request from other brokers at a time.
const MAX_EXTRA_DEMAND: u64 = 128;
/// Beyond this many selectors, all rotations are reset.
const MAX_SELECTORS: usize = 4096;
/// Maximum unwanted remote entries that are passed per delivery.
const MAX_PASSED: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct RemoteEntries {
    /// The brokers whose messages are remote entries.
    brokers: Vec<BrokerId>,
    by_selector: SortedMap<String, Rotation>,
}

/// The alternation between remote entries and other entries, for the consumers with one selector.
#[derive(Debug, Default)]
struct Rotation {
    cursor: LaneCursor,
    remote_was_last: bool,
    /// How often it was a remote entry's turn and none was ready, since remote entries last
    /// arrived.
    missed: u64,
}

/// What a consumer can do with a remote entry.
pub(crate) enum Verdict {
    Take,
    /// The remote entry stays next in line, for another consumer or until its body is loaded.
    Leave,
    /// No consumer with this selector wants the remote entry, so the search moves on.
    Pass,
}

/// Returns whether a message was published at one of `brokers`. A route begins with the id of the
/// publishing broker.
fn is_from(origin: Option<&Origin>, brokers: &[BrokerId]) -> bool {
    origin.is_some_and(|origin| {
        brokers
            .iter()
            .any(|broker| origin.route.starts_with(&broker.0))
    })
}

impl RemoteEntries {
    /// Returns whether a broker's messages would wait behind a backlog, because the oldest ready
    /// entry comes from elsewhere.
    pub(crate) fn would_wait(entries: &mut IndexedEntries, broker: BrokerId) -> bool {
        entries
            .first_ready()
            .is_some_and(|first| !is_from(entries.base.origin_of(first).as_ref(), &[broker]))
    }

    /// Returns whether an earlier entry may have come by another route than the remote entry
    /// `sequence`.
    ///
    /// Lending a message to another node changes its route. So that entry may belong to the remote
    /// entry's group, and must not be overtaken. After [`MAX_PASSED`] runs, the search assumes that
    /// one exists.
    pub(crate) fn follows_other_route(entries: &IndexedEntries, sequence: Sequence) -> bool {
        let Some(remote_entry) = entries.base.origin_of(sequence) else {
            return false;
        };
        let mut earlier = entries
            .base
            .origins()
            .iter_from(0)
            .take_while(|run| run.first < sequence)
            .enumerate();
        earlier.any(|(count, run)| count == MAX_PASSED || run.tag != remote_entry.route)
    }

    /// Treats the messages of `broker` as remote entries from now on.
    pub(crate) fn invite(&mut self, broker: BrokerId) {
        if !self.brokers.contains(&broker) {
            self.brokers.push(broker);
            // The cursors have skipped this broker's messages, so they must start over.
            self.by_selector.clear();
        }
    }

    /// Returns how many remote entries to request for a selector: about twice the turns that they
    /// missed.
    pub(crate) fn extra_demand(&self, selector: &str) -> u64 {
        let missed = self
            .by_selector
            .get(selector)
            .map_or(0, |rotation| rotation.missed);
        if missed == 0 {
            0
        } else {
            (2 * missed).clamp(MIN_EXTRA_DEMAND, MAX_EXTRA_DEMAND)
        }
    }

    pub(crate) fn on_arrival(&mut self) {
        for rotation in self.by_selector.values_mut() {
            rotation.missed = 0;
        }
    }

    /// Returns the remote entry that a consumer gets in place of the first entry of `level`, if it
    /// is a remote entry's turn.
    #[cold]
    pub(crate) fn choose(
        entries: &mut IndexedEntries,
        selector: &str,
        level: u8,
        judge: &mut dyn FnMut(&mut IndexedEntries, Place) -> Verdict,
    ) -> Option<Place> {
        let mut interleaving = entries.consumers_mut().interleaving.take()?;
        let chosen = interleaving.search(entries, selector, level, judge);
        entries.consumers_mut().interleaving = Some(interleaving);
        chosen
    }

    /// Records whether a delivery was of a remote entry, which decides whose turn is next.
    #[cold]
    pub(crate) fn on_delivered(entries: &mut IndexedEntries, selector: &str, was_remote: bool) {
        if let Some(interleaving) = &mut entries.consumers_mut().interleaving
            && let Some(rotation) = interleaving.by_selector.get_mut(selector)
        {
            rotation.remote_was_last = was_remote;
        }
    }

    /// Returns the first remote entry of a level that `judge` takes, unless the last delivery was a
    /// remote entry.
    fn search(
        &mut self,
        entries: &mut IndexedEntries,
        selector: &str,
        level: u8,
        judge: &mut dyn FnMut(&mut IndexedEntries, Place) -> Verdict,
    ) -> Option<Place> {
        if !self.by_selector.contains_key(selector) {
            if self.by_selector.len() >= MAX_SELECTORS {
                self.by_selector.clear();
            }
            self.by_selector
                .insert(selector.into(), Rotation::default());
        }

        let rotation = self.by_selector.get_mut(selector)?;
        if rotation.remote_was_last {
            return None;
        }

        for _ in 0..MAX_PASSED {
            let found = rotation
                .cursor
                .next_arrival(entries, level, &|origin| is_from(origin, &self.brokers));
            if found == Err(Backlog::Empty) {
                rotation.missed += 1;
            }

            let place = found.ok()?;
            let slot = *entries.slot(level, place);
            let verdict = if slot.packed.has(Flag::Restricted) {
                Verdict::Pass
            } else {
                judge(entries, place)
            };
            match verdict {
                Verdict::Take => return Some(place),
                Verdict::Leave => break,
                Verdict::Pass => rotation.cursor.advance(level, slot.sequence),
            }
        }
        None
    }
}

/// Lets the messages of other brokers take turns with a queue's backlog.
#[derive(Debug)]
pub struct Interleaving<'a>(pub &'a mut Queue);

impl Interleaving<'_> {
    /// Begins to interleave the messages that were published at `broker`, if a backlog would delay
    /// them.
    pub fn invite(&mut self, broker: BrokerId) {
        if self.0.indexed().is_matching() || RemoteEntries::would_wait(self.0.indexed_mut(), broker)
        {
            self.0
                .indexed_mut()
                .consumers_mut()
                .interleaving
                .get_or_insert_default()
                .invite(broker);
        }
    }

    /// Returns to plain queue order.
    pub fn end(&mut self) {
        if self.0.indexed().consumers().interleaving.is_some() {
            self.0.indexed_mut().consumers_mut().interleaving = None;
        }
    }

    /// Returns how many messages of invited brokers the consumers with this selector would take
    /// beyond their credit.
    pub fn extra_demand(queue: &Queue, selector: &str) -> u64 {
        queue
            .indexed()
            .consumers()
            .interleaving
            .as_ref()
            .map_or(0, |interleaving| interleaving.extra_demand(selector))
    }

    /// Resets [`Interleaving::extra_demand`], because the requested messages are arriving.
    pub fn on_arrival(&mut self) {
        if let Some(interleaving) = &mut self.0.indexed_mut().consumers_mut().interleaving {
            interleaving.on_arrival();
        }
    }
}
