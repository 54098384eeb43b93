//! Remembers which commit numbers each client session has committed, bounded by age and count.

use super::aged::{Aged, Dated};
use packhorse_model::{ClientSession, SortedMap};
use packhorse_store::Remember;

/// The commit numbers of one client session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Session {
    /// Numbers below this are forgotten.
    pub(crate) floor: u64,
    /// The committed numbers, as a map from the first to the last number of each range.
    pub(crate) runs: SortedMap<u64, u64>,
    /// The broker time of the last commit, in ms.
    pub(crate) used_ms: u64,
}

impl Dated for Session {
    fn used_ms(&self) -> u64 {
        self.used_ms
    }
}

/// All client sessions.
pub(crate) type Sessions = Aged<ClientSession, Session>;

impl Sessions {
    /// Records a session's commit with this number.
    pub(crate) fn commit(
        &mut self,
        id: ClientSession,
        counter: u64,
        at_ms: u64,
        remember: &Remember,
    ) {
        if self.entries.get(&id).is_none() {
            // An unknown session may have been forgotten, so nothing is known about its lower
            // numbers.
            self.insert(
                id,
                Session {
                    floor: counter,
                    ..Session::default()
                },
            );
        }

        self.update(id, |session| {
            session.used_ms = session.used_ms.max(at_ms);
            session.commit(counter, remember.gaps_max);
        });
        self.truncate(remember.sessions_max);
    }
}

impl Session {
    /// Raises the floor, and forgets the numbers below it.
    pub(super) fn raise(&mut self, floor: u64) {
        if floor <= self.floor {
            return;
        }

        self.floor = floor;
        while let Some((_, last)) = self.runs.pop_first_if(|first, _| *first < floor) {
            if last >= floor {
                self.runs.insert(floor, last);
            }
        }
    }

    /// Adds a committed number, and keeps at most `gaps_max` gaps between the runs.
    pub(super) fn commit(&mut self, counter: u64, gaps_max: u32) {
        if self
            .runs
            .range(..=counter)
            .next_back()
            .is_some_and(|(_, last)| counter <= *last)
        {
            return;
        }

        // Join the runs that end just before the number and begin just after it.
        let first = match self.runs.range(..counter).next_back() {
            Some((first, last)) if last + 1 == counter => *first,
            _ => counter,
        };
        let last = counter
            .checked_add(1)
            .and_then(|next| self.runs.remove(&next))
            .unwrap_or(counter);
        self.runs.insert(first, last);

        // The floor rises past each forgotten run, so that its numbers count as unknown and not as
        // uncommitted.
        while self.runs.len() > gaps_max as usize + 1 {
            let Some((_, last)) = self.runs.pop_first() else {
                break;
            };
            self.floor = self.floor.max(last.saturating_add(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> ClientSession {
        ClientSession([n; 16])
    }

    #[test]
    fn numbers_are_runs_and_the_lowest_gaps_are_forgotten() {
        let remember = Remember {
            gaps_max: 2,
            ..Remember::default()
        };
        let mut sessions = Sessions::default();
        for counter in [7, 9, 8, 3, 20, 9] {
            sessions.commit(id(1), counter, 5, &remember);
        }
        let session = sessions.entries.get(&id(1)).unwrap();
        assert_eq!(
            session.floor, 7,
            "the first that was ever seen, although 3 is recorded too"
        );
        assert_eq!(
            session.runs,
            SortedMap::from_iter([(3, 3), (7, 9), (20, 20)])
        );
        sessions.commit(id(1), 30, 6, &remember);
        let session = sessions.entries.get(&id(1)).unwrap();
        assert_eq!((session.floor, session.used_ms), (7, 6));
        assert_eq!(
            session.runs,
            SortedMap::from_iter([(7, 9), (20, 20), (30, 30)])
        );
        sessions.commit(id(1), u64::MAX, 1, &remember);
        let session = sessions.entries.get(&id(1)).unwrap();
        assert_eq!((session.floor, session.used_ms), (10, 6));
        assert_eq!(session.runs.len(), 3);
    }

    #[test]
    fn the_sessions_that_were_used_longest_ago_are_forgotten() {
        let remember = Remember {
            sessions_max: 2,
            sessions_ms: 100,
            ..Remember::default()
        };
        let mut sessions = Sessions::default();
        let known = |sessions: &Sessions| {
            sessions
                .entries
                .iter()
                .map(|(id, _)| id.0[0])
                .collect::<Vec<_>>()
        };
        for (n, at) in [(1, 10), (2, 20), (1, 30), (3, 40)] {
            sessions.commit(id(n), 1, at, &remember);
        }
        assert_eq!(known(&sessions), [1, 3]);
        sessions.expire(129, remember.sessions_ms);
        assert_eq!(known(&sessions), [1, 3]);
        sessions.expire(130, remember.sessions_ms);
        assert_eq!(known(&sessions), [3]);
        assert_eq!(sessions.by_age.len(), 1);
    }
}
