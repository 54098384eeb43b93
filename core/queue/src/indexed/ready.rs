//! Finds the next ready entry to deliver, to drop, or to pass on to subscriptions.

use super::IndexedEntries;
use crate::consumers::ConsumerId;
use crate::entries::HIGHEST_LEVEL;
use crate::entry::{Event, State};
use crate::input::{Effect, Turn};
use crate::list::{List, Place};
use crate::matching::Gate;
use alloc::vec::Vec;
use packhorse_model::{Content, Head, QueueType, Sequence};

/// The two priority levels of a quorum queue.
const NORMAL_LEVEL: u8 = 4;
const HIGH_LEVEL: u8 = 9;
/// A quorum queue gives one turn in this many to a normal priority, as in RabbitMQ.
const PRIORITY_CYCLE: u64 = 3;

/// An entry that is delivered out of the levels' order.
pub(crate) enum Preferred {
    Resident {
        level: u8,
        place: Place,
    },
    /// There may be such an entry in a page, which has been requested.
    Loading,
}

impl IndexedEntries {
    /// Returns the entry that is delivered out of the levels' order.
    ///
    /// In a quorum queue, returned entries come first, and then a normal priority gets every third
    /// delivery. In a queue with more priorities than levels, the top priority comes first.
    #[inline(always)]
    pub(crate) fn preferred_entry(&mut self) -> Option<Preferred> {
        if self.base.policy().queue_type != Some(QueueType::Quorum) {
            return self.top_priority_entry();
        }

        self.preferred_in_quorum_queue()
    }

    #[inline(never)]
    fn preferred_in_quorum_queue(&mut self) -> Option<Preferred> {
        let returned = self.base.first_returned();
        let (level, place) = returned.or_else(|| self.due_normal_priority())?;
        Some(Preferred::Resident { level, place })
    }

    /// Returns the oldest ready entry with the highest priority above the levels, if the queue has
    /// more priorities than levels.
    #[inline]
    fn top_priority_entry(&mut self) -> Option<Preferred> {
        let policy = self.base.policy();
        if policy.max_priority > u32::from(HIGHEST_LEVEL)
            && policy.queue_type != Some(QueueType::Quorum)
        {
            self.find_top_priority()
        } else {
            None
        }
    }

    #[inline(never)]
    fn find_top_priority(&mut self) -> Option<Preferred> {
        let level = HIGHEST_LEVEL;
        let unread = self.pager.first_unread(&self.base);
        let max_priority = self.base.policy().max_priority;

        // An unread entry may have any priority, so only an older one with the maximum is sure to
        // come before it.
        while let Some((priority, first)) = self.base.first_of_top_priority()
            && unread.is_none_or(|unread| first < unread && u32::from(priority) >= max_priority)
        {
            if let Some(list) = self.base.reader().list(level) {
                if let Some(place) = list.ready_at(first) {
                    return Some(Preferred::Resident { level, place });
                }
                if self.pager.contains(first) && list.pages.may_be_ready(first) {
                    self.pager.want(level, first);
                    return Some(Preferred::Loading);
                }
            }

            // A damaged store has lost the entry.
            self.base.untrack_top_priority(first);
        }

        let unread = unread?;
        self.pager.want(level, unread);
        Some(Preferred::Loading)
    }

    /// Returns the oldest entry of normal priority, if this delivery is that priority's turn and
    /// the entry is older than the first of high priority.
    #[inline(never)]
    fn due_normal_priority(&mut self) -> Option<(u8, Place)> {
        let high_list = self.base.try_list_mut(HIGH_LEVEL)?;
        let (high, _) = high_list.oldest_ready()?;

        let normal_list = self.base.try_list_mut(NORMAL_LEVEL)?;
        let Some((normal, place)) = normal_list.oldest_ready() else {
            // Load the next page of normal entries for a later turn, and deliver high ones
            // meanwhile.
            let paged_boundary = normal_list.pages.paged_boundary()?;
            self.pager.want(NORMAL_LEVEL, paged_boundary);
            return None;
        };

        let is_normal_turn = self.counts().dequeued() % PRIORITY_CYCLE == PRIORITY_CYCLE - 1;
        if !is_normal_turn || high < normal {
            return None;
        }
        Some((NORMAL_LEVEL, place))
    }

    /// Returns the lowest sequence number among the ready entries, or a lower bound if that entry
    /// may be paged.
    pub fn first_ready(&mut self) -> Option<Sequence> {
        self.oldest_ready().map(|(_, sequence, _)| sequence).or(self
            .first_paged_boundary()
            .map(|(paged_boundary, _)| paged_boundary))
    }

    /// Returns the lowest sequence number that is ready or about to be. `first_drawn` is the lowest
    /// that a commit in progress may add.
    pub(crate) fn backlog_floor(&mut self, first_drawn: Option<Sequence>) -> Sequence {
        let firsts = [self.first_ready(), first_drawn, self.base.first_staged()];
        let lowest = firsts.into_iter().flatten().min();
        lowest.unwrap_or(self.base.next_sequence())
    }

    /// Returns the number of ready entries that may never use the consumers' credit. That is all of
    /// them if the consumers are selective or have refused every one, and otherwise 0.
    pub fn unwanted(&self) -> u64 {
        let are_all_refused = || self.consumers.credit() > 0 && !self.has_deliverable();
        if self.matching.is_selective(&self.exclusions) || are_all_refused() {
            self.base.counts().of(State::Available)
        } else {
            0
        }
    }

