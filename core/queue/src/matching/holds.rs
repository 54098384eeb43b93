//! Keeps the later messages of a group behind one that waits for its redelivery, or that a prepared
//! branch may still return.
//!
//! A message's group is in its body, which may have to be loaded. So a hold begins as *unread*, and
//! a search reads all unread holds before it examines any message of a group.

use super::cursor::Position;
use super::groups::Membership;
use super::scan::{Pause, Scan, cost};
use super::{Digest, Matcher};
use crate::entries::HIGHEST_LEVEL;
use crate::entry::State;
use crate::slot::Slot;
use packhorse_model::{HeadFlags, Sequence, SortedMap, SortedSet};

/// The entries in back-off or in a prepared branch that may belong to a group.
#[derive(Debug, Default)]
pub(super) struct Holds {
    unread: SortedSet<Sequence>,
    by_entry: SortedMap<Sequence, (Digest, Position)>,
    by_group: SortedSet<(Digest, Position)>,
}

impl Holds {
    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.by_entry.is_empty()
    }

    /// Returns whether an entry may have to wait for an earlier one of its group.
    pub(super) fn may_block(&self, group: Digest, position: Position) -> bool {
        let mut earlier = self
            .by_group
            .range((group, Position::FIRST)..(group, position));
        !self.unread.is_empty() || earlier.next().is_some()
    }
}

impl Matcher {
    /// Makes the group of an entry wait until [`Matcher::end_hold`].
    pub(crate) fn begin_hold(&mut self, sequence: Sequence) {
        self.holds.unread.insert(sequence);
    }

    /// Releases the group of an entry that no longer waits, if it has held one.
    #[inline(never)]
    pub(crate) fn end_hold(&mut self, sequence: Sequence) {
        if self.holds.unread.remove(&sequence) {
            // A consumer may be waiting for the entry's body.
            self.members.resume_stalled();
        }
        if let Some((group, position)) = self.holds.by_entry.remove(&sequence) {
            self.holds.by_group.remove(&(group, position));
            self.groups.unpark(group);
        }
    }

    /// Returns whether a ready entry must wait for an earlier one of its group, and parks it then.
    pub(super) fn is_held(&mut self, group: Digest, position: Position, scan: &Scan<'_>) -> bool {
        if !self.holds.may_block(group, position) {
            return false;
        }

        if self.groups.parked() > scan.parking_limit() {
            self.groups.skip_held();
        } else {
            self.groups.park_held(position, group);
        }
        true
    }

    /// Finds the groups of all unread holds.
    #[inline]
    pub(super) fn read_holds(&mut self, scan: &mut Scan<'_>) -> Result<(), Pause> {
        let seed = scan.seed;
        while let Some(&sequence) = self.holds.unread.first() {
            // A restart may have left the entry in a page, which is being loaded.
            if scan.pager.contains(sequence) {
                return Err(Pause::Prefix);
            }

            if let Some(slot) = find_waiting(scan, sequence)
                && slot.packed.head().flags.has(HeadFlags::GROUPED)
                && let Some(membership) =
                    scan.read(slot, |fields| Membership::read(fields, seed))?
            {
                let hold = (
                    membership.group,
                    Position::new(slot.packed.level(), sequence),
                );
                self.holds.by_entry.insert(sequence, hold);
                self.holds.by_group.insert(hold);
            }

            self.holds.unread.remove(&sequence);
            scan.spend(cost(None))?;
        }
        Ok(())
    }
}

fn find_waiting<'a>(scan: &Scan<'a>, sequence: Sequence) -> Option<&'a Slot> {
    (0..=HIGHEST_LEVEL).find_map(|level| {
        let list = scan.entries.list(level)?;
        let slot = list.slot(list.find(sequence)?);
        matches!(slot.packed.state(), State::Scheduled | State::Removing).then_some(slot)
    })
}
