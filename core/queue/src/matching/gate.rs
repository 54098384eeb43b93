//! What a node of a cluster may deliver when another node decides the order, or holds earlier
//! messages.
//!
//! A queue has a *home* node, through which all its messages pass. The home *lends* messages to
//! another node's consumers, and gets back those that are not consumed. The route of a lent message names its *lender*.

use super::groups::Owner;
use crate::entry::State;
use crate::indexed::IndexedEntries;
use crate::queue::Queue;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, HeadFlags, Origin, Sequence};

/// Which of a queue's own consumers get messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Serving {
    /// All, as on a single broker.
    #[default]
    All,
    /// Only an exclusive one.
    Exclusive,
    /// No consumer for now, but the consumers keep their groups.
    Paused,
    /// No consumer, and the consumers lose their groups.
    Standby,
}

/// Who may take a group that has no owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Claimant {
    /// Any consumer or peer.
    #[default]
    Anyone,
    /// Only this peer.
    Peer(BrokerId),
    /// No consumer and no peer.
    Nobody,
}

/// Limits on a queue's deliveries. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    /// The queue has a home node, or waits for one.
    pub is_homed: bool,
    /// The home, if that is known.
    pub home: Option<BrokerId>,
    /// Another node is the home, takes new messages and is not about to move. It checks their ids and limits.
    pub home_checks_sends: bool,
    /// Which consumers get messages.
    pub serving: Serving,
    /// If set, consumers get only the messages that the named node or the home has lent.
    pub only_from: Option<BrokerId>,
    /// Consumers get no messages that these nodes have lent, because those are being returned.
    pub returning_to: Vec<BrokerId>,
    /// Who may take a group that has no owner.
    pub claimant: Claimant,
}

impl Gate {
    /// Returns the gate of a queue that waits for a home.
    pub fn closed() -> Gate {
        Gate {
            is_homed: true,
            serving: Serving::Paused,
            ..Gate::default()
        }
    }

    /// Returns whether a queue has a home or waits for one.
    pub fn is_homed(queue: &Queue) -> bool {
        Gate::of(queue).is_some_and(|gate| gate.is_homed)
    }

    /// Returns whether another node is the home of the queue with these entries.
    pub fn follows(entries: &IndexedEntries) -> bool {
        let matcher = entries.matching().matcher.as_ref();
        let gate = matcher.and_then(|matcher| matcher.gate.as_deref());
        gate.is_some_and(|gate| gate.home.is_some() && gate.only_from == gate.home)
    }

    /// Returns a queue's gate, unless that is the default.
    pub fn of(queue: &Queue) -> Option<&Gate> {
        queue.indexed().matching().matcher.as_ref()?.gate.as_deref()
    }

    /// Puts the gate in force from the next dispatch on.
    pub fn install(self, queue: &mut Queue) {
        let (matching, entries, consumers) = queue.indexed_mut().split_matching();
        let matcher = matching.require_matcher(entries, consumers);
        if self.serving == Serving::Standby {
            for (id, _) in matcher.members.iter() {
                matcher.groups.disown(Owner::Consumer(id));
            }
        }

        matcher.members.set_serving(self.serving);
        matcher.searches.restart();
        matcher.gate = if self == Gate::default() {
            None
        } else {
            Some(self.into())
        };
        matcher.needs_wakeup = true;
    }

    /// Returns whether a queue's gate keeps an entry from all of its consumers.
    pub fn blocks(queue: &Queue, sequence: Sequence) -> bool {
        Gate::of(queue).is_some_and(|gate| {
            matches!(gate.serving, Serving::Paused | Serving::Standby)
                || !gate.admits(queue.entries().origin_of(sequence))
        })
    }

    /// Returns the first entry that has passed another home, and is or may be about to be ready.
    pub(crate) fn first_from_home(entries: &IndexedEntries) -> Option<Sequence> {
        let gate = entries.matching().matcher.as_ref()?.gate.as_deref()?;
        gate.only_from?;

        let may_be_ready = |sequence: &Sequence| match entries.find_live(*sequence) {
            Some((.., state)) => matches!(state, State::Staged | State::Available),
            None => {
                let mut lists = entries.base.lists();
                entries.is_paged(*sequence) && lists.any(|list| list.pages.may_be_ready(*sequence))
            }
        };
        let runs = entries.base.origins().iter_from(0);
        runs.filter(|run| gate.has_passed_home(Origin::lender(&run.tag)))
            .flat_map(|run| run.keys())
            .find(may_be_ready)
    }