    /// Returns the oldest ready entry. If its body is not resident, requests that and returns
    /// `None`.
    pub fn next_to_pass_on(
        &mut self,
        turn: &Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Option<(Sequence, Head, Content)> {
        let (level, sequence, place) = self.oldest_ready()?;
        let packed = self.base.slot(level, place).packed;
        if !packed.resident(turn.oldest_resident) {
            self.load(level, sequence, out);
            return None;
        }

        self.load_ahead(level, sequence, turn.oldest_resident, out);
        Some((sequence, packed.head(), packed.content()))
    }

    /// Removes the entry that [`IndexedEntries::next_to_pass_on`] returned. Its copies must be in
    /// the turn's batch already.
    pub fn remove_passed_on(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let place = self
            .base
            .find(level, sequence)
            .expect("a ready entry is in its list");
        self.transition_or_panic(level, place, Event::Purge, turn);
        // `Purge` has counted a discard, but the message lives on in its copies. If there are none,
        // the caller reports the discard.
        self.base.counts_mut().unreported -= 1;
    }

    /// Returns the level, sequence number and place of the oldest ready entry. If an older one may
    /// be paged, requests that page and returns `None`.
    pub(crate) fn oldest_ready(&mut self) -> Option<(u8, Sequence, Place)> {
        let mut oldest: Option<(u8, Sequence, Place)> = None;
        for level in 0..10u8 {
            let first = self
                .base
                .try_list_mut(level)
                .and_then(|list| list.oldest_ready());
            if let Some((sequence, place)) = first
                && oldest.is_none_or(|(_, before, _)| sequence < before)
            {
                oldest = Some((level, sequence, place));
            }
        }

        if let Some((paged_boundary, level)) = self.first_paged_boundary()
            && oldest.is_none_or(|(_, sequence, _)| paged_boundary < sequence)
        {
            self.pager.want(level, paged_boundary);
            return None;
        }
        oldest
    }

    /// Returns the priority level and the place of the entry that a full queue drops. That is the
    /// oldest, but in a queue of AMQP 0-9-1 the next to be delivered, as in RabbitMQ. If it may be
    /// paged, asks for the page and returns `None`.
    pub(crate) fn next_to_drop(&mut self) -> Option<(u8, Place)> {
        // What comes from another home is older than this node's messages, even if it came later.
        if let Some(sequence) = Gate::first_from_home(self) {
            let Some((level, place, state)) = self.find_live(sequence) else {
                self.pager.need(sequence);
                return None;
            };
            return (state == State::Available).then_some((level, place));
        }

        if !self.base.has_rabbitmq_semantics() {
            return self.oldest_ready().map(|(level, _, place)| (level, place));
        }
        match self.preferred_entry() {
            Some(Preferred::Resident { level, place }) => return Some((level, place)),
            Some(Preferred::Loading) => return None,
            None => {}
        }

        for level in (0..10u8).rev() {
            let Some(list) = self.base.try_list_mut(level) else {
                continue;
            };
            if let Some((_, place)) = list.oldest_ready() {
                return Some((level, place));
            }
            if let Some(paged_boundary) = list.pages.paged_boundary() {
                self.pager.want(level, paged_boundary);
                return None;
            }
        }
        None
    }

    /// The lowest number that may belong to a paged, ready entry, and its level.
    pub(crate) fn first_paged_boundary(&self) -> Option<(Sequence, u8)> {
        if !self.has_pager() {
            return None;
        }

        (0..10)
            .filter_map(|level| {
                Some((
                    self.base.reader().list(level)?.pages.paged_boundary()?,
                    level,
                ))
            })
            .min()
    }

    /// Returns whether a consumer with credit may find a ready entry. That is ruled out if none is
    /// ready, or if all such consumers have refused every one.
    #[inline]
    pub(crate) fn has_deliverable(&self) -> bool {
        self.base.counts().of(State::Available) > 0
            && (!self.consumers.all_refuse() || self.base.lists().any(List::unrestricted_ready))
    }

    /// Returns the first ready entry of a level that a consumer may get.
    #[inline(always)]
    pub(crate) fn candidate(&mut self, index: u32, level: u8) -> Option<(Sequence, Place)> {
        let list = self
            .base
            .try_list_mut(level)
            .filter(|list| list.ready() > 0)?;
        self.consumers
            .first_ready(index, level, list, &self.exclusions)
    }

    /// Returns whether no ready entry is left for a consumer.
    pub(crate) fn has_nothing_for(&self, id: ConsumerId, index: u32) -> bool {
        if self.is_matching() {
            return self.matching.has_nothing_for(id);
        }

        // Without matching, only a consumer's own refusals keep ready entries from it.
        let Some(below) = &self.consumers.get(index).refused_below else {
            return false;
        };

        (0..10).zip(**below).all(|(level, below)| {
            let Some(list) = self.base.reader().list(level) else {
                return true;
            };
            !list.unrestricted_ready()
                && list
                    .restricted_from(below)
                    .all(|sequence| self.exclusions.contains(id, level, sequence))
        })
    }
}
