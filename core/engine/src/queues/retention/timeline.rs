//! The periods that a section has had. A message keeps the one that was in force when it left, so
//! its deadline follows from that time, and need not be stored with it.

use packhorse_lane::wire_struct;
use std::ops::RangeInclusive;

/// Maximum steps. Beyond that, some messages are kept for a longer period than their own.
const MAX_STEPS: usize = 64;

wire_struct! {
    /// The period of the messages that left from `since_ms` on, until the next step.
    #[derive(Copy)]
    struct Step {
        since_ms: u64,
        period_ms: u64,
    }
}

wire_struct! {
    /// Steps in ascending order. Before the first, the period is 0.
    #[derive(Default)]
    pub(super) struct Timeline {
        steps: Vec<Step>,
    }
}

impl Timeline {
    pub(super) fn constant(period_ms: u64) -> Timeline {
        let mut timeline = Timeline::default();
        timeline.set_from(0, period_ms);
        timeline
    }

    /// Returns the period of a message that left at `left_ms`.
    pub(super) fn period_ms(&self, left_ms: u64) -> u64 {
        let begun = self.steps.partition_point(|step| step.since_ms <= left_ms);
        self.steps[..begun].last().map_or(0, |step| step.period_ms)
    }

    /// Returns the period of the messages that leave from now on.
    pub(super) fn current_ms(&self) -> u64 {
        self.period_ms(u64::MAX)
    }

    pub(super) fn deadline_ms(&self, left_ms: u64) -> u64 {
        left_ms.saturating_add(self.period_ms(left_ms))
    }

    /// Returns the time of leaving in a range that has the earliest deadline.
    pub(super) fn first_to_end(&self, left_ms: RangeInclusive<u64>) -> u64 {
        let mut first_ms = *left_ms.start();
        for step in &self.steps {
            if left_ms.contains(&step.since_ms)
                && self.deadline_ms(step.since_ms) < self.deadline_ms(first_ms)
            {
                first_ms = step.since_ms;
            }
        }
        first_ms
    }

    /// Returns whether this has a longer period than `other` at any time from `since_ms` on.
    pub(super) fn outlasts_since(&self, other: &Timeline, since_ms: u64) -> bool {
        let is_longer_at = |left_ms: u64| self.period_ms(left_ms) > other.period_ms(left_ms);
        let mut steps = self.steps.iter().chain(&other.steps);
        steps.any(|step| is_longer_at(step.since_ms.max(since_ms)))
    }

    /// Records a new period, which came into force at an unknown time in `changed_ms`. Messages
    /// that left within that range get the longer of the two periods.
    pub(super) fn change(&mut self, changed_ms: RangeInclusive<u64>, period_ms: u64) {
        self.set_from(changed_ms.end().saturating_add(1), period_ms);
        self.raise(changed_ms, period_ms);
    }

    /// Keeps the messages that left within a range for at least `period_ms`.
    pub(super) fn raise(&mut self, left_ms: RangeInclusive<u64>, period_ms: u64) {
        self.split_at(*left_ms.start());
        self.split_at(left_ms.end().saturating_add(1));
        for step in &mut self.steps {
            if left_ms.contains(&step.since_ms) {
                step.period_ms = step.period_ms.max(period_ms);
            }
        }

        self.steps.dedup_by_key(|step| step.period_ms);
        while self.steps.len() > MAX_STEPS {
            self.merge_closest();
        }
    }

    /// Drops the steps that ended before `left_ms`. Returns whether there were any.
    pub(super) fn forget_before(&mut self, left_ms: u64) -> bool {
        let begun = self.steps.partition_point(|step| step.since_ms <= left_ms);
        if begun < 2 {
            return false;
        }

        self.steps.drain(..begun - 1);
        self.steps[0].since_ms = 0;
        true
    }

    fn set_from(&mut self, since_ms: u64, period_ms: u64) {
        self.steps.retain(|step| step.since_ms < since_ms);
        if period_ms != self.current_ms() {
            self.steps.push(Step {
                since_ms,
                period_ms,
            });
        }
    }

    /// Makes a step begin at `since_ms`, without changing any period.
    fn split_at(&mut self, since_ms: u64) {
        if let Err(index) = self
            .steps
            .binary_search_by_key(&since_ms, |step| step.since_ms)
        {
            let step = Step {
                since_ms,
                period_ms: self.period_ms(since_ms),
            };
            self.steps.insert(index, step);
        }
    }

    /// Gives two neighbors the longer of their periods, choosing those for which that changes
    /// least. The last step stays, because it is the setting in force.
    fn merge_closest(&mut self) {
        let cost = |index: &usize| {
            let [first, second, third] = [0, 1, 2].map(|offset| self.steps[index + offset]);
            let raised_span_ms = if first.period_ms < second.period_ms {
                second.since_ms.abs_diff(first.since_ms)
            } else {
                third.since_ms.abs_diff(second.since_ms)
            };
            u128::from(raised_span_ms) * u128::from(first.period_ms.abs_diff(second.period_ms))
        };
        let index = (0..self.steps.len() - 2).min_by_key(cost).unwrap_or(0);

        let removed = self.steps.remove(index + 1);
        let kept = &mut self.steps[index];
        kept.period_ms = kept.period_ms.max(removed.period_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_left_around_a_change_gets_the_longer_period() {
        let mut timeline = Timeline::constant(500);
        timeline.change(10..=12, 30);
        timeline.change(20..=22, 900);

        let periods = [0, 12, 13, 19, 20, 99].map(|left_ms| timeline.period_ms(left_ms));
        assert_eq!(periods, [500, 500, 30, 30, 900, 900]);
        assert_eq!(timeline.first_to_end(0..=99), 13);
        assert_eq!(timeline.first_to_end(15..=99), 15);
        assert_eq!(timeline.first_to_end(0..=12), 0);
    }

    #[test]
    fn many_changes_shorten_no_period() {
        let period_ms = |change: u64| change * 7_919 % 1_000;
        let mut timeline = Timeline::default();
        for change in 0..1_000 {
            timeline.change(change * 10..=change * 10, period_ms(change));
            assert_eq!(timeline.current_ms(), period_ms(change));
        }

        assert!(timeline.steps.len() <= MAX_STEPS);
        for change in 0..1_000 {
            assert!(timeline.period_ms(change * 10 + 5) >= period_ms(change));
        }
    }

    #[test]
    fn steps_without_messages_are_forgotten() {
        let mut timeline = Timeline::constant(500);
        timeline.change(10..=10, 30);
        assert!(!timeline.forget_before(10));
        assert!(timeline.forget_before(11));
        assert_eq!(timeline, Timeline::constant(30));
    }
}
