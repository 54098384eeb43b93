//! Dispatch when not every consumer may get every message: selectors, groups, consumer priority,
//! exclusive consumers and last values (`docs/decisions/0022-matching.md`).
//!
//! A queue has a [`Matcher`] only while it uses one of these. Nothing here is stored: all of it
//! follows from the ready entries and the attached consumers.
//!
//! - A *member* is a consumer, as the matcher sees it (`members`).
//! - A *search* is a selector with a cursor over the ready entries (`searches`).
//! - A *scan* reads the fields of messages, within a budget of *steps* (`scan`).
//! - A *hold* keeps a group behind a message that waits for its redelivery (`holds`).
//! - A *gate* restricts a node's deliveries in a cluster (`gate`).

mod cursor;
mod dispatch;
mod fingerprints;
mod gate;
mod groups;
mod holds;
mod index;
mod last_value;
mod members;
mod paged_keys;
mod peers;
mod scan;
mod searches;
mod sets;

pub use gate::{Borrowed, Claimant, Gate, Serving};
pub(crate) use last_value::supersede;
pub(crate) use peers::Merge;
pub use scan::{Contents, Inspected};
pub(crate) use scan::{NoContents, Scan};

use crate::consumers::{ConsumerId, Consumers};
use crate::entries::Entries;
use crate::exclusions::Exclusions;
use crate::indexed::IndexedEntries;
use crate::options::{ConsumerOptions, Passive};
use crate::paging::Window;
use crate::slot::Slot;
use alloc::boxed::Box;
use cursor::{Position, ReadyLog};
use groups::{Groups, Owner};
use holds::Holds;
use last_value::LastValues;
use members::Members;
use packhorse_model::{BrokerId, HeadFlags, Seed, Sequence, SortedMap};
use packhorse_store::Load;
use peers::Peer;
use searches::Searches;

/// The 128-bit hash of a field's value or a group id. It is seeded, and wide enough that equal
/// digests can be taken for equal values.
type Digest = (u64, u64);

/// The searches, indexes and groups with which a queue finds each consumer's next entry.
#[derive(Debug, Default)]
pub(crate) struct Matcher {
    log: ReadyLog,
    searches: Searches,
    members: Members,
    groups: Groups,
    holds: Holds,
    peers: SortedMap<BrokerId, Peer>,
    last_values: Option<LastValues>,
    gate: Option<Box<Gate>>,
    /// Resident, ready entries that belong to a group.
    grouped: u64,
    /// Entries became ready, or searches began, since the last dispatch.
    needs_wakeup: bool,
    /// A lane has changed something that the next dispatch must act on.
    wants_dispatch: bool,
    /// Since when nothing has needed the matcher, in monotonic milliseconds.
    unused_since_ms: Option<u64>,
}

/// Statistics of selectors, groups and last values in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MatchingStats {
    /// Consumers with a selector, without browsers.
    pub selector_consumers: u64,
    /// Message groups that have an owner.
    pub groups: u64,
    /// Times that the fields of a message were read.
    pub examined_total: u64,
    /// Messages that were replaced by a newer one with the same last-value key.
    pub superseded_total: u64,
}

impl Matcher {
    fn is_gated(&self) -> bool {
        self.gate.as_deref().is_some_and(Gate::restricts)
    }

    /// Makes all searches examine an entry, even those that have passed it. `depth` is the number
    /// of entries in the queue.
    fn announce(&mut self, position: Position, depth: u64) {
        self.log.push(position, depth);
        self.needs_wakeup = true;
    }

    /// Removes an entry that is no longer ready from the indexes and groups.
    #[inline(never)]
    pub(crate) fn on_unready(&mut self, level: u8, sequence: Sequence, flags: HeadFlags) {
        let position = Position::new(level, sequence);
        for index in self.searches.indexes_mut() {
            index.remove(position);
        }
        if let Some(last_values) = &mut self.last_values {
            last_values.index.remove(position);
        }

        if flags.has(HeadFlags::GROUPED) {
            self.grouped -= 1;
            self.groups.remove_entry(position);
        }
    }

    /// Makes all searches and the last-value index revisit a position. `depth` is the number of
    /// entries in the queue.
    pub(crate) fn recall(&mut self, level: u8, sequence: Sequence, depth: u64) {
        self.announce(Position::new(level, sequence), depth);
        if let Some(last_values) = &mut self.last_values {
            last_values.index.invalidate();
        }
    }

    /// Moves an entry that leaves memory into the compact, paged part of each index.
    pub(crate) fn on_paged_out(&mut self, slot: &Slot, window: Window) {
        let position = Position::new(slot.packed.level(), slot.sequence);
        if slot.packed.head().flags.has(HeadFlags::GROUPED) {
            self.grouped -= 1;
        }
        for index in self.searches.indexes_mut() {
            index.page_out(position, window);
        }
        if let Some(last_values) = &mut self.last_values {
            last_values.page_out(position, slot.packed.length() as u32);
        }
    }

