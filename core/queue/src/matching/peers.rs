//! Consumers at other brokers. A peer has one search per selector, and owns the groups that have
//! moved to it.

use super::cursor::{Cursor, Position};
use super::dispatch::Found;
use super::groups::Owner;
use super::scan::{Contents, Pause, SCAN_STEPS, Scan};
use super::searches::{SearchId, text};
use super::{Digest, Matcher, Matching};
use crate::entries::Entries;
use crate::entry::State;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::lanes::{Backlog, LaneCursor};
use crate::list::Place;
use crate::slot::Slot;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, HeadFlags, Origin, Sequence, SortedMap, SortedSet};
use packhorse_selector::Selector;

/// The budget of a lane's scan. It exceeds that of consumers, because a lane is served only once
/// per turn.
const LANE_STEPS: u32 = 32 * SCAN_STEPS;

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The peer's selectors with their credit. The empty selector matches every message.
    demand: Vec<(String, u64)>,
    searches: SortedMap<String, SearchId>,
    credit: SortedMap<SearchId, u64>,
    /// Messages that have left against that credit and are not yet confirmed.
    sent: SortedMap<SearchId, u64>,
    /// Searches that are not exhausted.
    awake: SortedSet<SearchId>,
    /// The selectors for which groups have moved to the peer.
    claims: SortedSet<String>,
    /// Since when a selector in `claims` has had no consumer, in monotonic milliseconds. Its groups
    /// are then orphaned.
    orphaned_ms: Option<u64>,
    /// The peer only borrows the messages of its groups, and so passes no group on.
    borrows: bool,
}

impl Peer {
    pub(super) fn wake(&mut self, search: SearchId) {
        self.awake.insert(search);
    }

    /// Returns whether the peer has a consumer without a selector.
    fn takes_any_message(&self) -> bool {
        self.searches.contains_key("")
    }

    /// Returns the selectors whose groups may have no consumer left.
    fn orphans(&self) -> impl Iterator<Item = &String> {
        self.claims
            .iter()
            .filter(|text| !self.takes_any_message() && !self.searches.contains_key(*text))
    }

    fn has_credit(&self, search: SearchId) -> bool {
        self.credit[&search] > self.sent.get(&search).copied().unwrap_or(0)
    }
}

/// Merges a peer's searches in queue order.
pub(crate) struct Merge<'a, F> {
    peer: BrokerId,
    /// Each search with credit, keyed by a lower bound of its next match.
    heads: SortedSet<(Position, SearchId)>,
    /// The latest result of [`Merge::next`], which the following call charges to its search.
    found: Option<(Found, SearchId)>,
    eligible: F,
    contents: &'a mut dyn Contents,
    oldest_resident: u64,
    steps: u32,
}

impl<'a, F: FnMut(Sequence, u64, Option<&Origin>) -> bool> Merge<'a, F> {
    /// Starts a merge for a peer. Returns `None` until the local consumers have had their turn.
    pub(crate) fn begin(
        entries: &mut IndexedEntries,
        id: BrokerId,
        cursor: &mut LaneCursor,
        eligible: F,
        contents: &'a mut dyn Contents,
        turn: &Turn<'_>,
    ) -> Option<Self> {
        let is_serving = entries.is_matching() && entries.counts().of(State::Available) > 0;
        let matcher = entries.matching_mut().matcher_mut()?;
        let awaits_dispatch = matcher.needs_wakeup
            || matcher.groups.is_releasing()
            || (is_serving && matcher.members.any_awake());
        if awaits_dispatch {
            return None;
        }

        let peer = matcher.peers.get_mut(&id)?;
        // A new cursor may have a new rule for eligibility, so the peer's searches start over.
        if !cursor.has_restarted_searches {
            cursor.has_restarted_searches = true;
            peer.awake.extend(peer.credit.keys().copied());
            for &search in &peer.awake {
                matcher.searches.get_mut(search).cursor = Cursor::default();
            }
        }

        let heads = peer
            .awake
            .iter()
            .filter(|search| peer.has_credit(**search))
            .map(|search| (Position::FIRST, *search))
            .collect();
        let oldest_resident = turn.oldest_resident;
        Some(Merge {
            peer: id,
            heads,
            found: None,
            eligible,
            contents,
            oldest_resident,
            steps: LANE_STEPS,
        })
    }

