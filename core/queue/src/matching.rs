//! Dispatch when not every consumer may get every message: selectors, groups, consumer priority, exclusive consumers
//! and last values (`docs/decisions/0022-matching.md`).
//!
//! A queue has a [`Matcher`] only while it uses one of these. Nothing here is stored: all of it follows from the ready
//! entries and the attached consumers.

mod cursor;
mod dispatch;
mod fingerprints;
mod groups;
mod index;
mod last_value;
mod members;
mod peers;
mod scan;
mod searches;
mod sets;

pub(crate) use scan::NoContents;
pub use scan::{Contents, Inspected};

use crate::consumers::ConsumerId;
use crate::options::ConsumerOptions;
use crate::paging::Window;
use crate::queue::Queue;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use cursor::{Position, ReadyLog};
use groups::{Groups, Owner};
use last_value::LastValues;
use members::Members;
use packhorse_model::{BrokerId, HeadFlags, Seed, Sequence};
use packhorse_store::Load;
use peers::Peer;
use searches::Searches;

/// Stands for a value or a group id. It is seeded and wide enough that collisions do not occur.
type Digest = (u64, u64);

#[derive(Debug, Default)]
pub(crate) struct Matcher {
    log: ReadyLog,
    searches: Searches,
    members: Members,
    groups: Groups,
    peers: BTreeMap<BrokerId, Peer>,
    last_values: Option<LastValues>,
    /// Resident, ready entries that belong to a group.
    grouped: u64,
    /// Entries became ready, or searches began, since the last dispatch.
    has_news: bool,
    /// A lane has changed something that the next dispatch must act on.
    wants_dispatch: bool,
    /// Since when nothing has needed the matcher, in monotonic milliseconds.
    unused_since_ms: Option<u64>,
}

/// Statistics of selectors, groups and last values in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
    /// Makes searches look at an entry, also those that have passed it.
    fn announce(&mut self, position: Position, depth: u64) {
        self.log.push(position, depth);
        self.has_news = true;
    }

    #[inline(never)]
    pub(crate) fn on_unready(&mut self, level: u8, sequence: Sequence, flags: HeadFlags) {
        let position = Position::new(level, sequence);
        self.searches.remove_entry(position);
        if let Some(last_values) = &mut self.last_values {
            last_values.index.remove(position);
        }
        if flags.has(HeadFlags::GROUPED) {
            self.grouped -= 1;
            self.groups.remove_entry(position);
        }
    }

    pub(crate) fn recall(&mut self, level: u8, sequence: Sequence, depth: u64) {
        self.announce(Position::new(level, sequence), depth);
    }

    pub(crate) fn on_paged_out(&mut self, level: u8, sequence: Sequence, flags: HeadFlags, window: Window) {
        self.grouped -= u64::from(flags.has(HeadFlags::GROUPED));
        self.searches.indexes_mut().for_each(|index| index.page_out(Position::new(level, sequence), window));
    }

    pub(crate) fn on_page_loaded(&mut self) {
        self.members.resume_stalled();
        self.has_news = true;
    }

    /// Bodies have arrived, or with `None` the start of a large one.
    pub(crate) fn on_loaded(&mut self, load: Option<Load>) {
        self.members.resume_stalled();
        let last_values = self.last_values.as_mut().map(|last_values| &mut last_values.index);
        self.searches.indexes_mut().chain(last_values).for_each(|index| index.on_loaded(load));
    }
}

impl Queue {
    /// Sets the seed under which group ids and property values are hashed. Call it before the first dispatch.
    pub fn set_seed(&mut self, seed: Seed) {
        self.seed = seed;
    }

    /// Gives a consumer or browser its options, directly after it has subscribed. A browser uses only the selector.
    pub fn set_consumer_options(&mut self, id: ConsumerId, options: ConsumerOptions) {
        if options == ConsumerOptions::default() {
            return;
        }
        let Some(index) = self.consumers.index(id) else { return self.browsers.set_options(id, options) };
        self.require_matcher();
        self.remove_member(id);
        self.add_member(id, index, options);
    }

    /// Says, after [`crate::Input::Credit`], how much more credit will follow as soon as that is used. Consumers with a
    /// lower priority wait for it.
    #[inline]
    pub fn expect_credit(&mut self, id: ConsumerId, further: u32) {
        if let Some(matcher) = &mut self.matcher {
            matcher.members.on_credit(id, further);
        }
    }

    /// Returns the options of a consumer or browser. `None` stands for the defaults.
    pub fn consumer_options(&self, id: ConsumerId) -> Option<&ConsumerOptions> {
        self.browsers.options(id).or_else(|| Some(&self.matcher.as_ref()?.members.get(id)?.options))
    }

    /// Returns the consumer that all others wait for.
    pub fn exclusive_consumer(&self) -> Option<ConsumerId> {
        self.matcher.as_ref()?.members.exclusive()
    }