    pub(crate) fn on_page_loaded(&mut self) {
        self.members.resume_stalled();
        self.needs_wakeup = true;
    }

    /// Resumes the consumers and indexes that have waited for a load of bodies. `None` means that
    /// the start of a large message was read instead.
    pub(crate) fn on_loaded(&mut self, load: Option<Load>) {
        self.members.resume_stalled();
        for index in self.searches.indexes_mut() {
            index.on_loaded(load);
        }
        if let Some(last_values) = &mut self.last_values {
            last_values.index.on_loaded(load);
        }
    }
}

/// A queue's matcher, if it has one, and the seed that outlives it.
#[derive(Debug, Default)]
pub(crate) struct Matching {
    matcher: Option<Box<Matcher>>,
    seed: Seed,
}

impl Matching {
    #[inline]
    pub(crate) fn has_matcher(&self) -> bool {
        self.matcher.is_some()
    }

    #[inline]
    pub(crate) fn matcher_mut(&mut self) -> Option<&mut Matcher> {
        self.matcher.as_deref_mut()
    }

    /// Returns the matcher. Panics if there is none.
    fn active(&mut self) -> &mut Matcher {
        self.matcher_mut().expect("a search has a matcher")
    }

    pub(crate) fn seed(&self) -> Seed {
        self.seed
    }

    pub(crate) fn options(&self, id: ConsumerId) -> Option<&ConsumerOptions> {
        Some(&self.matcher.as_ref()?.members.get(id)?.options)
    }

    /// Returns whether no ready entry is left for a consumer.
    pub(crate) fn has_nothing_for(&self, id: ConsumerId) -> bool {
        self.matcher
            .as_ref()
            .is_none_or(|matcher| matcher.has_nothing_for(id))
    }

    fn owner_of(&self, group: &str) -> Option<Owner> {
        self.matcher.as_ref()?.groups.owner(self.seed.digest(group))
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.matcher
            .as_ref()
            .is_some_and(|matcher| matcher.grouped > 0 || matcher.groups.len() > 0)
    }

    /// Returns whether deliveries must go through searches instead of plain dispatch.
    #[inline]
    pub(crate) fn is_matching(&self, exclusions: &Exclusions) -> bool {
        // Exclusions count too. Plain dispatch checks them only behind its own cursor, and a search
        // may have delivered a refused entry from ahead of that cursor.
        self.matcher.as_ref().is_some_and(|matcher| {
            matcher.grouped > 0
                || !matcher.members.are_interchangeable()
                || matcher.is_gated()
                || !exclusions.is_empty()
        })
    }

    /// Returns whether ready entries may be left over although a consumer has credit, apart from those that
    /// a gate keeps from it.
    pub(crate) fn is_selective(&self, exclusions: &Exclusions) -> bool {
        let Some(matcher) = &self.matcher else {
            return false;
        };
        matcher.members.with_selector() > 0 || matcher.groups.has_parked() || !exclusions.is_empty()
    }

    /// Tells the matcher that an entry has become ready. An entry of a group creates the matcher if
    /// there is none.
    #[inline(always)]
    pub(crate) fn on_ready(
        &mut self,
        entries: &Entries,
        consumers: &Consumers,
        level: u8,
        sequence: Sequence,
        flags: HeadFlags,
    ) {
        if self.matcher.is_some() || flags.has(HeadFlags::GROUPED) {
            self.announce_ready(entries, consumers, Position::new(level, sequence), flags);
        }
    }

    /// Counts a ready entry that was loaded from its page, if it belongs to a group.
    pub(crate) fn on_paged_in(
        &mut self,
        entries: &Entries,
        consumers: &Consumers,
        flags: HeadFlags,
    ) {
        if flags.has(HeadFlags::GROUPED) {
            self.require_matcher(entries, consumers).grouped += 1;
        }
    }

    #[inline(never)]
    fn announce_ready(
        &mut self,
        entries: &Entries,
        consumers: &Consumers,
        position: Position,
        flags: HeadFlags,
    ) {
        let depth = entries.counts().live_count();
        let matcher = self.require_matcher(entries, consumers);
        matcher.announce(position, depth);
        if flags.has(HeadFlags::GROUPED) {
            matcher.grouped += 1;
        }
        if let Some(last_values) = &mut matcher.last_values {
            last_values.index.invalidate();
        }
    }