    /// Returns whether the exclusive consumer has left, and the next one may be on another node. A new
    /// gate follows.
    pub(crate) fn awaits_exclusive_consumer(entries: &IndexedEntries) -> bool {
        let matcher = entries.matching().matcher.as_ref();
        let gate = matcher.and_then(|matcher| matcher.gate.as_deref());
        gate.is_some_and(|gate| gate.serving == Serving::Exclusive)
            && entries.exclusive_consumer().is_none()
    }

    /// Returns whether the gate keeps any message or group from a consumer.
    pub(super) fn restricts(&self) -> bool {
        self.serving != Serving::All
            || self.only_from.is_some()
            || !self.returning_to.is_empty()
            || self.claimant != Claimant::Anyone
    }

    /// Returns whether local consumers may get an entry with this origin.
    pub(super) fn admits(&self, origin: Option<Origin>) -> bool {
        let lender = origin.and_then(|origin| Origin::lender(&origin.route));
        if self.only_from.is_some() && !self.has_passed_home(lender) {
            return false;
        }
        lender.is_none_or(|node| !self.returning_to.contains(&node))
    }

    /// Returns whether an entry was lent by `only_from` or by the home. The home counts because a
    /// new home lends the entries that it has inherited, which can come back under its own name.
    fn has_passed_home(&self, lender: Option<BrokerId>) -> bool {
        lender.is_some()
            && self.only_from.is_some()
            && (lender == self.only_from || lender == self.home)
    }

    /// Returns whether `taker` may become the owner of a group that has none.
    pub(super) fn may_claim(&self, taker: Owner) -> bool {
        match self.claimant {
            Claimant::Anyone => true,
            Claimant::Peer(peer) => taker.peer() == Some(peer),
            Claimant::Nobody => false,
        }
    }

    /// Returns whether an entry has passed another home, which makes it older than all that have
    /// not.
    pub(super) fn precedes(&self, origin: Option<Origin>) -> bool {
        let lender = origin.and_then(|origin| Origin::lender(&origin.route));
        (lender.is_some() && self.home.is_none()) || self.has_passed_home(lender)
    }
}

/// The entries that other nodes have lent to a queue.
#[derive(Clone, Copy, Debug)]
pub struct Borrowed<'a>(pub &'a Queue);

impl Borrowed<'_> {
    /// Returns the lender of each run of borrowed entries. A run of only damaged entries is left
    /// out, because it is never returned and its lender would wait forever.
    pub fn lenders(self) -> impl Iterator<Item = BrokerId> {
        let entries = self.0.indexed();
        let has_damage = self.0.entries().any_damaged().is_some();
        let is_damaged = move |sequence| {
            has_damage && matches!(entries.find_live(sequence), Some((.., State::Damaged)))
        };

        entries.base.origins().iter_from(0).filter_map(move |run| {
            let lender = Origin::lender(&run.tag)?;
            if run.keys().all(is_damaged) {
                return None;
            }
            Some(lender)
        })
    }

    /// Returns how many entries a node has lent.
    pub fn count(self, lender: BrokerId) -> u64 {
        let runs = self.0.indexed().base.origins().iter_from(0);
        runs.filter(|run| Origin::lender(&run.tag) == Some(lender))
            .map(|run| run.count)
            .sum()
    }

    /// Returns the ranges of the sequence numbers that those entries have at their lender.
    pub fn ranges(self, lender: BrokerId) -> impl Iterator<Item = (Sequence, Sequence)> {
        let runs = self.0.indexed().base.origins().iter_from(0);
        runs.filter(move |run| Origin::lender(&run.tag) == Some(lender))
            .map(|run| (run.value, run.value.saturating_add(run.count)))
    }

    /// Returns a lender's first entry that no consumer or transaction holds, and whether it is
    /// known to be in a group.
    pub fn first_waiting(
        self,
        lender: BrokerId,
        includes_delayed: bool,
    ) -> Option<(Sequence, bool)> {
        let entries = self.0.indexed();
        let runs = entries
            .base
            .origins()
            .iter_from(0)
            .filter(|run| Origin::lender(&run.tag) == Some(lender));

        for sequence in runs.flat_map(|run| run.keys()) {
            let Some((level, place, state)) = entries.find_live(sequence) else {
                // The entry is paged, so it is waiting, but its flags are unknown.
                return Some((sequence, false));
            };
            let waits = matches!(state, State::Staged | State::Available)
                || (state == State::Moving && self.0.lanes().loan_lane_of(sequence).is_none())
                || (includes_delayed && entries.due_ms(level, sequence).is_some());
            if waits {
                let flags = entries.slot(level, place).packed.head().flags;
                return Some((sequence, flags.has(HeadFlags::GROUPED)));
            }
        }
        None
    }
}
