//! Retry schedule of entries that wait for capacity in a dead-letter or expiry queue.
//!
//! At most [`ACTIVE_MAX`] entries are retried on a timer. The rest wait in a backlog, oldest first,
//! and become active as others leave. A full dead-letter queue therefore costs the same however
//! many entries wait for it.

use packhorse_model::{Sequence, SortedMap, SortedSet};

/// Maximum entries that are offered again in one retry interval while the dead-letter queue stays
/// full.
const ACTIVE_MAX: usize = 256;

/// Sequence and priority level.
type Entry = (Sequence, u8);

/// The dead-letter queue or the expiry queue, as this queue sees it.
#[derive(Debug, Default)]
pub(crate) struct Target {
    /// Time of each active entry's next offer, in microseconds; `None` while an offer awaits its
    /// answer.
    active: SortedMap<Entry, Option<u64>>,
    timers: SortedSet<(u64, Entry)>,
    backlog: SortedSet<Entry>,
    /// The target refused the last entry that it was offered.
    pub(super) is_full: bool,
}

impl Target {
    pub(super) const EMPTY: Target = Target {
        active: SortedMap::new(),
        timers: SortedSet::new(),
        backlog: SortedSet::new(),
        is_full: false,
    };

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Schedules an offer for `at_us`, or puts the entry in the backlog.
    pub(super) fn schedule(&mut self, entry: Entry, at_us: u64) {
        let was_active = self.remove(entry);
        if was_active || (self.backlog.is_empty() && self.active.len() < ACTIVE_MAX) {
            self.active.insert(entry, Some(at_us));
            self.timers.insert((at_us, entry));
        } else {
            self.backlog.insert(entry);
        }
    }

    /// Adds a new entry to the backlog.
    pub(super) fn defer(&mut self, entry: Entry) {
        self.backlog.insert(entry);
    }

    /// Forgets an entry. Returns whether it was active.
    pub(super) fn remove(&mut self, entry: Entry) -> bool {
        self.backlog.remove(&entry);
        let timer = self.active.remove(&entry);
        if let Some(Some(at_us)) = timer {
            self.timers.remove(&(at_us, entry));
        }
        timer.is_some()
    }

    /// Returns the next entry to offer now. The entry stays active until it is removed.
    pub(super) fn pop_due(&mut self, now_us: u64) -> Option<Entry> {
        let entry = if let Some(&(at_us, entry)) = self.timers.first()
            && at_us <= now_us
        {
            self.timers.pop_first();
            entry
        } else if self.can_activate() {
            self.backlog.pop_first()?
        } else {
            return None;
        };

        self.active.insert(entry, None);
        Some(entry)
    }

    /// Returns whether an entry of the backlog can become active now.
    fn can_activate(&self) -> bool {
        !self.backlog.is_empty() && self.active.len() < ACTIVE_MAX
    }

    /// The monotonic time of the next offer, in microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.can_activate() {
            // An entry of the backlog can be offered at once.
            Some(0)
        } else {
            self.timers.first().map(|(at_us, _)| *at_us)
        }
    }

    /// Number of entries that wait for an offer.
    pub(crate) fn waiting(&self) -> u64 {
        (self.timers.len() + self.backlog.len()) as u64
    }

    /// Number of entries that wait because the target is full.
    pub(crate) fn blocked(&self) -> u64 {
        if self.is_full { self.waiting() } else { 0 }
    }

    /// Returns an entry with a sequence below `below` that waits because the target is full. The
    /// backlog comes first: a purge that removed active entries first would activate others and
    /// then miss them while they are being offered.
    pub(super) fn waiting_below(&self, below: Sequence) -> Option<Entry> {
        if !self.is_full {
            return None;
        }

        let timed = self.timers.iter().map(|(_, entry)| entry);
        self.backlog
            .first()
            .into_iter()
            .chain(timed)
            .copied()
            .find(|(sequence, _)| *sequence < below)
    }
}
