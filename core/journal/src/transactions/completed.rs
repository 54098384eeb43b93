//! Remembers the outcomes of completed branches, bounded by age and count.

use crate::watched::Watched;
use packhorse_model::{SortedMap, Xid};
use packhorse_store::Remember;

/// How a branch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) committed: bool,
    /// The broker time of the decision, in ms.
    pub(crate) at_ms: u64,
    /// Increases with each decision.
    pub(crate) order: u64,
}

/// Outcomes by XID. The oldest are forgotten first.
#[derive(Debug, Default)]
pub(crate) struct Completed {
    pub(crate) outcomes: Watched<Xid, Outcome>,
    /// The XIDs by time and order of their decision.
    oldest: SortedMap<(u64, u64), Xid>,
    next: u64,
}

impl Completed {
    /// Records the outcome of a branch that has just completed.
    pub(crate) fn put(&mut self, xid: Xid, committed: bool, at_ms: u64, remember: &Remember) {
        let order = self.next;
        self.restore(
            xid,
            Outcome {
                committed,
                at_ms,
                order,
            },
        );
        // Forget the oldest outcomes, whatever their age, until the limit on their number holds.
        while self.outcomes.len() > remember.branches_max as usize && self.drop_oldest(|_| true) {}
    }

    /// Adds an outcome, replacing an earlier one with the same XID.
    pub(crate) fn restore(&mut self, xid: Xid, outcome: Outcome) {
        self.next = self.next.max(outcome.order.saturating_add(1));

        if let Some(replaced) = self.outcomes.insert(xid.clone(), outcome) {
            self.oldest.remove(&(replaced.at_ms, replaced.order));
        }
        self.oldest
            .insert_ascending((outcome.at_ms, outcome.order), xid);
    }

    pub(crate) fn remove(&mut self, xid: &Xid) {
        if let Some(Outcome { at_ms, order, .. }) = self.outcomes.remove(xid) {
            self.oldest.remove(&(at_ms, order));
        }
    }

    /// Forgets the outcomes that are too old at this broker time.
    pub(crate) fn expire(&mut self, at_ms: u64, remember: &Remember) {
        while self.drop_oldest(|before| before.saturating_add(remember.branches_ms) <= at_ms) {}
    }

    /// Forgets the oldest outcome if `when` accepts its broker time. Returns whether it did.
    fn drop_oldest(&mut self, when: impl Fn(u64) -> bool) -> bool {
        let Some((_, xid)) = self.oldest.pop_first_if(|(at_ms, _), _| when(*at_ms)) else {
            return false;
        };
        self.outcomes.remove(&xid);
        true
    }

    /// All outcomes, oldest first.
    pub(crate) fn by_time(&self) -> impl Iterator<Item = (&Xid, &Outcome)> {
        self.oldest
            .values()
            .filter_map(|xid| Some((xid, self.outcomes.get(xid)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn xid(n: u8) -> Xid {
        Xid::new(1, &[n], &[]).unwrap()
    }

    fn names(completed: &Completed) -> Vec<u8> {
        completed
            .by_time()
            .map(|(xid, _)| xid.global()[0])
            .collect()
    }

    #[test]
    fn the_oldest_are_forgotten_by_count_and_by_time() {
        let remember = Remember {
            branches_max: 3,
            branches_ms: 100,
            ..Remember::default()
        };
        let mut completed = Completed::default();
        for (n, at) in [(1, 10), (2, 10), (3, 20), (4, 15)] {
            completed.put(xid(n), n % 2 == 0, at, &remember);
        }
        assert_eq!(
            names(&completed),
            [2, 4, 3],
            "by time, and by order where that is the same"
        );
        // A repeated XID has the age of its last outcome.
        completed.put(xid(2), false, 30, &remember);
        assert_eq!(names(&completed), [4, 3, 2]);
        assert!(!completed.outcomes.get(&xid(2)).unwrap().committed);
        completed.expire(114, &remember);
        assert_eq!(names(&completed), [4, 3, 2]);
        completed.expire(115, &remember);
        assert_eq!(names(&completed), [3, 2]);
        completed.remove(&xid(3));
        completed.remove(&xid(9));
        assert_eq!(names(&completed), [2]);
        assert_eq!(completed.outcomes.len(), 1);
    }
}
