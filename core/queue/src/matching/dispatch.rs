//! Finds each consumer's next message and delivers it.

use super::cursor::{Position, earlier};
use super::groups::{Membership, Owner};
use super::members::Member;
use super::scan::{Contents, Pause, SCAN_STEPS, Scan, cost, matches};
use super::searches::SearchId;
use super::{Matcher, Matching};
use crate::consumers::{ConsumerId, Consumers};
use crate::dispatch::{Dispatcher, Offer};
use crate::entries::Entries;
use crate::entry::State;
use crate::indexed::Preferred;
use crate::input::Effect;
use crate::slot::Slot;
use alloc::vec::Vec;
use packhorse_model::HeadFlags;

/// How long a queue with messages keeps its indexes and cursors after the last selector has gone.
const RETAIN_MS: u64 = 600_000;
/// Steps of releasing groups per dispatch.
const RELEASE_STEPS: usize = 128;

/// An entry that a consumer or a peer may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub(super) position: Position,
    pub(super) membership: Option<Membership>,
}

/// The consumer whose turn it is.
#[derive(Clone, Copy)]
struct Taker {
    id: ConsumerId,
    /// The consumer's index in the queue's table of consumers.
    index: u32,
    search: SearchId,
}

/// How a consumer's turn ended.
enum Served {
    Delivered,
    /// The consumer got nothing, and the next one has its turn.
    Passed,
    /// The budget is used up.
    Yielded,
    /// The message waits for a flush or a timer, which wakes the queue. The consumer keeps its
    /// turn.
    Blocked,
}

impl Matcher {
    /// Continues releasing groups, updates the indexes, and wakes the consumers and peers that may
    /// have a new match. Returns whether more can be done at once.
    fn prepare(&mut self, depth: u64, scan: &mut Scan<'_>, out: &mut Vec<Effect>) -> bool {
        if self.groups.is_releasing() {
            for _ in 0..RELEASE_STEPS {
                if let Some(position) = self.groups.release() {
                    self.announce(position, depth);
                }
            }
        }
        if self.groups.take_restart() {
            self.searches.restart();
        }
        if self.groups.is_releasing() {
            return true;
        }

        if core::mem::take(&mut self.needs_wakeup) {
            self.searches.wake_sleeping();
        }
        let has_more = self.searches.update_indexes(&self.log, scan, out);

        for (search, peer) in self.searches.take_woken() {
            match peer.and_then(|peer| self.peers.get_mut(&peer)) {
                Some(peer) => peer.wake(search),
                None => self.members.wake_search(search),
            }
        }
        self.members.resume_deferred();
        has_more
    }

    /// Returns the first entry that matches a search, is `eligible`, and is in no group that
    /// belongs to someone other than `taker`.
    pub(super) fn find(
        &mut self,
        search: SearchId,
        taker: Owner,
        mut eligible: impl FnMut(&Slot) -> bool,
        scan: &mut Scan<'_>,
    ) -> Result<Option<Found>, Pause> {
        while !self.groups.is_releasing() {
            let next = self.searches.peek(search, &self.log, scan)?;
            let parked_for_taker = taker
                .consumer()
                .and_then(|id| self.groups.first_pending(id));
            let Some(position) = earlier(next, parked_for_taker) else {
                return Ok(None);
            };
            // The index has not come this far, and may still find an earlier match.
            if let Some(frontier) = self.searches.frontier(search)
                && frontier < position
            {
                return Err(Pause::Index);
            }

            let slot = scan.ready(position).ok_or(Pause::Body(position))?;
            if slot.packed.head().flags.has(HeadFlags::GROUPED) {
                // The holds come first, because the cache may not keep two loads at once.
                self.read_holds(scan)?;
            }
            if eligible(slot)
                && self.gate_admits(taker, slot, scan)
                && let Some(found) = self.examine(search, slot, scan)?
                && self.may_take(found, taker, search, scan)?
            {
                return Ok(Some(found));
            }

            // The entry is not for this taker, so move past it.
            self.groups.remove_pending(taker, position);
            let search = self.searches.get_mut(search);
            if next == Some(position) {
                search.cursor.pass(position);
            }
            scan.spend(cost(search.selector.as_deref()))?;
        }

        // Nothing may be taken while groups are being released, or it could overtake a parked
        // entry.
        Err(Pause::Yield)
    }

    /// Returns whether the gate lets `taker` have an entry. This restricts only local consumers.
    #[inline]
    fn gate_admits(&self, taker: Owner, slot: &Slot, scan: &Scan<'_>) -> bool {
        let Some(gate) = &self.gate else {
            return true;
        };
        let is_peer = taker.peer().is_some();
        is_peer || gate.admits(scan.entries.origin(slot.sequence))
    }