    /// Returns the level and place of the next entry. The previous result must have been handed
    /// over, because this call uses up credit for it and claims its group.
    pub(crate) fn next(
        &mut self,
        entries: &mut IndexedEntries,
        out: &mut Vec<Effect>,
    ) -> Result<(u8, Place), Backlog> {
        if let Some((found, search)) = self.found.take() {
            self.on_handed_over(entries, found, search);
        }

        let result = self.seek(entries);
        let matcher = entries.matching_mut().active();
        // The search may have closed a group, or parked an entry for a local consumer.
        matcher.wants_dispatch |=
            matcher.groups.is_releasing() || (matcher.members.any_awake() && matcher.grouped > 0);

        match result {
            Ok(Some(position)) => Ok((position.level(), position.place_in(&entries.base))),
            Ok(None) if !matcher.searches.is_indexing() => Err(Backlog::Empty),
            Err(Pause::Yield) => Err(Backlog::Searching),
            Err(Pause::Body(position)) => {
                entries.load(position.level(), position.sequence(), out);
                Err(Backlog::Ready)
            }
            Ok(None) | Err(Pause::Index | Pause::Prefix | Pause::Shared) => Err(Backlog::Ready),
        }
    }

    /// Charges a search for an entry that has left, and gives the entry's group to the peer. The
    /// search stays in the merge while it has credit.
    #[inline]
    fn on_handed_over(&mut self, entries: &mut IndexedEntries, found: Found, search: SearchId) {
        let (matching, entries, _) = entries.split_matching();
        matching.claim_for_peer(entries, found, self.peer, search);

        let peer = matching.active().peer(self.peer);
        *peer.sent.entry(search).or_default() += 1;
        if peer.has_credit(search) {
            self.heads.insert((found.position, search));
        }
    }

    /// Returns the earliest match of all the peer's searches. It always advances the search with
    /// the lowest bound, until one finds a match that no other can precede.
    fn seek(&mut self, entries: &mut IndexedEntries) -> Result<Option<Position>, Pause> {
        let (Some(matcher), mut scan) =
            entries.scan(self.contents, self.oldest_resident, &mut self.steps)
        else {
            return Ok(None);
        };

        let reader = scan.entries;
        let mut eligible = |slot: &Slot| {
            let origin = reader.origin(slot.sequence);
            (self.eligible)(slot.sequence, slot.packed.length(), origin.as_ref())
        };

        while let Some((_, search)) = self.heads.pop_first() {
            let found = matcher.find(
                search,
                Owner::Peer(self.peer, Digest::default()),
                &mut eligible,
                &mut scan,
            );
            let position = match found {
                // Only the earliest body is loaded, because the cache may not hold one for every
                // search.
                Ok(Some(Found { position, .. })) | Err(Pause::Body(position)) => position,
                Ok(None) => {
                    matcher.peer(self.peer).awake.remove(&search);
                    continue;
                }
                Err(pause) => return Err(pause),
            };

            let is_earliest = self
                .heads
                .first()
                .is_none_or(|(other, _)| position <= *other);
            if is_earliest {
                self.found = found?.map(|found| (found, search));
                return Ok(Some(position));
            }
            self.heads.insert((position, search));
        }
        Ok(None)
    }
}

impl Matcher {
    fn peer(&mut self, id: BrokerId) -> &mut Peer {
        self.peers.entry(id).or_default()
    }

