//! Remembers which numbers each numbered producer has stored in a queue, bounded by age and count.

use super::aged::Aged;
use super::sessions::Session;
use packhorse_model::{ProducerId, QueueId};
use packhorse_store::Remember;

/// A producer's numbers are tracked per queue.
pub(crate) type Key = (QueueId, ProducerId);

/// The numbered producers of all queues. The numbers are kept like a session's commits, except that
/// none lies below the floor.
pub(crate) type Producers = Aged<Key, Session>;

impl Producers {
    /// Records a use of a producer: raises its floor, and adds the number of a `stored` message.
    pub(crate) fn record(
        &mut self,
        key: Key,
        floor: u64,
        stored: Option<u64>,
        at_ms: u64,
        remember: &Remember,
    ) {
        if self.entries.get(&key).is_none() {
            if stored.is_some() {
                // Only a record without a number registers a producer. This one may have been
                // forgotten, and a new entry would claim that its other numbers were never stored.
                return;
            }
            self.insert(
                key,
                Session {
                    floor,
                    ..Session::default()
                },
            );
        }

        self.update(key, |producer| {
            producer.used_ms = producer.used_ms.max(at_ms);
            producer.raise(floor);
            if let Some(number) = stored.filter(|number| *number >= producer.floor) {
                producer.commit(number, remember.gaps_max);
            }
        });
        self.truncate(remember.producers_max);
    }

    /// Forgets the producers of a deleted queue.
    pub(crate) fn on_queue_deleted(&mut self, queue: QueueId) {
        self.remove_range(
            (queue, ProducerId([0; 16])),
            (queue, ProducerId([u8::MAX; 16])),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = (QueueId(1), ProducerId([1; 16]));

    #[test]
    fn a_floor_cuts_runs_and_only_rises() {
        let remember = Remember {
            gaps_max: 1,
            ..Remember::default()
        };
        let mut producers = Producers::default();
        let mut now = |floor, stored, at_ms| {
            producers.record(KEY, floor, stored, at_ms, &remember);
            producers.entries.get(&KEY).cloned().unwrap()
        };
        let session = |floor, runs: &[(u64, u64)], used_ms| Session {
            floor,
            runs: runs.iter().copied().collect(),
            used_ms,
        };
        assert_eq!(now(3, None, 5), session(3, &[], 5));
        for n in [3, 4, 5, 8, 2] {
            now(1, Some(n), 6);
        }
        assert_eq!(now(0, Some(4), 4), session(3, &[(3, 5), (8, 8)], 6));
        assert_eq!(now(4, None, 6), session(4, &[(4, 5), (8, 8)], 6));
        assert_eq!(now(4, Some(10), 7), session(6, &[(8, 8), (10, 10)], 7));
        assert_eq!(now(9, None, 7), session(9, &[(10, 10)], 7));
        assert_eq!(now(11, None, 7), session(11, &[], 7));
        assert_eq!(
            now(u64::MAX, Some(u64::MAX), 7),
            session(u64::MAX, &[(u64::MAX, u64::MAX)], 7)
        );
        producers.on_queue_deleted(QueueId(2));
        assert_eq!((producers.entries.len(), producers.by_age.len()), (1, 1));
        producers.on_queue_deleted(QueueId(1));
        assert_eq!((producers.entries.len(), producers.by_age.len()), (0, 0));
    }
}