    /// Returns the entry with its group if it matches the search's selector.
    fn examine(
        &mut self,
        search: SearchId,
        slot: &Slot,
        scan: &mut Scan<'_>,
    ) -> Result<Option<Found>, Pause> {
        let position = Position::new(slot.packed.level(), slot.sequence);
        let seed = scan.seed;
        let selector = self.searches.get_mut(search).selector.as_deref();
        let is_grouped = slot.packed.head().flags.has(HeadFlags::GROUPED);
        if selector.is_none() && !is_grouped {
            return Ok(Some(Found {
                position,
                membership: None,
            }));
        }

        scan.read(slot, |fields| {
            if selector.is_some_and(|selector| !matches(selector, fields)) {
                return None;
            }

            let membership = if is_grouped {
                Membership::read(fields, seed)
            } else {
                None
            };
            Some(Found {
                position,
                membership,
            })
        })
    }

    /// Returns whether the entry's group allows `taker` to have it. Parks or skips the entry if the
    /// group is held or has another owner.
    fn may_take(
        &mut self,
        found: Found,
        taker: Owner,
        search: SearchId,
        scan: &Scan<'_>,
    ) -> Result<bool, Pause> {
        let Found {
            position,
            membership,
        } = found;
        let Some(Membership { group, .. }) = membership else {
            return Ok(true);
        };
        if self.is_held(group, position, scan) {
            return Ok(false);
        }
        let Some(owner) = self.groups.owner(group) else {
            // The group has no owner, so only a cluster's gate can keep `taker` from claiming it.
            return Ok(self.gate.as_ref().is_none_or(|gate| gate.may_claim(taker)));
        };
        if owner.includes(taker) {
            return Ok(true);
        }

        // The entry must wait for its group's owner.
        if self.groups.parked() > scan.parking_limit() {
            // The owner may share this search, and would then never see the skipped entry.
            if self.searches.get_mut(search).is_shared {
                return Err(Pause::Shared);
            }
            self.groups.skip(position, group);
        } else if let Some(consumer) = self.groups.park(position, group, owner) {
            self.members.wake(consumer);
        }

        if let Some(peer) = owner.peer()
            && self.was_given_back(peer, group, position, scan)
        {
            self.groups.close(group);
        }
        Ok(false)
    }

    /// Returns whether no ready entry is left for a consumer.
    pub(super) fn has_nothing_for(&self, id: ConsumerId) -> bool {
        if self.members.is_standby(id) {
            return true;
        }

        let is_complete = |member: &Member| self.searches.is_complete(member.search);
        let is_current = !self.needs_wakeup && !self.groups.is_releasing();
        is_current
            && self.groups.first_pending(id).is_none()
            && self.members.get(id).is_none_or(is_complete)
    }
}

impl Matching {
    /// Returns whether a consumer neither has a selector nor waits for an exclusive one to leave.
    pub(crate) fn takes_any_message(&self, id: ConsumerId) -> bool {
        let Some(Matcher { members, .. }) = self.matcher.as_deref() else {
            return true;
        };
        !members.is_standby(id)
            && members
                .get(id)
                .is_some_and(|member| member.options.selector.is_none())
    }

    /// Records that `owner` has got an entry, and so owns the entry's group if there is one.
    pub(super) fn claim_group(&mut self, entries: &Entries, found: Found, owner: Owner) {
        let (Some(membership), Some(matcher)) = (found.membership, &mut self.matcher) else {
            return;
        };

        let is_live = |position: Position| {
            let Some(list) = entries.reader().list(position.level()) else {
                return false;
            };
            let place = list.find(position.sequence());
            place.is_some_and(|place| list.slot(place).is_live())
                || list.pages.may_be_ready(position.sequence())
        };
        matcher
            .groups
            .claim(membership, owner, found.position, is_live);
    }

    /// Returns the next consumer that can take a message.
    fn next_member(&mut self, consumers: &Consumers) -> Option<Taker> {
        let Matcher {
            members,
            searches,
            groups,
            ..
        } = self.matcher.as_deref_mut()?;

        while !groups.is_releasing() {
            let (id, member) = members.next(searches.is_indexing())?;
            let Member {
                index,
                search,
                next_credit,
                ..
            } = *member;

            let consumer = consumers.get(index);
            let has_refusals = consumer.refused_below.is_some();
            if consumer.credit() == 0 || members.is_standby(id) {
                members.withdraw(index);
                // More credit is about to arrive, so lower priorities must wait for it.
                if next_credit > 0 && !members.is_standby(id) {
                    members.stall(index);
                }
            } else if has_refusals && let Some(own) = searches.unshare(search) {
                // The consumer will pass entries that it has refused, which others must still see.
                members.rotate(index, own);
            } else {
                return Some(Taker { id, index, search });
            }
        }
        None
    }

    /// Frees a matcher that nothing needs: at once in an empty queue, otherwise after
    /// [`RETAIN_MS`].
    fn drop_unused_matcher(&mut self, entries: &Entries, is_matching: bool, now_ms: u64) {
        let is_used = is_matching
            || self.has_groups()
            || self.keeps_last_values()
            || entries.policy().exclusive;
        let Some(matcher) = &mut self.matcher else {
            return;
        };

        let has_holds = !matcher.holds.is_empty() && entries.counts().live_count() > 0;
        if is_used || has_holds || matcher.gate.is_some() || !matcher.peers.is_empty() {
            matcher.unused_since_ms = None;
            return;
        }

        let unused_since_ms = *matcher.unused_since_ms.get_or_insert(now_ms);
        if entries.counts().live_count() == 0 || now_ms >= unused_since_ms + RETAIN_MS {
            self.matcher = None;
        }
    }
}

