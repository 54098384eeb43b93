//! Finds the members that answer, but do not apply the entries that others have: their disk is full or
//! stuck, or they are copying files. They could not make up a majority now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A member that has stayed at one entry while another was beyond it.
struct Behind {
    applied: Option<u64>,
    since: Instant,
}

#[derive(Default)]
pub(crate) struct Stalls {
    behind: BTreeMap<String, Behind>,
}

impl Stalls {
    /// Gives every member the full time again.
    pub(crate) fn forget(&mut self) {
        self.behind.clear();
    }

    /// Takes the last applied entry of each member that answers. Returns those that have been behind
    /// without progress for at least `limit`.
    pub(crate) fn update(
        &mut self,
        positions: BTreeMap<String, Option<u64>>,
        now: Instant,
        limit: Duration,
    ) -> BTreeSet<String> {
        let newest = positions.values().copied().max().flatten();
        self.behind.retain(|name, behind| {
            positions.get(name) == Some(&behind.applied) && behind.applied < newest
        });

        let mut stalled = BTreeSet::new();
        for (name, applied) in positions {
            if applied == newest {
                continue;
            }

            let entry = self.behind.entry(name.clone());
            let behind = entry.or_insert(Behind {
                applied,
                since: now,
            });
            if now.duration_since(behind.since) >= limit {
                stalled.insert(name);
            }
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_stalled_only_while_it_is_behind_and_makes_no_progress() {
        let start = Instant::now();
        let mut stalls = Stalls::default();
        let mut is_stalled = |seconds, leader, follower| {
            let positions = [("a".into(), Some(leader)), ("b".into(), Some(follower))];
            let now = start + Duration::from_secs(seconds);
            let stalled = stalls.update(positions.into(), now, Duration::from_secs(5));
            stalled.contains("b")
        };

        assert!(!is_stalled(0, 1, 1));
        assert!(!is_stalled(60, 2, 1));
        assert!(is_stalled(65, 9, 1));
        assert!(!is_stalled(66, 9, 2));
    }
}
