//! Gives each further election more time than the one before. A candidate and its voters each flush
//! their vote, so on slow disks the next election would otherwise always interrupt this one.

use std::time::{Duration, Instant};

/// The pause of the second election. The first has none, so a fast cluster never waits.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(16);

/// The pause that follows a vote.
#[derive(Default)]
pub struct ElectionBackoff {
    /// The latest term in which this replica has voted.
    term: u64,
    /// The pause for the next term, or zero if the latest one has had a leader.
    next_pause: Duration,
    paused_until: Option<Instant>,
}

impl ElectionBackoff {
    /// Notes a vote. `random` lengthens the pause by up to half, so that replicas resume in turn.
    pub fn on_vote(&mut self, term: u64, random: u64, now: Instant) {
        if term <= self.term {
            return;
        }
        self.term = term;

        let pause = self.next_pause;
        self.next_pause = (pause * 2).clamp(FIRST_PAUSE, MAX_PAUSE);
        self.paused_until = Some(now + pause + pause * (random % 512) as u32 / 1024);
    }

    /// Notes that the leader of `term` has committed an entry.
    pub fn on_leader(&mut self, term: u64) {
        if term >= self.term {
            *self = ElectionBackoff {
                term,
                ..ElectionBackoff::default()
            };
        }
    }

    /// Returns whether this replica may begin an election.
    pub fn allows_election(&self, now: Instant) -> bool {
        self.paused_until.is_none_or(|until| until <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pause_after_vote(backoff: &mut ElectionBackoff, term: u64) -> u64 {
        let now = Instant::now();
        backoff.on_vote(term, 0, now);

        let is_over = |seconds: &u64| backoff.allows_election(now + Duration::from_secs(*seconds));
        (0..).find(is_over).unwrap()
    }

    #[test]
    fn the_pause_doubles_with_each_term_until_one_has_a_leader() {
        let mut backoff = ElectionBackoff::default();
        let pauses = [1, 2, 3, 4, 5, 6, 7].map(|term| pause_after_vote(&mut backoff, term));
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 16]);

        backoff.on_leader(6);
        assert!(!backoff.allows_election(Instant::now()));

        backoff.on_leader(7);
        assert!(backoff.allows_election(Instant::now()));
        assert_eq!(pause_after_vote(&mut backoff, 8), 0);
    }
}