/// Dispatch by searches, for a queue whose consumers cannot all get every message.
impl Dispatcher<'_, '_> {
    /// Updates the indexes, and makes up to `work` deliveries if consumers need searches. Returns
    /// whether more can be done at once.
    #[inline(never)]
    pub(crate) fn run_searches(
        &mut self,
        mut work: u32,
        is_paused: bool,
        contents: &mut dyn Contents,
    ) -> bool {
        let is_matching = self.cx.entries.is_matching();
        let (matching, entries, _) = self.cx.entries.split_matching();
        matching.drop_unused_matcher(entries, is_matching, self.cx.turn.now.mono_ms());

        let mut steps = SCAN_STEPS;
        let depth = self.cx.entries.counts().live_count();
        let (Some(matcher), mut scan) =
            self.cx
                .entries
                .scan(contents, self.cx.turn.oldest_resident, &mut steps)
        else {
            return false;
        };
        let has_more = matcher.prepare(depth, &mut scan, self.cx.out);

        // The deliveries get a scan budget of their own.
        steps = SCAN_STEPS;
        while self.cx.entries.counts().of(State::Available) > 0
            && !is_paused
            && self.cx.entries.is_matching()
            && let (matching, _, consumers) = self.cx.entries.split_matching()
            && let Some(taker) = matching.next_member(consumers)
        {
            if work == 0 {
                return true;
            }
            match self.serve(taker, contents, &mut steps) {
                Served::Delivered => work -= 1,
                Served::Passed => {}
                Served::Yielded => return true,
                Served::Blocked => break,
            }
        }

        let matching = self.cx.entries.matching_mut();
        has_more || matching.active().groups.is_releasing()
    }

    /// Delivers a consumer's next match, or records what the consumer must wait for.
    fn serve(&mut self, taker: Taker, contents: &mut dyn Contents, steps: &mut u32) -> Served {
        let Taker { id, index, search } = taker;
        let (Some(matcher), mut scan) =
            self.cx
                .entries
                .scan(contents, self.cx.turn.oldest_resident, steps)
        else {
            return Served::Blocked;
        };

        let exclusions = scan.exclusions;
        let is_allowed = |slot: &Slot| !exclusions.contains(id, slot.packed.level(), slot.sequence);
        match matcher.find(search, Owner::Consumer(id), is_allowed, &mut scan) {
            Ok(Some(found)) => {
                let found = match self.preferred_entry(search) {
                    None => found,
                    Some(Preferred::Resident { level, place }) => Found {
                        position: Position::new(level, self.cx.entries.slot(level, place).sequence),
                        membership: None,
                    },
                    Some(Preferred::Loading) => {
                        self.cx.entries.matching_mut().active().members.stall(index);
                        return Served::Passed;
                    }
                };
                return self.deliver_found(found, taker);
            }
            Ok(None) => matcher.members.sleep(index),
            Err(Pause::Shared) => {
                let own = matcher.searches.unshare(search).unwrap_or(search);
                matcher.members.rotate(index, own);
            }
            Err(Pause::Index) => matcher.members.defer(index),
            Err(Pause::Prefix) => matcher.members.stall(index),
            Err(Pause::Body(position)) => {
                matcher.members.stall(index);
                self.cx
                    .entries
                    .load(position.level(), position.sequence(), self.cx.out);
            }
            Err(Pause::Yield) => {
                matcher.members.rotate(index, search);
                return Served::Yielded;
            }
        }
        Served::Passed
    }

    /// Returns the entry that the queue delivers out of order. Returns `None` if a refusal, a group,
    /// a gate or the search's selector might keep that entry from the consumer.
    fn preferred_entry(&mut self, search: SearchId) -> Option<Preferred> {
        let entries = &mut *self.cx.entries;
        let preferred = entries.preferred_entry()?;
        let mut origin = None;
        if let Preferred::Resident { level, place } = preferred {
            let slot = entries.slot(level, place);
            if slot.packed.head().flags.has(HeadFlags::GROUPED) {
                return None;
            }
            origin = entries.base.origin_of(slot.sequence);
        }
        if entries.has_exclusions() {
            return None;
        }

        let matcher = entries.matching_mut().active();
        let is_admitted = matcher.gate.as_ref().is_none_or(|gate| gate.admits(origin));
        if !is_admitted || matcher.searches.get_mut(search).selector.is_some() {
            return None;
        }
        Some(preferred)
    }

    /// Delivers a match. The consumer then owns its group, and moves to the back of the rotation.
    fn deliver_found(&mut self, found: Found, taker: Taker) -> Served {
        let Taker { id, index, search } = taker;
        let place = found.position.place_in(&self.cx.entries.base);
        if self.offer_entry(index, found.position.level(), place) == Offer::Nothing {
            return Served::Blocked;
        }

        let (matching, entries, _) = self.cx.entries.split_matching();
        matching.claim_group(entries, found, Owner::Consumer(id));
        matching.active().members.rotate(index, search);
        Served::Delivered
    }
}