    /// Returns whether a peer has given up a group that it owns, which shows in a message of the
    /// group arriving from there. The group must then be released, or its messages would circle.
    ///
    /// This excludes orphaned groups, which are released together once all their messages are back.
    pub(super) fn was_given_back(
        &self,
        peer: BrokerId,
        group: Digest,
        position: Position,
        scan: &Scan<'_>,
    ) -> bool {
        // A home also gets new messages from the node that owns their group.
        if self.gate.as_ref().is_some_and(|gate| gate.is_homed) {
            return false;
        }

        let may_pass_on = |peer: &Peer| peer.orphaned_ms.is_none() && !peer.borrows;
        if !self.peers.get(&peer).is_some_and(may_pass_on)
            || !self.groups.arrived_after_claim(position, group)
        {
            return false;
        }

        let Some(origin) = scan.entries.origin(position.sequence()) else {
            return false;
        };
        let is_lent = Origin::lender(&origin.route).is_some();
        !is_lent && scan.contents.has_visited(&origin, peer)
    }

    /// Notes when an entry of a group has arrived from a peer, for [`Matcher::was_given_back`].
    pub(crate) fn on_arrival(&mut self, level: u8, sequence: Sequence, flags: HeadFlags) {
        if flags.has(HeadFlags::GROUPED) && !self.peers.is_empty() {
            self.groups.on_arrival(Position::new(level, sequence));
        }
    }
}

impl Matching {
    /// Returns the consumers' credit by selector, where the empty selector matches every message.
    /// Returns `None` if any message can use any credit.
    ///
    /// With `prefetches`, a consumer that has no ready match counts with a credit of at least one.
    pub(crate) fn selector_demand(
        &self,
        entries: &IndexedEntries,
        prefetches: bool,
    ) -> Option<BTreeMap<&str, u64>> {
        let Matcher {
            members, searches, ..
        } = self.matcher.as_deref()?;

        let mut demand = BTreeMap::new();
        for (_, member) in members.iter().filter(|(id, _)| !members.is_standby(*id)) {
            let credit =
                entries.consumers().get(member.index).credit() + u64::from(member.next_credit);
            let needs_prefetch = prefetches
                && (entries.counts().of(State::Available) == 0
                    || searches.is_complete(member.search));
            let selector = text(member.options.selector.as_ref());
            *demand.entry(selector).or_default() += credit.max(needs_prefetch.into());
        }
        Some(demand)
    }

    pub(crate) fn has_selector_demand(&self) -> bool {
        self.matcher.as_ref().is_some_and(|matcher| {
            matcher.members.with_selector() > 0 || matcher.members.exclusive().is_some()
        })
    }

    /// Gives an entry's group to a peer, under the selector that found it. If the peer has a
    /// consumer without a selector, the group is claimed under the empty one.
    fn claim_for_peer(&mut self, entries: &Entries, found: Found, id: BrokerId, search: SearchId) {
        if found.membership.is_none() {
            return;
        }
        let Some(matcher) = &mut self.matcher else {
            return;
        };

        let peer = matcher.peers.entry(id).or_default();
        let selector = if peer.takes_any_message() {
            ""
        } else {
            text(matcher.searches.get_mut(search).selector.as_ref())
        };
        if !peer.claims.contains(selector) {
            peer.claims.insert(selector.into());
        }

        let owner = Owner::Peer(id, self.seed.digest(selector));
        self.claim_group(entries, found, owner);
    }

    /// Returns whether a peer gets only what its selectors and groups allow.
    pub(crate) fn restricts(&self, peer: BrokerId) -> bool {
        self.matcher
            .as_ref()
            .and_then(|matcher| matcher.peers.get(&peer))
            .is_some_and(|peer| !peer.demand.is_empty())
    }
}

/// Consumers at other brokers.
impl IndexedEntries {
    /// Returns the peers that were given to [`IndexedEntries::set_peer_demand`] and not yet
    /// removed.
    pub fn peers(&self) -> impl Iterator<Item = BrokerId> {
        self.matching()
            .matcher
            .iter()
            .flat_map(|matcher| matcher.peers.keys().copied())
    }