    /// Returns the consumer that gets the messages of a group.
    pub fn group_owner(&self, group: &str) -> Option<ConsumerId> {
        self.matcher.as_ref()?.groups.owner(self.seed.digest(group))?.consumer()
    }

    /// Returns the broker that a group has moved to.
    pub fn group_peer(&self, group: &str) -> Option<BrokerId> {
        self.matcher.as_ref()?.groups.owner(self.seed.digest(group))?.peer()
    }

    /// Returns whether a group has an owner or a ready message.
    pub fn has_groups(&self) -> bool {
        self.matcher.as_ref().is_some_and(|matcher| matcher.grouped > 0 || matcher.groups.len() > 0)
    }

    /// Returns the statistics of selectors, groups and last values.
    pub fn matching_stats(&self) -> MatchingStats {
        let counts = self.entries.counts().with_totals();
        MatchingStats {
            selector_consumers: self.matcher.as_ref().map_or(0, |matcher| matcher.members.with_selector()),
            groups: self.matcher.as_ref().map_or(0, |matcher| matcher.groups.len() as u64),
            examined_total: counts.examined,
            superseded_total: counts.superseded,
        }
    }

    /// Returns whether consumers are matched with messages, rather than taking turns for the first one.
    #[inline]
    pub fn is_matching(&self) -> bool {
        // Plain dispatch knows only of refusals among the entries that it has passed itself.
        self.matcher.as_ref().is_some_and(|m| m.grouped > 0 || !m.members.are_alike() || !self.exclusions.is_empty())
    }

    /// Returns whether ready entries may be left over although a consumer has credit.
    pub(crate) fn is_selective(&self) -> bool {
        let has_leftovers = |m: &Matcher| m.members.with_selector() > 0 || m.groups.has_parked();
        self.matcher.as_deref().is_some_and(|matcher| has_leftovers(matcher) || !self.exclusions.is_empty())
    }

    /// Must be called whenever an entry has become available.
    #[inline(always)]
    pub(crate) fn on_ready(&mut self, level: u8, sequence: Sequence, flags: HeadFlags) {
        if self.matcher.is_some() || flags.has(HeadFlags::GROUPED) {
            self.announce_ready(Position::new(level, sequence), flags);
        }
    }

    /// Must be called for each ready entry that is loaded.
    pub(crate) fn on_paged_in(&mut self, flags: HeadFlags) {
        if flags.has(HeadFlags::GROUPED) {
            self.require_matcher().grouped += 1;
        }
    }

    #[inline(never)]
    fn announce_ready(&mut self, position: Position, flags: HeadFlags) {
        let (depth, matcher) = (self.entries.counts().live().0, self.require_matcher());
        matcher.announce(position, depth);
        matcher.grouped += u64::from(flags.has(HeadFlags::GROUPED));
        if let Some(last_values) = &mut matcher.last_values {
            last_values.index.invalidate();
        }
    }

    /// Follows a change of the settings.
    pub(crate) fn configure_matching(&mut self) {
        self.configure_last_values();
        if self.entries.policy().exclusive {
            self.require_matcher();
        }
        self.elect_exclusive();
    }

    pub(crate) fn add_member(&mut self, id: ConsumerId, index: u32, options: ConsumerOptions) {
        let Some(matcher) = &mut self.matcher else { return };
        let search = matcher.searches.share(options.selector.as_ref(), self.seed);
        matcher.members.add(id, index, options, search);
        matcher.has_news = true;
        self.elect_exclusive();
    }

    pub(crate) fn remove_member(&mut self, id: ConsumerId) {
        let Some(matcher) = &mut self.matcher else { return };
        if let Some(search) = matcher.members.remove(id) {
            matcher.searches.release(search);
            matcher.groups.disown(Owner::Consumer(id));
            self.elect_exclusive();
        }
    }

    fn elect_exclusive(&mut self) {
        let is_exclusive_queue = self.entries.policy().exclusive;
        let Some(Matcher { members, groups, .. }) = self.matcher.as_deref_mut() else { return };
        if let Some(elected) = members.elect(is_exclusive_queue).filter(|_| groups.len() > 0) {
            members.iter().filter(|(id, _)| *id != elected).for_each(|(id, _)| groups.disown(Owner::Consumer(id)));
        }
    }

    fn require_matcher(&mut self) -> &mut Matcher {
        self.matcher.get_or_insert_with(|| {
            let mut matcher =
                Box::new(Matcher { log: ReadyLog::new(self.entries.next_sequence()), ..Matcher::default() });
            for (id, index) in self.consumers.indexes() {
                matcher.members.add(id, index, ConsumerOptions::default(), matcher.searches.share(None, self.seed));
            }
            matcher
        })
    }
}
