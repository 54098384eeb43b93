//! Fault injection for the simulated disk: the next operations of a kind fail or are delayed, once
//! or permanently. Each affected operation is logged, so that a test knows when its fault occurred
//! and what it hit.

use crate::io::{DiskOp, FileName};

/// The kind of operation that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// Reading a file.
    Read,
    /// Writing to a file, with or without a sync.
    Write,
    /// Syncing a file or a directory, including the sync of a write.
    Sync,
    /// Renaming a file.
    Rename,
    /// Creating a file.
    Create,
    /// Any operation.
    Any,
}

impl Verb {
    fn matches(self, op: &DiskOp) -> bool {
        match self {
            Verb::Read => matches!(op, DiskOp::Read { .. }),
            Verb::Write => matches!(op, DiskOp::Write { .. }),
            Verb::Sync => matches!(
                op,
                DiskOp::Write { sync: true, .. } | DiskOp::Sync { .. } | DiskOp::SyncDir { .. }
            ),
            Verb::Rename => matches!(op, DiskOp::Rename { .. }),
            Verb::Create => matches!(op, DiskOp::Create { .. }),
            Verb::Any => true,
        }
    }
}

/// What a fault does to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// An I/O error. A failed write may have written any prefix of its data. The data that a failed
    /// sync covered never becomes durable.
    Error,
    /// An I/O error in a sync that leaves the data dirty, so that the next sync makes it durable.
    Unsynced,
    /// The operation takes this many µs longer.
    Slow(u64),
}

/// A fault to inject.
#[derive(Clone, Copy, Debug)]
pub struct InjectedFault {
    /// Echoed in [`FaultHit`].
    pub id: u64,
    /// The kind of operation to affect.
    pub verb: Verb,
    /// The effect on each affected operation.
    pub effect: Effect,
    /// How many operations to affect. A fault with more than one left survives restarts and power
    /// cuts, like a broken disk.
    pub times: u64,
}

/// An operation that a fault has hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultHit {
    /// The id of the [`InjectedFault`], or [`FaultHit::NO_SPACE`].
    pub id: u64,
    /// For a failed read: the file, offset and length.
    pub unread: Option<(FileName, u64, u32)>,
}

impl FaultHit {
    /// The id reported for an operation that failed because the disk was full.
    pub const NO_SPACE: u64 = u64::MAX;
}

/// The effect of a fault on one specific operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The write itself fails.
    Write,
    /// The operation fails, either completely or after its data reached the cache.
    Error,
    /// The sync fails, and its data stays dirty for the next one.
    Unsynced,
    /// The operation is delayed: the fault's id, and the delay in µs.
    Slow(u64, u64),
}

/// The pending faults of a disk, and the operations that they have hit.
#[derive(Clone, Debug, Default)]
pub(crate) struct InjectedFaults {
    planted: Vec<InjectedFault>,
    hits: Vec<FaultHit>,
}

impl InjectedFaults {
    pub(crate) fn plant(&mut self, injection: InjectedFault) {
        self.planted.push(injection);
    }

    pub(crate) fn clear(&mut self) {
        self.planted.clear();
    }

    pub(crate) fn spare(&mut self, id: u64) {
        self.planted.retain(|injection| injection.id != id);
    }

    /// Returns the faults that survive a restart, along with the hits that are not yet reported.
    pub(crate) fn lasting(&self) -> InjectedFaults {
        let planted = self
            .planted
            .iter()
            .filter(|injection| injection.times > 1)
            .copied()
            .collect();
        InjectedFaults {
            planted,
            hits: self.hits.clone(),
        }
    }

    pub(crate) fn take_fault_hits(&mut self, out: &mut Vec<FaultHit>) {
        out.append(&mut self.hits);
    }

    pub(crate) fn no_space(&mut self) {
        self.hits.push(FaultHit {
            id: FaultHit::NO_SPACE,
            unread: None,
        });
    }

    /// Returns the effect of the first fault that matches `op`, if any, and logs the hit.
    pub(crate) fn strike(&mut self, op: &DiskOp) -> Option<Failure> {
        let at = self
            .planted
            .iter()
            .position(|injection| injection.verb.matches(op))?;
        let injection = &mut self.planted[at];
        let InjectedFault {
            id, verb, effect, ..
        } = *injection;
        // `u64::MAX` stands for a permanent fault.
        if injection.times < u64::MAX {
            injection.times -= 1;
        }
        if injection.times == 0 {
            self.planted.remove(at);
        }

        let unread = match op {
            DiskOp::Read {
                name,
                offset,
                length,
            } if !matches!(effect, Effect::Slow(_)) => Some((*name, *offset, *length)),
            _ => None,
        };
        self.hits.push(FaultHit { id, unread });
        Some(match effect {
            Effect::Slow(us) => Failure::Slow(id, us),
            Effect::Unsynced => Failure::Unsynced,
            Effect::Error if verb == Verb::Write => Failure::Write,
            Effect::Error => Failure::Error,
        })
    }
}
