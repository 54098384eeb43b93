//! Decides which suspects are blamed for a crash (`docs/decisions/0010-poison-guard.md`). Every
//! store applies this rule at startup.

use packhorse_model::{Planted, planted};

/// A suspect is blamed for a crash within this many ms of broker time after its exact mark.
pub const BLAME_MS: u64 = 10_000;

/// Flag in the time of an exact mark: the suspect was dispatched at that time and then passed its
/// isolation period, during which the queue dispatched nothing else and the broker did not crash.
pub const PASSED: u64 = 1 << 63;

/// Returns the delivery count after a delivery that a restart or a lost connection has interrupted,
/// without charging an attempt.
///
/// All such interruptions together add one, because clients dead-letter by this count.
pub fn after_interruption(deliveries: u32, attempts: u32) -> u32 {
    if planted(Planted::CountRestarts) {
        return deliveries.saturating_add(1);
    }
    deliveries.max(attempts.saturating_add(1))
}

/// Why the previous run ended, if it did not shut down gracefully. A store cannot tell; whoever
/// opens it says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncleanExit {
    /// A panic or abort, which a message may have caused. Messages that were in flight become
    /// suspects.
    Crash,
    /// A kill or power cut. Messages that were in flight are flagged as redelivered, and none is a
    /// suspect.
    Kill,
}

/// The crash counts of a suspect, in their stored form. The lower 16 bits count the consecutive
/// crashes that it was blamed for. The upper 16 bits count the crashes in the same series that
/// happened after it had passed its isolation period. Such a crash caps the blame count at one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blame(pub u32);

impl Blame {
    /// Returns the number of consecutive crashes that closely followed the suspect's delivery.
    pub fn crashes(self) -> u32 {
        self.0 & 0xffff
    }

    /// Returns the number of crashes that followed the suspect's delivery but came after its
    /// isolation period, when other messages were in delivery too.
    pub fn passed(self) -> u32 {
        self.0 >> 16
    }

    /// Returns the counts with no more than `crashes` crashes.
    #[must_use]
    pub fn at_most(self, crashes: u32) -> Blame {
        Blame(self.crashes().min(crashes) | self.passed() << 16)
    }

    /// Returns the counts after a crash at broker time `crashed_ms`. `marked_ms` is the time of the
    /// suspect's exact mark in the crashed run, possibly with [`PASSED`] set.
    #[must_use]
    pub fn after_crash(self, marked_ms: Option<u64>, crashed_ms: u64) -> Blame {
        let Some(marked_ms) = marked_ms else {
            return Blame::default();
        };
        if crashed_ms.saturating_sub(marked_ms & !PASSED) >= BLAME_MS {
            return Blame::default();
        }

        let mut crashes = self.crashes();
        let mut passed = self.passed();
        let has_passed_isolation = marked_ms & PASSED != 0;
        if has_passed_isolation {
            // Other messages are more likely causes, so this one need not be dispatched alone.
            crashes = crashes.min(1);
            passed += 1;
        } else {
            crashes += 1;
        }
        Blame(crashes.min(0xffff) | passed.min(0xffff) << 16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weight_of_a_crash_depends_on_the_dispatch_mark() {
        let twice = Blame(2 | 1 << 16);
        assert_eq!((twice.crashes(), twice.passed()), (2, 1));
        assert_eq!(twice.after_crash(None, 5), Blame(0));
        assert_eq!(twice.after_crash(Some(100), 100 + BLAME_MS), Blame(0));
        assert_eq!(
            twice.after_crash(Some(100 | PASSED), 100 + BLAME_MS),
            Blame(0)
        );
        assert_eq!(
            twice.after_crash(Some(100), 99 + BLAME_MS),
            Blame(3 | 1 << 16)
        );
        assert_eq!(
            twice.after_crash(Some(100 | PASSED), 99 + BLAME_MS),
            Blame(1 | 2 << 16)
        );
        assert_eq!(
            twice.after_crash(Some(100), 50),
            Blame(3 | 1 << 16),
            "a clock that stands is no alibi"
        );
        let all = Blame(u32::MAX);
        assert_eq!(
            (
                all.after_crash(Some(1), 1),
                all.after_crash(Some(1 | PASSED), 1)
            ),
            (all, Blame(1 | 0xffff << 16))
        );
    }
}