    /// Creates or updates the matcher after the queue's settings have changed.
    pub(crate) fn configure(&mut self, entries: &Entries, consumers: &Consumers) {
        self.configure_last_values(entries, consumers);
        if entries.policy().exclusive {
            self.require_matcher(entries, consumers);
        }
        self.elect_exclusive(entries);
    }

    pub(crate) fn add_member(
        &mut self,
        entries: &Entries,
        id: ConsumerId,
        index: u32,
        options: ConsumerOptions,
    ) {
        let Some(matcher) = &mut self.matcher else {
            return;
        };

        let search = matcher.searches.share(options.selector.as_ref(), self.seed);
        matcher.members.add(id, index, options, search);
        matcher.needs_wakeup = true;
        self.elect_exclusive(entries);
    }

    pub(crate) fn remove_member(&mut self, entries: &Entries, id: ConsumerId) {
        let Some(matcher) = &mut self.matcher else {
            return;
        };
        if let Some(search) = matcher.members.remove(id) {
            matcher.searches.release(search);
            matcher.groups.disown(Owner::Consumer(id));
            self.elect_exclusive(entries);
        }
    }

    /// Chooses the exclusive consumer. A new one takes the groups away from all others.
    fn elect_exclusive(&mut self, entries: &Entries) {
        let is_exclusive_queue = entries.policy().exclusive;
        let Some(Matcher {
            members, groups, ..
        }) = self.matcher.as_deref_mut()
        else {
            return;
        };

        if let Some(elected) = members.elect(is_exclusive_queue)
            && groups.len() > 0
        {
            for (id, _) in members.iter() {
                if id != elected {
                    groups.disown(Owner::Consumer(id));
                }
            }
        }
    }

    /// Returns the matcher, after creating it for the attached consumers if necessary.
    pub(crate) fn require_matcher(
        &mut self,
        entries: &Entries,
        consumers: &Consumers,
    ) -> &mut Matcher {
        self.matcher.get_or_insert_with(|| {
            let mut matcher = Box::new(Matcher {
                log: ReadyLog::new(entries.next_sequence()),
                ..Matcher::default()
            });
            for (id, index) in consumers.indexes() {
                matcher.members.add(
                    id,
                    index,
                    ConsumerOptions::default(),
                    matcher.searches.share(None, self.seed),
                );
            }
            matcher
        })
    }
}

/// Selectors, groups and exclusive consumers.
impl IndexedEntries {
    /// Sets the seed under which group ids and property values are hashed. Call it before the first
    /// dispatch.
    pub fn set_seed(&mut self, seed: Seed) {
        self.matching_mut().seed = seed;
    }

    /// Says, after [`crate::Input::Credit`], how much more credit will follow as soon as that is
    /// used. Consumers with a lower priority wait for it.
    #[inline]
    pub fn expect_credit(&mut self, id: ConsumerId, further: u32) {
        if let Some(matcher) = &mut self.matching_mut().matcher {
            matcher.members.on_credit(id, further);
        }
    }

    /// Marks a consumer as passive, so that other consumers do not wait for it as the exclusive
    /// one. This cannot be undone. Dispatch afterwards.
    pub fn set_passive(&mut self, id: ConsumerId, passive: Passive) {
        let (matching, entries, _) = self.split_matching();
        if let Some(matcher) = matching.matcher_mut() {
            matcher.members.set_passive(id, passive);
            matching.elect_exclusive(entries);
        }
    }

    /// Returns the active exclusive consumer, if there is one.
    pub fn exclusive_consumer(&self) -> Option<ConsumerId> {
        self.matching().matcher.as_ref()?.members.exclusive()
    }

    /// Returns whether the queue has an exclusive consumer, or has lately had one.
    pub(crate) fn has_had_exclusive_consumer(&self) -> bool {
        let matcher = self.matching().matcher.as_ref();
        matcher.is_some_and(|matcher| matcher.members.has_had_exclusive)
    }

    /// Returns the consumer that gets the messages of a group.
    pub fn group_owner(&self, group: &str) -> Option<ConsumerId> {
        self.matching().owner_of(group)?.consumer()
    }

    /// Returns the broker that a group has moved to.
    pub fn group_peer(&self, group: &str) -> Option<BrokerId> {
        self.matching().owner_of(group)?.peer()
    }

    /// Returns the statistics of selectors, groups and last values.
    pub fn matching_stats(&self) -> MatchingStats {
        let counts = self.counts().with_totals();
        let matcher = self.matching().matcher.as_deref();
        MatchingStats {
            selector_consumers: matcher.map_or(0, |matcher| matcher.members.with_selector()),
            groups: matcher.map_or(0, |matcher| matcher.groups.len() as u64),
            examined_total: counts.examined,
            superseded_total: counts.superseded,
        }
    }
}
