//! Checks the fixed set of messages that circulates between a pair of queues.
//!
//! Each queue has one consumer, so its messages arrive in sequence, wrapping from the last to the
//! first. A lost, duplicated or reordered message breaks that sequence at once. The final count
//! shows which of these it was.

use crate::commands::bench::findings::Findings;
use packhorse_history::MessageId;

/// All pairs. Queue 2n and queue 2n + 1 are pair n, whose messages are those of producer n.
pub(super) struct Ring {
    /// Messages of a pair.
    count: u64,
    /// The sequence number that is expected next from each queue, if it is known.
    next: Vec<Option<u64>>,
    /// How often each message was found at the end.
    left: Vec<u8>,
    pub(super) findings: Findings,
}

impl Ring {
    /// Creates the state for freshly filled queues, with `count` messages per pair.
    pub(super) fn new(queues: usize, count: u64) -> Ring {
        let next = (0..queues)
            .map(|queue| Some(Ring::filled(queue, count).start))
            .collect();
        let left = vec![0; queues / 2 * count as usize];
        Ring {
            count,
            next,
            left,
            findings: Findings::default(),
        }
    }

    /// Returns the sequence numbers that a queue starts with: half of those of its pair.
    pub(super) fn filled(queue: usize, count: u64) -> std::ops::Range<u64> {
        if queue.is_multiple_of(2) {
            0..count / 2
        } else {
            count / 2..count
        }
    }

    /// Checks a message that was received from a queue.
    pub(super) fn on_received(&mut self, queue: usize, message: MessageId) {
        let MessageId { producer, sequence } = message;
        if producer as usize != queue / 2 {
            let what = format_args!(
                "message {message} was received from queue {queue}, but was sent to another queue"
            );
            self.findings.record(what).misrouted += 1;
            return;
        }
        if sequence >= self.count {
            self.findings
                .record(format_args!("message {message} was never sent"))
                .corrupt += 1;
            return;
        }

        let expected = self.next[queue].replace((sequence + 1) % self.count);
        if let Some(expected) = expected.filter(|expected| *expected != sequence) {
            let what = format_args!(
                "expected message {producer}/{expected} from queue {queue}, got {message}"
            );
            self.findings.record(what).reordered += 1;
        }
    }

    /// Begins the final count, in which each queue may start at any sequence number.
    pub(super) fn stop(&mut self) {
        self.next.fill(None);
    }

    /// Counts a message that was left in a queue after the run.
    pub(super) fn on_leftover(&mut self, queue: usize, message: MessageId) {
        self.on_received(queue, message);

        let index = u64::from(message.producer) * self.count + message.sequence;
        if message.sequence < self.count
            && let Some(copies) = self.left.get_mut(index as usize)
        {
            *copies = copies.saturating_add(1);
        }
    }

    /// Ends the final count, and records the messages that were not found exactly once.
    pub(super) fn end(&mut self) {
        for (index, copies) in std::mem::take(&mut self.left).into_iter().enumerate() {
            let message = MessageId::new(
                (index as u64 / self.count) as u32,
                index as u64 % self.count,
            );
            if copies == 0 {
                self.findings
                    .record(format_args!(
                        "message {message} is missing from both of its queues"
                    ))
                    .lost += 1;
            } else if copies > 1 {
                let what = format_args!("message {message} has {copies} copies");
                self.findings.record(what).duplicated += u64::from(copies) - 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bench::findings::Violations;

    /// Messages of the first pair, of which there are four, come from the first queue; then these
    /// are left in both.
    fn run(came: &[u64], left: [&[u64]; 2]) -> Violations {
        let mut ring = Ring::new(2, 4);
        for &sequence in came {
            ring.on_received(0, MessageId::new(0, sequence));
        }
        ring.stop();
        for (queue, left) in left.into_iter().enumerate() {
            for &sequence in left {
                ring.on_leftover(queue, MessageId::new(0, sequence));
            }
        }
        ring.end();
        ring.findings.violations
    }

    #[test]
    fn a_ring_that_turned_and_kept_all_has_no_violation() {
        assert_eq!(run(&[], [&[0, 1], &[2, 3]]), Violations::default());
        assert_eq!(
            run(&[0, 1, 2, 3, 0, 1], [&[2], &[3, 0, 1]]),
            Violations::default()
        );
        assert_eq!(run(&[0, 1], [&[], &[2, 3, 0, 1]]), Violations::default());
    }

    #[test]
    fn each_kind_of_violation_is_seen_alone() {
        let none = Violations::default();
        assert_eq!(
            run(&[0, 2], [&[3], &[0, 1, 2]]),
            Violations {
                reordered: 1,
                ..none
            }
        );
        assert_eq!(
            run(&[0, 0], [&[1, 2], &[3, 0]]),
            Violations {
                reordered: 1,
                ..none
            }
        );
        assert_eq!(run(&[], [&[0, 1], &[2]]), Violations { lost: 1, ..none });
        assert_eq!(
            run(&[], [&[0, 1, 2], &[2, 3]]),
            Violations {
                duplicated: 1,
                ..none
            }
        );
        assert_eq!(
            run(&[], [&[1, 0], &[2, 3]]),
            Violations {
                reordered: 1,
                ..none
            }
        );
        assert_eq!(
            run(&[0, 1, 9], [&[2, 3], &[0, 1]]),
            Violations { corrupt: 1, ..none }
        );
    }

    #[test]
    fn what_comes_from_a_queue_of_another_pair_is_misrouted_and_yet_not_lost() {
        let mut ring = Ring::new(4, 2);
        ring.on_received(0, MessageId::new(0, 0));
        ring.on_received(2, MessageId::new(0, 1));
        assert_eq!(
            ring.findings.violations,
            Violations {
                misrouted: 1,
                ..Violations::default()
            }
        );
        assert!(
            ring.findings.descriptions[0].contains("0/1 was received from queue 2"),
            "{:?}",
            ring.findings.descriptions
        );
    }
}