    /// Returns since when a peer has owned groups whose consumers have left, in monotonic
    /// milliseconds.
    pub fn orphaned_groups_ms(&self, id: BrokerId) -> Option<u64> {
        self.matching()
            .matcher
            .as_ref()?
            .peers
            .get(&id)?
            .orphaned_ms
    }

    /// Notes whether a peer only borrows the messages of its groups.
    pub fn set_peer_borrows(&mut self, id: BrokerId, borrows: bool) {
        if let Some(matcher) = self.matching_mut().matcher_mut()
            && let Some(peer) = matcher.peers.get_mut(&id)
        {
            peer.borrows = borrows;
        }
    }

    /// Releases the groups whose consumers have left, and removes the peer if it has no demand.
    pub fn release_orphaned_groups(&mut self, id: BrokerId) {
        let Matching {
            matcher: Some(matcher),
            seed,
        } = self.matching_mut()
        else {
            return;
        };
        let Some(peer) = matcher.peers.get_mut(&id) else {
            return;
        };

        if peer.orphaned_ms.take().is_some() {
            for text in Vec::from_iter(peer.orphans().cloned()) {
                matcher.groups.disown(Owner::Peer(id, seed.digest(&text)));
                peer.claims.remove(&text);
            }
            matcher.wants_dispatch = true;
        }

        if peer.demand.is_empty() {
            matcher.peers.remove(&id);
        }
    }

    /// Returns true once after a call for a peer has left work for [`crate::Queue::dispatch_with`].
    pub fn take_dispatch_request(&mut self) -> bool {
        self.matching_mut()
            .matcher
            .as_mut()
            .is_some_and(|matcher| core::mem::take(&mut matcher.wants_dispatch))
    }

    /// Sets a peer's selectors, each with its credit.
    /// [`Departures::leave_matching`](crate::Departures::leave_matching) then gives the peer only
    /// matching messages, of groups that nobody else owns. An empty list lifts both restrictions.
    ///
    /// `is_confirmed` says that no message is on its way to the peer, so none is deducted from the
    /// credit.
    pub fn set_peer_demand(
        &mut self,
        id: BrokerId,
        demand: &[(String, u64)],
        is_confirmed: bool,
        now_ms: u64,
    ) {
        let (matching, entries, consumers) = self.split_matching();
        let seed = matching.seed;
        let matcher = matching.require_matcher(entries, consumers);
        let peer = matcher.peers.entry(id).or_default();
        if is_confirmed {
            peer.sent.clear();
        }
        if peer.demand == demand {
            return;
        }

        // Keep the search of each selector that is still wanted, and begin one for each new
        // selector.
        let mut old_searches = core::mem::take(&mut peer.searches);
        peer.demand = demand.into();
        for (text, credit) in demand {
            let existing = old_searches
                .remove(text)
                .or_else(|| peer.searches.get(text).copied());
            let search = if let Some(search) = existing {
                search
            } else {
                let selector = if text.is_empty() {
                    None
                } else if let Ok(selector) = Selector::parse(text) {
                    Some(Arc::new(selector))
                } else {
                    continue;
                };

                matcher.needs_wakeup = true;
                matcher.wants_dispatch = true;
                let search = matcher.searches.begin(selector, Some(id), seed);
                peer.wake(search);
                search
            };

            peer.searches.insert(text.clone(), search);
            peer.credit.insert(search, *credit);
        }

        // The remaining selectors are no longer wanted.
        for search in old_searches.into_values() {
            peer.credit.remove(&search);
            peer.sent.remove(&search);
            peer.awake.remove(&search);
            matcher.searches.release(search);
        }

        if peer.orphans().next().is_none() {
            peer.orphaned_ms = None;
        } else if peer.orphaned_ms.is_none() {
            peer.orphaned_ms = Some(now_ms);
        }
    }
}
