//! Checks that each message arrives once, and in order for each producer and link.
//!
//! A benchmark injects no faults, so every exception is a violation. The check keeps one number per
//! producer and link, and one per message that arrived ahead of its predecessor.

use super::findings::Findings;
use packhorse_history::MessageId;
use std::collections::BTreeSet;

/// One producer's messages.
#[derive(Clone, Debug, Default)]
struct Producer {
    /// All lower sequence numbers have been received.
    next: u64,
    /// The received sequence numbers above `next`.
    ahead: BTreeSet<u64>,
}

/// The messages that the consumers have received.
#[derive(Debug)]
pub(super) struct Seen {
    producers: Vec<Producer>,
    /// One past the highest sequence by link and producer.
    highest: Vec<u64>,
    pub(super) findings: Findings,
}

impl Seen {
    pub(super) fn new(producers: u32, links: u32) -> Seen {
        Seen {
            producers: vec![Producer::default(); producers as usize],
            highest: vec![0; producers as usize * links as usize],
            findings: Findings::default(),
        }
    }

    /// Checks a message that was received on a link. Returns whether it is new.
    pub(super) fn on_received(&mut self, message: MessageId, link: u32) -> bool {
        let MessageId { producer, sequence } = message;
        let count = self.producers.len();
        let Some(known) = self.producers.get_mut(producer as usize) else {
            self.findings
                .record(format_args!(
                    "message {message} is from an unknown producer"
                ))
                .corrupt += 1;
            return false;
        };
        if sequence < known.next || known.ahead.contains(&sequence) {
            self.findings
                .record(format_args!("message {message} was received twice"))
                .duplicated += 1;
            return false;
        }

        if sequence == known.next {
            known.next += 1;
            while known.ahead.first() == Some(&known.next) {
                known.ahead.pop_first();
                known.next += 1;
            }
        } else {
            known.ahead.insert(sequence);
        }

        let highest = &mut self.highest[link as usize * count + producer as usize];
        if sequence < *highest {
            let before = *highest - 1;
            let what = format_args!(
                "message {message} was received out of order, after {producer}/{before}"
            );
            self.findings.record(what).reordered += 1;
        } else {
            *highest = sequence + 1;
        }
        true
    }

    /// Records the lost messages, given the numbers of confirmed and of distinct received ones.
    pub(super) fn end(&mut self, expected: u64, received: u64) {
        let lost = expected.saturating_sub(received);
        if lost > 0 {
            let hole = self
                .producers
                .iter()
                .position(|producer| !producer.ahead.is_empty());
            let first =
                hole.map(|at| format!("; the first one is {at}/{}", self.producers[at].next));
            let first = first.unwrap_or_default();
            let what = format_args!("{lost} messages were confirmed but never received{first}");
            self.findings.record(what).lost += lost;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bench::findings::{MAX_DESCRIPTIONS, Violations};

    fn run(came: &[(u32, u64, u32)]) -> Violations {
        let mut seen = Seen::new(2, 2);
        let mut received = 0;
        for &(producer, sequence, link) in came {
            received += u64::from(seen.on_received(MessageId::new(producer, sequence), link));
        }
        seen.end(3, received);
        seen.findings.violations
    }

    #[test]
    fn a_clean_history_has_no_violation() {
        assert_eq!(
            run(&[(0, 0, 0), (1, 0, 1), (0, 1, 0)]),
            Violations::default()
        );
        // Two links share a queue: each one's messages ascend, and nobody can compare across links.
        assert_eq!(
            run(&[(0, 1, 0), (0, 0, 1), (0, 2, 0)]),
            Violations::default()
        );
    }

    #[test]
    fn each_kind_of_violation_is_seen_alone() {
        let none = Violations::default();
        assert_eq!(run(&[(0, 0, 0), (0, 2, 0)]), Violations { lost: 1, ..none });
        assert_eq!(
            run(&[(0, 0, 0), (0, 1, 0), (0, 2, 0), (0, 1, 0)]),
            Violations {
                duplicated: 1,
                ..none
            }
        );
        assert_eq!(
            run(&[(0, 1, 0), (0, 1, 1), (0, 2, 0), (0, 0, 1)]),
            Violations {
                duplicated: 1,
                ..none
            }
        );
        assert_eq!(
            run(&[(0, 0, 0), (0, 2, 0), (0, 1, 0)]),
            Violations {
                reordered: 1,
                ..none
            }
        );
        assert_eq!(
            run(&[(0, 0, 0), (0, 1, 0), (0, 2, 0), (9, 0, 0)]),
            Violations { corrupt: 1, ..none }
        );
    }

    #[test]
    fn only_the_first_violations_are_told() {
        let mut seen = Seen::new(1, 1);
        for _ in 0..100 {
            seen.on_received(MessageId::new(0, 0), 0);
        }
        assert_eq!(
            (
                seen.findings.violations.duplicated,
                seen.findings.descriptions.len()
            ),
            (99, MAX_DESCRIPTIONS)
        );
        assert_eq!(seen.findings.violations.total(), 99);
    }
}
